//! The admission step: the only way for a command to reach the entries of a slot.

use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::slot::Access;
use annulet_cluster::slot::SlotState;
use annulet_commands::{DatabaseAccess, EventClass, Flags, Group, UNWATCH_KEYS, exec_abort};
use annulet_resp::{Error, Reply};
use annulet_ring::Slot;

use super::call::{Call, NotRun, changes_only_watchers, disk_error, has_key, no_replicas};
use super::key_locks::{self, LockRefusal};
use super::locked_slots::LockedSlots;
use super::oom_advice::OomAdvice;
use super::recall;
use super::step::{Step, StepRefusal};
use crate::durability::positions::DiskFault;
use crate::exec::invocation::Invocation;
use crate::exec::invoke::wait_for_reply_room;
use crate::memory::spill::{self, SpillRoom};
use crate::node::Node;
use crate::state::clients::reply_room::LARGE_REPLY_BYTES;
use crate::state::slots::SlotLock;
use crate::state::slots::busy::busy_error;
use crate::state::stall::Stall;
use crate::state::stats;
use crate::state::stats::CallReport;

/// Why a command is not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The command may run later, or on another node.
    NotRun(NotRun),
    /// The client gets `-OOM`.
    OutOfMemory(OomAdvice),
    /// The client gets `-BUSY`: a script has kept the slot for longer than `busy-reply-threshold`.
    BusyScript,
    /// The client gets `-NOREPLICAS`: the slot has fewer in-sync replicas than `min-replicas-to-write`.
    NoReplicas,
    /// The client gets `-MISCONF`.
    Disk(DiskFault),
    /// The client gets `-TRYAGAIN`: the command was sent for the mode or the slots that its keys had before a switch.
    ModeSwitched,
    /// The command is a step of a transaction, and ends its attempt.
    Step(StepRefusal),
}

fn stalled(stall: Stall) -> Refusal {
    Refusal::NotRun(NotRun::Stalled(stall))
}

/// Counts a refusal in the metrics if it is a stall, and returns it.
#[cold]
fn counted(node: &Node, refusal: Refusal) -> Refusal {
    if let Refusal::NotRun(NotRun::Stalled(stall)) = refusal {
        stats::add(&node.stats.stalls[stall as usize], 1);
    }
    refusal
}

impl Refusal {
    /// Writes the error reply if the refusal is final.
    #[cold]
    pub(super) fn answer(
        self,
        report: &mut CallReport,
        call: &Call<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), NotRun> {
        reply.error(&match self {
            Self::NotRun(reason) => return Err(reason),
            Self::OutOfMemory(advice) => advice.append_to(Error::OutOfMemory),
            Self::BusyScript if call.spec.group == Group::Transactions => exec_abort(&busy_error()),
            Self::BusyScript => busy_error(),
            Self::NoReplicas => no_replicas(),
            Self::Disk(fault) => disk_error(call, fault),
            Self::ModeSwitched => switched_error(call),
            Self::Step(refusal) => refusal.into(),
        });
        report.is_rejected = true;
        Ok(())
    }
}

/// Returns the reply to a command whose keys a switch has moved.
pub(super) fn switched_error(call: &Call<'_>) -> Error {
    let reason = format!(
        "The mode or the key group of database {} was switched while the command was under way",
        call.db
    );
    // The first attempt of a retry may have run.
    match call.spec.is_write() && call.dedup.is_some_and(|it| it.lost.is_some()) {
        true => Error::Indeterminate { reason },
        false => Error::TryAgain { reason },
    }
}

/// Checks ownership, backpressure and memory, and runs `work` while `slots` are locked. The calling thread must have no slot locked.
#[inline(always)]
pub(super) fn admit<'n, T>(
    invocation: &mut Invocation<'n>,
    call: &Call<'_>,
    slots: &[Slot],
    work: impl FnOnce(&mut LockedSlots<'_, 'n>) -> T,
) -> Result<T, Refusal> {
    let node = invocation.node;
    let may_grow = call.spec.flags.intersects(Flags::DENY_OOM.and(Flags::MAY_DECOMPRESS))
        || call.spec.runs_other_commands();
    if may_grow
        && (!node.memory.is_below_limit(call.db, Some(call.args))
            || node.durability.replication.is_replica_out_of_memory(slots, call.db.kind()))
    {
        invocation.is_out_of_memory =
            make_room(invocation, call, slots).map_err(|it| counted(node, it))?;
    }
    if node.pubsub.is_publishing_paused() && may_publish(node, call) {
        // A reason that concerns the slots comes first: the command may belong to another node.
        let refusal = lock_all(node, call, slots).err().unwrap_or(stalled(Stall::Subscribers));
        return Err(counted(node, refusal));
    }
    let (mut one, mut many);
    let guards = if let [slot] = *slots {
        one = node.slots.keyspace().lock(slot);
        check_slot(node, call, &one, true).map_err(|it| counted(node, it))?;
        std::slice::from_mut(&mut one)
    } else {
        many = lock_all(node, call, slots).map_err(|it| counted(node, it))?;
        &mut many[..]
    };
    if call.step.is_some() || guards.iter().any(SlotLock::has_ledger) {
        key_locks::check(invocation, call, guards).map_err(|refusal| match refusal {
            LockRefusal::NotRun(reason) => counted(node, Refusal::NotRun(reason)),
            LockRefusal::BusyScript => Refusal::BusyScript,
            LockRefusal::Step(refusal) => Refusal::Step(refusal),
        })?;
    }
    if node.slots.read_leases.is_used() && recall::recall_for(node, call, slots) {
        return Err(counted(node, stalled(Stall::LeaseRecall)));
    }
    let mut locked = LockedSlots { guards, invocation };
    if node.clients.has_many_replies() && must_wait_for_reply_room(&mut locked, call) {
        locked.defer_work(call);
        return Err(counted(node, stalled(wait_for_reply_room(node, call))));
    }
    let result = work(&mut locked);
    locked.defer_work(call);
    Ok(result)
}

/// Returns whether a command may copy large values into its reply, and the node has no room for that. Commands that return many
/// members declare their bytes themselves, which [`Invocation::lacks_reply_room`] limits.
#[cold]
fn must_wait_for_reply_room(locked: &mut LockedSlots<'_, '_>, call: &Call<'_>) -> bool {
    let spec = call.spec;
    // An entry may be trimmed while a blocked read waits. Such reads share their reply.
    if !spec.may_copy_into_reply()
        || call.is_blocked && !spec.is_write()
        || locked.invocation.node.clients.has_room_for_reply(call.priority)
    {
        return false;
    }
    // A script would have to be rolled back, and a blocked client has to be served in its turn.
    locked.invocation.lacks_reply_room = !spec.runs_other_commands() && !call.is_blocked;
    let mut context = locked.context(call);
    call.keys().map(|key| context.undeclared_bytes(spec, key)).sum::<usize>() >= LARGE_REPLY_BYTES
}

/// Checks whether the command may use a locked slot now. If that slot `is_last`, the command holds all its other slots already.
#[inline(always)]
fn check_slot(
    node: &Node,
    call: &Call<'_>,
    guard: &SlotLock<'_>,
    is_last: bool,
) -> Result<(), Refusal> {
    let slot = guard.slot();
    let is_write = call.spec.is_write();
    if node.slots.fence.rejects(slot, call.routed_by)
        || call.dedup.is_some_and(|it| node.durability.dedup.is_fenced(it))
    {
        return Err(Refusal::NotRun(NotRun::NotOwner));
    }
    match guard.companion().access(is_write) {
        Access::NotOwner => Err(Refusal::NotRun(NotRun::NotOwner)),
        Access::Wait => match guard.companion().state() {
            SlotState::Promoting { .. } => Err(stalled(Stall::Promotion)),
            _ => Err(stalled(Stall::Migration)),
        },
        Access::Run if !node.network.lease.covers(call.now) => Err(stalled(Stall::NoLease)),
        // The placement is read under the locks of all slots, which the close for a switch takes too. So the copy misses no write (R30).
        // The check may visit every key, so it runs only once.
        Access::Run
            if is_last
                && !node.memory.commands.databases.is_open(call.db)
                && let Err(refusal) = check_placement(node, call) =>
        {
            Err(refusal)
        }
        Access::Run if guard.is_checked_out() => {
            // Under the slot's lock, which the check-in takes too: the wake-up cannot be missed.
            node.slots.busy.await_slot(slot);
            let is_final =
                node.slots.busy.replies_busy(slot) && !call.is_blocked && !call.is_finishing();
            Err(if is_final { Refusal::BusyScript } else { stalled(Stall::Busy) })
        }
        Access::Run
            if node.slots.paused.delays(slot, is_write)
                && !call.is_blocked
                && !call.is_finishing() =>
        {
            Err(stalled(Stall::Paused))
        }
        // In every slot, because a write may evict keys of other slots.
        Access::Run
            if is_write
                && node.slots.keyspace().holds_writes_for_backup(call.now)
                && !call.is_finishing() =>
        {
            Err(stalled(Stall::Backup))
        }
        Access::Run
            if guard.has_change_records()
                && let Err(refusal) = check_log_and_replicas(node, call, guard) =>
        {
            Err(refusal)
        }
        Access::Run if is_write && node.durability.replication.lacks_replicas(slot) => {
            if call.is_blocked {
                // A client that is blocked already goes on waiting.
                Err(stalled(Stall::TooFewReplicas))
            } else if call.spec.runs_other_commands() || changes_only_watchers(call.spec) {
                // Watching changes no key. A script or a transaction may only read, and its supervisor refuses the writes.
                Ok(())
            } else {
                Err(Refusal::NoReplicas)
            }
        }
        Access::Run => Ok(()),
    }
}

/// Checks a command whose database is closed for a switch, or has been switched since the command was routed.
#[cold]
fn check_placement(node: &Node, call: &Call<'_>) -> Result<(), Refusal> {
    let databases = &node.memory.commands.databases;
    let keeps_mode = databases.current(call.db) == call.db
        && databases.paused().is_none_or(|it| !it.changes_mode());
    // Intents have to be removed in any case, and so have the watchers of another mode. Other watchers move with their keys.
    if call.is_finishing()
        || std::ptr::eq(call.spec, &UNWATCH_KEYS) && !keeps_mode
        || mutant::is(Mutant::M33)
    {
        return Ok(());
    }
    match databases.access(call.db, |test| has_key(call.spec, call.args, test)) {
        DatabaseAccess::Open => Ok(()),
        DatabaseAccess::Closed => Err(stalled(Stall::ModeSwitch)),
        // A script has met a key that it did not declare. Only an interactive transaction takes the new patterns for its next attempt.
        DatabaseAccess::Switched if keeps_mode && call.step.is_some_and(Step::is_interactive) => {
            Err(Refusal::Step(StepRefusal::Denied))
        }
        DatabaseAccess::Switched => Err(Refusal::ModeSwitched),
    }
}

/// Checks whether the log and the replicas of a locked slot allow the command now.
#[inline(never)]
fn check_log_and_replicas(
    node: &Node,
    call: &Call<'_>,
    guard: &SlotLock<'_>,
) -> Result<(), Refusal> {
    if call.is_finishing() {
        return Ok(());
    }
    let is_write = call.spec.is_write();
    if let Some(log) = node.durability.log().filter(|_| is_write) {
        match log.fault() {
            // It may only read. Its supervisor rolls it back if it writes.
            Some(DiskFault::Full) if call.spec.runs_other_commands() => {}
            Some(fault) if !call.is_blocked => return Err(Refusal::Disk(fault)),
            // A client that is blocked already goes on waiting.
            Some(_) => return Err(stalled(Stall::DiskFault)),
            None if log.has_backpressure() => return Err(stalled(Stall::LogBacklog)),
            None => {}
        }
    }
    if !guard.is_replicated() {
        return Ok(());
    }
    match node.durability.replication.stall_reason(guard.slot(), is_write) {
        None => Ok(()),
        Some(stall) => Err(stalled(stall)),
    }
}

/// Locks any number of slots.
#[inline(never)]
fn lock_all<'n>(
    node: &'n Node,
    call: &Call<'_>,
    slots: &[Slot],
) -> Result<Vec<SlotLock<'n>>, Refusal> {
    debug_assert!(slots.is_sorted_by(|a, b| a < b), "slots must be locked in ascending order");
    // APPLY has no keys, so nothing has prefetched its slots.
    if call.step.is_some_and(|it| it.slots().is_some()) {
        slots.iter().for_each(|slot| node.slots.keyspace().prefetch_slot(*slot));
    }
    let mut guards = Vec::with_capacity(slots.len());
    let mut first_stall = None;
    for &slot in slots {
        let guard = node.slots.keyspace().lock(slot);
        match check_slot(node, call, &guard, slots.last() == Some(&slot)) {
            Ok(()) => guards.push(guard),
            // A later slot may have another owner, and then waiting would not help.
            Err(stall @ Refusal::NotRun(NotRun::Stalled(_))) => {
                _ = first_stall.get_or_insert(stall)
            }
            Err(refusal) => return Err(refusal),
        }
    }
    // Each slot has its own change record, so a failover could keep one part of a write and lose another. The client's node then commits
    // the write in steps.
    if slots.len() > 1 && guards.iter().any(SlotLock::has_change_records) {
        match call.step {
            Some(Step::Decide { .. }) => return Err(Refusal::Step(StepRefusal::NeedsIntents)),
            None if call.spec.is_write() && !changes_only_watchers(call.spec) => {
                return Err(Refusal::NotRun(NotRun::NotOwner));
            }
            _ => {}
        }
    }
    first_stall.map_or(Ok(guards), Err)
}

/// Evicts keys for a command, or makes it wait for the reclaimer or the spiller. Returns whether the node is still full.
#[cold]
fn make_room(
    invocation: &Invocation<'_>,
    call: &Call<'_>,
    slots: &[Slot],
) -> Result<bool, Refusal> {
    let node = invocation.node;
    let may_only_decompress = call.spec.flags.contains(Flags::MAY_DECOMPRESS);
    if call.is_finishing() || may_only_decompress && node.memory.compression.state.values() == 0 {
        return Ok(false);
    }
    // This node's memory does not matter for a command that cannot run here now. Eviction locks slots, so these are unlocked first.
    drop(lock_all(node, call, slots)?);
    let fits = match spill::room_for_write(&node.memory) {
        SpillRoom::Available => true,
        SpillRoom::Pending if node.memory.is_below_limit(call.db, Some(call.args)) => true,
        SpillRoom::Pending if invocation.is_readmitted && spill::may_readmit(&node.memory) => true,
        SpillRoom::Pending if spill::take_write_credit(&node.memory, call.args) => true,
        SpillRoom::Pending => return Err(stalled(Stall::Spill)),
        SpillRoom::Exhausted => node.memory.evict_to_fit(call.db, Some(call.args)),
    };
    if fits && node.memory.holds_writes.load(Relaxed) {
        return Err(stalled(Stall::Memory));
    }
    if !fits && node.memory.awaits_recalls() && !call.is_blocked {
        return Err(stalled(Stall::LeaseRecall));
    }
    let is_full =
        !fits || node.durability.replication.is_replica_out_of_memory(slots, call.db.kind());
    let refused = if fits { Flags::DENY_OOM } else { node.memory.compression.refused_when_full() };
    // Scripts and transactions decide by their own commands and flags, before their first write.
    if is_full
        && call.spec.flags.intersects(refused)
        && !call.spec.runs_other_commands()
        && !call.is_blocked
    {
        node.stats.refusals.add("OOM", 1);
        return Err(Refusal::OutOfMemory(OomAdvice::new(node, call.db)));
    }
    Ok(is_full)
}

/// Returns whether a command may publish messages, keyspace events or invalidations.
#[cold]
fn may_publish(node: &Node, call: &Call<'_>) -> bool {
    if call.is_finishing() {
        return false;
    }
    let events = &node.pubsub.key_events;
    call.spec.runs_other_commands()
        || node.pubsub.publishes_changes() && call.spec.is_write()
        || events.is_on() && events.classes().contains(EventClass::Miss)
}
