//! ZSCAN key cursor [MATCH pattern] [COUNT count]
//!
//! Some members of a sorted set with their scores, and the cursor for the next call, 0 at the end.
//!
//! > ZADD scores 1 ada 2.5 bob
//! (integer) 2
//! > ZSCAN scores 0 MATCH b*
//! 1) "0"
//! 2) 1) "bob"
//!    2) "2.5"

use annulet_store::value::SortedSet;

use crate::api::member_scan::MemberScan;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "zscan",
    summary: "Iterates over the members of a sorted set.",
    since: "2.8.0",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let position = MemberScan::cursor(args)?;
    let Some(set) = cx.view::<SortedSet>(args.at(1))? else {
        MemberScan::write_end(reply);
        return Ok(());
    };
    let mut scan = MemberScan::parse(args, false)?;
    let mut found = Vec::new();
    let next = scan.run(position, |scan, position| {
        set.scan(position, |member, score| {
            if scan.visit(member, 0) {
                found.push((member, score));
            }
        })
    });
    scan.begin(next, found.len() * 2, reply);
    for (member, score) in found {
        reply.bulk(member);
        reply.double_bulk(score);
    }
    Ok(())
}
