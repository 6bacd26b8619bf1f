//! Runs slow commands on background threads.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::gate::Ticket;
use annulet_commands::{Flags, Run, Spec};
use annulet_net::{clock, task};
use annulet_resp::Reply;
use annulet_ring::Slot;
use annulet_store::OwnedEntries;
use bytes::BytesMut;
use tokio::sync::{AcquireError, OwnedMutexGuard, OwnedSemaphorePermit, oneshot};

use super::admission::admit;
use super::call::{NotRun, OwnedCall, Slots};
use super::load::{self, PinnedValues};
use super::recall;
use crate::exec::call::Call;
use crate::exec::invocation::Invocation;
use crate::exec::locked_slots::LockedSlots;
use crate::gated::Gated;
use crate::node::Node;
use crate::state::slots::busy::{CHECKOUT_THREADS_MAX, OffloadedCall, busy_error};
use crate::state::stall::Stall;
use crate::state::stats::{CallReport, CauseKind, Completion};
use crate::util::notify;

/// Most keys of a snapshot, which is taken under the slot's lock.
const SNAPSHOT_KEYS_MAX: usize = 512;
/// How long a command that was not admitted waits for a change before its caller tries again, in milliseconds.
const RETRY_PAUSE_MS: u64 = 10;
/// The buffer budget allows about one slow write at a time per 64 MiB.
const BUDGET_BYTES_PER_CHECKOUT: u64 = 64 * 1024 * 1024;
/// Shorter pauses are skipped: the shortest sleep takes a millisecond.
const PAUSE_MIN: Duration = Duration::from_micros(500);

/// Runs a command that [needs an offload](NotRun::NeedsOffload). Must be called on a worker.
///
/// The command does not begin after the boot time in milliseconds that `deadline` returns, nor after this future is dropped: its
/// sender may have given it up and sent later commands. Once begun it runs to its end, and those wait for its slots.
pub(crate) async fn run(
    node: &Arc<Node>,
    call: OwnedCall,
    slots: Slots,
    deadline: impl Fn() -> u64,
) -> Result<Completion, NotRun> {
    let mut pinned = PinnedValues::default();
    if node.memory.spill.is_some() && !slots.is_empty() {
        let result = load::run(node, &mut pinned, &call, &slots, &deadline).await;
        if !matches!(result, Err(NotRun::NeedsOffload)) {
            drop(pinned);
            return Ok(result?.pass(&node.pubsub, &node.network, call.head.spec.is_write()).await);
        }
    }
    let reads_snapshot =
        may_read_snapshot(call.head.spec) && call.call().keys().len() <= SNAPSHOT_KEYS_MAX;
    let turn = async {
        let turn = wait_for_turn(node, &call, &slots, reads_snapshot);
        let turn = node.stats.delays.during(CauseKind::Execution, turn).await;
        // Only now, so that no pins wait behind another slow command.
        pinned.prepare_offload(node, &call, &slots, !reads_snapshot).await;
        // The keys may have got new leases during the wait. If admission refused the command for them, it would lose its turn.
        node.slots.wait_while(|| recall::recall_for(node, &call.call(), &slots)).await;
        turn
    };
    let OffloadTurn { queue, permit } = tokio::select! {
        biased;
        turn = turn => turn,
        () = until_refused(node, &slots) => {
            // With slots, the caller tries again and admission gives the answer.
            let busy = || Completion::error(&busy_error(), CallReport::rejected());
            return slots.is_empty().then(busy).ok_or(NotRun::Stalled(Stall::Busy));
        }
    };

    let (sender, result) = oneshot::channel();
    let spec = call.head.spec;
    let shared_node = Arc::clone(node);
    let deadline = deadline();
    let mut changes = node.slots.changes();
    task::blocking(move || {
        let node = &*shared_node;
        let mut out = BytesMut::new();
        let reply = &mut Reply::new(&mut out, call.head.version);
        let call = call.call();
        let offloaded = Arc::new(OffloadedCall::new(Some(call.db)));
        let mut invocation = Invocation {
            offloaded: Some(&offloaded),
            is_readmitted: true,
            ..Invocation::new(node)
        };
        let admitted = admit(&mut invocation, &call, &slots, |locked| {
            // Checked under the locks, so that a later command of the sender cannot have run before.
            if sender.is_closed() || clock::boot_millis() >= deadline {
                return Err(Stall::Busy);
            }
            if reads_snapshot {
                return Ok(locked.snapshot(&call));
            }
            // Also for a read: a frozen slot may change its owner at any moment.
            let is_open = locked.guards.iter().all(|guard| guard.companion().may_write());
            is_open
                .then(|| node.slots.busy.check_out(&offloaded, locked.guards))
                .ok_or(Stall::Migration)
        });
        let result = match admitted {
            Err(refusal) => refusal.answer(&mut invocation.report, &call, reply),
            Ok(Err(stall)) => Err(NotRun::Stalled(stall)),
            Ok(Ok(mut snapshot)) if reads_snapshot => {
                invocation.invoke_unlocked(&call, &mut snapshot, reply)
            }
            Ok(Ok(slots)) => run_checked_out(&mut invocation, &call, &offloaded, slots, reply),
        };
        let hold = invocation.finish();
        if let Some(mut queue) = queue {
            *queue = offloaded.next_turn_nanos();
        }
        // The permit goes with the reply, so that replies do not pile up before a worker that is behind.
        let result =
            result.map(|()| Gated::new(Completion { reply: out, report: invocation.report }, hold));
        drop(sender.send((result, permit)));
    });
    let result = node.stats.delays.during(CauseKind::Execution, result).await;
    let result = result.map_or(Err(NotRun::Stalled(Stall::Busy)), |(result, _permit)| result);
    drop(pinned);
    if matches!(result, Err(NotRun::Stalled(_))) {
        notify::for_change(&mut changes, clock::boot_millis() + RETRY_PAUSE_MS).await;
    }
    Ok(result?.pass(&node.pubsub, &node.network, spec.is_write()).await)
}

/// Returns whether a slow command can run on a snapshot of its keys, so that it makes no other command wait.
fn may_read_snapshot(spec: &Spec) -> bool {
    let is_plain_read = spec.is_coalescable() && !matches!(spec.run, Run::Blocking(_));
    spec.reads_whole_values()
        || is_plain_read && spec.is_short() && spec.flags.contains(Flags::ACCESS)
}

/// The right to run a slow command.
struct OffloadTurn {
    /// The queue of its first slot, with the monotonic time in nanoseconds before which the next command does not begin.
    queue: Option<OwnedMutexGuard<u64>>,
    permit: Result<OwnedSemaphorePermit, AcquireError>,
}

/// Waits for a thread, and for the earlier slow commands of the first slot.
async fn wait_for_turn(
    node: &Node,
    call: &OwnedCall,
    slots: &[Slot],
    reads_snapshot: bool,
) -> OffloadTurn {
    let (queue, threads) = if call.is_blocked {
        // Its slot is paused, so no other slow command is admitted there.
        (None, &node.slots.busy.unblock_threads)
    } else if reads_snapshot {
        (None, &node.slots.busy.snapshot_threads)
    } else {
        if node.slots.busy.defers_scripts.load(Relaxed)
            && call.head.spec.runs_other_commands()
            && !slots.is_empty()
        {
            // Until the slots have migrated.
            std::future::pending::<()>().await;
        }
        let queue = node.slots.busy.queue(slots.first().copied()).lock_owned().await;
        let pause = Duration::from_nanos(queue.saturating_sub(clock::monotonic_nanos()));
        if pause >= PAUSE_MIN {
            tokio::time::sleep(pause).await;
        }
        (Some(queue), &node.slots.busy.checkout_threads)
    };
    let permits = if reads_snapshot { 1 } else { permits_per_checkout(node.memory.budget.bytes()) };
    OffloadTurn { queue, permit: Arc::clone(threads).acquire_many_owned(permits).await }
}

/// Returns how many of the [`CHECKOUT_THREADS_MAX`] permits one command takes. No counter limits the sum of the commands' temporary memory,
/// so a small buffer budget lets fewer of them run at a time, but at least two.
pub(crate) fn permits_per_checkout(budget_bytes: u64) -> u32 {
    let threads_max = CHECKOUT_THREADS_MAX as u64;
    (threads_max / (budget_bytes / BUDGET_BYTES_PER_CHECKOUT).clamp(2, threads_max)) as u32
}

/// Runs a command on the slots that it has checked out, and checks them in.
fn run_checked_out(
    invocation: &mut Invocation<'_>,
    call: &Call<'_>,
    offloaded: &Arc<OffloadedCall>,
    mut slots: Vec<OwnedEntries<'_>>,
    reply: &mut Reply<'_>,
) -> Result<(), NotRun> {
    #[cfg(annulet_sim)]
    let before = slots.iter_mut().map(|slot| slot.entries().sequence()).collect();
    let node = invocation.node;
    let result = invocation.invoke_unlocked(call, &mut slots, reply);
    // All slots stay locked until the last is back, so that no command sees a part of the changes.
    let mut guards = Vec::new();
    for entries in slots {
        let mut guard = node.slots.keyspace().lock(entries.slot());
        let sequence_before = guard.sequence();
        match guard.check_in(entries) {
            Ok(()) => {
                // A replica that `min-replicas-to-write` needs may have been removed while the command ran.
                let lacks_replicas = node.durability.replication.lacks_replicas(guard.slot())
                    && node.topology.view().policy().is_sync();
                // The slots of a node that was cut off meanwhile may have another owner soon (R15).
                let is_cut_off = node.network.lease.is_cut_off.load(Relaxed);
                if guard.sequence() != sequence_before && (lacks_replicas || is_cut_off) {
                    invocation.wait_for_ticket(Ticket::revoked());
                }
                guards.push(guard);
            }
            Err(lost) => {
                invocation.deferred.get_or_insert_default().garbage.push(lost);
                invocation.wait_for_ticket(Ticket::revoked());
            }
        }
    }
    let is_awaited = node.slots.busy.remove(offloaded);
    let mut locked = LockedSlots { guards: &mut guards, invocation };
    #[cfg(annulet_sim)]
    locked.sim_record(call, before);
    if result.is_ok() {
        locked.record_reply(call, reply.whole_since(0));
    }
    locked.defer_work(call);
    drop(guards);
    // Blocked clients come before the commands that have waited.
    invocation.finish_deferred_work();
    if is_awaited {
        node.slots.changed();
    }
    result
}

/// Waits until one of the slots has another owner, or answers `-BUSY`. Scripts without keys count as having one slot in common.
async fn until_refused(node: &Node, slots: &[Slot]) {
    let is_refused = |&slot: &Slot| node.slots.busy.replies_busy(slot) || !node.slots.holds(slot);
    let is_keyless_refused = || slots.is_empty() && node.slots.busy.has_busy_keyless_script();
    node.slots.wait_while(|| !slots.iter().any(is_refused) && !is_keyless_refused()).await;
}
