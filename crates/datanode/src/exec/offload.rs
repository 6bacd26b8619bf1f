//! Runs slow commands on background threads.

use std::sync::Arc;
use std::time::Duration;

use annulet_net::{clock, task};
use annulet_resp::Reply;
use annulet_ring::Slot;
use bytes::BytesMut;
use tokio::sync::oneshot;

use super::admission::admit;
use super::call::{NotRun, OwnedCall, Slots};
use crate::state::busy_slots::{OffloadedCall, busy_error};
use crate::state::node::Node;
use crate::state::stats::{CallReport, Completion};
use crate::util::notify;

/// Most keys of a snapshot, which is taken under the slot's lock.
const SNAPSHOT_KEYS_MAX: usize = 512;
/// How long a command that was not admitted waits for a change before its caller tries again, in milliseconds.
const RETRY_PAUSE_MS: u64 = 10;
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
    deadline: impl FnOnce() -> u64,
) -> Result<Completion, NotRun> {
    let reads_snapshot =
        call.head.spec.reads_whole_values() && call.call().keys().len() <= SNAPSHOT_KEYS_MAX;
    let turn = async {
        if reads_snapshot {
            return (None, Arc::clone(&node.busy.snapshot_threads).acquire_owned().await);
        }
        let turn = node.busy.queue(slots.first().copied()).lock_owned().await;
        let pause = Duration::from_nanos(turn.saturating_sub(clock::monotonic_nanos()));
        if pause >= PAUSE_MIN {
            tokio::time::sleep(pause).await;
        }
        (Some(turn), Arc::clone(&node.busy.checkout_threads).acquire_owned().await)
    };
    let (turn, permit) = tokio::select! {
        biased;
        turn = turn => turn,
        () = until_refused(node, &slots) => {
            // With slots, the caller tries again and admission gives the answer.
            let busy = || Completion::error(&busy_error(), CallReport::rejected());
            return slots.is_empty().then(busy).ok_or(NotRun::Unavailable);
        }
    };

    let (sender, result) = oneshot::channel();
    let (shared_node, deadline, mut changes) = (Arc::clone(node), deadline(), node.changes());
    task::blocking(move || {
        let (node, mut out) = (&*shared_node, BytesMut::new());
        let (reply, call) = (&mut Reply::new(&mut out, call.head.version), call.call());
        let offloaded = Arc::new(OffloadedCall::new(call.db));
        let result = match admit(node, &call, &slots) {
            Err(refusal) => refusal.answer(&call, reply),
            // Checked under the locks, so that a later command of the sender cannot have run before.
            Ok(_) if sender.is_closed() || clock::boot_millis() >= deadline => {
                Err(NotRun::Unavailable)
            }
            Ok(locked) if reads_snapshot => locked.run_on_snapshot(&call, Some(&offloaded), reply),
            Ok(locked) => locked.run_checked_out(&call, &offloaded, reply),
        };
        if let Some(mut turn) = turn {
            *turn = offloaded.next_turn_nanos();
        }
        drop(permit);
        drop(sender.send(result.map(|report| Completion { reply: out, report })));
    });
    let result = result.await.unwrap_or(Err(NotRun::Unavailable));
    match &result {
        // The client may publish through another node as soon as it has the reply.
        Ok(done) if done.report.published > 0 => node.channels.arrived(done.report.published).await,
        Err(NotRun::Unavailable) => {
            notify::for_change(&mut changes, clock::boot_millis() + RETRY_PAUSE_MS).await;
        }
        Ok(_) | Err(_) => {}
    }
    result
}

/// Waits until one of the slots has another owner, or answers `-BUSY`. Scripts without keys count as having one slot in common.
async fn until_refused(node: &Node, slots: &[Slot]) {
    let mut changes = node.changes();
    let is_refused = |&slot: &Slot| node.busy.replies_busy(slot) || !node.holds(slot);
    while !(slots.iter().any(is_refused) || slots.is_empty() && node.busy.has_busy_keyless_script())
        && changes.changed().await.is_ok()
    {}
}
