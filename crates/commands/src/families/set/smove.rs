//! SMOVE source destination member
//!
//! Moves a member from one set to another; answers 0 when the first does not have it.
//!
//! > SADD {s}a x
//! (integer) 1
//! > SMOVE {s}a {s}b x
//! (integer) 1
//! > SMEMBERS {s}b
//! 1) "x"

use annulet_store::value::{Set, SetEdit};

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "smove",
    summary: "Moves a member from one set to another.",
    since: "1.0.0",
    group: Group::Set,
    arity: Arity::Exactly(4),
    keys: Keys::Two(Flags::ACCESS.and(Flags::DELETE), Flags::INSERT),
    flags: Flags::WRITE.and(Flags::FAST),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::SetMove, plan: Some(plan), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let source = args.at(1);
    let destination = args.at(2);
    let member = args.at(3);
    let Some(set) = cx.view::<Set>(source)? else {
        reply.integer(0);
        return Ok(());
    };
    let is_there = set.contains(member);
    let is_new = cx.view::<Set>(destination)?.is_none_or(|set| !set.contains(member));
    if is_there && source != destination {
        cx.edit::<Set>(source)?.apply(SetEdit::Remove(member));
        if is_new {
            cx.edit::<Set>(destination)?.apply(SetEdit::Add(member));
        }
    }
    reply.integer(is_there.into());
    Ok(())
}

fn plan(cx: &mut Context<'_>, _: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let source = args.at(1);
    let member = args.at(3);
    let found = plans::probe_move(cx, args, &[b"SISMEMBER", source, member], "set")?;
    let is_there = found.is_some_and(|it| it == b":1\r\n");
    if is_there {
        let calls = OwnerCalls::new(cx, OwnerCalls::WRITE).with(&[b"SREM", source, member]);
        cx.write_all(calls.with(&[b"SADD", args.at(2), member]))?;
    }
    reply.integer(is_there.into());
    Ok(())
}
