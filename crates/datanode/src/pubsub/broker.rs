//! Publish and subscribe, across the nodes of a cluster.
//!
//! Every node has a replica of the subscription counts of every other node. So PUBLISH counts its receivers without a
//! round trip, and queues the message for the nodes that have some. One task for each other node sends it messages and
//! changed counts in batches, and repeats a batch until it is acknowledged (`sender`). `peer` has the rules.
//!
//! One lock covers all of it, so the messages of a node have the same order for every subscriber. It is taken while
//! slots are locked, never the other way round.

pub(crate) mod batch;
mod inspect;
mod mailbox;
pub(crate) mod peer;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod tracking;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use annulet_commands::{ChannelKind, Glob, Mode, PubSubMessage};
use annulet_net::clock;
use annulet_ring::NodeRef;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::batch::{Acknowledgement, SubscriptionDelta};
pub(crate) use self::batch::{DeliveryScope, MessageBatch, Publication};
pub(crate) use self::mailbox::Mailbox;
use self::peer::{LEASE_MS, PubSubPeer};
use self::table::{ChannelTable, MessageOrigin};
use self::tracking::{INVALIDATE_CHANNEL, TrackingState};
use crate::state::buffer_budget::BufferBudget;
use crate::state::stats;
use crate::util::notify;

/// The longest wait of a node that has joined for a peer which answers that it does not know the node yet.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The subscribers of one node, its replicas of the other nodes' subscription counts, and its queues for them.
#[derive(Debug, Default)]
pub(crate) struct PubSubBroker {
    pub(crate) state: Mutex<PubSubState>,
    /// Limits the queues for other nodes.
    budget: Arc<BufferBudget>,
    /// Whether the queue for some node is full. Written while `state` is locked.
    is_full: AtomicBool,
    /// Whether some node is known to have a monitor. Written while `state` is locked.
    has_monitors: AtomicBool,
    /// Whether some node is known to have a [tracker](tracking). Written while `state` is locked.
    has_trackers: AtomicBool,
    /// Whether this node has ever owned a slot, and so may have changed keys. Written while `state` is locked.
    has_owned_slots: AtomicBool,
    /// See [`Self::last_invalidation`].
    last_invalidation: AtomicU64,
    /// Changes when a batch has arrived, was acknowledged or is overdue, and when the members change.
    progress: watch::Sender<()>,
    /// Messages that were dropped, counted once for each node that had subscribers for them.
    pub(crate) lost_messages: AtomicU64,
    /// Subscribers of this node that were closed because they may have missed a message.
    pub(crate) closed_subscribers: AtomicU64,
}

#[derive(Debug, Default)]
pub(crate) struct PubSubState {
    /// The identity under which the peers know this node.
    pub(crate) me: Option<NodeRef>,
    subscribers: ChannelTable<Vec<Arc<Mailbox>>>,
    tracking: TrackingState,
    pub(crate) peers: BTreeMap<NodeRef, PubSubPeer>,
    /// Rises with each change of the subscriptions on this node.
    version: u64,
    /// The last number that was given to a message, a batch or a session with a peer.
    pub(crate) sequence: u64,
}

/// The outcome of publishing a message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PublishReceipt {
    /// Number of subscribers on this node.
    pub(crate) local: u64,
    /// Number of subscribers on other nodes.
    pub(crate) remote: u64,
    /// The number of the message for [`PubSubBroker::arrived`]; 0 if no other node has a subscriber for it.
    pub(crate) number: u64,
}

impl PubSubState {
    /// Queues a change of this node's subscriptions for all peers.
    fn replicate(&mut self, change: &SubscriptionDelta) {
        self.version += 1;
        let now_ms = clock::boot_millis();
        for peer in self.peers.values_mut() {
            peer.queue_change(change.clone(), self.version, now_ms);
            if peer.is_far_behind(self.subscribers.bytes() + self.tracking.subscription_bytes) {
                peer.queue_snapshot(
                    self.subscribers.counts().chain(self.tracking.counts()),
                    self.version,
                    now_ms,
                );
            }
        }
    }

    /// Gives a message to the clients of this node. Returns the number of its subscribers.
    fn deliver(&mut self, message: &Arc<Publication>, origin: MessageOrigin) -> u64 {
        match message.audience {
            DeliveryScope::KeyChange => self.apply_key_change(message),
            DeliveryScope::InvalidateAll => self.invalidate_all(),
            DeliveryScope::Redirect => self.apply_redirect(message),
            _ => return self.subscribers.deliver(message, origin),
        }
        0
    }

    /// Queues a message under the next number. Returns the number of its known subscribers on other nodes.
    fn queue_for_peers(&mut self, message: &Arc<Publication>) -> u64 {
        self.sequence += 1;
        let number = self.sequence;
        let now_ms = clock::boot_millis();
        self.peers.values_mut().map(|peer| peer.queue_message(message, number, now_ms)).sum()
    }

    /// Returns the subscription counts of the other nodes that a client of this port sees: none on the cluster port.
    fn replicas(&self, mode: Mode) -> impl Iterator<Item = &ChannelTable<u64>> {
        self.peers.values().filter(move |_| mode != Mode::Cluster).map(|peer| &peer.counts)
    }
}

impl PubSubBroker {
    pub(crate) fn new(budget: Arc<BufferBudget>) -> Self {
        Self { budget, ..Self::default() }
    }

    /// Returns the bytes of the longest queue of messages for another node.
    pub(crate) fn largest_queue_bytes(&self) -> usize {
        self.state.lock().peers.values().map(PubSubPeer::queue_bytes).max().unwrap_or(0)
    }

    /// Returns the number of subscriptions in the cluster that would get the message now.
    pub(crate) fn receivers(&self, PubSubMessage { kind, channel, .. }: &PubSubMessage) -> u64 {
        let state = self.state.lock();
        let local = state.subscribers.matching(*kind, channel).flat_map(|found| found.value);
        let remote = state.peers.values().map(|peer| peer.counts.receivers(*kind, channel));
        local.filter(|mailbox| mailbox.is_open()).count() as u64 + remote.sum::<u64>()
    }
}

impl PubSubBroker {
    /// Subscribes a client to a channel. It may be told so after [`replicated`](Self::replicated).
    pub(crate) fn subscribe(&self, kind: ChannelKind, channel: &[u8], mailbox: &Arc<Mailbox>) {
        self.change(kind, channel, |mailboxes| mailboxes.push(Arc::clone(mailbox)));
        if (kind, channel) == (ChannelKind::Named, INVALIDATE_CHANNEL) {
            self.set_redirect_target(mailbox, true);
        }
    }

    /// Ends the subscription of a client to a channel.
    pub(crate) fn unsubscribe(&self, kind: ChannelKind, channel: &[u8], mailbox: &Arc<Mailbox>) {
        self.change(kind, channel, |all| all.retain(|other| !Arc::ptr_eq(other, mailbox)));
        if (kind, channel) == (ChannelKind::Named, INVALIDATE_CHANNEL) {
            self.set_redirect_target(mailbox, false);
        }
    }

    fn change(&self, kind: ChannelKind, name: &[u8], change: impl FnOnce(&mut Vec<Arc<Mailbox>>)) {
        let mut state = self.state.lock();
        let name = Arc::<[u8]>::from(name);
        let mut mailboxes = state.subscribers.remove(kind, &name).unwrap_or_default();
        change(&mut mailboxes);
        let count = mailboxes.len() as u64;
        if count > 0 {
            state.subscribers.insert(kind, Arc::clone(&name), mailboxes);
        }
        state.replicate(&SubscriptionDelta::Set { kind, name, count });
        self.update_flags(&state);
    }

    /// Returns whether some node is known to have a monitor.
    #[inline]
    pub(crate) fn has_monitors(&self) -> bool {
        self.has_monitors.load(Relaxed)
    }

    /// Returns whether some node is known to have a tracker. A write asks after it has locked its slot, so it sees every tracker
    /// that has read from the slot.
    #[inline]
    pub(crate) fn has_trackers(&self) -> bool {
        self.has_trackers.load(Relaxed)
    }

    /// Notes that this node owns a slot, before it changes a key of it.
    pub(crate) fn note_owned_slot(&self) {
        if !self.has_owned_slots.load(Acquire) {
            // So a new subscription either finds the flag, or has set `has_trackers` for the first write.
            let _state = self.state.lock();
            self.has_owned_slots.store(true, Release);
        }
    }

    fn update_flags(&self, state: &PubSubState) {
        let is_remote = |kind| state.peers.values().any(|peer| !peer.counts.of(kind).is_empty());
        let has_monitors = !state.subscribers.of(ChannelKind::Monitor).is_empty();
        self.has_monitors.store(has_monitors || is_remote(ChannelKind::Monitor), Relaxed);
        self.has_trackers
            .store(state.tracking.has_trackers() || is_remote(ChannelKind::Tracking), Relaxed);
    }

    /// Returns the number of channels or patterns of one kind that have subscribers on this node.
    pub(crate) fn count(&self, kind: ChannelKind) -> usize {
        self.state.lock().subscribers.of(kind).len()
    }

    /// Returns the channels or patterns that have subscribers and match `pattern`, for a client of this port.
    pub(crate) fn names(
        &self,
        kind: ChannelKind,
        pattern: Option<&Glob<'_>>,
        mode: Mode,
    ) -> BTreeSet<Arc<[u8]>> {
        let state = self.state.lock();
        let remote = state.replicas(mode).flat_map(|counts| counts.of(kind).keys());
        let names: Vec<_> = state.subscribers.of(kind).keys().chain(remote).cloned().collect();
        drop(state);
        names.into_iter().filter(|name| pattern.is_none_or(|it| it.matches(name))).collect()
    }

    /// Returns the number of subscribers of a channel, without those by pattern, for a client of this port.
    pub(crate) fn subscribers(&self, kind: ChannelKind, channel: &[u8], mode: Mode) -> u64 {
        let state = self.state.lock();
        let local = state.subscribers.of(kind).get(channel).into_iter().flatten();
        let remote = state.replicas(mode).filter_map(|counts| counts.of(kind).get(channel));
        local.filter(|mailbox| mailbox.is_open()).count() as u64 + remote.sum::<u64>()
    }

    /// Gives a message to the subscribers of this node and queues it for the other nodes. Never refuses one: commands
    /// that may publish do not begin while [`is_full`](Self::is_full).
    pub(crate) fn publish(&self, message: Publication) -> PublishReceipt {
        self.publish_locked(&mut self.state.lock(), message)
    }

    fn publish_locked(&self, state: &mut PubSubState, message: Publication) -> PublishReceipt {
        let message = Arc::new(message);
        let local = state.deliver(&message, MessageOrigin::Local);
        let remote = state.queue_for_peers(&message);
        let number = state.sequence;
        for peer in state.peers.values_mut() {
            self.shed(peer);
            if peer.is_full() {
                self.is_full.store(true, Relaxed);
            }
        }
        PublishReceipt { local, remote, number: if remote > 0 { number } else { 0 } }
    }

    /// Returns whether other nodes are known to have subscribers for one of these messages.
    pub(crate) fn has_remote_subscribers(&self, messages: &[Publication]) -> bool {
        let state = self.state.lock();
        state.peers.values().any(|peer| messages.iter().any(|it| peer.has_subscribers(it)))
    }

    /// Returns whether the messages up to this number have reached their subscribers on all nodes.
    pub(crate) fn has_delivered(&self, number: u64) -> bool {
        self.state.lock().peers.values().all(|peer| peer.has_received(number))
    }

    /// Closes the subscribers of all nodes, because unknown messages may be lost.
    pub(crate) fn report_loss(&self) {
        let mut state = self.state.lock();
        self.close_subscribers(&state);
        state.peers.values_mut().for_each(PubSubPeer::note_loss);
    }

    /// Drops a message whose write has an unknown outcome, and closes the subscribers of the nodes that have some for it. Returns
    /// a number for the loss, as [`publish`](Self::publish) does for a message.
    pub(crate) fn discard(&self, message: &Publication) -> u64 {
        let mut state = self.state.lock();
        let now_ms = clock::boot_millis();
        let is_wanted_here =
            state.subscribers.matching(message.audience.kind(), &message.channel).next().is_some();
        if is_wanted_here {
            self.close_subscribers(&state);
        }
        state.sequence += 1;
        let number = state.sequence;
        let peers = state.peers.values_mut();
        let wanting: u64 =
            peers.map(|peer| u64::from(peer.note_dropped(message, number, now_ms))).sum();
        stats::add(&self.lost_messages, wanting + u64::from(is_wanted_here));
        if wanting > 0 { number } else { 0 }
    }

    /// Shortens or drops the full queue of a peer that has stopped answering.
    pub(crate) fn shed(&self, peer: &mut PubSubPeer) {
        if peer.is_full() && peer.is_stalled() {
            peer.collapse_key_changes();
        }
        if peer.is_full() && peer.is_unreachable() {
            stats::add(&self.lost_messages, peer.drop_messages());
        }
    }

    /// Returns whether commands that may publish have to wait. The node's `changes` say when that is over.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Checks whether a queue is still full. Returns true if one was and none is: waiting commands have to be woken.
    pub(crate) fn update_backpressure(&self, state: &PubSubState) -> bool {
        let is_relieved = self.is_full() && !state.peers.values().any(PubSubPeer::is_full);
        if is_relieved {
            self.is_full.store(false, Relaxed);
        }
        self.progress.send_replace(());
        is_relieved
    }

    /// Makes the other members of the cluster the peers. Must be called before this node serves slots by that topology.
    /// `has_changed_service` says that this node has gone out of service or come back, so that it misses or has missed messages.
    pub(crate) fn set_members(
        &self,
        me: &NodeRef,
        members: &[&NodeRef],
        has_changed_service: bool,
    ) {
        let staying: BTreeSet<&NodeRef> = members.iter().copied().collect();
        let state = &mut *self.state.lock();
        // The others have sent this node nothing since they have heard that it is dead.
        let is_first = state.me.is_none();
        let has_started_over =
            state.me.replace(me.clone()).is_some_and(|before| before != *me) || has_changed_service;
        let mut has_missed = has_started_over;
        let mut owed = Vec::new();
        state.peers.retain(|node, peer| {
            let stays = !has_started_over && staying.contains(node);
            if !stays {
                has_missed |= peer.is_publishing;
                stats::add(&self.lost_messages, peer.owed_messages());
                owed.extend(peer.has_unacknowledged().then(|| node.clone()));
                peer.wake.notify_one();
            }
            stays
        });
        for &node in members.iter().filter(|node| **node != me) {
            state.peers.entry(node.clone()).or_insert_with(|| {
                state.sequence += 1;
                state.version += 1;
                let mut peer =
                    PubSubPeer::new(state.sequence, owed.contains(node), Arc::clone(&self.budget));
                // A node that joins later than this one finds this node in its first topology.
                if is_first || has_started_over {
                    peer.begin_introduction();
                }
                peer.queue_snapshot(
                    state.subscribers.counts().chain(state.tracking.counts()),
                    state.version,
                    clock::boot_millis(),
                );
                peer
            });
        }
        if has_missed {
            self.close_subscribers(state);
        }
        self.update_flags(state);
        self.update_backpressure(state);
    }

    /// Applies a batch of another node. `None`: this node does not know the sender as a member, which has to retry.
    pub(crate) fn receive(
        &self,
        me: &NodeRef,
        from: &NodeRef,
        batch: &MessageBatch,
    ) -> Option<Acknowledgement> {
        // Locked throughout: a repetition of the batch on another connection is acknowledged only after its delivery.
        let state = &mut *self.state.lock();
        // After a rejoin no message may reach the subscribers before `set_members` has closed those that have missed some.
        let peer = state.peers.get_mut(from).filter(|_| state.me.as_ref() == Some(me))?;
        if peer.is_repeated(batch) {
            return Some(peer.acknowledgement());
        }
        // The peer has sent nothing while it took this node for gone, and this node may not have heard of that.
        let has_new_session = peer.has_new_session(batch);
        if has_new_session {
            peer.queue_snapshot(
                state.subscribers.counts().chain(state.tracking.counts()),
                state.version,
                clock::boot_millis(),
            );
        }
        let version_before_subscription = peer.apply(batch);
        if let Some(version) =
            version_before_subscription.filter(|_| self.has_owned_slots.load(Relaxed))
        {
            state.sequence += 1;
            peer.queue_speculative_invalidation(version, state.sequence);
        }
        let acknowledgement = peer.acknowledgement();
        if peer.note_contact(true, clock::boot_millis())
            || has_new_session
            || peer.has_lost_before(batch)
        {
            self.note_missed_messages(state);
        } else {
            let needed: Vec<_> = batch.messages.iter().filter(|it| peer.is_needed(it)).collect();
            for envelope in needed {
                state.deliver(&envelope.message, MessageOrigin::Remote);
            }
            state.broadcast();
        }
        if !batch.changes.is_empty() {
            self.update_flags(state);
        }
        self.progress.send_replace(());
        Some(acknowledgement)
    }

    /// Tells the subscribers and the trackers of this node that they may have missed messages.
    pub(crate) fn note_missed_messages(&self, state: &mut PubSubState) {
        self.close_subscribers(state);
        state.invalidate_caches();
    }

    /// Closes all subscribers of this node, which is how a client of Redis learns that it has missed messages.
    fn close_subscribers(&self, state: &PubSubState) {
        let closed = state.subscribers.close_all();
        if closed > 0 {
            stats::add(&self.closed_subscribers, closed);
            tracing::warn!(closed, "closed the subscribers: messages may be lost");
        }
    }

    /// Returns whether the cluster has other nodes.
    pub(crate) fn has_peers(&self) -> bool {
        !self.state.lock().peers.is_empty()
    }

    /// Waits until a condition holds for every peer.
    async fn until_all(&self, holds: impl Fn(&PubSubPeer) -> bool) {
        let mut progress = self.progress.subscribe();
        while !self.state.lock().peers.values().all(&holds) {
            // `self` holds the sender.
            let _ = progress.changed().await;
        }
    }

    /// Waits until no queue is full.
    pub(crate) async fn room(&self) {
        self.until_all(|peer| !peer.is_full()).await;
    }

    /// Waits until the messages up to this number have reached their subscribers on all nodes that answer.
    pub(crate) async fn arrived(&self, number: u64) {
        self.until_all(|peer| !peer.is_awaited(number)).await;
    }

    /// Returns whether [`arrived`](Self::arrived) would return at once.
    pub(crate) fn has_arrived(&self, number: u64) -> bool {
        !self.state.lock().peers.values().any(|peer| peer.is_awaited(number))
    }

    /// Waits until all nodes that answer have all messages, and know that no more are on their way.
    pub(crate) async fn flushed(&self) {
        self.until_all(|peer| peer.is_flushed() || peer.is_stalled()).await;
    }

    /// Waits until this node knows the subscription counts of all others, as far as they answer, for [`INTRODUCTION_TIMEOUT`] at most.
    pub(crate) async fn snapshots_received(&self) {
        let received = self.until_all(|peer| {
            peer.has_snapshot() || peer.is_stalled() && !peer.awaits_introduction()
        });
        let _ = tokio::time::timeout(INTRODUCTION_TIMEOUT, received).await;
    }

    /// Waits until all nodes that answer know that this node has joined. Returns false if one of them still does not after
    /// [`INTRODUCTION_TIMEOUT`].
    pub(crate) async fn introduced(&self) -> bool {
        let introduced = self.until_all(|peer| !peer.awaits_introduction());
        tokio::time::timeout(INTRODUCTION_TIMEOUT, introduced).await.is_ok()
    }

    /// Waits until every other node sends its messages for the present subscriptions of this one: it has acknowledged
    /// them, or its lease has expired. Takes [`LEASE_MS`] at most, except just after this node has joined.
    ///
    /// If a node still does not know this one when the wait ends, its next batch or answer closes the subscribers.
    pub(crate) async fn replicated(&self) {
        let version = self.state.lock().version;
        self.introduced().await;
        let mut progress = self.progress.subscribe();
        while let Some(deadline) = self.confirm(version, clock::boot_millis()) {
            let _ = tokio::time::timeout(notify::until(deadline), progress.changed()).await;
        }
    }

    /// Returns until when, in boot milliseconds, a peer may ignore the subscriptions of `version`; `None`: none may.
    fn confirm(&self, version: u64, now_ms: u64) -> Option<u64> {
        self.state.lock().peers.values_mut().filter_map(|peer| peer.confirm(version, now_ms)).max()
    }

    /// Waits until the messages that other nodes have published by now are delivered here, as far as they answer.
    pub(crate) async fn caught_up(&self) {
        self.state.lock().replicate(&SubscriptionDelta::Barrier);
        self.replicated().await;
        let announced: BTreeMap<u64, u64> =
            self.state.lock().peers.values().map(|peer| (peer.session, peer.announced)).collect();
        let is_done = |peer: &PubSubPeer| announced.get(&peer.session) <= Some(&peer.delivered);
        let delivered = self.until_all(|peer| is_done(peer) || peer.is_stalled());
        let _ = tokio::time::timeout(Duration::from_millis(4 * LEASE_MS), delivered).await;
    }
}
