//! Sends pub/sub messages to the other nodes.
//!
//! There is one task for each other node. It sends one batch of messages at a time, and repeats that batch until the node
//! acknowledges it.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulet_net::{Backoff, clock};
use annulet_ring::NodeRef;

use super::link::client::PeerLinks;
use super::link::exchange::{PeerResponse, exchange};
use crate::node::Node;
use crate::pubsub::broker::batch::{Acknowledgement, MessageBatch};
use crate::pubsub::broker::peer::{HEARTBEAT_MS, IDLE_MS, PubSubPeer};
use crate::state::workers::Worker;

/// One attempt to send a batch of pub/sub messages to another node may take this many milliseconds. If that node is silent, the
/// connection fails much sooner.
const ATTEMPT_MS: u64 = 60_000;
/// The first back-off, in milliseconds, after a batch of pub/sub messages could not be sent to another node.
const RETRY_FIRST_MS: u64 = 5;
/// The longest back-off, in milliseconds, between two attempts to send a batch of pub/sub messages to another node.
const RETRY_MAX_MS: u64 = 250;
/// The time that another node takes to acknowledge pub/sub messages is counted in ticks of this many milliseconds. A pause of this
/// process counts as only one tick, so it is not blamed on the other node.
const TICK_MS: u64 = 100;

/// Starts one task for each other node, including nodes that join later. The task sends pub/sub messages to that node. Returns when
/// this node stops.
pub(crate) async fn run(node: Arc<Node>, worker: Rc<Worker>) {
    let mut changes = node.slots.state_changes();
    // Dropping the set ends its tasks.
    let mut tasks = tokio::task::JoinSet::new();
    let mut started = 0;
    loop {
        {
            let state = node.pubsub.broker.state.lock();
            // Session numbers only grow and are read under the lock, so each entry gets exactly one task.
            for (to, peer) in state.peers.iter().filter(|(_, peer)| peer.session > started) {
                let node = Arc::clone(&node);
                let worker = Rc::clone(&worker);
                let from = state.me.clone();
                let to = to.clone();
                let session = peer.session;
                tasks.spawn_local(BatchSender { node, worker, from, to, session }.run());
            }
            started = state.sequence;
        }
        tokio::select! {
            biased;
            () = node.lifecycle.stopped() => return,
            _ = changes.changed() => {}
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// The task that sends batches of pub/sub messages to one other node.
struct BatchSender {
    node: Arc<Node>,
    worker: Rc<Worker>,
    from: Option<NodeRef>,
    to: NodeRef,
    /// Identifies the state that the pub/sub broker keeps for the receiving node. The task ends when that state is removed or
    /// replaced.
    session: u64,
}

impl BatchSender {
    /// Sends batches of pub/sub messages to the receiving node, until the pub/sub broker removes or replaces its state for that node.
    async fn run(self) -> Option<()> {
        let wake = self.update(|peer, _| Arc::clone(&peer.wake))?;
        let mut expects_more = false;
        loop {
            let now_ms = clock::boot_millis();
            let (batch, needs_heartbeats) = self.update(|peer, sequence| {
                (peer.next_batch(sequence, now_ms), peer.needs_heartbeats())
            })?;
            let Some(batch) = batch else {
                tokio::select! {
                    biased;
                    () = wake.notified() => {}
                    () = tokio::time::sleep(Duration::from_millis(IDLE_MS)), if expects_more => {}
                    () = tokio::time::sleep(Duration::from_millis(HEARTBEAT_MS)), if needs_heartbeats => {}
                }
                continue;
            };
            let mut sent = pin!(self.send(&batch));
            let answer = loop {
                match tokio::time::timeout(Duration::from_millis(TICK_MS), &mut sent).await {
                    Ok(answer) => break answer,
                    Err(_) => self.update(|peer, _| peer.silent_ms += TICK_MS)?,
                }
            };
            self.update(|peer, _| peer.acknowledge(&batch, answer, now_ms))?;
            expects_more = batch.is_publishing;
        }
    }

    /// Calls `change` with the state that the pub/sub broker keeps for the receiving node, and with a new sequence number. If that
    /// ends the backpressure on publishers, wakes the waiting publishers.
    ///
    /// Returns `None` if the broker has removed or replaced that state.
    fn update<T>(&self, change: impl FnOnce(&mut PubSubPeer, u64) -> T) -> Option<T> {
        let channels = &self.node.pubsub.broker;
        let mut state = channels.state.lock();
        state.sequence += 1;
        let sequence = state.sequence;
        let has_caches = state.has_caches();
        let peer = state.peers.get_mut(&self.to).filter(|peer| peer.session == self.session)?;
        let result = change(peer, sequence);
        channels.shed(peer);
        if peer.check_lag(has_caches, clock::boot_millis()) {
            state.invalidate_caches();
        }
        let is_relieved = channels.update_backpressure(&state);
        drop(state);
        // The lock is released first, because the publishers that wake up will take it.
        if is_relieved {
            self.node.slots.changed();
        }
        Some(result)
    }

    /// Sends a batch of pub/sub messages, and retries until the receiving node acknowledges it. Retries are safe, because the
    /// receiving node ignores duplicates.
    async fn send(&self, batch: &MessageBatch) -> Acknowledgement {
        let mut backoff = Backoff::new(RETRY_FIRST_MS, RETRY_MAX_MS);
        loop {
            if let Some(answer) = self.attempt(batch).await {
                return answer;
            }
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }

    /// Notes whether the receiving node `knows` this node as a member, which its answer has shown.
    fn note_contact(&self, knows: bool) {
        let broker = &self.node.pubsub.broker;
        let mut state = broker.state.lock();
        let peer = state.peers.get_mut(&self.to).filter(|peer| peer.session == self.session);
        if peer.is_some_and(|peer| peer.note_contact(knows, clock::boot_millis())) {
            broker.note_missed_messages(&mut state);
        }
    }

    async fn attempt(&self, batch: &MessageBatch) -> Option<Acknowledgement> {
        // Under a new identity of this node a repetition would not be recognised.
        self.from.as_ref().filter(|from| **from == self.node.topology.me())?;
        let view = self.node.topology.view();
        let member = view.member(&self.to.id).filter(|member| member.node == self.to)?;
        let link = self.worker.local::<PeerLinks>().to(&self.node, &self.worker, member);
        let deadline = clock::boot_millis() + ATTEMPT_MS;
        match exchange(&link, deadline, true, |id, out| batch.encode(id, out)).response().await {
            PeerResponse::Answer(parts) => {
                let answer = Acknowledgement::decode(parts.first()?);
                self.note_contact(answer.is_some());
                answer
            }
            PeerResponse::Reply(_) | PeerResponse::NotRun(_) | PeerResponse::Unknown { .. } => None,
        }
    }
}
