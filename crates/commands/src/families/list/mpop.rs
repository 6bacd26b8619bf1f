//! LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count], BLMPOP timeout numkeys ..., BLPOP key [key ...] timeout, BRPOP ...
//!
//! Pops elements from the first list that has any, and returns its key and the elements. The variants that begin with B wait
//! for an element, up to `timeout` seconds, or without limit for 0.
//!
//! > RPUSH {t}b 1 2 3
//! (integer) 3
//! > LMPOP 2 {t}a {t}b LEFT COUNT 2
//! 1) "{t}b"
//! 2) 1) "1"
//!    2) "2"
//! > BLPOP {t}a {t}b 0
//! 1) "{t}b"
//! 2) "3"
//! > LMPOP 1 {t}a LEFT
//! (nil)

use annulet_store::value::{List, Type};

use super::ends::{ListEnd, pop, write_popped};
use crate::api::pop_args::{PopArgs, timeout};
use crate::api::prelude::*;

pub(crate) const LMPOP: Spec = Spec {
    name: "lmpop",
    summary: "Pops elements from the first non-empty list among the given keys.",
    since: "7.0.0",
    group: Group::List,
    arity: Arity::AtLeast(4),
    keys: Keys::Counted(1),
    flags: Flags::WRITE.and(Flags::ACCESS).and(Flags::DELETE),
    run: Run::Keys(|cx, args, reply| pop_many(cx, args, 1, reply)),
    extras: &Extras { events: EventRule::ListPop, plan: Some(plans::first_pop), ..Extras::NONE },
};

pub(crate) const BLMPOP: Spec = Spec {
    name: "blmpop",
    summary: "Pops elements from the first non-empty list. Blocks if all given lists are empty.",
    arity: Arity::AtLeast(5),
    keys: Keys::Counted(2),
    flags: LMPOP.flags.and(Flags::BLOCKING),
    run: Run::Blocking(BlockingSpec {
        run: |cx, args, reply| pop_many(cx, args, 2, reply),
        timeout: |args| {
            // A wrong number of keys is reported before a wrong time.
            PopArgs::parse(args, 2, ListEnd::parse)?;
            timeout(args.at(1))
        },
        pin: None,
        awaits: WakeCondition::Value(Type::List),
    }),
    ..LMPOP
};

pub(crate) const BLPOP: Spec = Spec {
    name: "blpop",
    summary: "Pops the head of the first non-empty list. Blocks if all given lists are empty.",
    since: "2.0.0",
    arity: Arity::AtLeast(3),
    keys: Keys::AllButLast,
    flags: LMPOP.flags.and(Flags::BLOCKING),
    run: Run::Blocking(BlockingSpec {
        run: |cx, args, reply| pop_one(cx, args, ListEnd::Left, reply),
        timeout: |args| timeout(args.at(args.len() - 1)),
        pin: None,
        awaits: WakeCondition::Value(Type::List),
    }),
    extras: &Extras {
        events: EventRule::Named("lpop"),
        plan: Some(plans::first_pop),
        ..Extras::NONE
    },
    ..LMPOP
};

pub(crate) const BRPOP: Spec = Spec {
    name: "brpop",
    summary: "Pops the tail of the first non-empty list. Blocks if all given lists are empty.",
    run: Run::Blocking(BlockingSpec {
        run: |cx, args, reply| pop_one(cx, args, ListEnd::Right, reply),
        timeout: |args| timeout(args.at(args.len() - 1)),
        pin: None,
        awaits: WakeCondition::Value(Type::List),
    }),
    extras: &Extras {
        events: EventRule::Named("rpop"),
        plan: Some(plans::first_pop),
        ..Extras::NONE
    },
    ..BLPOP
};

fn pop_one(cx: &mut Context<'_>, args: Args<'_>, end: ListEnd, reply: &mut Reply<'_>) -> Outcome {
    for key in args.iter().take(args.len() - 1).skip(1) {
        let found = pop(cx, key, end, 1, |_, members| {
            reply.array(2);
            reply.bulk(key);
            write_popped(members, reply)
        })?;
        if found {
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

/// Runs LMPOP and BLMPOP; `at` is the position of the number of keys.
fn pop_many(cx: &mut Context<'_>, args: Args<'_>, at: usize, reply: &mut Reply<'_>) -> Outcome {
    let PopArgs { keys, side: end, count } = PopArgs::parse(args, at, ListEnd::parse)?;
    for key in keys.map(|at| args.at(at)) {
        if cx.view::<List>(key)?.is_none() {
            continue;
        }
        pop(cx, key, end, count, |count, members| {
            reply.array(2);
            reply.bulk(key);
            reply.array(count);
            write_popped(members, reply)
        })?;
        return Ok(());
    }
    reply.null_array();
    Ok(())
}
