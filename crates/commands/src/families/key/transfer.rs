//! Takes a whole value from one slot to another within an interactive transaction, by commands that clients cannot call:
//!
//! ```text
//! *type key                      the key's type. It counts as a write, so it locks the key for one
//! *value key bytes               the encoded value and deadline; their size if that is above `bytes`; null if there is no such key
//! *copy-to key replace value     stores the value unless the key exists and `replace` is empty, and returns 1 or 0
//! *move-from key                 removes the key
//! ```
//!
//! The other commands that store or remove a key differ only in their keyspace events.

use std::sync::Arc;

use annulet_resp::encoded::{integer_of, string_of};
use annulet_store::Db;
use annulet_store::value::AnyCollection;

use crate::api::context::OwnedValue;
use crate::api::prelude::*;

/// Encoding or decoding a string takes as long as reading it this many times.
const STRING_PASSES: usize = 4;
/// Decoding a byte of a collection takes as long as reading this many bytes.
const COLLECTION_PASSES: usize = 200;
/// The length of the two numbers that begin an encoded value.
const HEADER_BYTES: usize = 16;

/// A value of up to this many bytes is fetched without asking for its size first.
const SMALL_BYTES_MAX: &[u8] = b"262144";

/// The argument `bytes` that asks for a value of any size.
pub(crate) const ANY_BYTES: &[u8] = b"9223372036854775807";

pub(crate) const VALUE: Spec = Spec {
    name: "*value",
    summary: "Takes a value to another slot.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(read),
    extras: &Extras::NONE,
};

const TYPE: Spec = Spec {
    name: "*type",
    arity: Arity::Exactly(2),
    flags: Flags::WRITE.and(Flags::IGNORES_VALUES),
    run: super::type_name::SPEC.run,
    ..VALUE
};

const PUT: Spec = Spec {
    arity: Arity::Exactly(4),
    flags: TYPE.flags.and(Flags::DENY_OOM),
    run: Run::Keys(store),
    ..VALUE
};
const REMOVE: Spec = Spec { run: super::unlink::SPEC.run, ..TYPE };

const RENAMED: &Extras = &Extras { events: EventRule::Rename, ..Extras::NONE };
const MOVED: &Extras = &Extras { events: EventRule::Move, ..Extras::NONE };

/// The rows of the internal commands.
pub(crate) static INTERNAL: [Spec; 9] = [
    TYPE,
    VALUE,
    Spec { name: "*rename-to", extras: RENAMED, ..PUT },
    Spec { name: "*rename-from", extras: RENAMED, ..REMOVE },
    Spec { name: "*move-to", extras: MOVED, run: Run::Keys(move_to), ..PUT },
    Spec { name: "*move-from", extras: MOVED, run: Run::Keys(move_from), ..REMOVE },
    Spec { name: "*copy-to", extras: &Extras { events: EventRule::Copy, ..Extras::NONE }, ..PUT },
    Spec {
        name: "*sort-to",
        extras: &Extras { events: EventRule::SortStore, ..Extras::NONE },
        ..PUT
    },
    Spec {
        name: "*flush",
        extras: &Extras { events: EventRule::Silent, ..Extras::NONE },
        ..REMOVE
    },
];

/// A value that RENAME, MOVE or COPY takes to another slot.
pub(super) struct Transfer<'a> {
    pub(super) key: &'a [u8],
    /// The database and the name of the new key.
    pub(super) target: (Db, &'a [u8]),
    /// Whether an existing key is replaced.
    pub(super) replaces: bool,
    /// The internal command that stores the value.
    pub(super) put: &'static str,
    /// The internal command that removes the original, if there is to be none.
    pub(super) remove: Option<&'static str>,
}

impl<'a> Transfer<'a> {
    pub(super) fn rename(cx: &Context<'_>, args: Args<'a>, replaces: bool) -> Self {
        let target = (cx.db(), args.at(2));
        Self { key: args.at(1), target, replaces, put: "*rename-to", remove: Some("*rename-from") }
    }

    /// Returns whether the new key was written, or `None` if the original does not exist.
    pub(super) fn run(self, cx: &mut Context<'_>) -> Result<Option<bool>, Error> {
        let Self { key, target: (db, new), replaces, put, remove } = self;
        let mut calls =
            OwnerCalls::new(cx, CallMode::Probe).with(&[b"*value", key, SMALL_BYTES_MAX]);
        if remove.is_some() {
            calls = calls.with(&[b"*type", key]);
        }
        let mut value = cx.call_owners(calls)?.swap_remove(0);
        if let Some(bytes) = integer_of(&value) {
            cx.budget_fetch(bytes as usize)?;
            let calls = OwnerCalls::new(cx, CallMode::Probe);
            [value] = cx.call_each(calls.with(&[b"*value", key, ANY_BYTES]))?;
        }
        let Some(value) = string_of(successful(&value)?) else { return Ok(None) };
        let mut calls = OwnerCalls::new(cx, OwnerCalls::WRITE);
        calls.db = db;
        let replace: &[u8] = if replaces { b"1" } else { b"" };
        let is_stored =
            cx.write_all(calls.with(&[put.as_bytes(), new, replace, value]))?[0] == b":1\r\n";
        if let Some(remove) = remove.filter(|_| is_stored) {
            cx.write_all(OwnerCalls::new(cx, OwnerCalls::WRITE).with(&[remove.as_bytes(), key]))?;
        }
        Ok(Some(is_stored))
    }
}

fn read(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let bytes = cx.value_bytes(key);
    if bytes as i64 > parse_integer(args.at(2)).ok_or_else(damaged)? {
        reply.integer(bytes as i64);
        return Ok(());
    }
    let members = cx.value_len(key) - cx.string_len(key);
    cx.budget(Cost::Bytes(bytes * STRING_PASSES))?;
    cx.budget(Cost::Members(members))?;
    reply.bulk_or_null(cx.cloned(key).map(|(value, expiry)| encode(&value, expiry, 0)));
    Ok(())
}

fn store(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    cx.budget(decoding_cost(args.iter().skip(3)))?;
    let is_free = !args.at(2).is_empty() || !cx.exists(key);
    if is_free {
        let (value, expiry) = decode(args.at(3), cx.now()).ok_or_else(damaged)?;
        cx.put_cloned(key, value, expiry);
    }
    reply.integer(is_free.into());
    Ok(())
}

fn move_to(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.databases().count_move(cx.db());
    store(cx, args, reply)
}

fn move_from(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.databases().count_move(cx.db());
    super::del::remove(cx, args, reply)
}

/// Returns the error for an internal request that is not valid.
pub(crate) fn damaged() -> Error {
    Error::other(
        "ERR a request between nodes is not valid; check that all nodes run the same release",
    )
}

/// Encodes a value. The first 8 bytes are the key's deadline, or 0 for no deadline. The next 8 bytes are the number of the key's members
/// that `value` lacks. They are followed by 0 and a string, or by an encoded collection.
pub(crate) fn encode(value: &OwnedValue, expiry: Expiry, omitted_members: usize) -> Vec<u8> {
    let deadline = expiry.deadline().map_or(0, |it| it.0);
    let mut out = [deadline, omitted_members as u64].map(u64::to_le_bytes).concat();
    let mut string = |value: &[u8]| {
        out.push(0);
        out.extend_from_slice(value);
    };
    match value {
        OwnedValue::Copied(value) => string(value),
        OwnedValue::Shared(value) => string(value),
        OwnedValue::Collection(value) => value.encode(&mut out),
    }
    out
}

/// Returns the cost of calling [`decode`] for all these values.
pub(crate) fn decoding_cost<'a>(values: impl Iterator<Item = &'a [u8]>) -> Cost {
    let cost = |value: &[u8]| match value.get(HEADER_BYTES) {
        Some(0) => value.len() * STRING_PASSES,
        _ => value.len() * COLLECTION_PASSES,
    };
    Cost::Bytes(values.map(cost).sum())
}

/// Decodes a reply to `*value`. Deadlines stay as they are (I11). A key whose deadline has passed on the way lives for another
/// millisecond, so that the command sees what the sender has read.
pub(crate) fn decode(bytes: &[u8], now: UnixMillis) -> Option<(OwnedValue, Expiry)> {
    let value = bytes.get(HEADER_BYTES..)?;
    let deadline = Some(u64::from_le_bytes(*bytes.first_chunk()?)).filter(|deadline| *deadline > 0);
    let value = match value.split_first()? {
        (0, string) => OwnedValue::Shared(Arc::new(string.to_vec())),
        _ => OwnedValue::Collection(AnyCollection::decode(value)?),
    };
    Some((value, deadline.map(|it| UnixMillis(it.max(now.0 + 1))).into()))
}

/// Returns the number of members that an encoded value lacks.
pub(crate) fn omitted_members(bytes: &[u8]) -> Option<usize> {
    usize::try_from(u64::from_le_bytes(*bytes.get(..HEADER_BYTES)?.last_chunk()?)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_kept_unless_it_has_passed_on_the_way() {
        for (deadline, now, expected) in
            [(9000, 1005, 9000), (9000, 995, 9000), (9000, 3000, 9000), (1005, 1005, 1006)]
        {
            let expiry = Expiry::At(UnixMillis(deadline));
            let encoded = encode(&OwnedValue::Copied(vec![]), expiry, 0);
            let (_, expiry) = decode(&encoded, UnixMillis(now)).expect("a value");
            assert_eq!(expiry.deadline(), Some(UnixMillis(expected)));
        }
    }
}
