//! HEXPIRE key seconds [NX | XX | GT | LT] FIELDS count field [field ...], HPEXPIRE, HEXPIREAT, HPEXPIREAT
//!
//! Sets the deadlines of fields of a hash: in seconds from now or, with a P, milliseconds; with AT, since the epoch. A deadline
//! that has passed removes the field. Returns for each field: 1, its deadline is set; 2, it is removed; 0, the condition does
//! not hold; -2, there is no such field. The conditions are those of EXPIRE.
//!
//! > HSET user name Ada token x
//! (integer) 2
//! > HEXPIRE user 100 FIELDS 2 token nothing
//! 1) (integer) 1
//! 2) (integer) -2
//! > HEXPIRE user 200 LT FIELDS 1 token
//! 1) (integer) 0
//! > HTTL user FIELDS 2 token name
//! 1) (integer) 100
//! 2) (integer) -1
//! > HPEXPIREAT user 1 FIELDS 1 token
//! 1) (integer) 2
//! > HKEYS user
//! 1) "name"

use annulet_store::value::{Hash, HashEdit};

use super::fields::{self, NO_FIELD};
use crate::api::expiry::{ExpireCondition, ExpiryFormat};
use crate::api::prelude::*;
use crate::api::replay::move_fields_last;

pub(crate) const HEXPIRE: Spec = Spec {
    name: "hexpire",
    summary: "Sets how long fields of a hash will live, in seconds.",
    since: "7.4.0",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::UPDATE),
    run: Run::Keys(|cx, args, reply| expire(cx, args, ExpiryFormat::InSeconds, "hexpire", reply)),
    extras: &extras(ExpiryFormat::InSeconds),
};

pub(crate) const HPEXPIRE: Spec = Spec {
    name: "hpexpire",
    summary: "Sets how long fields of a hash will live, in milliseconds.",
    run: Run::Keys(|cx, args, reply| expire(cx, args, ExpiryFormat::InMillis, "hpexpire", reply)),
    extras: &extras(ExpiryFormat::InMillis),
    ..HEXPIRE
};

pub(crate) const HEXPIREAT: Spec = Spec {
    name: "hexpireat",
    summary: "Sets the expiry times of fields of a hash, in seconds since the epoch.",
    run: Run::Keys(|cx, args, reply| expire(cx, args, ExpiryFormat::AtSeconds, "hexpireat", reply)),
    extras: &extras(ExpiryFormat::AtSeconds),
    ..HEXPIRE
};

pub(crate) const HPEXPIREAT: Spec = Spec {
    name: "hpexpireat",
    summary: "Sets the expiry times of fields of a hash, in milliseconds since the epoch.",
    run: Run::Keys(|cx, args, reply| expire(cx, args, ExpiryFormat::AtMillis, "hpexpireat", reply)),
    extras: &extras(ExpiryFormat::AtMillis),
    ..HEXPIRE
};

const fn extras(format: ExpiryFormat) -> Extras {
    Extras {
        events: EventRule::Named("hexpire"),
        deadline: DeadlineRule::AfterKey(format),
        adapt_replicated: Some(move_fields_last::<1>),
        ..Extras::NONE
    }
}

fn expire(
    cx: &mut Context<'_>,
    args: Args<'_>,
    kind: ExpiryFormat,
    command: &'static str,
    reply: &mut Reply<'_>,
) -> Outcome {
    let now = cx.now();
    // A key of another type is refused before anything else is.
    let mut hash = cx.edit::<Hash>(args.at(1))?;
    let deadline = fields::deadline(kind, args.at(2), now, command)?;
    let mut condition = ExpireCondition::default();
    let fields_at = if condition.add(args.at(3)) { 4 } else { 3 };
    let fields =
        fields::fields(args, fields_at, "ERR Parameter `numFields` should be greater than 0")?;
    reply.array(fields.len());
    for field in fields {
        let outcome = match hash.view().field(now, field) {
            None => NO_FIELD,
            Some(old) if !condition.holds(old.deadline.into(), deadline.0 as i64) => 0,
            Some(_) if deadline <= now => {
                hash.apply(HashEdit::Remove { field });
                2
            }
            Some(_) => {
                hash.apply(HashEdit::SetDeadline { field, deadline: Some(deadline) });
                1
            }
        };
        reply.integer(outcome);
    }
    Ok(())
}
