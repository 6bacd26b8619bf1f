//! The tasks that send batches of messages to the other nodes, one batch at a time for each.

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

/// How long one attempt to send a batch may take, in milliseconds. The link notices a silent node much sooner.
const ATTEMPT_MS: u64 = 60_000;
/// First and longest pause between attempts, in milliseconds.
const RETRY_FIRST_MS: u64 = 5;
const RETRY_MAX_MS: u64 = 250;
/// The silence of a peer is counted in steps of this many milliseconds, so that a pause of this node is only one step.
const TICK_MS: u64 = 100;

/// Starts a sending task for each new peer, until the node stops.
pub(crate) async fn run(node: Arc<Node>, worker: Rc<Worker>) {
    let mut changes = node.slots.changes();
    let mut stop = node.lifecycle.stop.subscribe();
    // Dropping the set ends its tasks.
    let mut tasks = tokio::task::JoinSet::new();
    let mut started = 0;
    loop {
        {
            let state = node.pubsub.broker.state.lock();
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
            _ = stop.wait_for(|stop| *stop) => return,
            _ = changes.changed() => {}
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// Sends to one peer.
struct BatchSender {
    node: Arc<Node>,
    worker: Rc<Worker>,
    from: Option<NodeRef>,
    to: NodeRef,
    session: u64,
}

impl BatchSender {
    /// Sends batches until the session ends.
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

    /// Calls `change` with the peer and a new sequence number, and wakes what waits for the peer. `None`: the session has
    /// ended.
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
        if is_relieved {
            self.node.slots.changed();
        }
        Some(result)
    }

    /// Sends a batch until it is acknowledged. The receiver recognises a repetition.
    async fn send(&self, batch: &MessageBatch) -> Acknowledgement {
        let mut backoff = Backoff::new(RETRY_FIRST_MS, RETRY_MAX_MS);
        loop {
            if let Some(answer) = self.attempt(batch).await {
                return answer;
            }
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }

    async fn attempt(&self, batch: &MessageBatch) -> Option<Acknowledgement> {
        // Under a new identity of this node a repetition would not be recognised.
        self.from.as_ref().filter(|from| **from == self.node.topology.me())?;
        let view = self.node.topology.view();
        let member = view.member(&self.to.id).filter(|member| member.node == self.to)?;
        let link = self.worker.local::<PeerLinks>().to(&self.node, &self.worker, member);
        let deadline = clock::boot_millis() + ATTEMPT_MS;
        match exchange(&link, deadline, |id, out| batch.encode(id, out)).response().await {
            PeerResponse::Answer(parts) => Acknowledgement::decode(parts.first()?),
            PeerResponse::Reply(_)
            | PeerResponse::NotOwner
            | PeerResponse::Overloaded
            | PeerResponse::Unsent(_)
            | PeerResponse::Unknown { .. } => None,
        }
    }
}
