//! HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]
//!
//! Some fields of a hash with their values, and the cursor for the next call, 0 at the end. A field that is there from the
//! first call to the last is shown, whatever changes in between. A small hash is shown at once.
//!
//! > HSET user name Ada born 1815
//! (integer) 2
//! > HSCAN user 0
//! 1) "0"
//! 2) 1) "name"
//!    2) "Ada"
//!    3) "born"
//!    4) "1815"
//! > HSCAN user 0 MATCH b* NOVALUES
//! 1) "0"
//! 2) 1) "born"
//! > HSCAN user none
//! (error) ERR invalid cursor

use annulet_store::value::Hash;

use crate::api::member_scan::MemberScan;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "hscan",
    summary: "Iterates over the fields of a hash.",
    since: "2.8.0",
    group: Group::Hash,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    let position = MemberScan::cursor(args)?;
    let Some(hash) = cx.view::<Hash>(args.at(1))? else {
        MemberScan::write_end(reply);
        return Ok(());
    };
    let mut scan = MemberScan::parse(args, true)?;
    let mut found = Vec::new();
    let next = scan.run(position, |scan, position| {
        hash.scan(now, position, |field| {
            if scan.visit(field.name, field.value.len()) {
                found.push(field);
            }
        })
    });
    scan.begin(next, if scan.no_values { found.len() } else { found.len() * 2 }, reply);
    for field in found {
        reply.bulk(field.name);
        if !scan.no_values {
            reply.bulk(field.value);
        }
    }
    Ok(())
}
