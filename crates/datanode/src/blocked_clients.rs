//! The queues of requests that are blocked on keys of this node, such as BLPOP.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use annulet_commands::Spec;
use annulet_net::clock;
use annulet_resp::{OwnedArgs, Version};
use annulet_ring::{NodeRef, Slot};
use annulet_store::{Db, KeyChange, ResidentKeys};
use indexmap::IndexSet;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::durability::dedup::DedupRequest;
use crate::gated::Gated;
use crate::state::stats::{CallReport, Completion};
use crate::util::notify::Cancellation;

/// A reply of at least this many bytes is shared among the readers that get the same one.
pub(crate) const SHARED_REPLY_BYTES_MIN: usize = 1024;
/// A reply is compared with this many earlier ones. Readers of one entry can differ in their protocol version and their options.
const RECENT_REPLIES_MAX: usize = 8;

/// The reply to a blocking command, which other readers may share.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SharedCompletion {
    pub(crate) reply: Arc<Vec<u8>>,
    pub(crate) report: CallReport,
}

impl From<Completion> for SharedCompletion {
    fn from(Completion { reply, report }: Completion) -> Self {
        Self { reply: Arc::new(reply.into()), report }
    }
}

/// A key with its database.
pub(crate) type DbKey = (Db, Vec<u8>);

/// When a request first arrived, in microseconds, and a random number to order requests of the same microsecond.
pub(crate) type ArrivalOrder = (u64, u64);

/// A request that waits until its reply is not null.
#[derive(Clone)]
pub(crate) struct BlockedRequest {
    pub(crate) spec: &'static Spec,
    pub(crate) db: Db,
    pub(crate) version: Version,
    pub(crate) args: OwnedArgs,
    pub(crate) since: ArrivalOrder,
    /// Whether the client has waited already, here or at another node.
    pub(crate) has_waited: bool,
    /// Whether the request only reports that its one key has an element, because its client waits for keys of several slots.
    pub(crate) only_reports: bool,
    /// The member of the cluster that has forwarded the request. No element is taken once it is no member any more:
    /// a machine that is gone does not close its connections.
    pub(crate) origin: Option<NodeRef>,
    /// Set if the request was forwarded in sync mode.
    pub(crate) dedup: Option<DedupRequest>,
    /// The id of the client if it has CLIENT TRACKING on, and else 0.
    pub(crate) tracker_id: u64,
    /// The topology version by which another node has chosen this one as the owner, or [`crate::state::slots::fence::NOT_FORWARDED`].
    pub(crate) routed_by: u64,
    /// Ends the wait. From then on no element is taken for the request.
    pub(crate) cancellation: Cancellation,
    /// The lease of the link on which the request was forwarded. It is `None` for a client of this node.
    pub(crate) lease: Option<PopLease>,
}

/// The time until which the blocking commands of one link may take elements (R31).
///
/// A link can break without notice, and the clients at its other end then get errors. So their node renews the lease with each
/// timestamp that it sends, and holds such an error back until the lease has ended.
#[derive(Debug, Clone, Default)]
pub(crate) struct PopLease {
    /// In milliseconds since boot. It only rises, and an outdated value only makes a request wait, so relaxed accesses suffice.
    until_ms: Arc<AtomicU64>,
}

impl PopLease {
    /// How long a lease lasts from the sending of a timestamp, in milliseconds.
    pub(crate) const DURATION_MS: u64 = 2000;

    /// Extends the lease for a timestamp that was sent at `sent_ms`, in milliseconds since this machine booted.
    pub(crate) fn renew(&self, sent_ms: u64) {
        self.until_ms.fetch_max(sent_ms + Self::DURATION_MS, Relaxed);
    }

    pub(crate) fn has_ended(&self) -> bool {
        clock::boot_millis() >= self.until_ms.load(Relaxed)
    }
}

/// A request in the queues of its keys.
pub(crate) struct Waiter {
    pub(crate) request: BlockedRequest,
    pub(crate) slot: Slot,
    /// Locked while the request is tried, and before its slot is.
    pub(crate) state: Mutex<WaiterState>,
    /// Wakes the request's task: the state has changed, or the slot was unavailable when the request should have been served.
    pub(crate) wake: Notify,
}

/// How far a blocked request is.
pub(crate) enum WaiterState {
    /// Any thread that changes one of its keys may serve it.
    Waiting,
    /// It is too slow for that: its own task offloads it, and later requests wait meanwhile.
    Offloaded,
    /// It has run.
    Served(Gated<SharedCompletion>),
    /// Its task has ended.
    Ended,
}

impl BlockedRequest {
    /// Returns whether the request must take no element now, because its client may have got an error.
    pub(crate) fn lacks_lease(&self) -> bool {
        self.spec.is_write() && self.lease.as_ref().is_some_and(PopLease::has_ended)
    }

    /// Returns the keys for which the request waits.
    pub(crate) fn keys(&self) -> impl Iterator<Item = DbKey> {
        let args = self.args.as_args();
        self.spec.awaited_keys(args).map(move |at| (self.db, args.at(at).to_vec()))
    }

    /// Returns the request's other keys.
    fn destinations(&self) -> impl Iterator<Item = DbKey> {
        let args = self.args.as_args();
        let positions = self.spec.keys.positions(args).skip(self.spec.awaited_keys(args).count());
        positions.map(move |at| (self.db, args.at(at).to_vec()))
    }
}

/// All requests that are blocked on this node.
#[derive(Default)]
pub(crate) struct BlockedClients {
    table: Mutex<BlockedQueues>,
    /// The latest replies that may be shared, the newest first.
    recent_replies: Mutex<VecDeque<Weak<Vec<u8>>>>,
}

#[derive(Default)]
struct BlockedQueues {
    /// The requests by key, in order of arrival.
    queues: HashMap<DbKey, BTreeMap<ArrivalOrder, Arc<Waiter>>>,
    /// Number of requests in each slot.
    slots: HashMap<Slot, usize>,
    /// Number of requests that will write to each key for which they do not wait, like the destination of BLMOVE.
    destinations: HashMap<DbKey, usize>,
    arrivals: HashMap<Slot, Arc<tokio::sync::Mutex<()>>>,
    /// For each slot with an offloaded request: the keys whose queues are served after it, in order.
    ready_keys: HashMap<Slot, IndexSet<DbKey>>,
    /// The keys whose elements have been reported to clients that may never take them.
    unclaimed: IndexSet<DbKey>,
}

/// The keys of blocked requests stay in memory. Such a request is served before any other command of its slot, so the whole slot
/// would wait for its read from disk.
impl ResidentKeys for BlockedClients {
    fn contains(&self, db: Db, key: &[u8]) -> bool {
        let table = self.table.lock();
        if ![db.slot_of(key), db.own_slot()].iter().any(|slot| table.slots.contains_key(slot)) {
            return false;
        }
        let key = (db, key.to_vec());
        table.queues.contains_key(&key) || table.destinations.contains_key(&key)
    }
}

impl BlockedClients {
    /// Returns a reply in which the readers of the same stream entry share one copy of that entry.
    pub(crate) fn share(&self, spec: &Spec, mut done: SharedCompletion) -> SharedCompletion {
        if !spec.is_write() && done.reply.len() >= SHARED_REPLY_BYTES_MIN {
            let mut recent = self.recent_replies.lock();
            match recent.iter().filter_map(Weak::upgrade).find(|it| *it == done.reply) {
                Some(equal) => done.reply = equal,
                None => recent.push_front(Arc::downgrade(&done.reply)),
            }
            recent.truncate(RECENT_REPLIES_MAX);
        }
        done
    }

    /// Returns the fair lock that orders the requests which have found a slot unavailable.
    pub(crate) fn arrivals(&self, slot: Slot) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(self.table.lock().arrivals.entry(slot).or_default())
    }

    /// Adds a request to the queues of all its keys. Its slot must be locked.
    pub(crate) fn insert(&self, waiter: &Arc<Waiter>) {
        let mut table = self.table.lock();
        *table.slots.entry(waiter.slot).or_default() += 1;
        for key in waiter.request.keys() {
            table.queues.entry(key).or_default().insert(waiter.request.since, Arc::clone(waiter));
        }
        for key in waiter.request.destinations() {
            *table.destinations.entry(key).or_default() += 1;
        }
    }

    /// Removes a request.
    pub(crate) fn remove(&self, waiter: &Arc<Waiter>) {
        let mut table = self.table.lock();
        let since = &waiter.request.since;
        for key in waiter.request.keys() {
            let Some(queue) = table.queues.get_mut(&key) else { continue };
            if queue.get(since).is_some_and(|other| Arc::ptr_eq(other, waiter)) {
                queue.remove(since);
            }
            if queue.is_empty() {
                table.queues.remove(&key);
            }
        }
        for key in waiter.request.destinations() {
            if let Some(count @ 2..) = table.destinations.remove(&key) {
                table.destinations.insert(key, count - 1);
            }
        }
        if let Some(count @ 2..) = table.slots.remove(&waiter.slot) {
            table.slots.insert(waiter.slot, count - 1);
        }
    }

    /// Notes that a request of the slot is offloaded: no other is served until [`end_offload`](Self::end_offload).
    pub(crate) fn begin_offload(&self, slot: Slot) {
        self.table.lock().ready_keys.entry(slot).or_default();
    }

    /// Keeps a key for later and returns true, if a request of its slot is offloaded.
    pub(crate) fn defer(&self, key: &DbKey) -> bool {
        let table = &mut *self.table.lock();
        // The database of a changed key may lack its group.
        let mut slots =
            table.queues.get(key).into_iter().flat_map(BTreeMap::values).map(|it| it.slot);
        let keys = slots.next().and_then(|slot| table.ready_keys.get_mut(&slot));
        keys.map(|keys| keys.insert(key.clone())).is_some()
    }

    /// Returns the keys that were [deferred](Self::defer), in order.
    pub(crate) fn end_offload(&self, slot: Slot) -> IndexSet<DbKey> {
        self.table.lock().ready_keys.remove(&slot).unwrap_or_default()
    }

    /// Notes that the remaining requests on a key have to be tried again soon, even if the key does not change.
    pub(crate) fn note_unclaimed(&self, key: &DbKey) {
        self.table.lock().unclaimed.insert(key.clone());
    }

    /// Returns and forgets the keys that were [noted](Self::note_unclaimed).
    pub(crate) fn take_unclaimed(&self) -> IndexSet<DbKey> {
        std::mem::take(&mut self.table.lock().unclaimed)
    }

    /// Returns whether a request is blocked in the slot.
    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.table.lock().slots.contains_key(&slot)
    }

    /// Returns the number of keys on which requests are blocked.
    pub(crate) fn key_count(&self) -> usize {
        self.table.lock().queues.len()
    }

    /// Returns those changed keys on which requests are blocked.
    pub(crate) fn awaited(&self, changes: Vec<KeyChange>) -> Vec<DbKey> {
        let keys = changes.into_iter().map(|it| (it.db, it.key.into_vec()));
        keys.filter(|key| self.table.lock().queues.contains_key(key)).collect()
    }

    /// Returns the request on a key that arrived next after `last`.
    pub(crate) fn next(&self, key: &DbKey, last: Option<ArrivalOrder>) -> Option<Arc<Waiter>> {
        let table = self.table.lock();
        let from = last.map_or(Unbounded, Excluded);
        table.queues.get(key)?.range((from, Unbounded)).next().map(|(_, waiter)| Arc::clone(waiter))
    }
}
