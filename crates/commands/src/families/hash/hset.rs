//! HSET key field value [field value ...], HMSET, HSETNX
//!
//! Sets fields of a hash, which is created when there is none. HSET answers how many fields are new, HMSET only `OK`, and
//! HSETNX sets one field unless it exists.
//!
//! > HSET user name Ada born 1815
//! (integer) 2
//! > HSET user name Grace
//! (integer) 0
//! > HMSET user born 1906 died 1992
//! OK
//! > HSETNX user name Alan
//! (integer) 0
//! > HGET user name
//! "Grace"

use annulet_store::value::{Hash, HashEdit};

use crate::api::prelude::*;

pub(crate) const HSET: Spec = Spec {
    name: "hset",
    summary: "Sets fields of a hash.",
    since: "2.0.0",
    group: Group::Hash,
    arity: Arity::AtLeast(4),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::UPDATE),
    run: Run::Keys(|cx, args, reply| {
        let added = set(cx, args, "hset")?;
        reply.integer(added as i64);
        Ok(())
    }),
    extras: &Extras::NONE,
};

pub(crate) const HMSET: Spec = Spec {
    name: "hmset",
    summary: "Sets fields of a hash.",
    run: Run::Keys(|cx, args, reply| {
        set(cx, args, "hmset")?;
        reply.ok();
        Ok(())
    }),
    extras: &Extras { events: EventRule::Named("hset"), ..Extras::NONE },
    ..HSET
};

pub(crate) const HSETNX: Spec = Spec {
    name: "hsetnx",
    summary: "Sets a field of a hash unless it exists.",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::INSERT),
    run: Run::Keys(set_if_missing),
    extras: &Extras { events: EventRule::Named("hset"), ..Extras::NONE },
    ..HSET
};

/// Sets all pairs of the request; returns how many fields are new.
fn set(cx: &mut Context<'_>, args: Args<'_>, command: &'static str) -> Result<usize, Error> {
    if args.len() % 2 == 1 {
        return Err(Error::WrongArity { command });
    }
    let now = cx.now();
    let mut hash = cx.edit::<Hash>(args.at(1))?;
    // Only when very many fields expire at once are some of them still there.
    let has_expired = hash.view().next_deadline().is_some_and(|deadline| deadline <= now);
    let mut added = 0;
    for at in (2..args.len()).step_by(2) {
        let field = args.at(at);
        let value = args.at(at + 1);
        let is_new = has_expired && !hash.view().contains(now, field);
        let change = hash.apply(HashEdit::Set { field, value, keeps_deadline: false });
        added += change.added.max(is_new.into());
    }
    Ok(added)
}

fn set_if_missing(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    let field = args.at(2);
    let value = args.at(3);
    let mut hash = cx.edit::<Hash>(args.at(1))?;
    let is_missing = !hash.view().contains(now, field);
    if is_missing {
        hash.apply(HashEdit::Set { field, value, keeps_deadline: false });
    }
    reply.integer(is_missing.into());
    Ok(())
}
