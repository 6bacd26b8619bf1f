//! What pub/sub on this node knows of one other node, and what it has queued for it. Times are boot milliseconds.
//!
//! A replica of subscription counts is trusted only under a *lease*, which comes with each acknowledgement while the
//! replica is up to date. Without one, messages that have no known subscriber are sent too, as *speculative* ones. So
//! SUBSCRIBE need not wait for a paused node longer than a lease lasts, and yet misses nothing when that node goes on.
//!
//! That holds only for a peer that knows this node as a member. After this node has joined, each peer has to show that first.

use std::collections::VecDeque;
use std::sync::Arc;

use annulet_commands::ChannelKind;
use tokio::sync::Notify;

use super::batch::{
    Acknowledgement, DeliveryScope, MessageBatch, OutboundPublication, Publication,
    SubscriptionDelta,
};
use super::table::ChannelTable;
use super::tracking::REMOTE_REDIRECT;
use crate::state::buffer_budget::{BufferBudget, BufferClass};

/// How long a lease lasts, from when the batch was sent whose acknowledgement grants it.
pub(crate) const LEASE_MS: u64 = 400;
/// A redirected invalidation drops a queue that has this many times its limit. It comes from a third node, which cannot be made to wait.
const REDIRECT_LIMIT_FACTOR: usize = 16;
/// Bytes of queued speculative messages, above which further ones are dropped. They never slow a publisher.
const SPECULATIVE_BYTES_MAX: usize = 1024 * 1024;
/// Bytes by which queued changes may exceed two snapshots before they are replaced by one.
const CHANGES_BYTES_MAX: usize = 1024 * 1024;
/// Bytes of changes, and of messages, after which a batch ends.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// After this long without an acknowledgement no client waits for the arrival of its messages any more.
const STALLED_MS: u64 = 1000;
/// While clients of this node have caches, the peer gets a batch at least this often.
pub(crate) const HEARTBEAT_MS: u64 = 100;
/// The caches are invalidated when the peer's messages may be this late: before [`STALLED_MS`], when its writers stop waiting for them.
const CACHE_LAG_MS_MAX: u64 = 800;
/// After this long without an acknowledgement a full queue is dropped.
pub(crate) const SILENCE_TIMEOUT_MS: u64 = 3000;
/// This long after its last message the peer is told that no more are on their way.
pub(crate) const IDLE_MS: u64 = 50;

#[derive(Debug)]
struct QueuedMessage {
    number: u64,
    envelope: OutboundPublication,
}

#[derive(Debug)]
struct QueuedChange {
    change: SubscriptionDelta,
    /// The version of the subscriptions after the change; 0 within a snapshot.
    version: u64,
    queued_ms: u64,
}

/// How far this node has caught up with the messages of a peer.
#[derive(Debug)]
struct DeliveryLag {
    /// All messages from before this time have come, or the caches were invalidated then.
    caught_up_ms: u64,
    /// The time at which the peer had no message after the number `awaited`.
    heartbeat_sent_ms: u64,
    awaited: u64,
}

/// The state of a peer that may not have heard yet that this node has joined. Such a peer queues no message for this node.
#[derive(Debug, Default)]
struct Introduction {
    /// The value of [`PubSubPeer::silent_ms`] when the peer last answered that it does not know this node.
    declined_at_ms: u64,
    /// Whether a subscription has been confirmed nevertheless, so that it may have missed messages.
    has_confirmed: bool,
}

/// The pub/sub state for one other node.
#[derive(Debug, Default)]
pub(crate) struct PubSubPeer {
    /// Identifies this state, which a node that starts over replaces.
    pub(crate) session: u64,
    /// Wakes the task that sends to the peer.
    pub(crate) wake: Arc<Notify>,
    /// How long the batch in progress has been without an acknowledgement.
    pub(crate) silent_ms: u64,
    /// Set from this node's join until the peer has sent or acknowledged a batch.
    introduction: Option<Introduction>,

    /// Limits `wanted_bytes`. At the limit, publishers wait.
    budget: Arc<BufferBudget>,
    messages: VecDeque<QueuedMessage>,
    /// Bytes of the queued messages for known subscribers, and of the speculative ones.
    wanted_bytes: usize,
    speculative_bytes: usize,
    /// Whether changes of keys may be among the queued messages.
    has_key_changes: bool,
    /// The number of the last message for known subscribers.
    last_wanted: u64,
    /// The number and the time of the last of them that is no invalidation. Only the loss of those closes subscribers.
    last_published: u64,
    last_published_ms: u64,
    /// Messages for known subscribers in the batch in progress.
    wanted_in_flight: u64,
    /// The number up to which messages are acknowledged.
    acknowledged: u64,
    /// Whether the last acknowledged batch has said that more messages follow.
    expects_more: bool,
    /// See the fields of [`MessageBatch`]: the next one reports these.
    has_lost: bool,
    skipped_at: Option<u64>,

    changes: VecDeque<QueuedChange>,
    changes_bytes: usize,
    /// When the oldest unacknowledged change was queued. No lease has been granted since.
    stale_since_ms: Option<u64>,
    /// The version of this node's subscriptions that the peer has acknowledged.
    replicated_version: u64,
    /// The highest version that clients have relied on before the peer had acknowledged it.
    promised_version: u64,

    /// The replica of the peer's subscription counts.
    pub(crate) counts: ChannelTable<u64>,
    /// The replica's version: `None` before a snapshot has begun, 0 until it is complete.
    counts_version: Option<u64>,
    lease_until_ms: u64,
    /// The session and the sequence number of the peer's last batch.
    received_session: u64,
    received_sequence: u64,
    /// Whether the peer's last batch has said that more messages follow. They are lost if it dies.
    pub(crate) is_publishing: bool,
    /// The numbers up to which the peer has announced messages for this node, and up to which they have come.
    pub(crate) announced: u64,
    pub(crate) delivered: u64,
    /// When the last acknowledged batch was sent, whose answer has given `announced`.
    announced_ms: u64,
    /// Whether the peer has answered a request or gained a slot since the caches were last invalidated for its lag.
    pub(super) may_own_cached_keys: bool,
    /// Measured while clients of this node have caches.
    lag: Option<DeliveryLag>,
}

/// Returns the message that invalidates all keys.
fn invalidate_all_message() -> Arc<Publication> {
    Arc::new(Publication {
        audience: DeliveryScope::InvalidateAll,
        channel: Vec::new(),
        text: Vec::new(),
    })
}

impl PubSubPeer {
    /// Returns the state for a new member. `has_lost`: messages for it were dropped with an earlier state.
    pub(crate) fn new(session: u64, has_lost: bool, budget: Arc<BufferBudget>) -> Self {
        Self { session, has_lost, budget, ..Self::default() }
    }

    /// Notes that this node has just joined the cluster, which the peer may not know yet.
    pub(crate) fn begin_introduction(&mut self) {
        self.introduction = Some(Introduction::default());
    }

    /// Notes whether the peer `knows` this node, as its latest batch or answer shows. Returns true if subscribers of this node may
    /// have missed messages of the peer.
    pub(crate) fn note_contact(&mut self, knows: bool, now_ms: u64) -> bool {
        let Some(introduction) = self.introduction.take() else { return false };
        if knows {
            // A subscription that waits gives the peer a lease's time to acknowledge it, so that PUBLISH there counts it.
            self.stale_since_ms = self.stale_since_ms.map(|since_ms| since_ms.max(now_ms));
        } else {
            self.introduction =
                Some(Introduction { declined_at_ms: self.silent_ms, has_confirmed: false });
        }
        introduction.has_confirmed
    }

    /// Returns whether the peer may not know this node, and has not been silent for long enough to stop waiting for it.
    pub(crate) fn awaits_introduction(&self) -> bool {
        self.introduction.as_ref().is_some_and(|it| self.silent_ms < it.declined_at_ms + STALLED_MS)
    }

    /// Queues a message if the peer may have subscribers for it. Returns the number of those that are known.
    pub(crate) fn queue_message(
        &mut self,
        message: &Arc<Publication>,
        number: u64,
        now_ms: u64,
    ) -> u64 {
        let receivers = self.counts.receivers_of(message);
        // Trackers that are not known yet have all keys invalidated later, so changes are never speculative.
        if receivers == 0
            && (now_ms < self.lease_until_ms || message.audience.kind() == ChannelKind::Tracking)
        {
            return 0;
        }
        if message.audience == DeliveryScope::Redirect
            && self.wanted_bytes > REDIRECT_LIMIT_FACTOR * self.queue_bytes_max()
        {
            self.drop_messages();
        }
        let message = Arc::clone(message);
        if receivers == 0 {
            self.queue_speculative(message, self.counts_version.unwrap_or_default(), number);
            return 0;
        }
        self.has_key_changes |= message.audience == DeliveryScope::KeyChange;
        let envelope = OutboundPublication { message, unwanted_at: None };
        self.wanted_bytes += envelope.bytes();
        self.last_wanted = number;
        if !matches!(
            envelope.message.audience.kind(),
            ChannelKind::Tracking | ChannelKind::Redirect
        ) {
            (self.last_published, self.last_published_ms) = (number, now_ms);
        }
        self.messages.push_back(QueuedMessage { number, envelope });
        self.wake.notify_one();
        receivers
    }

    /// Queues the invalidation of all keys. The peer applies it if a tracker has begun while this node knew only `version` of its counts.
    pub(crate) fn queue_speculative_invalidation(&mut self, version: u64, number: u64) {
        self.queue_speculative(invalidate_all_message(), version, number);
    }

    /// Queues a message that has no subscribers in this version of the peer's counts.
    fn queue_speculative(&mut self, message: Arc<Publication>, version: u64, number: u64) {
        let envelope = OutboundPublication { message, unwanted_at: Some(version) };
        self.wake.notify_one();
        if self.speculative_bytes + envelope.bytes() > SPECULATIVE_BYTES_MAX {
            return self.note_skipped(version);
        }
        self.speculative_bytes += envelope.bytes();
        self.messages.push_back(QueuedMessage { number, envelope });
    }

    /// Returns whether the peer is known to have subscribers for a message.
    pub(crate) fn has_subscribers(&self, message: &Publication) -> bool {
        self.counts.receivers_of(message) > 0
    }

    /// Notes that a message is dropped instead of queued, which the next batch reports. Returns whether it had known subscribers.
    pub(crate) fn note_dropped(&mut self, message: &Publication, number: u64, now_ms: u64) -> bool {
        let is_wanted = self.has_subscribers(message);
        if is_wanted {
            (self.has_lost, self.last_wanted) = (true, number);
        } else if now_ms >= self.lease_until_ms {
            self.note_skipped(self.counts_version.unwrap_or_default());
        }
        self.wake.notify_one();
        is_wanted
    }

    /// Makes the next batch report that messages for the peer may be lost.
    pub(crate) fn note_loss(&mut self) {
        self.has_lost = true;
        self.wake.notify_one();
    }

    /// Notes that a message is not sent, which had no subscribers in this version of the peer's counts.
    fn note_skipped(&mut self, version: u64) {
        self.skipped_at = Some(self.skipped_at.map_or(version, |it| it.min(version)));
    }

    /// Queues a change, which has given this node's subscriptions `version`.
    pub(crate) fn queue_change(&mut self, change: SubscriptionDelta, version: u64, now_ms: u64) {
        self.changes_bytes += change.bytes();
        self.changes.push_back(QueuedChange { change, version, queued_ms: now_ms });
        self.stale_since_ms.get_or_insert(now_ms);
        self.wake.notify_one();
    }

    /// Replaces the queued changes by a snapshot of this node's subscriptions.
    pub(crate) fn queue_snapshot(
        &mut self,
        counts: impl Iterator<Item = SubscriptionDelta>,
        version: u64,
        now_ms: u64,
    ) {
        (self.changes, self.changes_bytes) = (VecDeque::new(), 0);
        self.queue_change(SubscriptionDelta::Reset, 0, now_ms);
        for count in counts {
            // The peer does not know of this subscriber until the snapshot is complete.
            self.promised_version = version;
            self.queue_change(count, 0, now_ms);
        }
        self.queue_change(SubscriptionDelta::Barrier, version, now_ms);
    }

    /// Returns whether the queued changes take much more memory than a snapshot would.
    pub(crate) fn is_far_behind(&self, snapshot_bytes: usize) -> bool {
        self.changes_bytes > 2 * snapshot_bytes + CHANGES_BYTES_MAX
    }

    /// Returns until when the peer may ignore the subscriptions of `version`. `None`: clients may rely on them from now on.
    pub(crate) fn confirm(&mut self, version: u64, now_ms: u64) -> Option<u64> {
        let stale_since_ms = self.stale_since_ms.filter(|_| self.replicated_version < version)?;
        // Both clocks round to milliseconds, and may differ a little in speed.
        let expiry_ms = stale_since_ms + LEASE_MS + 2;
        if now_ms < expiry_ms {
            return Some(expiry_ms);
        }
        self.promised_version = self.promised_version.max(version);
        if let Some(introduction) = &mut self.introduction {
            introduction.has_confirmed = true;
        }
        None
    }

    pub(crate) fn is_full(&self) -> bool {
        self.wanted_bytes > self.queue_bytes_max()
    }

    /// Returns the bytes of the queued messages for known subscribers.
    pub(super) fn queue_bytes(&self) -> usize {
        self.wanted_bytes
    }

    fn queue_bytes_max(&self) -> usize {
        self.budget.limit(BufferClass::PeerMessages) as usize
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.silent_ms >= STALLED_MS
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.silent_ms >= SILENCE_TIMEOUT_MS
    }

    /// Returns whether the replica of the peer's counts is complete.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.counts_version > Some(0)
    }

    /// Returns whether the peer has acknowledged the messages for its subscribers up to this number.
    pub(crate) fn has_received(&self, number: u64) -> bool {
        self.acknowledged >= number.min(self.last_wanted)
    }

    /// Returns whether a client has to wait for the peer to acknowledge the message with this number.
    pub(crate) fn is_awaited(&self, number: u64) -> bool {
        !self.has_received(number) && !self.is_stalled()
    }

    /// Returns whether the caches of this node's clients have to be invalidated now, because the peer's invalidations may be late.
    pub(crate) fn check_lag(&mut self, has_caches: bool, now_ms: u64) -> bool {
        if !has_caches {
            self.lag = None;
            return false;
        }
        let lag = self.lag.get_or_insert(DeliveryLag {
            caught_up_ms: now_ms,
            heartbeat_sent_ms: 0,
            awaited: 0,
        });
        // Under load the latest announcement is always ahead, so an earlier one is kept until it is reached.
        while self.delivered >= lag.awaited {
            lag.caught_up_ms = lag.caught_up_ms.max(lag.heartbeat_sent_ms);
            if lag.heartbeat_sent_ms == self.announced_ms {
                break;
            }
            (lag.heartbeat_sent_ms, lag.awaited) = (self.announced_ms, self.announced);
        }
        let is_late = now_ms >= lag.caught_up_ms + CACHE_LAG_MS_MAX;
        if !is_late {
            return false;
        }
        lag.caught_up_ms = now_ms;
        // A cache gets the peer's values through this node, or from a connection to the peer that redirects its invalidations here.
        // So a peer that is down leaves nothing to invalidate after the first time.
        std::mem::take(&mut self.may_own_cached_keys)
            || self.counts.of(ChannelKind::Tracking).contains_key(REMOTE_REDIRECT)
    }

    /// Returns whether the peer has acknowledged this version of this node's subscriptions.
    pub(super) fn knows_subscriptions(&self, version: u64) -> bool {
        self.stale_since_ms.is_none() || self.replicated_version >= version
    }

    /// Returns whether the peer gets a batch every [`HEARTBEAT_MS`].
    pub(crate) fn needs_heartbeats(&self) -> bool {
        self.lag.is_some()
    }

    /// Returns whether the peer has yet to acknowledge a message for its subscribers, or the loss of one.
    pub(crate) fn has_unacknowledged(&self) -> bool {
        self.has_lost || self.acknowledged < self.last_wanted
    }

    /// Returns whether this node could leave without the peer closing its subscribers.
    pub(crate) fn is_flushed(&self) -> bool {
        !self.has_unacknowledged() && !self.expects_more
    }

    /// Returns the number of unacknowledged messages for known subscribers.
    pub(crate) fn owed_messages(&self) -> u64 {
        let wanted = self.messages.iter().filter(|it| it.envelope.unwanted_at.is_none());
        wanted.count() as u64 + self.wanted_in_flight
    }

    /// Drops the queued messages, which the next batch reports. Returns the number of those for known subscribers.
    pub(crate) fn drop_messages(&mut self) -> u64 {
        let dropped = self.owed_messages() - self.wanted_in_flight;
        (self.messages, self.wanted_bytes, self.speculative_bytes) = (VecDeque::new(), 0, 0);
        self.has_lost = true;
        dropped
    }

    /// Replaces the queued changes of keys with one invalidation of all keys.
    pub(crate) fn collapse_key_changes(&mut self) {
        let is_change =
            |it: &QueuedMessage| it.envelope.message.audience == DeliveryScope::KeyChange;
        if std::mem::take(&mut self.has_key_changes)
            && let Some(last) = self.messages.iter_mut().rfind(|it| is_change(it))
        {
            last.envelope.message = invalidate_all_message();
            self.messages.retain(|it| !is_change(it));
            let wanted = self.messages.iter().filter(|it| it.envelope.unwanted_at.is_none());
            self.wanted_bytes = wanted.map(|it| it.envelope.bytes()).sum();
        }
    }

    /// Takes the next batch out of the queues, if there is anything to send. The one before must be acknowledged, and
    /// `sequence` above the numbers of all messages so far.
    pub(crate) fn next_batch(&mut self, sequence: u64, now_ms: u64) -> Option<MessageBatch> {
        let is_recent = self.expects_more && now_ms < self.last_published_ms + IDLE_MS;
        let is_queued = self.messages.front().is_some_and(|it| it.number <= self.last_published);
        let mut batch = MessageBatch {
            session: self.session,
            sequence,
            is_publishing: is_queued || is_recent,
            has_lost: std::mem::take(&mut self.has_lost),
            skipped_at: self.skipped_at.take(),
            ..MessageBatch::default()
        };
        let has_news = batch.has_lost
            || batch.skipped_at.is_some()
            || batch.is_publishing != self.expects_more
            || self.needs_heartbeats() && now_ms >= self.announced_ms + HEARTBEAT_MS;
        if !has_news && self.changes.is_empty() && self.messages.is_empty() {
            // A burst may have left large buffers.
            (self.changes, self.messages) = Default::default();
            return None;
        }
        let mut bytes = 0;
        while bytes < BATCH_BYTES_MAX
            && let Some(queued) = self.changes.pop_front()
        {
            bytes += queued.change.bytes();
            batch.version = queued.version;
            batch.changes.push(queued.change);
        }
        self.changes_bytes -= std::mem::take(&mut bytes);
        while bytes < BATCH_BYTES_MAX
            && let Some(QueuedMessage { envelope, .. }) = self.messages.pop_front()
        {
            bytes += envelope.bytes();
            if envelope.unwanted_at.is_some() {
                self.speculative_bytes -= envelope.bytes();
            } else {
                self.wanted_bytes -= envelope.bytes();
                self.wanted_in_flight += 1;
            }
            batch.messages.push(envelope);
        }
        batch.through = self.messages.front().map_or(sequence, |next| next.number - 1);
        Some(batch)
    }

    /// Notes the acknowledgement of the batch that was first sent at `sent_ms`.
    pub(crate) fn acknowledge(
        &mut self,
        batch: &MessageBatch,
        answer: Acknowledgement,
        sent_ms: u64,
    ) {
        (self.silent_ms, self.wanted_in_flight) = (0, 0);
        (self.acknowledged, self.expects_more) = (batch.through, batch.is_publishing);
        self.replicated_version = self.replicated_version.max(batch.version);
        self.stale_since_ms = self.changes.front().map(|queued| queued.queued_ms);
        (self.announced, self.announced_ms) = (answer.announced, sent_ms);
        if self.has_snapshot() && self.counts_version == Some(answer.lease_version) {
            self.lease_until_ms = sent_ms + LEASE_MS;
        }
    }

    /// Returns whether a batch of the peer has been applied before.
    pub(crate) fn is_repeated(&self, batch: &MessageBatch) -> bool {
        batch.sequence <= self.received_sequence
    }

    /// Returns whether the peer has lost its state for this node since its last batch, and needs a snapshot.
    pub(crate) fn has_new_session(&self, batch: &MessageBatch) -> bool {
        self.received_session != 0 && self.received_session != batch.session
    }

    /// Applies a batch of the peer, except for its messages. If it subscribes to further changes of keys, returns a version of the
    /// peer's counts that lacked them.
    pub(crate) fn apply(&mut self, batch: &MessageBatch) -> Option<u64> {
        let mut version_before_subscription = None;
        (self.received_session, self.received_sequence) = (batch.session, batch.sequence);
        (self.delivered, self.is_publishing) = (batch.through, batch.is_publishing);
        for change in &batch.changes {
            match change {
                SubscriptionDelta::Reset => {
                    self.counts = ChannelTable::default();
                    (self.counts_version, self.lease_until_ms) = (Some(0), 0);
                }
                SubscriptionDelta::Set { kind, name, count: 0 } => {
                    self.counts.remove(*kind, name);
                }
                SubscriptionDelta::Set { kind, name, count } => {
                    if *kind == ChannelKind::Tracking {
                        version_before_subscription = Some(self.counts_version.unwrap_or_default());
                    }
                    self.counts.insert(*kind, Arc::clone(name), *count)
                }
                SubscriptionDelta::Barrier => {}
            }
        }
        self.counts_version = self.counts_version.map(|version| version.max(batch.version));
        version_before_subscription
    }

    /// Returns whether a subscriber of this node may be waiting for a message of the peer. Other speculative messages are
    /// not delivered: a client that has subscribed since they were published must not get them.
    pub(crate) fn is_needed(&self, envelope: &OutboundPublication) -> bool {
        envelope.unwanted_at.is_none_or(|version| version < self.promised_version)
    }

    /// Returns whether the peer has dropped messages before this batch that subscribers of this node may need.
    pub(crate) fn has_lost_before(&self, batch: &MessageBatch) -> bool {
        batch.has_lost || batch.skipped_at.is_some_and(|version| version < self.promised_version)
    }

    /// Returns the answer to a batch of the peer.
    pub(crate) fn acknowledgement(&self) -> Acknowledgement {
        let lease_version = if self.stale_since_ms.is_none() { self.replicated_version } else { 0 };
        Acknowledgement { lease_version, announced: self.last_wanted }
    }
}
