//! Client-side caching: turns changes of keys into invalidations for the clients of this node
//! (docs/internals/client-features.md#client-tracking).
//!
//! A *tracker* is a client that has sent `CLIENT TRACKING ON`. Its node subscribes to the changes of all keys, or of its
//! prefixes, and remembers what it reads. So the owners of keys keep no state, and a migration moves none. Whenever a change may have
//! been missed, all keys are invalidated.

mod pending;
mod publish;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulet_commands::{ChannelKind, TrackingMode, TrackingOptions};
use annulet_net::task;
use annulet_ring::NodeRef;

use self::pending::{Invalidation, KeyBatch, PendingInvalidations};
pub(crate) use self::publish::ChangedKey;
use self::table::{ChangeHistory, InvalidationTable, key_hash};
use super::batch::{RECORD_BYTES, SubscriptionDelta};
use super::table::prefixes_of;
use super::{DeliveryScope, Mailbox, PubSubBroker, PubSubState, Publication};
use crate::state::clients::Client;
use crate::util::parse::number;

/// The channel on which clients get invalidations in RESP2.
pub(super) const INVALIDATE_CHANNEL: &[u8] = b"__redis__:invalidate";
/// Bytes of one client's pending invalidations, above which all keys are invalidated instead.
const PENDING_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Bytes that may be pending for a client even when those of all clients are at their limit.
const PENDING_BYTES_MIN: usize = 1024;
/// Bytes of an invalidation for another node, above which all keys are invalidated instead.
const REDIRECT_BYTES_MAX: usize = 512 * 1024;
/// Keys that are handled before the broker is unlocked for other threads.
const KEYS_PER_LOCK_MAX: usize = 256;
/// Keys that one call evicts from a table whose limits were lowered.
const EVICTIONS_MAX: usize = 4096;

/// A tracker that redirects to a client of another node subscribes to this prefix too. No [tagged] key has it.
pub(super) const REMOTE_REDIRECT: &[u8] = &[u8::MAX];

/// Returns a key or a prefix behind a zero byte. The tag tells it from [`REMOTE_REDIRECT`], and from the empty text that stands for all
/// keys. As in Redis, the database does not count.
fn tagged(key: &[u8]) -> Vec<u8> {
    [&[0], key].concat()
}

/// Returns the name under which other nodes reach a subscriber of [`INVALIDATE_CHANNEL`].
fn redirect_channel(client_id: u64) -> Vec<u8> {
    client_id.to_string().into_bytes()
}

/// The trackers of one node.
#[derive(Debug, Default)]
pub(super) struct TrackingState {
    trackers: BTreeMap<u64, Tracker>,
    /// Trackers, and clients to which trackers may redirect.
    recipients: BTreeMap<u64, Recipient>,
    /// By tagged prefix. Trackers that do not broadcast count for the empty prefix.
    subscriptions: BTreeMap<Arc<[u8]>, PrefixSubscription>,
    /// The approximate size of a snapshot of the subscriptions.
    pub(super) subscription_bytes: usize,
    /// The changes for the next [broadcast](PubSubState::broadcast), by tagged prefix.
    broadcast_queue: BTreeMap<Arc<[u8]>, Vec<BroadcastChange>>,
    table: InvalidationTable,
    history: ChangeHistory,
    limits: TrackingLimits,
    /// The memory of all pending invalidations.
    pending_bytes: usize,
}

#[derive(Debug)]
struct Tracker {
    options: Arc<TrackingOptions>,
    is_redirect_broken: bool,
    /// Whether the client to which it redirects is on another node.
    is_redirect_remote: bool,
    /// The position of the history before the request whose reads are [reported](PubSubBroker::expect_reads).
    report_since: Option<u64>,
}

#[derive(Debug)]
struct Recipient {
    client: Arc<Client>,
    pending: PendingInvalidations,
}

#[derive(Debug, Default)]
struct PrefixSubscription {
    trackers: usize,
    /// The ids of those in broadcast mode.
    broadcast: BTreeSet<u64>,
}

#[derive(Debug)]
struct BroadcastChange {
    message: Arc<Publication>,
    /// The tracker with NOLOOP that has made the change.
    skipped: Option<u64>,
}

impl BroadcastChange {
    fn key(&self) -> &[u8] {
        &self.message.channel[1..]
    }
}

/// The limits of the memory for tracking.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TrackingLimits {
    /// Keys of the invalidation table; 0: no limit.
    pub(crate) keys_max: usize,
    /// Bytes of the table. Pending invalidations may take half as many.
    pub(crate) bytes_max: usize,
}

impl Default for TrackingLimits {
    fn default() -> Self {
        Self { keys_max: 0, bytes_max: PENDING_BYTES_MAX }
    }
}

/// The figures of INFO.
pub(crate) struct TrackingStats {
    pub(crate) clients: u64,
    pub(crate) keys: u64,
    pub(crate) items: u64,
    pub(crate) prefixes: u64,
    pub(crate) bytes: u64,
}

impl Tracker {
    /// Returns the tagged prefixes of the keys whose changes the tracker needs.
    fn prefixes(&self) -> impl Iterator<Item = Arc<[u8]>> {
        let whole = self.options.prefixes.is_empty().then_some(&[][..]);
        let prefixes = self.options.prefixes.iter().map(Vec::as_slice).chain(whole);
        let prefixes = prefixes.map(|prefix| tagged(prefix).into());
        prefixes.chain(self.is_redirect_remote.then(|| REMOTE_REDIRECT.into()))
    }
}

impl TrackingState {
    pub(super) fn has_trackers(&self) -> bool {
        !self.trackers.is_empty()
    }

    /// Returns the subscriptions as changes of an empty replica.
    pub(super) fn counts(&self) -> impl Iterator<Item = SubscriptionDelta> {
        self.subscriptions.keys().map(|name| prefix_count(Arc::clone(name), 1))
    }

    fn add_recipient(&mut self, id: u64, client: &Arc<Client>) {
        let new =
            || Recipient { client: Arc::clone(client), pending: PendingInvalidations::default() };
        self.recipients.entry(id).or_insert_with(new);
    }

    /// Adds a pending invalidation for a client. Returns false if it is no recipient on this node.
    fn put(&mut self, id: u64, invalidation: Invalidation<'_>) -> bool {
        let Some(Recipient { client, pending }) = self.recipients.get_mut(&id) else {
            return false;
        };
        self.pending_bytes -= pending.bytes;
        let free_bytes = (self.limits.bytes_max / 2).saturating_sub(self.pending_bytes);
        pending.add(invalidation, free_bytes.clamp(PENDING_BYTES_MIN, PENDING_BYTES_MAX));
        self.pending_bytes += pending.bytes;
        client.signal_invalidations();
        true
    }

    /// Empties the table. A large one is freed in the background: the broker is locked.
    fn clear_table(&mut self) {
        let table = std::mem::take(&mut self.table);
        if table.len() > EVICTIONS_MAX {
            task::blocking(move || drop(table));
        }
    }

    fn is_table_full(&self) -> bool {
        (1..self.table.len()).contains(&self.limits.keys_max)
            || self.table.bytes() > self.limits.bytes_max
    }
}

fn prefix_count(name: Arc<[u8]>, count: u64) -> SubscriptionDelta {
    SubscriptionDelta::Set { kind: ChannelKind::Tracking, name, count }
}

impl PubSubState {
    /// Returns whether clients of this node rely on invalidations.
    pub(crate) fn has_caches(&self) -> bool {
        self.tracking.has_trackers() || !self.subscribers.of(ChannelKind::Redirect).is_empty()
    }

    /// Invalidates all keys for every tracker and redirect target, because a change may have been missed.
    pub(crate) fn invalidate_caches(&mut self) {
        self.invalidate_all();
        for id in self.subscribers.of(ChannelKind::Redirect).keys().filter_map(|it| number(it)) {
            self.tracking.put(id, Invalidation::All);
        }
    }

    /// Invalidates all keys for all trackers.
    pub(super) fn invalidate_all(&mut self) {
        let ids: Vec<u64> = self.tracking.trackers.keys().copied().collect();
        self.tracking.clear_table();
        self.tracking.history.add_gap();
        ids.into_iter().for_each(|id| self.notify(id, Invalidation::All));
    }

    /// Applies a message of the scope [`DeliveryScope::KeyChange`]. [`broadcast`](Self::broadcast) must follow before the unlock.
    pub(super) fn apply_key_change(&mut self, message: &Arc<Publication>) {
        let key = &message.channel;
        let writer = number(&message.text).unwrap_or(0);
        if !self.tracking.has_trackers() {
            return;
        }
        let TrackingState { trackers, history, subscriptions, broadcast_queue, .. } =
            &mut self.tracking;
        let skipped = trackers.get(&writer).filter(|it| it.options.no_loop).map(|_| writer);
        history.add(key, writer);
        for (prefix, _) in
            prefixes_of(subscriptions, key).filter(|(_, it)| !it.broadcast.is_empty())
        {
            let change = BroadcastChange { message: Arc::clone(message), skipped };
            broadcast_queue.entry(Arc::clone(prefix)).or_default().push(change);
        }
        self.notify_readers(key, skipped);
    }

    /// Sends the changes under each prefix to its trackers, as one message.
    pub(super) fn broadcast(&mut self) {
        for (prefix, mut changes) in std::mem::take(&mut self.tracking.broadcast_queue) {
            changes.sort_unstable_by(|a, b| a.key().cmp(b.key()));
            let all = KeyBatch::new(changes.iter().map(BroadcastChange::key));
            let writers: BTreeSet<u64> = changes.iter().filter_map(|it| it.skipped).collect();
            let ids = self.tracking.subscriptions.get(&prefix).map(|it| it.broadcast.clone());
            for id in ids.unwrap_or_default() {
                let of_others = changes.iter().filter(|it| it.skipped != Some(id));
                let own = writers
                    .contains(&id)
                    .then(|| KeyBatch::new(of_others.map(BroadcastChange::key)));
                let batch = own.as_ref().unwrap_or(&all);
                if !batch.keys.as_args().is_empty() {
                    self.notify(id, Invalidation::Broadcast(batch));
                }
            }
        }
    }

    /// Applies a message of the scope [`DeliveryScope::Redirect`].
    pub(super) fn apply_redirect(&mut self, Publication { channel, text, .. }: &Publication) {
        let invalidation = text.get(1..).map_or(Invalidation::All, Invalidation::Key);
        self.tracking.put(number(channel).unwrap_or(0), invalidation);
    }

    /// Invalidates a tagged key for its readers, and stops tracking it for them.
    fn notify_readers(&mut self, key: &[u8], skipped: Option<u64>) {
        for id in self.tracking.table.remove(key) {
            let mode = self.tracking.trackers.get(&id).map(|it| it.options.mode);
            if Some(id) == skipped {
                // A read behind this write in the pipeline may rely on the entry.
                self.tracking.table.insert(key.to_vec(), id, |_| true);
            } else if mode != Some(TrackingMode::Broadcast) {
                self.notify(id, Invalidation::Key(&key[1..]));
            }
        }
    }

    /// Sends an invalidation to a tracker, or to the client to which it redirects.
    fn notify(&mut self, id: u64, invalidation: Invalidation<'_>) {
        let Some(tracker) = self.tracking.trackers.get(&id) else { return };
        let target = tracker.options.redirect.unwrap_or(id);
        if self.tracking.put(target, invalidation) {
            return;
        }
        let texts = match invalidation {
            _ if invalidation.bytes() > REDIRECT_BYTES_MAX => vec![Vec::new()],
            Invalidation::Key(key) => vec![tagged(key)],
            Invalidation::Broadcast(batch) => batch.keys.as_args().iter().map(tagged).collect(),
            Invalidation::All => vec![Vec::new()],
        };
        let audience = DeliveryScope::Redirect;
        let mut messages = texts.into_iter().map(|text| {
            Arc::new(Publication { audience, channel: redirect_channel(target), text })
        });
        if !messages.all(|message| self.queue_for_peers(&message) > 0) {
            self.tracking.trackers.entry(id).and_modify(|it| it.is_redirect_broken = true);
            if let Some(Recipient { client, pending }) = self.tracking.recipients.get_mut(&id) {
                pending.broken_redirect = Some(target);
                client.signal_invalidations();
            }
        }
    }

    /// Adds a reader of a tagged key. A full table does not grow.
    fn add_reader(&mut self, id: u64, key: Vec<u8>) {
        let TrackingState { table, trackers, .. } = &mut self.tracking;
        let keys_before = table.len();
        let bytes_before = table.bytes();
        table.insert(key, id, |id| trackers.contains_key(&id));
        self.evict_while(|table| table.len() > keys_before || table.bytes() > bytes_before);
    }

    /// Invalidates keys while the table is full and `should_continue` returns true.
    fn evict_while(&mut self, should_continue: impl Fn(&InvalidationTable) -> bool) {
        while self.tracking.is_table_full()
            && should_continue(&self.tracking.table)
            && let Some(key) = self.tracking.table.next_victim()
        {
            self.notify_readers(&key, None);
        }
    }

    /// Replaces or removes a tracker, and replicates the subscriptions that begin or end.
    fn set_tracker(&mut self, id: u64, new: Option<Tracker>) {
        let old = self.tracking.trackers.remove(&id);
        let is_broadcast =
            new.as_ref().is_some_and(|it| it.options.mode == TrackingMode::Broadcast);
        // The new prefixes come first, so that a subscription of both has no gap. They include the old ones.
        for prefix in new.iter().flat_map(Tracker::prefixes) {
            let subscription = self.tracking.subscriptions.entry(Arc::clone(&prefix)).or_default();
            subscription.trackers += 1;
            subscription
                .broadcast
                .extend((is_broadcast && *prefix != *REMOTE_REDIRECT).then_some(id));
            if subscription.trackers == 1 {
                self.tracking.subscription_bytes += RECORD_BYTES + prefix.len();
                self.replicate(&prefix_count(prefix, 1));
            }
        }
        for prefix in old.iter().flat_map(Tracker::prefixes) {
            let Some(subscription) = self.tracking.subscriptions.get_mut(&prefix) else { continue };
            subscription.trackers -= 1;
            if !is_broadcast {
                subscription.broadcast.remove(&id);
            }
            if subscription.trackers == 0 {
                self.tracking.subscriptions.remove(&prefix);
                self.tracking.subscription_bytes -= RECORD_BYTES + prefix.len();
                self.replicate(&prefix_count(prefix, 0));
            }
        }
        self.tracking.trackers.extend(new.map(|tracker| (id, tracker)));
        if !self.tracking.has_trackers() {
            self.tracking.clear_table();
        }
    }
}

impl PubSubBroker {
    /// Makes a client of this node a recipient of invalidations, until [`remove_client`](Self::remove_client).
    pub(crate) fn add_recipient(&self, id: u64, client: &Arc<Client>) {
        self.state.lock().tracking.add_recipient(id, client);
    }

    /// Starts, changes or with `None` stops tracking for a recipient. The reply has to wait for [`replicated`](Self::replicated).
    pub(crate) fn set_tracking(&self, id: u64, options: Option<Arc<TrackingOptions>>) {
        let mut state = self.state.lock();
        let is_remote = |target| !state.tracking.recipients.contains_key(&target);
        let tracker = options.map(|options| Tracker {
            is_redirect_remote: options.redirect.is_some_and(is_remote),
            options,
            is_redirect_broken: false,
            report_since: None,
        });
        state.set_tracker(id, tracker);
        self.update_flags(&state);
    }

    /// Waits until the other nodes report changes for a new tracker. Returns false if the tracker redirects to a node that does not
    /// answer. That node would not know that the cache of its client depends on this one.
    pub(crate) async fn confirm_tracker(&self, id: u64) -> bool {
        let version = self.state.lock().version;
        self.replicated().await;
        let state = self.state.lock();
        let tracker = state.tracking.trackers.get(&id).filter(|it| it.is_redirect_remote);
        let Some(target) = tracker.and_then(|it| it.options.redirect) else { return true };
        let channel = redirect_channel(target);
        state.peers.values().all(|peer| {
            peer.counts.receivers(ChannelKind::Redirect, &channel) == 0
                || peer.knows_subscriptions(version)
        })
    }

    /// Notes that a client may have cached keys of another node, because that node has answered requests of this one or gained a slot.
    #[inline]
    pub(crate) fn note_cached_keys_of(&self, node: &NodeRef) {
        if self.has_trackers() {
            self.state
                .lock()
                .peers
                .get_mut(node)
                .into_iter()
                .for_each(|it| it.may_own_cached_keys = true);
        }
    }

    /// Forgets a client whose connection has ended.
    pub(crate) fn remove_client(&self, id: u64) {
        let mut state = self.state.lock();
        if let Some(recipient) = state.tracking.recipients.remove(&id) {
            state.tracking.pending_bytes -= recipient.pending.bytes;
            state.set_tracker(id, None);
            self.update_flags(&state);
        }
    }

    /// Lets trackers on other nodes redirect to a subscriber of [`INVALIDATE_CHANNEL`], or ends that.
    pub(super) fn set_redirect_target(&self, mailbox: &Arc<Mailbox>, is_subscribed: bool) {
        let id = mailbox.client.session().id;
        if is_subscribed {
            self.add_recipient(id, &mailbox.client);
            self.subscribe(ChannelKind::Redirect, &redirect_channel(id), mailbox);
        } else {
            self.unsubscribe(ChannelKind::Redirect, &redirect_channel(id), mailbox);
        }
    }

    /// Returns whether another node has a subscriber of [`INVALIDATE_CHANNEL`] with this id.
    pub(crate) fn is_remote_redirect_target(&self, id: u64) -> bool {
        let state = self.state.lock();
        let channel = redirect_channel(id);
        state.peers.values().any(|peer| peer.counts.receivers(ChannelKind::Redirect, &channel) > 0)
    }

    /// Returns whether an invalidation for a tracker has not found the client to which it redirects.
    pub(crate) fn is_redirect_broken(&self, id: u64) -> bool {
        self.state.lock().tracking.trackers.get(&id).is_some_and(|it| it.is_redirect_broken)
    }

    /// Tracks a key that a tracker is about to read.
    pub(crate) fn track(&self, id: u64, key: &[u8]) {
        let key = tagged(key);
        self.state.lock().add_reader(id, key);
    }

    /// Invalidates all keys for a tracker whose read is too large to be tracked.
    pub(crate) fn invalidate_all_for(&self, id: u64) {
        self.state.lock().notify(id, Invalidation::All);
    }

    /// Sets whether [`track_reported`](Self::track_reported) applies to a tracker's next request. No other request that reports its
    /// reads may be under way.
    pub(crate) fn expect_reads(&self, id: u64, is_tracked: bool) {
        let TrackingState { trackers, history, .. } = &mut self.state.lock().tracking;
        trackers
            .entry(id)
            .and_modify(|it| it.report_since = is_tracked.then_some(history.position));
    }

    /// Tracks the keys in the report of a request; `None`: they are too many.
    pub(crate) fn track_reported(&self, id: u64, keys: Option<&[&[u8]]>) {
        let since = self.state.lock().tracking.trackers.get(&id).and_then(|it| it.report_since);
        if let Some(since) = since {
            self.track_since(id, since, keys);
        }
    }

    /// Returns the present position for [`track_since`](Self::track_since).
    pub(crate) fn history_position(&self) -> u64 {
        self.state.lock().tracking.history.position
    }

    /// Tracks keys that were read after a position of the history; `None`: they are too many. Those that may have changed since then
    /// are invalidated at once.
    pub(crate) fn track_since(&self, id: u64, position: u64, keys: Option<&[&[u8]]>) {
        let Some(keys) = keys else { return self.invalidate_all_for(id) };
        for chunk in keys.chunks(KEYS_PER_LOCK_MAX) {
            let mut state = self.state.lock();
            let Some(Tracker { options, .. }) = state.tracking.trackers.get(&id) else {
                return;
            };
            let changed = state.tracking.history.since(position, options.no_loop.then_some(id));
            let is_redirected = options.redirect.is_some();
            for key in chunk {
                let name = tagged(key);
                let has_changed =
                    changed.as_ref().is_none_or(|it| it.binary_search(&key_hash(&name)).is_ok());
                if has_changed {
                    state.notify(id, Invalidation::Key(key));
                }
                // A client may see a redirected invalidation before the reply, and keep the value.
                if !has_changed || is_redirected {
                    state.add_reader(id, name);
                }
            }
        }
    }

    /// Takes the pending invalidations of a client.
    pub(crate) fn take_invalidations(&self, id: u64) -> PendingInvalidations {
        let tracking = &mut self.state.lock().tracking;
        let Some(Recipient { client, pending }) = tracking.recipients.get_mut(&id) else {
            return PendingInvalidations::default();
        };
        // Under the lock under which it is set, so that no signal is lost.
        client.clear_invalidations();
        tracking.pending_bytes -= pending.bytes;
        std::mem::take(pending)
    }

    /// Invalidates all keys for all clients of this node that rely on invalidations.
    pub(crate) fn invalidate_caches(&self) {
        self.state.lock().invalidate_caches();
    }

    /// Closes all subscribers and tracking clients of this node, because it is cut off from the nodes that have messages for them.
    pub(crate) fn close_listeners(&self) {
        let state = self.state.lock();
        self.close_subscribers(&state);
        state.tracking.recipients.values().for_each(|it| it.client.close());
    }

    /// Sets the limits, and evicts some keys from a table that exceeds them.
    pub(crate) fn limit_tracking(&self, limits: TrackingLimits) {
        let mut state = self.state.lock();
        state.tracking.limits = limits;
        let keys_min = state.tracking.table.len().saturating_sub(EVICTIONS_MAX);
        state.evict_while(|table| table.len() > keys_min);
    }

    pub(crate) fn tracking_stats(&self) -> TrackingStats {
        let tracking = &self.state.lock().tracking;
        let prefixes = tracking.subscriptions.values().filter(|it| !it.broadcast.is_empty());
        TrackingStats {
            clients: tracking.trackers.len() as u64,
            keys: tracking.table.len() as u64,
            items: tracking.table.items as u64,
            prefixes: prefixes.count() as u64,
            bytes: (tracking.table.bytes() + tracking.pending_bytes) as u64,
        }
    }
}
