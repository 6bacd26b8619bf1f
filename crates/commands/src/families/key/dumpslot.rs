//! DUMPSLOT key cursor
//!
//! Returns the next cursor, a chunk of the keys that lie in the slot of `key` in all sharded databases, and the slots that should be read
//! next. If the selected database is unsharded, it returns the keys of that database instead. The cursor 0 only begins the dump, which ends
//! when the cursor is 0 again. The chunks together show the moment of the first call, and a transaction can begin many dumps at one moment.
//! The cursor `@number` is like 0, and gives the backup a number. While a backup with a lower number runs, no dump begins.
//! The cursor 0 has the highest number.
//! The cursor `WAIT` only waits for the transactions that have locked keys in the slot.
//! `annulet backup` decodes the chunks; their format may change with annulet's version.
//!
//! > DUMPSLOT greeting 0
//! 1) "0"
//! 2) ""
//! 3) (empty array)
//! > DUMPSLOT greeting WAIT
//! OK
//! > DUMPSLOT greeting 7
//! (error) TRYAGAIN The dump has ended: its slot has migrated, was flushed or has changed too much, a key group has changed, or another dump has begun. Begin again with cursor 0

use annulet_store::DumpError;

use crate::api::context::unreadable;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "dumpslot",
    summary: "Reads a snapshot of the keys in one slot. `annulet backup` uses this command internally.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::At(1),
    flags: Flags::READ
        .and(Flags::NO_COALESCING)
        .and(Flags::KEYSPACE)
        .and(Flags::DANGEROUS)
        .and(Flags::NO_SCRIPT)
        .and(Flags::READS_UNNAMED_KEYS)
        .and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

/// The old values that all dumps of a node keep may take this part of `maxmemory`, or [`DUMP_LIMIT_BYTES_MIN`] if that is more.
/// The buffer budget may allow less.
const MAXMEMORY_SHARE: u64 = 8;
const DUMP_LIMIT_BYTES_MIN: u64 = 128 * 1024 * 1024;

const ABORTED: &str = "The dump has ended: its slot has migrated, was flushed or has changed too much, a key group has changed, or another dump has begun. \
                       Begin again with cursor 0";

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    // The caller has waited for the key locks of the whole slot.
    if args.at(2).eq_ignore_ascii_case(b"wait") {
        reply.ok();
        return Ok(());
    }
    let backup = args.at(2).strip_prefix(b"@");
    let cursor = str::from_utf8(backup.unwrap_or(args.at(2))).ok().and_then(|it| it.parse().ok());
    let cursor = cursor.ok_or(Error::NotAnInteger)?;
    let key = args.at(1);
    let now = cx.now();
    let kind = cx.db().kind();
    let mut chunk = Vec::new();
    let mut urgent = Vec::new();
    let next = if cursor == 0 || backup.is_some() {
        // A switch waits for the transaction that begins all dumps, unless it has closed its keys before. So no commit comes between them.
        if cx.databases().is_any_closed() {
            return Err(Error::TryAgain { reason: "A database is being switched".to_owned() });
        }
        let bytes_max = DUMP_LIMIT_BYTES_MIN
            .max(cx.maxmemory() / MAXMEMORY_SHARE)
            .min(cx.temporary_bytes_max());
        cx.slot_of(key).begin_dump(now, kind, backup.map_or(u64::MAX, |_| cursor), bytes_max)
    } else {
        if cx.nested().is_ok() {
            return Err(Error::other("ERR a transaction can only begin a dump"));
        }
        let spilled = cx.slot_of(key).spilled_for_dump(cursor);
        let _pins = cx.pin(spilled)?;
        if let Some(error) = cx.slot_of(key).unreadable_in_dump(cursor) {
            return Err(unreadable(error));
        }
        if !cx.db().is_unsharded() {
            urgent = cx.slot_of(key).take_urgent_dumps();
        }
        cx.slot_of(key).dump_chunk(now, kind, cursor, &mut chunk)
    };
    let next = next.map_err(|error| {
        let reason = if error == DumpError::Busy { "Another backup is running" } else { ABORTED };
        Error::TryAgain { reason: reason.to_owned() }
    })?;
    reply.array(3);
    reply.bulk(next.to_string().as_bytes());
    reply.bulk(&chunk);
    reply.array(urgent.len());
    urgent.iter().for_each(|slot| reply.integer(slot.get().into()));
    Ok(())
}
