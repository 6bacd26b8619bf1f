//! MOVE and COPY from or to an unsharded database.
//!
//! The source and the target are in different slots, and usually on different nodes. The node of the client then asks them in steps, by
//! names that clients cannot call:
//!
//! ```text
//! *value key                    the encoded value and deadline; null if there is no such key
//! *copy-to key replace value    stores the value unless the key exists and `replace` is empty. Returns 1, or null if not stored
//! *move-to key watcher value    stores the value unless the key exists, and watches the key. Returns 1, or null if not stored
//! *move-from key watcher        removes the key unless it has changed since it was watched. Returns 1 if it was removed, or 0
//! ```

use annulet_ring::ShardedDatabases;
use annulet_store::value::AnyCollection;
use annulet_store::{ClockShift, Db};

use super::copy::CopyOptions;
use crate::api::context::OwnedValue;
use crate::api::database;
use crate::api::prelude::*;
use crate::families::transactions::parse_watcher;

/// The largest value that goes to another node, in bytes of memory. It is decoded while its database is locked, which takes up to
/// 15 ms.
const VALUE_BYTES_MAX: u64 = 1024 * 1024;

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
    arity: Arity::Exactly(2),
    keys: Keys::Every { first: 1, step: 1 },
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

/// Reads a value for another node.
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
    let key = args.at(1);
    if cx.memory_bytes(key).is_some_and(|bytes| bytes > VALUE_BYTES_MAX) {
        return Err(Error::Other(format!(
            "ERR the other database is on another node, is of the other mode, or has replicas: use DUMP and RESTORE for a value of more than {VALUE_BYTES_MAX} bytes"
        )));
    }
    let value = cx.cloned(key);
    // COPY reports a missing key. This step uses COPY's rules for events, but must not report one.
    cx.discard_miss_events();
    reply.array(1);
    match value {
        Some((value, expiry)) => reply.bulk(&encode(&value, expiry, cx.now())),
        None => reply.null(),
    }
    Ok(())
}

fn store(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, moves: bool) -> Outcome {
    let watcher = moves.then(|| parse_watcher(args.at(2))).transpose()?;
    let key = args.at(1);
    let replaces = !moves && !args.at(2).is_empty();
    let damaged = || Error::Other("ERR a value was damaged on its way".to_owned());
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
    let removed = cx.is_unchanged(key, parse_watcher(args.at(2))?) && cx.remove(key);
    reply.array(1);
    reply.bulk(if removed { b"1" } else { b"0" });
    Ok(())
}

/// Returns `[now u64][deadline u64, 0 for none]`, then 0 and a string, or an encoded collection.
fn encode(value: &OwnedValue, expiry: Expiry, now: UnixMillis) -> Vec<u8> {
    let mut out = now.0.to_le_bytes().to_vec();
    out.extend_from_slice(&expiry.deadline().map_or(0, |deadline| deadline.0).to_le_bytes());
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

fn decode(bytes: &[u8], now: UnixMillis) -> Option<(OwnedValue, Expiry)> {
    let (sender_now, bytes) = bytes.split_first_chunk()?;
    let (deadline, value) = bytes.split_first_chunk()?;
    let sender_now = UnixMillis(u64::from_le_bytes(*sender_now));
    let clock = ClockShift { sender_now, receiver_now: now };
    let deadline = Some(UnixMillis(u64::from_le_bytes(*deadline))).filter(|it| it.0 > 0);
    let value = match value.split_first()? {
        (0, string) => OwnedValue::Copied(string.to_vec()),
        _ => OwnedValue::Collection(AnyCollection::decode(value, clock)?),
    };
    Some((value, deadline.map(|deadline| clock.shift(deadline)).into()))
}
