//! HINCRBY key field increment, HINCRBYFLOAT key field increment
//!
//! Adds to the number in a field of a hash, 0 when there is none, and returns the sum. HINCRBY counts in 64-bit integers,
//! HINCRBYFLOAT as INCRBYFLOAT does. The field keeps its deadline.
//!
//! > HINCRBY user visits 40
//! (integer) 40
//! > HINCRBY user visits -41
//! (integer) -1
//! > HINCRBYFLOAT user visits 1.5
//! "0.5"
//! > HINCRBY user visits 1
//! (error) ERR hash value is not an integer
//! > HINCRBY user visits many
//! (error) ERR value is not an integer or out of range

use annulet_store::value::{Hash, HashEdit};

use crate::api::prelude::*;
use crate::util::long_double::LongDouble;

pub(crate) const HINCRBY: Spec = Spec {
    name: "hincrby",
    summary: "Adds to the integer value of a field of a hash.",
    since: "2.0.0",
    group: Group::Hash,
    arity: Arity::Exactly(4),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::ACCESS).and(Flags::UPDATE),
    run: Run::Keys(add_integer),
    extras: &Extras::NONE,
};

pub(crate) const HINCRBYFLOAT: Spec = Spec {
    name: "hincrbyfloat",
    summary: "Adds to the floating point value of a field of a hash.",
    since: "2.6.0",
    run: Run::Keys(add_float),
    ..HINCRBY
};

fn add_integer(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let amount = parse_integer(args.at(3)).ok_or(Error::NotAnInteger)?;
    let mut sum = 0;
    replace(cx, args, |old| {
        let old = parse_integer(old).ok_or_else(|| invalid("an integer"))?;
        sum = old.checked_add(amount).ok_or(Error::IncrementOverflow)?;
        Ok(sum.to_string())
    })?;
    reply.integer(sum);
    Ok(())
}

fn add_float(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let amount = LongDouble::parse(args.at(3)).ok_or(Error::NotAFloat)?;
    if amount == LongDouble::Infinite {
        return Err(Error::other("ERR value is NaN or Infinity"));
    }
    let sum = replace(cx, args, |old| {
        let old = LongDouble::parse(old).ok_or_else(|| invalid("a float"))?;
        Ok(old.add(amount).ok_or(Error::NotFinite)?.to_string())
    })?;
    reply.bulk(sum.as_bytes());
    Ok(())
}

/// Sets the field of the request to what `change` makes of its value, which is `0` when there is no such field.
fn replace(
    cx: &mut Context<'_>,
    args: Args<'_>,
    change: impl FnOnce(&[u8]) -> Result<String, Error>,
) -> Result<String, Error> {
    let now = cx.now();
    let field = args.at(2);
    let mut hash = cx.edit::<Hash>(args.at(1))?;
    let old = hash.view().get(now, field);
    let keeps_deadline = old.is_some();
    let value = change(old.unwrap_or(b"0"))?;
    hash.apply(HashEdit::Set { field, value: value.as_bytes(), keeps_deadline });
    Ok(value)
}

fn invalid(what: &str) -> Error {
    Error::Other(format!("ERR hash value is not {what}"))
}
