//! Clients that wait in blocking commands such as BLPOP, at the node that owns the slot.
//!
//! A request that finds no element joins the queues of its keys while its slot is locked, and the slot records from
//! then on which keys change. After a command has changed such a key and unlocked the slot, the waiting requests are
//! tried in order of arrival, until the key has no element left. Only then is the command answered.
//!
//! A request waits as long as this node owns the slot. Then the node of the client sends it again with its original time
//! of arrival, to the node that owns the slot by then.

mod queues;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use annulet_commands::{BlockingSpec, Run, Spec};
use annulet_net::clock;
use annulet_resp::{OwnedArgs, Reply, Version};
use annulet_ring::{NodeRef, Slot};
use annulet_store::{Db, KeyChange, UnixMillis};
use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

pub(crate) use self::queues::BlockedClients;
use super::locked_slots;
use super::locked_slots::{Lock, LockedSlots};
use super::run::KeysCommand;
use crate::state::node::Node;
use crate::util::notify::Cancellation;

/// How long a request waits here before its sender has to repeat it, in milliseconds: no timer needs to run for longer.
pub(crate) const TURN_MS: u64 = 3_600_000;
/// How often a request is tried although its keys have not changed: its slot may have been closed when they did. The node of
/// the client is told as often that the request still waits.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(4);

/// When a request first arrived, in microseconds, and a random number to order requests of the same microsecond.
pub(crate) type ArrivalOrder = (u64, u64);

/// A request that waits until its reply is not null.
pub(crate) struct BlockedRequest {
    pub(crate) spec: &'static Spec,
    pub(crate) db: Db,
    pub(crate) version: Version,
    pub(crate) args: OwnedArgs,
    pub(crate) since: ArrivalOrder,
    /// Whether the client has waited already, here or at another node.
    pub(crate) has_waited: bool,
    /// The member of the cluster that has forwarded the request. No element is taken once it is no member any more:
    /// a machine that is gone does not close its connections.
    pub(crate) origin: Option<NodeRef>,
    /// Ends the wait. From then on no element is taken for the request.
    pub(crate) cancellation: Cancellation,
}

impl fmt::Debug for BlockedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Blocked").field("args", &self.args).field("since", &self.since).finish()
    }
}

/// The outcome of waiting for [`TURN_MS`] at most.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WaitOutcome {
    /// The reply.
    Reply(Vec<u8>),
    /// No element has come yet, or the slot has moved: repeat the request with these arguments.
    Again(OwnedArgs),
    /// The slot is frozen or in doubt, or another node owns it.
    NotNow,
}

/// A waiting request and the channel for its reply.
#[derive(Debug)]
pub(crate) struct Waiter {
    blocked: BlockedRequest,
    slot: Slot,
    /// Receives the reply. Locked while the request is tried; taken when there is a reply or the time is over.
    reply: Mutex<Option<oneshot::Sender<Vec<u8>>>>,
}

impl BlockedRequest {
    /// Returns whether the node of the client has left the cluster or was declared dead.
    fn is_orphaned(&self, node: &Node) -> bool {
        self.origin.as_ref().is_some_and(|origin| !node.view().knows(origin))
    }

    /// Returns the keys for which the request waits.
    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let args = self.args.as_args();
        self.spec.awaited_keys(args).map(move |at| args.at(at))
    }
}

impl Waiter {
    /// Whether the key still exists, so that other requests may find an element.
    fn has_more(&self, node: &Node, key: &[u8]) -> bool {
        let mut unit = match locked_slots::lock(node, &[self.slot], false) {
            Lock::Ready(unit) => unit,
            Lock::Occupied => return true,
            Lock::Wait | Lock::Elsewhere => return false,
        };
        let at = (self.blocked.db, UnixMillis(clock::unix_millis()));
        let exists = unit.with_context(at, |context| context.exists(key));
        unit.finish();
        exists
    }

    /// Tries to serve the request. Adds the changes that it makes to `changed`.
    fn try_now(&self, node: &Node, changed: &mut Vec<KeyChange>) -> ServeOutcome {
        let mut sender = self.reply.lock();
        if sender.as_ref().is_none_or(oneshot::Sender::is_closed) || self.blocked.is_orphaned(node)
        {
            return ServeOutcome::Over;
        }
        let blocked = &self.blocked;
        let mut unit = match locked_slots::lock(node, &[self.slot], blocked.spec.is_write()) {
            Lock::Ready(unit) => unit,
            Lock::Occupied => return ServeOutcome::Occupied,
            Lock::Wait | Lock::Elsewhere => return ServeOutcome::Nothing,
        };
        let reply = run_again(&mut unit, blocked);
        if reply.is_none() {
            // Reading as a consumer changes a stream, but gives the other requests nothing new.
            unit.forget_changes();
        }
        changed.extend(unit.close().0);
        let Some(reply) = reply else { return ServeOutcome::Nothing };
        if let Some(sender) = sender.take() {
            // A client that closes its connection now loses the reply, as in Redis.
            let _ = sender.send(reply);
        }
        ServeOutcome::Over
    }
}

/// The outcome of trying to serve a waiting request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServeOutcome {
    /// It has its reply, or needs none any more.
    Over,
    /// There is no element for it, or this node may not run it now.
    Nothing,
    /// A long command occupies its slot.
    Occupied,
}

/// Runs a request; `None`: its reply is null.
fn run(unit: &mut LockedSlots<'_>, blocked: &BlockedRequest) -> Option<Vec<u8>> {
    let command = KeysCommand::of(blocked.spec)?;
    let at = (blocked.db, UnixMillis(clock::unix_millis()));
    let mut out = BytesMut::new();
    let mut reply = Reply::new(&mut out, blocked.version);
    unit.run(command, at, blocked.args.as_args(), &mut reply);
    let is_null = matches!(&out[..], b"*-1\r\n" | b"$-1\r\n" | b"_\r\n");
    (!is_null).then(|| out.to_vec())
}

/// Runs a request whose client has waited; `None`: there is still nothing for it, or it is cancelled.
fn run_again(unit: &mut LockedSlots<'_>, blocked: &BlockedRequest) -> Option<Vec<u8>> {
    if blocked.cancellation.is_cancelled() {
        return None;
    }
    let at = (blocked.db, UnixMillis(clock::unix_millis()));
    let args = blocked.args.as_args();
    let ends = unit.with_context(at, |context| blocked.spec.ends_wait(context, args));
    if ends { run(unit, blocked) } else { None }
}

/// Runs a request whose keys are all in `slot`. If its reply is null, waits for another one, for `budget_ms` at most and
/// until it is cancelled.
pub(crate) async fn wait(
    node: &Node,
    slot: Slot,
    mut blocked: BlockedRequest,
    budget_ms: u64,
) -> WaitOutcome {
    let (sender, mut receiver) = oneshot::channel();
    let mut changes = node.changes();
    let waiter = {
        let Lock::Ready(mut unit) = lock(node, slot, &blocked).await else {
            return WaitOutcome::NotNow;
        };
        if let Run::Blocking(BlockingSpec { pin: Some(pin), .. }) = blocked.spec.run {
            let at = (blocked.db, UnixMillis(clock::unix_millis()));
            blocked.args = unit.with_context(at, |context| pin(context, blocked.args.as_args()));
        }
        let is_behind = is_behind_others(node, &mut unit, &blocked);
        let reply = match blocked.has_waited {
            _ if is_behind => None,
            true => run_again(&mut unit, &blocked),
            false => run(&mut unit, &blocked),
        };
        if let Some(reply) = reply {
            unit.finish();
            return WaitOutcome::Reply(reply);
        }
        let waiter = Arc::new(Waiter { blocked, slot, reply: Mutex::new(Some(sender)) });
        node.waiting.join(&waiter);
        unit.collect_changes(true);
        unit.finish();
        if is_behind {
            node.waiting.check(node, &waiter);
        }
        waiter
    };
    let leaving = WaiterGuard { node, waiter: &waiter };
    let mut over = pin!(async {
        tokio::select! {
            biased;
            () = moved_away(node, &waiter, &mut changes) => {}
            () = tokio::time::sleep(Duration::from_millis(budget_ms)) => {}
            () = waiter.blocked.cancellation.cancelled() => {}
        }
    });
    let served = loop {
        tokio::select! {
            biased;
            served = &mut receiver => break Some(served),
            () = &mut over => break None,
            () = tokio::time::sleep(CHECK_INTERVAL) => node.waiting.check(node, &waiter),
        }
    };
    // The lock waits for a try that is under way: afterwards its reply is in the channel.
    let given_up = served.is_none().then(|| waiter.reply.lock().take()).flatten();
    drop(leaving);
    match served {
        Some(Ok(reply)) => WaitOutcome::Reply(reply),
        Some(Err(_)) => WaitOutcome::NotNow,
        None if given_up.is_some() => WaitOutcome::Again(waiter.blocked.args.clone()),
        None => receiver.await.map_or(WaitOutcome::NotNow, WaitOutcome::Reply),
    }
}

/// Returns whether there is an element that belongs to a client that has waited for longer, and is just about to get it.
fn is_behind_others(node: &Node, unit: &mut LockedSlots<'_>, blocked: &BlockedRequest) -> bool {
    let (args, at) = (blocked.args.as_args(), (blocked.db, UnixMillis(clock::unix_millis())));
    blocked.spec.takes_awaited()
        && node.waiting.has_before(blocked)
        && unit.with_context(at, |context| blocked.spec.ends_wait(context, args))
}

/// Locks the slot for a request. One that writes waits while a long command holds the slot, as other writes do: else that command
/// would run again and again, and the others would wait for it.
async fn lock<'n>(node: &'n Node, slot: Slot, blocked: &BlockedRequest) -> Lock<'n> {
    let write = blocked.spec.is_write();
    let mut changes = node.changes();
    loop {
        match locked_slots::lock(node, &[slot], write) {
            Lock::Ready(unit) if write && node.held.has(&[slot]) => {
                unit.finish();
            }
            Lock::Occupied => {}
            Lock::Wait if node.has_namenode() => {}
            lock => return lock,
        }
        tokio::select! {
            biased;
            () = blocked.cancellation.cancelled() => return Lock::Wait,
            Ok(()) = changes.changed() => {}
        }
    }
}

/// Waits until another node owns the request's slot, or the node of its client is gone. Cancel safe.
async fn moved_away(node: &Node, waiter: &Waiter, changes: &mut watch::Receiver<u64>) {
    while node.view().owner(waiter.slot) == Some(&node.me()) && !waiter.blocked.is_orphaned(node) {
        if changes.changed().await.is_err() {
            // The node has stopped, and nothing changes any more.
            std::future::pending::<()>().await;
        }
    }
}

/// Removes a request from the queues when its wait ends.
struct WaiterGuard<'a> {
    node: &'a Node,
    waiter: &'a Arc<Waiter>,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let slot = self.waiter.slot;
        if self.node.waiting.leave(self.waiter)
            && let Lock::Ready(mut unit) = locked_slots::lock(self.node, &[slot], false)
        {
            // Checked again under the lock: another request may have joined.
            unit.collect_changes(self.node.waiting.has(slot));
            unit.finish();
        }
    }
}
