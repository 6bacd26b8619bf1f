//! SADD key member [member ...], SREM ..., SISMEMBER key member, SMISMEMBER ..., SCARD key, SMEMBERS key, SSCAN key cursor ...
//!
//! Adds and removes members of a set, which is created when there is none and goes with its last member; looks them up, counts and
//! lists them.
//!
//! > SADD fruits apple pear apple
//! (integer) 2
//! > SREM fruits pear plum
//! (integer) 1
//! > SISMEMBER fruits apple
//! (integer) 1
//! > SMISMEMBER fruits apple pear
//! 1) (integer) 1
//! 2) (integer) 0
//! > SCARD fruits
//! (integer) 1
//! > SMEMBERS fruits
//! 1) "apple"
//! > SSCAN fruits 0 MATCH a*
//! 1) "0"
//! 2) 1) "apple"

use annulet_store::value::{Set, SetEdit, SetView};

use crate::api::member_scan::MemberScan;
use crate::api::prelude::*;

pub(crate) const SADD: Spec = Spec {
    name: "sadd",
    summary: "Adds members to a set.",
    since: "1.0.0",
    group: Group::Set,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::INSERT),
    run: Run::Keys(|cx, args, reply| change(cx, args, reply, |member| SetEdit::Add(member))),
    extras: &Extras::NONE,
};

pub(crate) const SREM: Spec = Spec {
    name: "srem",
    summary: "Removes members of a set.",
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::DELETE),
    run: Run::Keys(|cx, args, reply| change(cx, args, reply, |member| SetEdit::Remove(member))),
    ..SADD
};

pub(crate) const SISMEMBER: Spec = Spec {
    name: "sismember",
    summary: "Returns whether a set has a member.",
    arity: Arity::Exactly(3),
    flags: Flags::READ.and(Flags::FAST),
    run: Run::Keys(|cx, args, reply| {
        let set = cx.view::<Set>(args.at(1))?;
        reply.integer(set.is_some_and(|set| set.contains(args.at(2))).into());
        Ok(())
    }),
    ..SADD
};

pub(crate) const SMISMEMBER: Spec = Spec {
    name: "smismember",
    summary: "Returns, for each given value, whether it is a member of a set.",
    since: "6.2.0",
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        let set = cx.view::<Set>(args.at(1))?;
        reply.array(args.len() - 2);
        let members = args.iter().skip(2);
        members.for_each(|member| {
            reply.integer(set.is_some_and(|set| set.contains(member)).into());
        });
        Ok(())
    }),
    ..SADD
};

pub(crate) const SCARD: Spec = Spec {
    name: "scard",
    summary: "Returns the number of members of a set.",
    arity: Arity::Exactly(2),
    flags: Flags::READ.and(Flags::FAST),
    run: Run::Keys(|cx, args, reply| {
        let len = cx.view::<Set>(args.at(1))?.map_or(0, SetView::len);
        reply.integer(len as i64);
        Ok(())
    }),
    ..SADD
};

pub(crate) const SMEMBERS: Spec = Spec {
    name: "smembers",
    summary: "Returns all members of a set.",
    arity: Arity::Exactly(2),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        cx.budget_members::<Set>(args.at(1), Cost::Members, |set| set.len())?;
        let set = cx.view::<Set>(args.at(1))?;
        reply.set(set.map_or(0, SetView::len));
        set.into_iter().flat_map(SetView::iter).for_each(|member| reply.bulk(member));
        Ok(())
    }),
    ..SADD
};

pub(crate) const SSCAN: Spec = Spec {
    name: "sscan",
    summary: "Iterates over the members of a set.",
    since: "2.8.0",
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(scan),
    ..SADD
};

fn change(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    edit: for<'a> fn(&'a [u8]) -> SetEdit<'a>,
) -> Outcome {
    let mut set = cx.edit::<Set>(args.at(1))?;
    let changed: usize = args.iter().skip(2).map(|member| set.apply(edit(member)).0).sum();
    drop(set);
    if changed == 0 {
        cx.discard_change_events();
    }
    reply.integer(changed as i64);
    Ok(())
}

fn scan(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let position = MemberScan::cursor(args)?;
    let Some(set) = cx.view::<Set>(args.at(1))? else {
        MemberScan::write_end(reply);
        return Ok(());
    };
    let mut scan = MemberScan::parse(args, false)?;
    let mut found = Vec::new();
    let next = scan.run(position, |scan, position| {
        set.scan(position, |member| {
            if scan.visit(member, 0) {
                found.push(member);
            }
        })
    });
    scan.begin(next, found.len(), reply);
    found.iter().for_each(|member| reply.bulk(member));
    Ok(())
}
