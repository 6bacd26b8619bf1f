//! MOVE and COPY from or to an unsharded database.
//!
//! The source and the target are in different slots, and usually on different nodes. The node of the client then asks them in steps, by
//! names that clients cannot call:
//!
//! ```text
//! *value (key bytes)...         each encoded value and deadline; its size if that is above `bytes`; null if there is no such key
//! *copy-to key replace value    stores the value unless the key exists and `replace` is empty. Returns 1, or null if not stored
//! *move-to key watcher value    stores the value unless the key exists, and watches the key. Returns 1, or null if not stored
//! *move-from key watcher        removes the key unless it has changed since it was watched. Returns 1 if it was removed, null if it
//!                               has expired, and 0 if it has changed
//! ```

use std::sync::Arc;

use annulet_ring::ShardedDatabases;
use annulet_store::Db;
use annulet_store::value::AnyCollection;

use super::copy::CopyOptions;
use crate::api::context::OwnedValue;
use crate::api::database;
use crate::api::prelude::*;
use crate::families::transactions::parse_watcher;

/// Encoding or decoding a string takes as long as reading it this many times.
const STRING_PASSES: usize = 4;
/// Decoding a byte of a collection takes as long as reading this many bytes.
const COLLECTION_PASSES: usize = 200;
/// The length of the two numbers that begin an encoded value.
const HEADER_BYTES: usize = 16;

/// A key that MOVE or COPY takes from one database to another, of which at least one is unsharded.
#[derive(Clone, Copy, Debug)]
pub struct CrossDbTransfer<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The key's name in the other database.
    pub new: &'a [u8],
    /// The other database.
    pub target: Db,
    /// Whether the key is removed where it was.
    pub moves: bool,
    /// Whether an existing key is replaced.
    pub replaces: bool,
}

impl<'a> CrossDbTransfer<'a> {
    /// Returns what a request of a client in the database `db` transfers; `None` for any other command, and if the arguments are
    /// wrong.
    pub fn parse(spec: &Spec, args: Args<'a>, db: Db, sharded: ShardedDatabases) -> Option<Self> {
        let transfer = if spec.flags.contains(Flags::MOVES_TO_DATABASE) {
            let key = args.at(1);
            let target = database::parse(args.at(2), sharded).ok()?;
            Self { key, new: key, target, moves: true, replaces: false }
        } else if spec.flags.contains(Flags::COPIES_TO_DATABASE) {
            let CopyOptions { db: target, replace } = CopyOptions::parse(args, sharded).ok()?;
            let key = args.at(1);
            let new = args.at(2);
            Self { key, new, target: target?, moves: false, replaces: replace }
        } else {
            return None;
        };
        let has_unsharded = db.is_unsharded() || transfer.target.is_unsharded();
        (has_unsharded && transfer.target.number() != db.number()).then_some(transfer)
    }
}

const READ: Spec = Spec {
    name: "*value",
    summary: "Takes a key to a database on another node.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::Pairs(3),
    keys: Keys::Every { first: 1, step: 2 },
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Split { run: read, merge: MergePolicy::Values },
    extras: &Extras::NONE,
};

const STORE: Spec = Spec {
    arity: Arity::Exactly(4),
    keys: Keys::Every { first: 1, step: 3 },
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::IGNORES_VALUES),
    run: Run::Split {
        run: |cx, args, reply| store(cx, args, reply, false),
        merge: MergePolicy::Values,
    },
    ..READ
};

/// Reads values for another slot.
pub static VALUE: Spec = READ;

/// Stores the value of a key that is copied.
pub static COPY_TO: Spec = Spec { name: "*copy-to", ..STORE };

/// Stores the value of a key that is moved.
pub static MOVE_TO: Spec = Spec {
    name: "*move-to",
    run: Run::Split {
        run: |cx, args, reply| store(cx, args, reply, true),
        merge: MergePolicy::Values,
    },
    ..STORE
};

/// Removes a key that was moved.
pub static MOVE_FROM: Spec = Spec {
    name: "*move-from",
    arity: Arity::Exactly(3),
    keys: Keys::Every { first: 1, step: 2 },
    flags: Flags::WRITE.and(Flags::IGNORES_VALUES),
    run: Run::Split { run: remove, merge: MergePolicy::Values },
    ..READ
};

fn read(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut total_bytes = 0;
    let mut total_members = 0;
    reply.array(args.len() / 2);
    for at in (1..args.len()).step_by(2) {
        let key = args.at(at);
        let bytes = cx.value_bytes(key);
        if bytes as i64 > parse_integer(args.at(at + 1)).ok_or_else(damaged)? {
            reply.integer(bytes as i64);
            continue;
        }
        total_bytes += bytes;
        total_members += cx.value_len(key) - cx.string_len(key);
        cx.budget(Cost::Bytes(total_bytes * STRING_PASSES))?;
        cx.budget(Cost::Members(total_members))?;
        reply.bulk_or_null(cx.cloned(key).map(|(value, expiry)| encode(&value, expiry, 0)));
        // The command that uses the value counts its own hits and misses.
        cx.discard_lookups();
    }
    Ok(())
}

fn store(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, moves: bool) -> Outcome {
    let watcher = moves.then(|| parse_watcher(args.at(2))).transpose()?;
    let key = args.at(1);
    let replaces = !moves && !args.at(2).is_empty();
    cx.budget(decoding_cost(args.iter().skip(3)))?;
    let is_free = replaces || !cx.exists(key);
    // The key is the destination, so its absence is no miss.
    cx.discard_miss_events();
    let value = is_free.then(|| decode(args.at(3), cx.now()).ok_or_else(damaged)).transpose()?;
    reply.array(1);
    match value {
        Some((value, expiry)) => {
            cx.put_cloned(key, value, expiry);
            if let Some(watcher) = watcher {
                cx.watch(key, watcher);
            }
            reply.bulk(b"1");
        }
        None => reply.null(),
    }
    Ok(())
}

fn remove(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let is_unchanged = cx.is_unchanged(key, parse_watcher(args.at(2))?);
    let is_removed = is_unchanged && cx.remove(key);
    reply.array(1);
    match (is_unchanged, is_removed) {
        (true, true) => reply.bulk(b"1"),
        (true, false) => reply.null(),
        (false, _) => reply.bulk(b"0"),
    }
    Ok(())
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

/// Decodes a reply to [`VALUE`]. Deadlines stay as they are (I11). A key whose deadline has passed on the way lives for another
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
