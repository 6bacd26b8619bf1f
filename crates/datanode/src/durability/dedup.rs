//! Deduplication makes a forwarded request run exactly once, even if its answer is lost (R18).
//!
//! The owner stores the request's id and reply, and puts them into the same change record as the request's effects. So a replica has
//! both or neither. If the answer is lost, the client's node sends the request again, to the node that owns the slot by then.
//!
//! That node first [fences](DedupTable::fence_off) the earlier attempts, which may still be on their way or wait for their slot. Then it
//! looks the id up. If it has a record, it repeats the reply. If it is sure that the request has not run, it runs the request.
//! Otherwise it answers that the outcome is unknown.

use std::collections::{BTreeMap, HashMap};
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::mutant::{self, Mutant};
use annulet_ring::Slot;
use arc_swap::ArcSwap;
use foldhash::fast::FixedState;
use parking_lot::Mutex;
use smallvec::SmallVec;

/// The size of the largest reply that is stored for retries of a forwarded request, in bytes. If the reply was larger, a retry is told
/// that the outcome is unknown.
const REPLY_BYTES_MAX: usize = 1024 * 1024;
/// How long the stored replies of an idle client connection are kept for retries, in milliseconds.
const KEPT_MS: u64 = 60_000;
/// The longest time that a forwarded blocking command such as BLPOP waits before it is sent again, in milliseconds. Replies are stored
/// for retries only for [`KEPT_MS`], so a request must be younger than that to be retried safely.
pub(crate) const LONG_POLL_MS_MAX: u64 = 20_000;
/// How long the fence against the requests of a process is kept if that process is no member, in milliseconds. No kernel retransmits
/// the bytes of a closed connection for that long.
const FENCE_KEPT_MS: u64 = 3_600_000;
/// The approximate memory that one client connection takes in the deduplication table, without its stored replies, in bytes.
const CONNECTION_BYTES: usize = 160;
const HEADER_WORDS: usize = 5;

/// The id of a forwarded request. A retry has the same id as the first attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RequestId {
    /// Identifies the process of the node to which the client is connected. This is the low 64 bits of the random number that the
    /// process draws at its start.
    pub(crate) origin: u64,
    /// The id of the client on its node, as CLIENT ID shows it.
    pub(crate) client: u64,
    /// The number of the request on the client's connection.
    pub(crate) index: u64,
}

/// The time at which the client's node forwarded a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SendTime {
    /// The topology version of the client's node when it forwarded the request, or an earlier version.
    pub(crate) topology: u64,
    /// When the request was forwarded, in milliseconds since the machine of the client's node booted.
    pub(crate) boot_ms: u64,
}

/// The earlier attempts of a request whose answers were lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LostAttempts {
    pub(crate) first: SendTime,
    /// When the latest of the attempts was forwarded, in milliseconds since the machine of the client's node booted.
    pub(crate) latest_ms: u64,
}

impl LostAttempts {
    /// Returns the `earlier` attempts together with one more, which was sent at `sent`.
    pub(crate) fn add(earlier: Option<Self>, sent: SendTime) -> Self {
        Self { first: earlier.map_or(sent, |it| it.first), latest_ms: sent.boot_ms }
    }
}

/// The data that a forwarded request carries, so that the owner can recognise a retry of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DedupRequest {
    pub(crate) id: RequestId,
    /// All requests of this connection with an index below this number have been answered. They will not be retried, so their stored
    /// replies can be dropped.
    pub(crate) answered_below: u64,
    pub(crate) sent: SendTime,
    /// Set if the request is a retry.
    pub(crate) lost: Option<LostAttempts>,
    /// Whether a write to the same slot may follow this request in its batch of forwarded commands. If so, the reply is stored even if
    /// the request changes nothing, because a second run would see that later write.
    pub(crate) precedes_write: bool,
}

/// What a slot's owner knows about the first attempt of a forwarded request that is retried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PriorOutcome {
    /// The first attempt has had no effect, and never will. The retry may run.
    NotRun,
    /// The first attempt has run and had this reply.
    Replied(Vec<u8>),
    Unknown,
}

/// The ids and replies of recent forwarded requests, which this node has run as the owner or received as a replica. The owner
/// answers retries from this table instead of running them twice.
#[derive(Debug, Default)]
pub(crate) struct DedupTable {
    records: Mutex<DedupRecords>,
    /// For each slot, the topology version since which this node has held a copy of the slot. This node has received the stored
    /// replies only for requests from that version on.
    complete_since: OnceLock<Box<[AtomicU64]>>,
    /// The fences by [origin](RequestId::origin). Every forwarded write reads them, and only retries change them.
    fences: ArcSwap<BTreeMap<u64, RetryFence>>,
}

/// Keeps the old requests of one forwarding node from running.
#[derive(Debug, Clone, Copy)]
struct RetryFence {
    /// Requests that were sent up to this time do not run. The time is in milliseconds since the machine of their node booted.
    sent_ms: u64,
    /// When the fence was last raised, in milliseconds on this node's clock.
    raised_ms: u64,
}

#[derive(Debug, Default)]
struct DedupRecords {
    origins: BTreeMap<u64, OriginRecords>,
    bytes: usize,
    /// The outcome of any request from before this topology version counts as unknown. The version rises when the replication mode
    /// changes, and when this table drops the entry of a node that has left the cluster, because that node may come back and retry.
    forgotten_at: u64,
}

/// The stored replies to the requests that one node has forwarded, grouped by client id.
#[derive(Debug, Default)]
struct OriginRecords {
    connections: HashMap<u64, ConnectionRecords, FixedState>,
    /// The stored replies to requests that were sent up to this time may have been dropped. The time is in milliseconds since the
    /// machine of the forwarding node booted.
    dropped_until_ms: u64,
}

#[derive(Debug, Default)]
struct ConnectionRecords {
    replies: Vec<RecordedReply>,
    answered_below: u64,
    /// When the connection's latest recorded request was sent, in milliseconds since the machine of the client's node booted.
    sent_ms: u64,
    /// When this node last stored a reply for the connection, in milliseconds on this node's clock.
    received_ms: u64,
    bytes: usize,
}

#[derive(Debug)]
struct RecordedReply {
    index: u64,
    slot: Slot,
    /// The bytes of the reply. They are empty if the reply was too long to record.
    reply: SmallVec<u8, 16>,
}

impl DedupRequest {
    /// Encodes the request's id and reply for the replicas, so that they can answer a retry, and passes the encoded parts to `seal`.
    /// If `reply` is `None` or too long, the reply is left out, and a retry is told that the outcome is unknown.
    pub(crate) fn encode_record(&self, reply: Option<&[u8]>, seal: impl FnOnce(&[&[u8]])) {
        let RequestId { origin, client, index } = self.id;

        let header: [u64; HEADER_WORDS] =
            [origin, client, index, self.answered_below, self.sent.boot_ms];
        seal(&[header.map(u64::to_le_bytes).as_flattened(), storable(reply)]);
    }
}

/// Returns the bytes that are stored for a reply. They are empty if the reply is missing or too long.
fn storable(reply: Option<&[u8]>) -> &[u8] {
    reply.filter(|reply| reply.len() <= REPLY_BYTES_MAX).unwrap_or_default()
}

impl RecordedReply {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.reply.len()
    }
}

impl DedupTable {
    fn complete_since(&self, slot: Slot) -> &AtomicU64 {
        &self.complete_since.get_or_init(|| Slot::all().map(|_| AtomicU64::new(u64::MAX)).collect())
            [slot.index()]
    }

    /// Notes that this node has a new copy of a slot since topology `version`. The copy lacks the stored replies to earlier requests,
    /// so retries of those requests have an unknown outcome.
    pub(crate) fn note_new_copy(&self, slot: Slot, version: u64) {
        self.complete_since(slot).store(version, Relaxed);
    }

    /// Gives the retries of all requests from before topology `version` an unknown outcome.
    pub(crate) fn forget_requests_before(&self, version: u64) {
        self.records.lock().forgotten_at = version;
    }

    /// Keeps the `lost` attempts of a retry from running. The caller must hold the locks of the retry's slots, and look the retry up
    /// under the same locks. An earlier attempt has then either stored its reply, or will find the fence when it gets the locks.
    ///
    /// The fence also stops other requests that `origin` has sent as early. Their node is told so, and sends them again. In return,
    /// one number for each node is enough, and it can outlive every late packet.
    pub(crate) fn fence_off(&self, origin: u64, lost: LostAttempts, now_ms: u64) {
        if self.fenced_until_ms(origin) >= Some(lost.latest_ms) || mutant::is(Mutant::M90) {
            return;
        }
        self.fences.rcu(|fences| {
            let mut fences = BTreeMap::clone(fences);
            // Another thread may have raised the fence further meanwhile.
            let sent_ms = fences.get(&origin).map_or(0, |it| it.sent_ms).max(lost.latest_ms);
            fences.insert(origin, RetryFence { sent_ms, raised_ms: now_ms });
            fences
        });
    }

    /// Returns whether a request must not run, because a retry may have replaced it. The answer is final only while the request's
    /// slots are locked.
    #[inline(never)]
    pub(crate) fn is_fenced(&self, request: &DedupRequest) -> bool {
        self.fenced_until_ms(request.id.origin) >= Some(request.sent.boot_ms)
    }

    fn fenced_until_ms(&self, origin: u64) -> Option<u64> {
        self.fences.load().get(&origin).map(|it| it.sent_ms)
    }

    /// Stores the id and reply of a forwarded request, which the owner has replicated as the `annotation` of the request's changes.
    /// Returns `None` if `annotation` is malformed. See [`Self::store`].
    pub(crate) fn insert(
        &self,
        slot: Slot,
        annotation: &[u8],
        now_ms: u64,
        bytes_max: u64,
    ) -> Option<()> {
        let (header, reply) = annotation.split_first_chunk::<{ 8 * HEADER_WORDS }>()?;
        let words = header.as_chunks::<8>().0;
        let [origin, client, index, answered_below, sent_ms] =
            std::array::from_fn(|at| u64::from_le_bytes(words[at]));
        let request = DedupRequest {
            id: RequestId { origin, client, index },
            answered_below,
            sent: SendTime { boot_ms: sent_ms, ..SendTime::default() },
            ..DedupRequest::default()
        };
        self.store(slot, &request, Some(reply), now_ms, bytes_max);
        Some(())
    }

    /// Stores the id and reply of a forwarded request that has run on `slot`. The caller must hold the slot's lock.
    ///
    /// If the table then exceeds `bytes_max`, the replies of the connections that have been idle the longest are dropped.
    pub(crate) fn store(
        &self,
        slot: Slot,
        request: &DedupRequest,
        reply: Option<&[u8]>,
        now_ms: u64,
        bytes_max: u64,
    ) {
        let RequestId { origin, client, index } = request.id;
        let answered_below = request.answered_below;
        let sent_ms = request.sent.boot_ms;
        let recorded = RecordedReply { index, slot, reply: SmallVec::from(storable(reply)) };
        let mut records = self.records.lock();
        let DedupRecords { origins, bytes, .. } = &mut *records;
        let connection = origins.entry(origin).or_default().connections.entry(client).or_default();
        *bytes -= connection.bytes;
        if answered_below > connection.answered_below || connection.bytes == 0 {
            connection.answered_below = answered_below;
            connection.replies.retain(|it| it.index >= answered_below);
            connection.bytes = CONNECTION_BYTES
                + connection.replies.iter().map(RecordedReply::bytes).sum::<usize>();
            connection.replies.shrink_to(64);
        }
        connection.bytes += recorded.bytes();
        connection.replies.push(recorded);
        (connection.sent_ms, connection.received_ms) = (connection.sent_ms.max(sent_ms), now_ms);
        *bytes += connection.bytes;
        let mut kept_ms = KEPT_MS;
        while records.bytes as u64 > bytes_max {
            kept_ms /= 2;
            // The last round drops all records. Another thread may have added some after `now_ms`, under a higher limit.
            let before_ms =
                if kept_ms == 0 { u64::MAX } else { (now_ms + 1).saturating_sub(kept_ms) };
            records.drop_received_before(before_ms);
        }
    }

    /// Returns the approximate memory that the stored request ids and replies use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.records.lock().bytes
    }

    /// Returns whether the first attempt of a retried request has run, and its reply if that is known. This node must already serve
    /// the slot as its owner, so that no more records can arrive from a former owner. `slots` are the slots of the request.
    pub(crate) fn look_up(
        &self,
        slots: &[Slot],
        id: RequestId,
        first_attempt: SendTime,
    ) -> PriorOutcome {
        let records = self.records.lock();
        let complete_since = slots.iter().map(|slot| self.complete_since(*slot).load(Relaxed));
        if first_attempt.topology < complete_since.fold(records.forgotten_at, u64::max) {
            return PriorOutcome::Unknown;
        }
        let Some(origin) = records.origins.get(&id.origin) else { return PriorOutcome::NotRun };
        let replies = origin.connections.get(&id.client).map_or(&[][..], |it| &it.replies);
        let is_later = |it: &RecordedReply| [it.slot] == slots && it.index > id.index;
        // The latest record counts: an earlier one may be from an attempt that a failover has undone.
        match replies.iter().rfind(|it| it.index == id.index) {
            Some(found) if !found.reply.is_empty() => PriorOutcome::Replied(found.reply.to_vec()),
            Some(_) => PriorOutcome::Unknown,
            None if first_attempt.boot_ms <= origin.dropped_until_ms => PriorOutcome::Unknown,
            // A later request on the same slot has run, so this one has run too, but it has left no record.
            None if replies.iter().any(is_later) => PriorOutcome::Unknown,
            None => PriorOutcome::NotRun,
        }
    }

    /// Drops the stored replies of idle connections. Also forgets each forwarding node that has no stored replies left and is not a
    /// member in topology `version`.
    pub(crate) fn expire(&self, now_ms: u64, version: u64, is_member: impl Fn(u64) -> bool) {
        let mut records = self.records.lock();
        records.drop_received_before(now_ms.saturating_sub(KEPT_MS));
        let before = records.origins.len();
        records.origins.retain(|origin, it| !it.connections.is_empty() || is_member(*origin));
        if records.origins.len() < before {
            records.forgotten_at = records.forgotten_at.max(version);
        }
        let is_kept =
            |origin, it: &RetryFence| is_member(origin) || now_ms < it.raised_ms + FENCE_KEPT_MS;
        if !self.fences.load().iter().all(|(origin, it)| is_kept(*origin, it)) {
            self.fences.rcu(|fences| {
                let mut fences = BTreeMap::clone(fences);
                fences.retain(|origin, it| is_kept(*origin, it));
                fences
            });
        }
    }
}

impl DedupRecords {
    fn drop_received_before(&mut self, limit_ms: u64) {
        for OriginRecords { connections, dropped_until_ms } in self.origins.values_mut() {
            for (_, dropped) in connections.extract_if(|_, it| it.received_ms < limit_ms) {
                *dropped_until_ms = dropped.sent_ms.max(*dropped_until_ms);
                self.bytes -= dropped.bytes;
            }
            connections.shrink_to(2 * connections.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE_BYTES_MAX: usize = 32 * 1024 * 1024;
    const SLOT: Slot = Slot::FIRST;
    const SENT: SendTime = SendTime { topology: 5, boot_ms: 1000 };

    fn id(client: u64, index: u64) -> RequestId {
        RequestId { origin: 7, client, index }
    }

    fn table() -> DedupTable {
        let table = DedupTable::default();
        table.note_new_copy(SLOT, SENT.topology);
        table
    }

    fn insert(table: &DedupTable, id: RequestId, reply: &[u8], now_ms: u64) {
        let request = DedupRequest { id, sent: SENT, ..DedupRequest::default() };
        request.encode_record(Some(reply), |parts| {
            table.insert(SLOT, &parts.concat(), now_ms, TABLE_BYTES_MAX as u64).unwrap()
        });
    }

    #[test]
    fn a_retry_gets_its_reply_or_runs_only_if_nothing_after_it_has() {
        let table = table();
        insert(&table, id(1, 4), b":1\r\n", 0);
        assert_eq!(
            table.look_up(&[SLOT], id(1, 4), SENT),
            PriorOutcome::Replied(b":1\r\n".to_vec())
        );
        assert_eq!(table.look_up(&[SLOT], id(1, 5), SENT), PriorOutcome::NotRun);
        assert_eq!(table.look_up(&[SLOT], id(2, 4), SENT), PriorOutcome::NotRun);
        assert_eq!(table.look_up(&[SLOT], id(1, 3), SENT), PriorOutcome::Unknown);
    }

    #[test]
    fn a_record_that_may_be_missing_never_lets_a_request_run_again() {
        let table = table();
        let before_the_copy = SendTime { topology: SENT.topology - 1, ..SENT };
        assert_eq!(table.look_up(&[SLOT], id(1, 0), before_the_copy), PriorOutcome::Unknown);
        insert(&table, id(1, 0), &vec![b'x'; REPLY_BYTES_MAX + 1], 0);
        assert_eq!(table.look_up(&[SLOT], id(1, 0), SENT), PriorOutcome::Unknown);

        table.expire(KEPT_MS + 1, SENT.topology, |_| true);
        assert_eq!(table.look_up(&[SLOT], id(1, 0), SENT), PriorOutcome::Unknown);
        assert_eq!(
            table.look_up(&[SLOT], id(1, 1), SendTime { boot_ms: 1001, ..SENT }),
            PriorOutcome::NotRun
        );

        table.expire(KEPT_MS + 1, SENT.topology + 1, |_| false);
        assert_eq!(table.look_up(&[SLOT], id(1, 0), SENT), PriorOutcome::Unknown);
    }

    #[test]
    fn a_lower_limit_makes_outcomes_unknown_and_never_lets_a_request_run_twice() {
        let table = table();
        // This record has a later time than the next one, as when another thread has added it.
        insert(&table, id(1, 0), &[b'x'; 2000], 9);
        let request = DedupRequest { id: id(2, 0), sent: SENT, ..DedupRequest::default() };
        request.encode_record(Some(b":1\r\n"), |parts| {
            table.insert(SLOT, &parts.concat(), 5, 1000).unwrap();
        });
        assert_eq!(table.bytes(), 0);
        for client in [1, 2] {
            assert_eq!(table.look_up(&[SLOT], id(client, 0), SENT), PriorOutcome::Unknown);
        }
    }

    #[test]
    fn a_fence_stops_the_earlier_requests_of_one_node_and_outlives_their_replies() {
        let table = table();
        let is_fenced = |origin, boot_ms| {
            let id = RequestId { origin, ..id(1, 0) };
            let sent = SendTime { boot_ms, ..SENT };
            table.is_fenced(&DedupRequest { id, sent, ..DedupRequest::default() })
        };
        table.fence_off(7, LostAttempts { first: SENT, latest_ms: 2000 }, 0);
        table.fence_off(7, LostAttempts::add(None, SENT), 0);
        assert!(is_fenced(7, 2000) && !is_fenced(7, 2001) && !is_fenced(8, 2000));
        table.expire(FENCE_KEPT_MS, SENT.topology, |_| true);
        table.expire(FENCE_KEPT_MS - 1, SENT.topology, |_| false);
        assert!(is_fenced(7, 2000));
        table.expire(FENCE_KEPT_MS, SENT.topology, |_| false);
        assert!(!is_fenced(7, 2000));
    }

    #[test]
    fn the_table_stays_within_its_limit() {
        let table = table();
        let reply = vec![b'x'; REPLY_BYTES_MAX];
        for client in 0..100 {
            insert(&table, id(client, 0), &reply, client);
            assert!(table.records.lock().bytes <= TABLE_BYTES_MAX);
        }
        assert_eq!(table.look_up(&[SLOT], id(0, 0), SENT), PriorOutcome::Unknown);
        assert_eq!(table.look_up(&[SLOT], id(99, 0), SENT), PriorOutcome::Replied(reply));
    }
}
