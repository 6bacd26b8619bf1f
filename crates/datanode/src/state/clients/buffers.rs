//! Counts the memory of the buffers of all clients, and closes the clients that do not read their replies or do not finish their
//! requests (docs/internals/memory.md#buffers).
//!
//! | The buffers take | What happens |
//! |---|---|
//! | more than a quarter of their limit | Memory is *short*. Large requests [wait for their turn](super::admission), and clients that have stalled are closed. |
//! | more than their limit, without the admitted requests and a few large replies | The client with the largest buffers is closed. |
//!
//! The reply to a write may be the only copy of what it has popped. So after a write, all replies of the connection are *protected* until
//! none is left to send. They have a limit of their own. At that limit, further large replies to writes wait for
//! [room](super::reply_room), and a client that has stalled is closed for them. Pops do not wait, because they only move bytes from the keys
//! into a reply. So a client that reads is closed only far above that limit. Clients that have not authenticated share a small limit.
//!
//! Nothing is published through the counters, so all accesses are relaxed.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::{LogRateLimiter, clock};
use tokio::sync::Notify;

use super::admission::SMALL_REQUEST_BYTES;
use super::reply_room::ReplyClass;
use super::{Client, Clients};
use crate::state::buffer_budget::BufferClass;
use crate::state::stats;

/// While memory is short, a client is closed when the node has waited for it for this many milliseconds.
const STALL_MS_MAX: u64 = 5000;
/// At a limit, a client for which the node has waited this many milliseconds is closed before the others.
const SUSPECT_MS: u64 = 500;
/// While memory is short, all clients are examined this often, and whenever their buffers have grown by 1/32 of their limit.
const CHECK_INTERVAL_MS: u64 = 50;
const CHECK_GROWTH_SHARE: u64 = 32;
/// Buffers that grow by this much at a time hold a large request.
const LARGE_GROWTH_BYTES: usize = 64 * 1024;
/// Large requests are signalled once they add up to 1/128 of `maxmemory`, because a wake-up takes as long as a SET of 64 KiB.
const LARGE_REQUESTS_SHARE: u64 = 128;
/// The clients that have not authenticated may together take 1/8 of the limit.
const UNAUTHENTICATED_SHARE: usize = 8;
/// The replies of this many clients do not count towards a limit. Several threads may begin a large reply before any of them is measured.
const EXEMPT_CLIENTS: usize = 4;

/// One measurement of a connection's buffers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BufferUsage {
    /// The memory of all buffers, in bytes.
    pub(crate) bytes: usize,
    /// The part of `bytes` that replies take.
    pub(crate) reply_bytes: usize,
    /// The part of `reply_bytes` that the socket's output buffer takes.
    pub(crate) output_bytes: usize,
    /// The bytes of the replies that the client could read now. Other replies wait for an earlier one.
    pub(crate) unsent_bytes: usize,
    /// The part of `bytes` that [admission](super::admission) limits. The client is not closed for it unless it stalls.
    pub(crate) admitted_bytes: usize,
    /// A number that changes while the client sends a large request.
    pub(crate) progress: usize,
    /// Whether the node waits for the client to read replies, or to send the rest of a large request.
    pub(crate) awaits_client: bool,
    /// Whether some of the replies answer writes.
    pub(crate) answers_writes: bool,
}

impl BufferUsage {
    fn protected_bytes(self) -> usize {
        if self.answers_writes { self.reply_bytes } else { 0 }
    }

    /// Returns the memory that is freed when the client reads, if its replies are of this class.
    fn readable_bytes(self, class: ReplyClass) -> usize {
        let is_of_class = self.answers_writes == (class == ReplyClass::Protected);
        if is_of_class && self.unsent_bytes > 0 { self.output_bytes } else { 0 }
    }
}

/// What the registry knows about the buffers of one connection.
#[derive(Debug)]
pub(super) struct ClientBuffers {
    usage: BufferUsage,
    /// When `usage` last changed, in boot milliseconds.
    changed_ms: u64,
    pub(super) is_unauthenticated: bool,
    /// Whether the connection was closed to free its buffers.
    pub(super) is_evicted: bool,
}

impl ClientBuffers {
    pub(super) fn new(is_unauthenticated: bool) -> Self {
        Self { usage: BufferUsage::default(), changed_ms: 0, is_unauthenticated, is_evicted: false }
    }
}

/// The sums over the buffers of all connections, in bytes.
#[derive(Debug, Default)]
pub(super) struct BufferTotals {
    unauthenticated_bytes: AtomicU64,
    /// The buffers of the clients that have authenticated or need no password.
    bytes: AtomicU64,
    /// The part of `bytes` that replies take, and the [charged](super::reply_room::ReplyCharge) replies.
    pub(super) reply_bytes: AtomicU64,
    /// The most that the replies of one client took when all clients were last examined. It is 0 unless memory was short then.
    largest_reply_bytes: AtomicU64,
    /// The part of `reply_bytes` that is protected.
    protected_bytes: AtomicU64,
    /// For each [`ReplyClass`], the part of `reply_bytes` that is freed when the clients read.
    output_bytes: [AtomicU64; 2],
    /// All clients are examined again at this boot time in milliseconds, or when their buffers reach `next_check_bytes`.
    next_check_ms: AtomicU64,
    next_check_bytes: AtomicU64,
    /// The number of connections that were closed to free their buffers.
    evicted: AtomicU64,
    /// The bytes of large requests since `large_requests` was last raised.
    large_request_bytes: AtomicU64,
    /// The setting `maxmemory` in bytes, or 0.
    maxmemory: AtomicU64,
    large_requests: Notify,
}

impl BufferTotals {
    /// Replaces the measurement of one connection, and returns the earlier one.
    fn replace(&self, buffers: &mut ClientBuffers, usage: BufferUsage) -> BufferUsage {
        let before = std::mem::replace(&mut buffers.usage, usage);
        if buffers.is_unauthenticated {
            stats::adjust(&self.unauthenticated_bytes, before.bytes, usage.bytes);
        } else {
            stats::adjust(&self.bytes, before.bytes, usage.bytes);
            stats::adjust(&self.reply_bytes, before.reply_bytes, usage.reply_bytes);
            stats::adjust(&self.protected_bytes, before.protected_bytes(), usage.protected_bytes());
            for class in [ReplyClass::Ordinary, ReplyClass::Protected] {
                let total = &self.output_bytes[class as usize];
                stats::adjust(total, before.readable_bytes(class), usage.readable_bytes(class));
            }
        }
        before
    }

    /// Removes the buffers of a connection from the totals, and returns their bytes.
    pub(super) fn release(&self, buffers: &mut ClientBuffers) -> usize {
        self.replace(buffers, BufferUsage::default()).bytes
    }

    fn note_large_request(&self, bytes: u64) {
        let step = self.maxmemory.load(Relaxed) / LARGE_REQUESTS_SHARE;
        if step > 0 && self.large_request_bytes.fetch_add(bytes, Relaxed) + bytes >= step {
            // What another worker adds just now is not counted, and is covered by this wake-up.
            self.large_request_bytes.store(0, Relaxed);
            self.large_requests.notify_one();
        }
    }
}

/// The buffers that count towards one limit, and the client that is closed first if they exceed it.
#[derive(Default)]
struct LimitUsage<'a> {
    bytes: usize,
    /// The largest replies of single clients, in ascending order. They do not count, so that a reply of any allowed size can be sent.
    exempt_bytes: [usize; EXEMPT_CLIENTS],
    /// The client with its rank: whether it is suspected of a stall, and then its bytes.
    victim: Option<((bool, usize), &'a Arc<Client>)>,
}

impl<'a> LimitUsage<'a> {
    fn add(&mut self, client: &'a Arc<Client>, is_suspect: bool, bytes: usize, reply_bytes: usize) {
        self.bytes += bytes;
        self.exempt_bytes[0] = self.exempt_bytes[0].max(reply_bytes);
        self.exempt_bytes.sort_unstable();
        let rank = (is_suspect, bytes);
        if self.victim.is_none_or(|(highest, _)| rank > highest) {
            self.victim = Some((rank, client));
        }
    }

    fn victim_above(&self, limit: usize) -> Option<Arc<Client>> {
        let exempt_bytes: usize = self.exempt_bytes.iter().sum();
        let (_, client) = self.victim.filter(|_| self.bytes - exempt_bytes > limit)?;
        Some(Arc::clone(client))
    }
}

impl Clients {
    /// Returns the bytes of the buffers of all clients.
    pub(crate) fn buffer_bytes(&self) -> u64 {
        stats::get(&self.buffers.bytes) + stats::get(&self.buffers.unauthenticated_bytes)
    }

    /// Returns the limit in bytes for the buffers of all clients.
    pub(crate) fn buffer_bytes_max(&self) -> usize {
        self.budget.limit(BufferClass::Clients) as usize
    }

    /// Returns about the most bytes that the replies of one client take, or 0 unless memory is short.
    pub(super) fn largest_reply_bytes(&self) -> u64 {
        stats::get(&self.buffers.largest_reply_bytes)
    }

    /// Returns the bytes of the protected replies of all clients.
    #[inline]
    pub(crate) fn protected_bytes(&self) -> u64 {
        stats::get(&self.buffers.protected_bytes)
    }

    /// Returns the bytes of the replies of a class that are freed when the clients read.
    pub(super) fn output_bytes(&self, class: ReplyClass) -> u64 {
        stats::get(&self.buffers.output_bytes[class as usize])
    }

    /// Returns by how many bytes the buffers exceed a quarter of their limit.
    pub(super) fn shortage_bytes(&self) -> u64 {
        stats::get(&self.buffers.bytes).saturating_sub(self.buffer_bytes_max() as u64 / 4)
    }

    /// Returns whether the buffers take more than a quarter of their limit. Connections then buffer as little as they can.
    pub(crate) fn is_memory_short(&self) -> bool {
        self.shortage_bytes() > 0
    }

    /// Returns the number of connections that were closed to free their buffers.
    pub(crate) fn evicted(&self) -> u64 {
        stats::get(&self.buffers.evicted)
    }

    /// Sets `maxmemory` in bytes, which decides when [large requests](Self::large_requests) are signalled. With 0 they are not.
    pub(crate) fn set_maxmemory(&self, bytes: u64) {
        self.buffers.maxmemory.store(bytes, Relaxed);
    }

    /// Waits until large values are arriving that will need a noticeable part of the node's memory. For one task only.
    pub(crate) async fn large_requests(&self) {
        self.buffers.large_requests.notified().await;
    }

    /// Records a new measurement of a client's buffers. This may [close](Self::keep_to_limit) any client.
    pub(crate) fn measured(&self, client: &Client, usage: BufferUsage, is_unauthenticated: bool) {
        let totals = &self.buffers;
        let now_ms = clock::boot_millis();
        let before = {
            let mut buffers = client.buffers.lock();
            if buffers.is_evicted {
                return;
            }
            if buffers.is_unauthenticated && !is_unauthenticated {
                totals.release(&mut buffers);
                buffers.is_unauthenticated = false;
            }
            buffers.changed_ms = now_ms;
            totals.replace(&mut buffers, usage)
        };
        if usage.bytes >= before.bytes + LARGE_GROWTH_BYTES {
            totals.note_large_request((usage.bytes - before.bytes) as u64);
        }
        // Examining all clients takes too long to do it for each measurement.
        if now_ms >= totals.next_check_ms.load(Relaxed)
            || self.buffer_bytes() >= totals.next_check_bytes.load(Relaxed)
        {
            totals.next_check_ms.store(now_ms + CHECK_INTERVAL_MS, Relaxed);
            self.keep_to_limit();
        }
    }

    /// Closes clients by the rules of this module, until no rule applies any more.
    pub(crate) fn keep_to_limit(&self) {
        static LOG: LogRateLimiter = LogRateLimiter::new();
        let limit = self.buffer_bytes_max();
        while let Some(victim) = self.next_victim() {
            let bytes = self.evict(&victim);
            let client = victim.session().remote.clone();
            LOG.log(|others| tracing::warn!(
                %client,
                bytes,
                limit,
                others,
                "closed a client to free its buffers: it does not read its replies, or does not finish its request"
            ));
        }
        let next_bytes = self.buffer_bytes() + limit as u64 / CHECK_GROWTH_SHARE;
        self.buffers.next_check_bytes.store(next_bytes, Relaxed);
    }

    /// Returns the client that has to be closed next, if there is one.
    fn next_victim(&self) -> Option<Arc<Client>> {
        let is_protected_room_awaited = self.is_protected_room_awaited();
        let limit = self.buffer_bytes_max();
        let unauthenticated_limit = limit / UNAUTHENTICATED_SHARE;
        let is_short = self.is_memory_short();
        if !is_short
            && stats::get(&self.buffers.unauthenticated_bytes) <= unauthenticated_limit as u64
        {
            self.buffers.largest_reply_bytes.store(0, Relaxed);
            return None;
        }
        // A pipeline can have any number of replies, but only as much as one reply may take is exempt.
        let reply_bytes_max = self.budget.command_bytes_max() as usize;
        let open = self.open.lock();
        let now_ms = clock::boot_millis();
        let [mut unauthenticated, mut ordinary, mut protected]: [LimitUsage<'_>; 3] =
            Default::default();
        let mut largest_reply_bytes = 0;
        for client in open.clients.values() {
            let ClientBuffers { usage, changed_ms, is_unauthenticated, .. } =
                *client.buffers.lock();
            let stall_ms = if usage.awaits_client { now_ms.saturating_sub(changed_ms) } else { 0 };
            let is_suspect = |bytes| stall_ms >= SUSPECT_MS && bytes >= SMALL_REQUEST_BYTES;
            let protected_bytes = usage.protected_bytes();
            if is_unauthenticated {
                unauthenticated.add(client, is_suspect(usage.bytes), usage.bytes, 0);
            } else if is_short
                && stall_ms >= STALL_MS_MAX
                && usage.bytes >= SMALL_REQUEST_BYTES
                && (protected_bytes == 0 || is_protected_room_awaited)
            {
                return Some(Arc::clone(client));
            } else {
                let bytes = usage.bytes - usage.admitted_bytes - protected_bytes;
                let reply_bytes = (usage.reply_bytes - protected_bytes).min(reply_bytes_max);
                ordinary.add(client, is_suspect(bytes), bytes, reply_bytes);
                protected.add(client, is_suspect(protected_bytes), protected_bytes, 0);
                largest_reply_bytes = largest_reply_bytes.max(reply_bytes).max(protected_bytes);
            }
        }
        self.buffers.largest_reply_bytes.store(largest_reply_bytes as u64, Relaxed);
        unauthenticated
            .victim_above(unauthenticated_limit)
            .or_else(|| ordinary.victim_above(limit))
            .or_else(|| protected.victim_above(self.budget.protected_bytes_max() as usize))
    }

    /// Closes a connection at once, and returns how many bytes its buffers take.
    pub(super) fn evict(&self, client: &Client) -> usize {
        let mut buffers = client.buffers.lock();
        // Two threads may have chosen the same client.
        let is_first = !std::mem::replace(&mut buffers.is_evicted, true);
        let bytes = self.buffers.release(&mut buffers);
        drop(buffers);
        stats::add(&self.buffers.evicted, u64::from(is_first));
        client.close();
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::super::reply_room::{ReplyPlace, ReplyPriority};
    use super::super::tests::{client, registry};
    use super::*;
    use crate::state::buffer_budget::BudgetInputs;

    const LIMIT: usize = 1 << 20;

    fn backlog(bytes: usize) -> BufferUsage {
        BufferUsage { bytes, ..BufferUsage::default() }
    }

    fn large_request(bytes: usize, awaits_client: bool) -> BufferUsage {
        BufferUsage { admitted_bytes: bytes, awaits_client, ..backlog(bytes) }
    }

    fn replies(bytes: usize, answers_writes: bool) -> BufferUsage {
        BufferUsage { reply_bytes: bytes, awaits_client: true, answers_writes, ..backlog(bytes) }
    }

    #[test]
    fn the_client_with_the_largest_buffers_is_closed_when_all_together_take_too_much() {
        let clients = registry(10, LIMIT);
        let [small, large, last] = [(); 3].map(|()| client(&clients, true));
        clients.measured(&small, backlog(LIMIT / 4), false);
        clients.measured(&large, backlog(LIMIT / 4 * 3), false);
        assert_eq!(clients.evicted(), 0);
        clients.measured(&last, backlog(LIMIT / 2), false);
        assert!(large.is_evicted() && !small.is_evicted() && !last.is_evicted());
        assert_eq!(clients.buffer_bytes(), (LIMIT / 4 + LIMIT / 2) as u64);
        clients.measured(&large, backlog(LIMIT), false);
        assert_eq!(clients.evicted(), 1, "its buffers are as good as freed");
    }

    #[test]
    fn a_stall_closes_a_client_only_while_memory_is_short_and_no_reply_to_a_write_is_unread() {
        let clients = registry(10, LIMIT);
        let usages = [
            large_request(LIMIT / 32, true),
            replies(LIMIT / 32, false),
            replies(LIMIT / 32, true),
            large_request(LIMIT / 32, false),
        ];
        let all = usages.map(|usage| {
            let client = client(&clients, true);
            clients.measured(&client, usage, false);
            client.buffers.lock().changed_ms -= STALL_MS_MAX;
            client
        });
        let sender = client(&clients, true);
        clients.measured(&sender, large_request(LIMIT / 16, true), false);
        assert_eq!(clients.evicted(), 0);
        clients.measured(&sender, large_request(2 * LIMIT, true), false);
        assert_eq!(all.map(|client| client.is_evicted()), [true, true, false, false]);
        assert!(!sender.is_evicted());
    }

    #[test]
    fn unauthenticated_clients_have_a_small_limit_of_their_own() {
        let clients = registry(10, LIMIT);
        let authenticated = client(&clients, true);
        let [anonymous, other] = [(); 2].map(|()| client(&clients, false));
        clients.measured(&authenticated, backlog(LIMIT - 10), false);
        clients.measured(&other, backlog(LIMIT / 10), true);
        clients.measured(&anonymous, backlog(LIMIT / 5), true);
        assert!(anonymous.is_evicted() && !authenticated.is_evicted() && !other.is_evicted());
        clients.measured(&other, backlog(10), false);
        assert_eq!(clients.buffer_bytes(), LIMIT as u64, "it has shown the password");
        clients.forget(other.session().id);
        assert_eq!(clients.buffer_bytes(), LIMIT as u64 - 10);
    }

    #[test]
    fn a_few_large_reads_are_sent_and_replies_to_writes_may_take_what_pops_can_free() {
        let clients = registry(10, LIMIT);
        let maxmemory = 10 * LIMIT as u64;
        clients.budget.set(BudgetInputs {
            maxmemory,
            maxmemory_clients: LIMIT as u64,
            ..BudgetInputs::default()
        });
        let readers = [(); EXEMPT_CLIENTS + 1].map(|()| client(&clients, true));
        for (number, reader) in readers.iter().enumerate() {
            assert_eq!(clients.evicted(), 0);
            clients.measured(reader, replies((2 + number) * LIMIT, false), false);
        }
        assert!(readers[EXEMPT_CLIENTS].is_evicted() && clients.evicted() == 1);
        let [stalled, popper] = [(); 2].map(|()| client(&clients, true));
        clients.measured(&stalled, replies(8 * LIMIT, true), false);
        clients.measured(&popper, replies(9 * LIMIT, true), false);
        stalled.buffers.lock().changed_ms -= STALL_MS_MAX;
        clients.keep_to_limit();
        assert_eq!(clients.evicted(), 1, "no write waits for this stalled client");
        clients.measured(&popper, replies(11 * LIMIT, true), false);
        assert!(stalled.is_evicted() && !popper.is_evicted(), "they have a limit, too");
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetch_waits_for_slow_readers_and_has_only_stalled_ones_closed_for_its_room() {
        let clients = Arc::new(registry(10, LIMIT));
        let fetch = |bytes: usize| {
            let room = clients.take_room(ReplyClass::Protected, bytes);
            tokio::time::timeout(std::time::Duration::from_millis(20), room)
        };
        let queued = replies(3 * LIMIT, true);
        let unread = BufferUsage { output_bytes: 3 * LIMIT, unsent_bytes: 1, ..queued };
        let readers = [(); 3].map(|()| client(&clients, true));
        readers.iter().for_each(|reader| clients.measured(reader, queued, false));
        assert!(!clients.has_room_for_reply(ReplyPriority::Early));
        let first = fetch(5 * LIMIT).await.expect("queued replies may wait for this one");
        assert!(fetch(1).await.is_err(), "a fetch takes room");
        drop(first);
        readers.iter().for_each(|reader| clients.measured(reader, unread, false));
        assert!(fetch(1).await.is_err());
        clients.keep_to_limit();
        assert_eq!(clients.evicted(), 0);
        readers[0].buffers.lock().changed_ms -= STALL_MS_MAX;
        while clients.evicted() == 0 {
            assert!(fetch(1).await.is_err());
            clients.keep_to_limit();
        }
        assert!(fetch(1).await.is_ok() && clients.evicted() == 1);
    }

    #[test]
    fn a_reply_that_is_parked_early_delays_no_command_whose_reply_is_read_next() {
        let clients = Arc::new(registry(10, LIMIT));
        let next = ReplyPriority::Next(ReplyClass::Ordinary);
        let has_room = || [ReplyPriority::Early, next].map(|it| clients.has_room_for_reply(it));
        let _early = clients.charge(ReplyPlace::Parked, ReplyPriority::Early, LIMIT);
        assert_eq!(has_room(), [false, true]);
        let _next = clients.charge(ReplyPlace::Parked, next, LIMIT);
        assert_eq!(has_room(), [false, false]);
    }

    #[test]
    fn the_replies_to_the_pipeline_of_a_single_reader_have_a_limit() {
        let clients = registry(10, LIMIT);
        clients.budget.set(BudgetInputs { node_bytes: 0, ..BudgetInputs::default() });
        let reader = client(&clients, true);
        clients.measured(&reader, replies(clients.budget.bytes() as usize, false), false);
        assert!(reader.is_evicted());
    }

    #[test]
    fn large_requests_wake_the_evictor_once_they_matter_to_the_memory_limit() {
        let clients = registry(10, LIMIT);
        clients.set_maxmemory(4 * LARGE_GROWTH_BYTES as u64 * LARGE_REQUESTS_SHARE);
        let writer = client(&clients, true);
        let wakes = [(); 8].map(|()| {
            clients.measured(&writer, backlog(LARGE_GROWTH_BYTES), false);
            clients.measured(&writer, backlog(0), false);
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            std::pin::pin!(clients.large_requests()).poll(&mut context).is_ready()
        });
        assert_eq!(wakes, [false, false, false, true, false, false, false, true]);
    }
}
