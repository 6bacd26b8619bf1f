//! ZRANDMEMBER key [count [WITHSCORES]]
//!
//! A random member of a sorted set. With a positive count up to that many different ones; with a negative one members may
//! repeat.
//!
//! > ZADD one 1 a
//! (integer) 1
//! > ZRANDMEMBER one
//! "a"
//! > ZRANDMEMBER one 5 WITHSCORES
//! 1) "a"
//! 2) "1"

use annulet_store::value::SortedSet;

use super::write_members;
use crate::api::prelude::*;
use crate::api::sample::{self, SampleOptions};
use crate::util::random::choose;

pub(crate) const SPEC: Spec = Spec {
    name: "zrandmember",
    summary: "Returns random members of a sorted set.",
    since: "6.2.0",
    group: Group::SortedSet,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS).and(Flags::NO_COALESCING),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let options = SampleOptions::parse(args, b"withscores")?;
    let mut random = cx.random(args.at(1));
    if let Some(SampleOptions { count, .. }) = options {
        cx.budget_members::<SortedSet>(args.at(1), Cost::Lookups, |set| {
            sample::size(count, set.len())
        })?;
    }
    let set = cx.view::<SortedSet>(args.at(1))?;
    let Some(SampleOptions { count, with_values }) = options else {
        let chosen = set.and_then(|set| set.get(random.below(set.len())));
        reply.bulk_or_null(chosen.map(|(member, _)| member));
        return Ok(());
    };
    let Some(set) = set else {
        reply.array(0);
        return Ok(());
    };
    let wanted = sample::size(count, set.len());
    sample::check_reply(wanted, reply)?;
    if count < 0 {
        let members = (0..wanted).filter_map(|_| set.get(random.below(set.len())));
        write_members(wanted, members, with_values, reply);
    } else {
        let ranks = choose(wanted, set.len(), &mut random).into_iter();
        write_members(wanted, ranks.filter_map(|rank| set.get(rank)), with_values, reply);
    }
    Ok(())
}
