//! DUMPSLOT key cursor
//!
//! Returns the next cursor and a chunk of the keys that lie in the slot of `key`, in all sharded databases. If the selected
//! database is unsharded, it returns the keys of that database instead. Begin with the cursor 0, and end when it is 0 again. The chunks together show the
//! moment of the first call. `annulet backup` decodes them; their format may change with annulet's version.
//!
//! > DUMPSLOT greeting 0
//! 1) "0"
//! 2) ""
//! > DUMPSLOT greeting 7
//! (error) TRYAGAIN The dump has ended: its slot has migrated, was flushed or has changed too much, or another dump has begun. Begin again with cursor 0

use annulet_store::DumpAborted;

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
        .and(Flags::NO_MULTI)
        .and(Flags::READS_UNNAMED_KEYS)
        .and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

/// The old values that all dumps of a node keep may take this part of `maxmemory`, or [`DUMP_LIMIT_BYTES_MIN`] if that is more.
/// The buffer budget may allow less.
const MAXMEMORY_SHARE: u64 = 8;
const DUMP_LIMIT_BYTES_MIN: u64 = 128 * 1024 * 1024;

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let cursor = str::from_utf8(args.at(2)).ok().and_then(|text| text.parse().ok());
    let cursor = cursor.ok_or(Error::NotAnInteger)?;
    if cx.nested().is_ok() {
        return Err(Error::other("ERR DUMPSLOT cannot run in a script or transaction"));
    }
    let now = cx.now();
    let kind = cx.db().kind();
    let mut chunk = Vec::new();
    let bytes_max =
        DUMP_LIMIT_BYTES_MIN.max(cx.maxmemory() / MAXMEMORY_SHARE).min(cx.temporary_bytes_max());
    let spilled = cx.slot_of(args.at(1)).spilled_for_dump(cursor);
    let _pins = cx.pin(spilled)?;
    if let Some(error) = cx.slot_of(args.at(1)).unreadable_in_dump(cursor) {
        return Err(unreadable(error));
    }
    let next = cx.slot_of(args.at(1)).dump_chunk(now, kind, cursor, bytes_max, &mut chunk);
    let next = next.map_err(|DumpAborted| Error::TryAgain {
        reason: "The dump has ended: its slot has migrated, was flushed or has changed too much, or another dump has begun. \
                 Begin again with cursor 0"
            .to_owned(),
    })?;
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    reply.bulk(&chunk);
    Ok(())
}
