//! Runs a command on the calling worker.

use annulet_commands::Spec;
use annulet_resp::{Args, Attachments, OwnedArgs, Reply, Version, reply_too_large};
use annulet_ring::Slot;
use annulet_store::{Db, KeyHash};
use bytes::BytesMut;
use smallvec::SmallVec;

use super::admission::{Refusal, admit, switched_error};
use super::call::{Call, NotRun};
use super::recall;
use crate::exec::invocation::Invocation;
use crate::gated::Executed;
use crate::node::Node;
use crate::state::lock_time::measured;
use crate::state::stall::Stall;

/// Size of an argument from which on it is copied before the slot is locked, if it has no buffer of its own.
const LARGE_ARGUMENT_BYTES_MIN: usize = 64 * 1024;
/// A request with at most this many arguments is not slow because of them.
const FEW_ARGUMENTS_MAX: usize = 8;
/// At most this many keys of one command are prefetched.
const PREFETCHED_KEYS_MAX: usize = 128;

/// Admits a command to `slots`, runs it and writes its reply, which may be an error. The result says whether the reply may
/// be sent now.
#[inline(always)]
pub(crate) fn execute(
    node: &Node,
    call: &Call<'_>,
    slots: &[Slot],
    reply: &mut Reply<'_>,
) -> Result<Executed, NotRun> {
    let start = reply.position();
    let mut invocation = Invocation::new(node);
    let result = match *slots {
        [slot] if call.spec.is_short() && call.args.len() <= FEW_ARGUMENTS_MAX => {
            run_short(&mut invocation, call, slot, reply)
        }
        _ => run_any(&mut invocation, call, slots, reply),
    };
    debug_assert!(
        result.is_ok() || reply.position() == start,
        "a command that has not run has written a reply"
    );
    // An error drops the hold. A command that needs an offload or room for its reply has locked its slots, so it may have a hold for those that it has looked
    // at. Dropping that hold is safe, because there is no reply, and the next attempt gets a hold of its own.
    debug_assert!(
        matches!(
            result,
            Ok(())
                | Err(NotRun::NeedsOffload
                    | NotRun::NeedsOtherSlots
                    | NotRun::Stalled(Stall::ReplyRoom))
        ) || invocation.hold.is_none(),
        "a command that was not admitted has a hold"
    );
    if node.slots.read_leases.is_used() && call.spec.is_write() && result.is_ok() {
        recall::note_write(node, call, slots);
    }
    let executed = invocation.finish_in_place();
    result.map(|()| executed)
}

/// Runs the common case, which is neither slow by its arguments nor reads whole values.
#[inline(never)]
fn run_short(
    invocation: &mut Invocation<'_>,
    call: &Call<'_>,
    slot: Slot,
    reply: &mut Reply<'_>,
) -> Result<(), NotRun> {
    admit(invocation, call, &[slot], |locked| locked.run(call, reply))
        .unwrap_or_else(|refusal| refusal.answer(&mut invocation.report, call, reply))
}

#[inline(never)]
pub(super) fn run_any(
    invocation: &mut Invocation<'_>,
    call: &Call<'_>,
    slots: &[Slot],
    reply: &mut Reply<'_>,
) -> Result<(), NotRun> {
    let node = invocation.node;
    let is_slow = call.spec.is_slow_with(call.args);
    let admitted = admit(invocation, call, slots, |locked| {
        if is_slow {
            Err(locked.invocation.needs_offload())
        } else if call.spec.reads_whole_values() && locked.has_large_value(call) {
            Ok(Some(locked.snapshot(call)))
        } else {
            measured(&node.stats, || locked.run(call, reply)).map(|()| None)
        }
    });
    match admitted {
        Ok(Ok(Some(mut snapshot))) => invocation.invoke_unlocked(call, &mut snapshot, reply),
        Ok(result) => result.map(drop),
        Err(refusal) => refusal.answer(&mut invocation.report, call, reply),
    }
}

/// Runs a command like [`execute`], and appends its reply to a plain buffer. Large arguments and values are copied while no slot
/// is locked.
#[inline]
pub(crate) fn execute_buffered(
    node: &Node,
    call: &Call<'_>,
    slots: &[Slot],
    out: &mut BytesMut,
    version: Version,
) -> Result<Executed, NotRun> {
    if call.dedup.is_some_and(|dedup| dedup.lost.is_some())
        && let Some(executed) = replay(node, call, slots, out)?
    {
        return Ok(executed);
    }
    let is_write = call.spec.is_write();
    let large = if is_write { large_argument(call.args) } else { None };
    let owned = large.map(|index| call.args.to_owned().with_shared(index));
    let call = Call { args: owned.as_ref().map_or(call.args, OwnedArgs::as_args), ..*call };
    let start = out.len();
    let mut attached = Attachments::default();
    let result = execute(node, &call, slots, &mut Reply::attaching(out, &mut attached, version));
    if attached.is_empty() {
        return result;
    }
    // A write has checked the size of its reply before it changed anything.
    if !is_write && out.len() - start + attached.bytes() > node.memory.read_reply_bytes_max() {
        out.truncate(start);
        Reply::new(out, version).error(&reply_too_large());
    } else {
        attached.copy_into(out, start);
    }
    result
}

/// Answers a retry if its first attempt has or may have run. Returns `None` if it has to run.
#[cold]
pub(super) fn replay(
    node: &Node,
    call: &Call<'_>,
    slots: &[Slot],
    out: &mut BytesMut,
) -> Result<Option<Executed>, NotRun> {
    // The lookup must not use up the write credit that the command needs to run.
    let mut invocation = Invocation { is_readmitted: true, ..Invocation::new(node) };
    // Like a blocked client it is not refused: `-OOM` or `-BUSY` would say that it did not run.
    let admitted = admit(&mut invocation, &Call { is_blocked: true, ..*call }, slots, |locked| {
        locked.replay(call)
    });
    let executed = invocation.finish_in_place();
    match admitted {
        Ok(None) => Ok(None),
        Ok(Some(reply)) => {
            out.extend_from_slice(&reply);
            Ok(Some(executed))
        }
        Err(Refusal::NotRun(reason)) => Err(reason),
        Err(Refusal::ModeSwitched) => {
            Reply::new(out, Version::Resp2).error(&switched_error(call));
            Ok(Some(executed))
        }
        // Admission refuses no blocked client for these reasons. If it did, the retry would have to wait as such a client does.
        Err(Refusal::OutOfMemory(_) | Refusal::BusyScript) => Err(NotRun::Stalled(Stall::Busy)),
        Err(Refusal::Step(_)) => unreachable!("a step is never retried"),
        Err(Refusal::NoReplicas) => Err(NotRun::Stalled(Stall::TooFewReplicas)),
        Err(Refusal::Disk(_)) => Err(NotRun::Stalled(Stall::DiskFault)),
    }
}

/// Returns the index of an argument that should have a buffer of its own and has none.
#[inline]
fn large_argument(args: Args<'_>) -> Option<usize> {
    if args.len() > FEW_ARGUMENTS_MAX || args.has_shared() {
        return None;
    }
    (2..args.len()).find(|index| args.at(*index).len() >= LARGE_ARGUMENT_BYTES_MIN)
}

/// Returns the slot and the hash of a key, and prefetches the slot. The result is for [`prefetch`].
#[inline]
pub(crate) fn locate(node: &Node, db: Db, key: &[u8]) -> (Slot, KeyHash) {
    let keyspace = node.slots.keyspace();
    let slot = db.slot_of(key);
    keyspace.prefetch_slot(slot);
    (slot, keyspace.hash(slot, db, key))
}

/// [Locates](locate) the keys of a command such as MGET, or its first keys if it has very many.
pub(crate) fn locate_keys(
    node: &Node,
    spec: &Spec,
    db: Db,
    args: Args<'_>,
) -> impl Iterator<Item = (Slot, KeyHash)> {
    let positions = spec.keys.positions(args).take(PREFETCHED_KEYS_MAX);
    positions.map(move |at| locate(node, db, args.at(at)))
}

/// Prefetches the keys of a command such as MGET, so that their cache misses overlap.
pub(crate) fn prefetch_keys(node: &Node, spec: &Spec, db: Db, args: Args<'_>) {
    let keys: SmallVec<_, PREFETCHED_KEYS_MAX> = locate_keys(node, spec, db, args).collect();
    prefetch(node, keys.iter().copied());
}

/// Prefetches the buckets of keys whose slots are prefetched already, then their entries.
#[inline]
pub(crate) fn prefetch(node: &Node, keys: impl Iterator<Item = (Slot, KeyHash)> + Clone) {
    let keyspace = node.slots.keyspace();
    node.durability.replication.prefetch(keys.clone().map(|(slot, _)| slot));
    keyspace.stamps().prefetch(keys.clone().map(|(slot, _)| slot));
    // A single request would only wait for its bucket here instead of later.
    if keys.clone().inspect(|&(slot, hash)| keyspace.prefetch_bucket(slot, hash)).count() > 1 {
        keys.for_each(|(slot, hash)| keyspace.prefetch_entry(slot, hash));
    }
}
