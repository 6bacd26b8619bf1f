//! Commands that wait for an element in a key, such as BLPOP: here, or at the owner of the slot.

use std::pin::pin;
use std::rc::Rc;

use annulet_commands::{BlockingSpec, Run, Spec, UnblockMode};
use annulet_net::{clock, random};
use annulet_resp::{Args, Error, OwnedArgs, Reply, write_request};
use annulet_ring::Slot;
use annulet_store::UnixMillis;
use bytes::BytesMut;

use super::barrier::BarrierCommand;
use super::batch::BatchFlow;
use super::frame::RequestHead;
use super::shared::{ConnectionState, Request};
use super::{Connection, barrier, forward};
use crate::exec::blocking::{ArrivalOrder, BlockedRequest, CHECK_INTERVAL, TURN_MS, WaitOutcome};
use crate::exec::run::KeysCommand;
use crate::exec::{blocking, run};
use crate::peer::wire_blocking::{BlockRequest, BlockResult};
use crate::peer::{Link, PeerResponse, exchange};
use crate::state::node::Node;
use crate::util::notify;
use crate::util::notify::Cancellation;

/// Pause before a request is repeated that could not run, in milliseconds.
const RETRY_PAUSE_MS: u64 = 5;
/// Memory of a waiting request for each of its keys, here or at the owner of the slot, in bytes.
const WAITING_KEY_BYTES: usize = 512;

/// A blocking command that waits at another node.
pub(super) struct RemoteWait {
    pub(super) link: Rc<Link>,
    /// The id of the request on the link.
    pub(super) id: u64,
}

impl Connection {
    /// Runs a command that may wait for an element in its keys.
    pub(super) fn blocking_command(
        &mut self,
        node: &Node,
        command: KeysCommand,
        request: Request<'_>,
        now: UnixMillis,
    ) -> BatchFlow {
        let slots = run::slots_of(request.spec, request.db, request.args);
        match (timeout(request.spec, request.args), &slots[..]) {
            (Err(error), _) => self.fail(&error),
            (Ok(Some(timeout_ms)), &[slot]) => {
                if !self.shared.is_idle() {
                    return BatchFlow::Hold;
                }
                spawn(&self.shared, slot, timeout_ms, request);
            }
            (Ok(_), _) => self.keys_command(node, command, request, &slots, now),
        }
        self.tally.commands += 1;
        BatchFlow::Continue
    }
}

/// Returns the client's timeout in milliseconds: 0 for no limit, `None` if the command does not block.
fn timeout(spec: &Spec, args: Args<'_>) -> Result<Option<u64>, Error> {
    match spec.run {
        Run::Blocking(BlockingSpec { timeout, .. }) => timeout(args),
        _ => Ok(None),
    }
}

/// Runs a blocking command whose keys are all in `slot`, with a timeout in milliseconds.
fn spawn(shared: &Rc<ConnectionState>, slot: Slot, timeout_ms: u64, request: Request<'_>) {
    let keys = request.spec.keys.positions(request.args).len();
    shared.is_blocked.set(true);
    barrier::spawn(shared, request, async move |shared, command, out| {
        let ended = run(shared, command, (slot, timeout_ms), out).await;
        shared.is_blocked.set(false);
        ended
    });
    shared.set_more_aside(keys * WAITING_KEY_BYTES);
}

/// Runs the command until it has a reply or is cancelled: at least once, however short its timeout is.
async fn run(
    shared: &ConnectionState,
    command: &BarrierCommand,
    (slot, timeout_ms): (Slot, u64),
    out: &mut BytesMut,
) -> Result<(), Error> {
    let since = (clock::unix_micros(), random::u64());
    let deadline = match timeout_ms {
        0 => u64::MAX,
        _ => clock::boot_millis().saturating_add(timeout_ms),
    };
    let blocking = shared.node.clients.begin_blocking(&shared.client);
    if shared.has_hung_up() {
        // As in Redis, the command gets an element that is there already, and waits for none.
        shared.cancel_wait();
    }
    let mut args = command.args.clone();
    let mut changes = shared.node.changes();
    // Counted from the first failure: the owner may have kept the request for long before its slot moved.
    let mut failing_since_ms = None;
    let mut has_run = false;
    loop {
        changes.mark_unchanged();
        let now = clock::boot_millis();
        // Checked after `begin_blocking`, so that a later close cancels the wait.
        if shared.client.is_closing() {
            // No reply: a null would say that the timeout is over, which cannot be for a command without one.
            return Ok(());
        }
        match blocking.unblocked() {
            Some(UnblockMode::WithError) => return Err(Error::Unblocked),
            None if !has_run || now < deadline => {}
            Some(UnblockMode::AsTimeout) | None => {
                Reply::new(out, command.head.version).null_array();
                return Ok(());
            }
        }
        let budget_ms = deadline.saturating_sub(now).min(TURN_MS);
        let turn = WaitRound { slot, since, has_waited: has_run, budget_ms };
        match ask(shared, command, turn, args.clone(), &blocking.cancellation).await? {
            WaitOutcome::Reply(reply) => {
                out.extend_from_slice(&reply);
                return Ok(());
            }
            WaitOutcome::Again(_) | WaitOutcome::NotNow if shared.has_hung_up() => {
                shared.client.close()
            }
            WaitOutcome::NotNow if blocking.cancellation.is_cancelled() => {}
            WaitOutcome::Again(pinned) => {
                has_run = true;
                args = pinned;
                failing_since_ms = None;
                let reached_ms = clock::boot_millis();
                if reached_ms < now + budget_ms {
                    // The slot has moved; this node may learn the new owner later than the old one did.
                    notify::for_change(&mut changes, reached_ms + RETRY_PAUSE_MS).await;
                }
            }
            WaitOutcome::NotNow => {
                let now = clock::boot_millis();
                if now
                    >= *failing_since_ms.get_or_insert(now) + shared.node.config.forward_timeout_ms
                {
                    return Err(Error::TryAgain {
                        reason: format!("The owner of slot {slot} cannot be reached"),
                    });
                }
                notify::for_change(&mut changes, now + RETRY_PAUSE_MS).await;
            }
        }
    }
}

/// One wait at the owner of the slot.
struct WaitRound {
    slot: Slot,
    since: ArrivalOrder,
    /// Whether the client has waited before.
    has_waited: bool,
    budget_ms: u64,
}

/// Waits once at the owner of the slot, for [`TURN_MS`](crate::exec::blocking::TURN_MS) at most.
async fn ask(
    shared: &ConnectionState,
    command: &BarrierCommand,
    WaitRound { slot, since, has_waited, budget_ms }: WaitRound,
    args: OwnedArgs,
    cancellation: &Cancellation,
) -> Result<WaitOutcome, Error> {
    let (head, view) = (command.head, shared.node.view());
    if view.owner(slot) == Some(&shared.node.me()) {
        let RequestHead { spec, db, version } = head;
        let cancellation = cancellation.clone();
        let blocked = BlockedRequest {
            spec,
            db,
            version,
            args,
            since,
            has_waited,
            origin: None,
            cancellation,
        };
        return Ok(blocking::wait(&shared.node, slot, blocked, budget_ms).await);
    }
    let Some(route) = forward::route(shared, &view, slot) else { return Ok(WaitOutcome::NotNow) };
    let mut request = BytesMut::new();
    write_request(&mut request, args.as_args().iter());
    // Each sign of life of the owner extends this deadline.
    let patience_ms = budget_ms.min(CHECK_INTERVAL.as_millis() as u64);
    let deadline = clock::boot_millis() + patience_ms + shared.node.config.forward_timeout_ms;
    let mut request_id = 0;
    let answer = exchange(&route.owner, deadline, |id, out| {
        request_id = id;
        let (db, version) = (head.db, head.version);
        BlockRequest { id, db, version, since, has_waited, budget_ms, request: &request }
            .encode(out);
    });
    shared.remote_wait.set(Some(Box::new(RemoteWait { link: route.owner, id: request_id })));
    let mut word = pin!(answer.word());
    let word = tokio::select! {
        biased;
        word = &mut word => word,
        () = cancellation.cancelled() => {
            // The owner answers at once: it may have taken an element meanwhile.
            shared.cancel_wait();
            word.await
        }
    };
    if let (Some(wait), PeerResponse::Unknown(..)) = (shared.remote_wait.take(), &word) {
        // The owner is late, and must take no element when it goes on.
        wait.link.end_wait(wait.id);
    }
    match word {
        PeerResponse::Gathered(parts) => {
            let result = parts.first().and_then(|(_, result)| BlockResult::decode(result));
            Ok(result.map_or(WaitOutcome::NotNow, BlockResult::into_waited))
        }
        PeerResponse::Unknown(reason, _) if head.spec.is_write() => {
            Err(forward::unknown(head.spec, &reason))
        }
        PeerResponse::Unsent(_)
        | PeerResponse::Unknown(..)
        | PeerResponse::NotHere
        | PeerResponse::Reply(_) => Ok(WaitOutcome::NotNow),
    }
}
