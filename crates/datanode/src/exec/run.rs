//! Runs a command on the slots of this node, or returns why it cannot run here now.

use annulet_cluster::slot::Access;
use annulet_commands::{CrossDbTransfer, PartialResult, Run, SlotContext, Spec};
use annulet_resp::{Args, Attachments, Error, OwnedArgs, Reply, Version, reply_too_large};
use annulet_ring::Slot;
use annulet_store::{Db, UnixMillis};
use bytes::BytesMut;

use super::call::Slots;
use super::locked_slots;
use super::locked_slots::Lock;
pub(crate) use super::locked_slots::{CallStats, KeysCommand};
use crate::state::lock_time::measured;
use crate::state::memory;
use crate::state::node::Node;

/// Size of an argument from which on it is copied before the slot is locked, if it has no buffer of its own.
const LARGE_ARGUMENT_BYTES_MIN: usize = 64 * 1024;
/// Largest number of words of a request whose arguments are copied before the slot is locked.
const LARGE_ARGUMENT_WORDS_MAX: usize = 8;

/// Commands with at most this many words never run as long ones because of them.
const WORDS_AT_ONCE_MIN: usize = 1000;

/// The outcome of trying to run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ran {
    /// The command's reply is written; it may be an error reply.
    Done(CallStats),
    /// The command takes long, and has not run: [`long::run`](crate::exec::offload::run) runs it.
    Long,
    /// A slot is frozen or in doubt, or held by a long command: try again after a change. The command has not run.
    Wait,
    /// This node does not own all slots. The command has not run.
    Elsewhere,
}

/// Why a cluster-wide command does not run on a slot now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hurdle {
    /// A long command occupies the slot: go on from the same position [afterwards](Node::until_free).
    Occupied,
    /// The slot is frozen or in doubt.
    Closed,
    /// Another node owns the slot.
    Elsewhere,
}

/// Returns the slots of a command's keys, in ascending order without duplicates.
pub(crate) fn slots_of(spec: &Spec, db: Db, args: Args<'_>) -> Slots {
    if let Some(slot) = db.slot() {
        // Also for a command without keys, such as a script.
        let mut slots = Slots::from_slice(&[slot]);
        if let Some(other) = CrossDbTransfer::parse(spec, args, db).and_then(|it| it.target.slot())
        {
            slots.push(other);
            slots.sort_unstable();
        }
        return slots;
    }
    let mut slots: Slots =
        spec.keys.positions(args).map(|position| db.slot_of(args.at(position))).collect();
    if slots.len() > 1 {
        slots.sort_unstable();
        slots.dedup();
    }
    slots
}

/// Runs a command in a unit of its own, if this node may run it now.
pub(crate) fn run_keys(
    node: &Node,
    command: KeysCommand,
    at: (Db, UnixMillis),
    args: Args<'_>,
    slots: &[Slot],
    reply: &mut Reply<'_>,
) -> Ran {
    let mut unit = match locked_slots::lock(node, slots, command.write) {
        Lock::Ready(unit) => unit,
        Lock::Wait | Lock::Occupied => return Ran::Wait,
        Lock::Elsewhere => return Ran::Elsewhere,
    };
    if command.write && node.held.has(slots) || command.is_throttled(node) {
        unit.finish();
        return Ran::Wait;
    }
    if command.grows && !memory::has_room(node, at.0, Some(args)) {
        unit.finish();
        return run_when_full(node, command, at, args, slots, reply);
    }
    if args.len() > WORDS_AT_ONCE_MIN && command.has_many(args) {
        unit.finish();
        return Ran::Long;
    }
    let copies = if command.reads_whole_values { unit.copies(command, at, args) } else { None };
    let lookups = match copies {
        None => {
            let lookups = unit.run(command, at, args, reply);
            CallStats { published: unit.finish(), ..lookups }
        }
        Some(mut copies) => {
            unit.finish();
            locked_slots::read_copies(node, &mut copies, command, at, args, reply)
        }
    };
    if lookups.is_put_off {
        return Ran::Long;
    }
    if lookups.slow_micros > 0 {
        node.log_slow(args, lookups.slow_micros.into(), command.client);
    }
    Ran::Done(lookups)
}

/// Runs a command like [`run_keys`], with the reply in a buffer that nothing can be attached to: large arguments and
/// values are copied while no slot is locked.
pub(crate) fn run_keys_apart(
    node: &Node,
    command: KeysCommand,
    at: (Db, UnixMillis),
    args: Args<'_>,
    slots: &[Slot],
    (out, version): (&mut BytesMut, Version),
) -> Ran {
    let owned = match command.write {
        true => large_argument(args).map(|index| args.to_owned().with_shared(index)),
        false => None,
    };
    let args = owned.as_ref().map_or(args, OwnedArgs::as_args);
    let (start, mut attached) = (out.len(), Attachments::default());
    let mut reply = Reply::attaching(out, &mut attached, version);
    let ran = run_keys(node, command, at, args, slots, &mut reply);
    if attached.is_empty() {
        return ran;
    }
    // A write has checked the size of its reply before it changed anything.
    if !command.write && out.len() - start + attached.bytes() > node.memory.read_reply_bytes_max() {
        out.truncate(start);
        Reply::new(out, version).error(&reply_too_large());
    } else {
        attached.copy_into(out, start);
    }
    ran
}

/// Returns the index of an argument that should have a buffer of its own and has none.
fn large_argument(args: Args<'_>) -> Option<usize> {
    let is_candidate = args.len() <= LARGE_ARGUMENT_WORDS_MAX && !args.has_shared();
    is_candidate
        .then(|| (1..args.len()).max_by_key(|index| args.at(*index).len()))
        .flatten()
        .filter(|index| args.at(*index).len() >= LARGE_ARGUMENT_BYTES_MIN)
}

/// Evicts until there is memory for a command and runs it, or replies `-OOM`.
#[cold]
fn run_when_full(
    node: &Node,
    command: KeysCommand,
    at: (Db, UnixMillis),
    args: Args<'_>,
    slots: &[Slot],
    reply: &mut Reply<'_>,
) -> Ran {
    if let Some(command) = command.admitted(memory::evict_to_fit(node, at.0, Some(args))) {
        return run_keys(node, command, at, args, slots, reply);
    }
    reply.error(&Error::OutOfMemory);
    node.stats.errors.add(&Error::OutOfMemory);
    node.stats.calls.reject(command.number);
    Ran::Done(CallStats::default())
}

/// Runs a cluster-wide command on a part of one slot, from `position` on, if this node may. Returns the position to
/// continue from; `None` at the end of the slot.
///
/// # Errors
/// Why it may not run on the slot now.
pub(crate) fn run_slot(
    node: &Node,
    spec: &Spec,
    (db, now, random): (Db, UnixMillis, u64),
    args: Args<'_>,
    (slot, position): (Slot, u64),
    gather: &mut PartialResult,
) -> Result<Option<u64>, Hurdle> {
    let Run::Slots { slot: run, .. } = spec.run else { return Err(Hurdle::Elsewhere) };
    let mut guard = node.lock(slot).ok_or(Hurdle::Occupied)?;
    match guard.companion().access(spec.is_write()) {
        Access::Run => {}
        Access::Wait => return Err(Hurdle::Closed),
        Access::NotOwner => return Err(Hurdle::Elsewhere),
    }
    #[cfg(annulet_sim)]
    let before = guard.entries().sequence();
    let mut run = || {
        let entries = guard.entries();
        let next = run(&mut SlotContext { now, db, random, position, entries }, args, gather);
        // A flush has no events and gives nothing to waiting clients.
        drop(guard.entries().take_changes());
        next
    };
    // Most slots have few keys or none: measuring would take longer than the command.
    let next = match position {
        0 => run(),
        _ => measured(&node.stats, run),
    };
    #[cfg(annulet_sim)]
    crate::state::audit::ran(node, &mut guard, before, spec.is_write(), args);
    Ok(next)
}
