//! The owner's end of a replication stream: sends records, takes acknowledgements, and reports a replica that falls silent.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::message::ToNameNode;
use annulet_cluster::replication::{LEASE_MS, LEASE_RENEWAL_MS};
use annulet_net::{LogRateLimiter, clock};
use annulet_resp::{Progress, RequestParser};
use annulet_store::DbKind;
use bytes::Buf;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use super::connect;
use super::error::StreamError;
use super::frames::{AckFrame, RecordsFrame};
use crate::durability::replication::{RecordBatch, ReplicationStream};
use crate::node::Node;
use crate::peer::wire::{LIMITS, LinkPurpose};
use crate::state::stats;
use crate::util::socket::{IoOutcome, Socket};

/// The most bytes of records in one frame, and in the socket's buffer. The acknowledgements of a long record show progress.
const FRAME_BYTES_MAX: usize = 256 * 1024;
/// Pause before the next attempt to connect.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);
/// A replica whose disk has failed closes each connection.
static BROKEN_STREAMS: LogRateLimiter = LogRateLimiter::new();
/// The connection to a replica is tested when the replica has been silent for this many milliseconds.
const TEST_AFTER_MS: u64 = 300;
/// The removal of a replica waits at most this many milliseconds for the result of that test.
const DIAGNOSIS_MS_MAX: u64 = 1_500;
const TICK: Duration = Duration::from_millis(LEASE_RENEWAL_MS);

/// Sends a stream until it is closed or the node stops.
pub(super) async fn run(node: Arc<Node>, stream: Arc<ReplicationStream>) {
    let unanswered = AckTimer::default();
    let mut sender = Sender {
        node: &node,
        stream: &stream,
        unanswered: &unanswered,
        unacknowledged: VecDeque::new(),
        start: 0,
        sent: 0,
        spare: Vec::new(),
        has_been_online: false,
    };
    tokio::select! {
        biased;
        () = sender.run() => {}
        () = watch_replica(&node, &stream, &unanswered) => {}
        () = node.lifecycle.stopped() => {}
    }
}

/// For how long the replica has not answered.
#[derive(Default)]
struct AckTimer {
    /// Counted in ticks, so that a pause of this process is not held against the replica.
    ms: Cell<u64>,
    /// Notified at each tick.
    tick: Notify,
}

/// Asks the NameNode to remove a silent replica, and fails the replies that wait for it if that takes too long. Until the removal is
/// published the replica may be promoted, so no reply is sent without it (R6).
async fn watch_replica(node: &Node, stream: &ReplicationStream, unanswered: &AckTimer) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !stream.is_closed() {
        ticks.tick().await;
        unanswered.tick.notify_one();
        let silent_ms = unanswered.ms.replace(unanswered.ms.get() + LEASE_RENEWAL_MS);
        let timeout_ms = node.settings.initial.replica_timeout_ms;
        if silent_ms >= TEST_AFTER_MS.min(timeout_ms) {
            node.network.unreachable.note_stall(&stream.replica, clock::boot_millis());
        }
        // If the network is at fault, the NameNode has to hear that first. It may replace this node instead of the replica.
        let is_diagnosed = || {
            let now_ms = clock::boot_millis();
            silent_ms >= timeout_ms + DIAGNOSIS_MS_MAX
                || node.network.unreachable.is_diagnosed(
                    &stream.replica,
                    now_ms.saturating_sub(silent_ms),
                    now_ms,
                )
        };
        if silent_ms >= timeout_ms && node.network.has_namenode() && is_diagnosed() {
            let replica = stream.replica.clone();
            let slots = stream.slots.lock().clone();
            let reason =
                format!("it has not answered {} for {silent_ms} ms", node.topology.me().id);
            // Repeated at the next tick if the queue is full.
            let _ =
                node.network.control.try_send(ToNameNode::RemoveReplica { replica, slots, reason });
        }
        let limit_ms = node
            .settings
            .initial
            .forward_timeout_ms
            .max(2 * node.settings.initial.replica_timeout_ms);
        if silent_ms >= limit_ms && stream.set_unresponsive(true) {
            tracing::warn!(replica = %stream.replica, "a replica does not answer, and the NameNode has not removed it: commands on its slots fail until the replica or the NameNode is reachable");
            node.durability.gate.note_unresponsive(&stream.offsets);
            node.pubsub.release_messages();
        }
    }
}

struct Sender<'a> {
    node: &'a Node,
    stream: &'a ReplicationStream,
    unanswered: &'a AckTimer,
    /// The batches that were taken from the stream and are not acknowledged in full.
    unacknowledged: VecDeque<RecordBatch>,
    /// The offset of the first of them.
    start: u64,
    /// The offset up to which the present connection has been given the stream.
    sent: u64,
    /// The buffer of an acknowledged batch.
    spare: Vec<u8>,
    has_been_online: bool,
}

impl Sender<'_> {
    async fn run(&mut self) {
        while !self.stream.is_closed() {
            if let Some(socket) =
                connect(self.node, &self.stream.replica, LinkPurpose::Replication).await
            {
                if let Err(reason) = self.send(socket).await {
                    BROKEN_STREAMS.log(|others| {
                        tracing::info!(replica = %self.stream.replica, %reason, others, "the replication stream broke; resuming it");
                    });
                }
                self.stream.is_online.store(false, Relaxed);
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Sends the stream on one connection, from the first byte that is not acknowledged.
    async fn send(&mut self, mut socket: Socket) -> Result<(), StreamError> {
        let mut parser = RequestParser::new(LIMITS);
        let mut needs_frame = true;
        // A connection can break without notice, and a new one may work before the replica is given up.
        let mut reconnect_after_ms =
            self.unanswered.ms.get() + self.node.settings.initial.replica_timeout_ms / 2;
        self.sent = self.start;
        while !self.stream.is_closed() {
            let has_more = self.write_frame(&mut socket, std::mem::take(&mut needs_frame));
            socket.write_ready()?;
            let can_write = has_more && socket.unsent_bytes() == 0;
            tokio::select! {
                biased;
                turn = socket.turn(true, 0) => {
                    if turn? == IoOutcome::Closed {
                        return Err(StreamError::ReplicaClosed);
                    }
                    if self.take_acknowledgements(&mut socket, &mut parser)? {
                        reconnect_after_ms = self.node.settings.initial.replica_timeout_ms / 2;
                    }
                }
                () = self.unanswered.tick.notified() => {
                    if self.unanswered.ms.get() > reconnect_after_ms {
                        return Err(StreamError::ReplicaSilent);
                    }
                    // Its acknowledgement shows that the replica still applies records, and how much memory it has.
                    needs_frame = true;
                }
                () = self.stream.wake.notified() => {}
                () = tokio::task::yield_now(), if can_write => {}
            }
        }
        Ok(())
    }

    /// Writes the next frame, if the socket has room and there are records or `needs_frame`. Returns whether records are left.
    fn write_frame(&mut self, socket: &mut Socket, needs_frame: bool) -> bool {
        if socket.unsent_bytes() > 0 {
            return true;
        }
        let mut skipped = (self.sent - self.start) as usize;
        let mut index = 0;
        while let Some(batch) =
            self.unacknowledged.get(index).filter(|it| skipped >= it.bytes().len())
        {
            (skipped, index) = (skipped - batch.bytes().len(), index + 1);
        }
        let has_taken_records = index < self.unacknowledged.len();
        if !has_taken_records {
            self.stream.take_unsent(&mut self.unacknowledged, &mut self.spare);
        }
        let rest =
            self.unacknowledged.get(index).map_or(&[][..], |batch| &batch.bytes()[skipped..]);
        let bytes = &rest[..rest.len().min(FRAME_BYTES_MAX)];
        if needs_frame || !bytes.is_empty() {
            let sent_ms = clock::boot_millis();
            let topology = self.node.topology.view().version();
            RecordsFrame {
                stream: self.stream.offsets.id,
                offset: self.sent,
                topology,
                sent_ms,
                // Read after the records were taken.
                has_pending_messages: self.node.pubsub.has_pending_messages(),
                bytes,
            }
            .encode(&mut socket.output);
            self.sent += bytes.len() as u64;
        }
        has_taken_records || bytes.len() < rest.len() || index + 1 < self.unacknowledged.len()
    }

    /// Takes the acknowledgements that have arrived, and releases the replies that waited for them. Returns whether there were any.
    fn take_acknowledgements(
        &mut self,
        socket: &mut Socket,
        parser: &mut RequestParser,
    ) -> Result<bool, StreamError> {
        let mut latest: Option<AckFrame> = None;
        while let Progress::Request { length, .. } = parser.parse(&socket.input)? {
            let ack =
                AckFrame::decode(parser.args(&socket.input)).ok_or(StreamError::UnexpectedFrame)?;
            // A keepalive has the offset 0, and must not hide an acknowledgement.
            latest = latest.filter(|it| it.offset > ack.offset).or(Some(ack));
            socket.input.advance(length);
        }
        let Some(ack) = latest else { return Ok(false) };
        let before = self.start;
        let was_full = self.stream.is_full();
        // After a reconnect the replica may have more than this connection has repeated.
        let offset = ack.offset.min(self.sent);
        while let Some(batch) =
            self.unacknowledged.pop_front_if(|it| self.start + it.bytes().len() as u64 <= offset)
        {
            self.start += batch.bytes().len() as u64;
            if let Some(buffer) = batch.into_buffer().filter(|it| it.capacity() <= FRAME_BYTES_MAX)
            {
                self.spare = buffer;
            }
        }
        self.node.durability.gate.acknowledge(&self.stream.offsets, self.start);
        self.stream.extend_lease(ack.sent_ms.saturating_add(LEASE_MS));
        for (kind, pressure) in DbKind::ALL.into_iter().zip(ack.memory) {
            self.stream.memory.report(kind, pressure);
            if pressure.excess_bytes > 0 {
                self.node.memory.note_shortage();
            }
        }
        if !self.stream.is_online.swap(true, Relaxed)
            && std::mem::replace(&mut self.has_been_online, true)
        {
            stats::add(&self.node.durability.replication.partial_syncs, 1);
        }
        self.unanswered.ms.set(0);
        if self.stream.set_unresponsive(false) || was_full && !self.stream.is_full() {
            self.node.slots.changed();
        }
        if self.start > before {
            self.node.pubsub.release_messages();
        }
        Ok(true)
    }
}
