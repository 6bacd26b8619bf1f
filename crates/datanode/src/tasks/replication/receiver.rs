//! The replica's end of a replication stream: takes frames, has their records applied, and acknowledges them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::ToNameNode;
use annulet_cluster::replication::LEASE_RENEWAL_MS;
use annulet_net::{clock, task};
use annulet_resp::{Progress, RequestParser};
use annulet_ring::{NodeRef, Slot, SlotSet};
use annulet_store::SpilledValue;
use bytes::{Buf, Bytes, BytesMut};

use super::apply::{Applier, RefusedRecord, is_slow, prefetch, try_pin_inputs};
use super::error::StreamError;
use super::frames::{AckFrame, RecordsFrame, TailFrame};
use crate::durability::replica::InboundStream;
use crate::durability::replication::record::{DecodeError, Record, RecordBody};
use crate::memory::replicas::{make_room_for_replica, pressure_on};
use crate::memory::spill;
use crate::node::Node;
use crate::peer::wire::LIMITS;
use crate::util::socket::{IoOutcome, Socket};
use crate::util::{notify, time_slice};

/// A connection on which the owner sends nothing, not even empty frames, is closed after this time.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How often the request to leave the in-sync replicas is repeated, in milliseconds.
const REMOVAL_REQUEST_INTERVAL_MS: u64 = 200;
/// Largest buffer that is kept when all records are applied, in bytes.
const KEPT_BYTES_MAX: usize = 1024 * 1024;
/// The most bytes that are reserved for a record before they have arrived.
const RESERVED_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Bytes that are reserved for the records that arrive together with the end of a large one.
const READ_AHEAD_BYTES: usize = 8 * 1024 * 1024;
/// Bytes of records that are applied before other connections of the worker get their turn.
const YIELD_AFTER_BYTES: usize = 256 * 1024;

/// Serves the stream of `owner` until its connection ends.
pub(crate) async fn serve(node: &Arc<Node>, socket: Socket, owner: NodeRef) {
    let me = node.topology.me();
    let mut receiver = Receiver { node, me, owner, socket, last_refusal: None };
    let ended = tokio::select! {
        biased;
        ended = receiver.receive() => ended,
        () = node.lifecycle.stopped() => Ok(()),
    };
    if let Err(reason) = ended {
        tracing::debug!(owner = %receiver.owner, %reason, "a replication stream from another node ended");
    }
}

struct Receiver<'a> {
    node: &'a Arc<Node>,
    /// The incarnation that the owner has connected to.
    me: NodeRef,
    owner: NodeRef,
    socket: Socket,
    /// A refusal that is final if the next attempt has the same result.
    last_refusal: Option<RefusedRecord>,
}

/// Why no further record was applied.
enum BatchEnd {
    /// No whole record is left. Holds the minimum number of missing bytes.
    Incomplete(u64),
    /// Other tasks should run first.
    Yield,
    /// The next record, of this many bytes, is too slow for a worker.
    Slow(usize),
    /// The next record changes these spilled values.
    Spilled(Vec<SpilledValue>),
    Refused(RefusedRecord),
}

impl Receiver<'_> {
    async fn receive(&mut self) -> Result<(), StreamError> {
        let inbound = Arc::clone(
            self.node.durability.replica.inbound.lock().entry(self.owner.clone()).or_default(),
        );
        let mut parser = RequestParser::new(LIMITS);
        let mut missing = 0;
        let mut silence = pin!(tokio::time::sleep(SILENCE_MAX));
        loop {
            tokio::select! {
                biased;
                turn = self.socket.turn(true, missing) => {
                    if turn? == IoOutcome::Closed {
                        return Ok(());
                    }
                }
                () = &mut silence => {
                    if std::mem::take(&mut self.socket.traffic.reads) == 0 {
                        return Err(StreamError::OwnerSilent);
                    }
                    silence.set(tokio::time::sleep(SILENCE_MAX));
                }
            }
            // An earlier connection of the same owner may still be read: the offsets keep the two apart.
            let mut inbound = match inbound.try_lock() {
                Ok(inbound) => inbound,
                // The owner keeps reconnecting while that one is stalled.
                Err(_) => tokio::time::timeout(SILENCE_MAX, self.with_keepalives(inbound.lock()))
                    .await
                    .map_err(|_| StreamError::EarlierConnectionStalled)?,
            };
            let mut latest = None;
            missing = loop {
                let input = &mut self.socket.input;
                let length = match parser.parse(input)? {
                    Progress::Incomplete { missing_bytes_min } => break missing_bytes_min,
                    Progress::Request { length, .. } => length,
                };
                if let Some(tail) = TailFrame::decode(parser.args(input)) {
                    // Its sender may have a stream of its own, which must not wait.
                    drop(inbound);
                    apply_tail(self.node, tail.records).await;
                    return Ok(());
                }
                let frame =
                    RecordsFrame::decode(parser.args(input)).ok_or(StreamError::UnexpectedFrame)?;
                take_frame(&mut inbound, &frame)?;
                latest = Some(RecordsFrame { bytes: &[], ..frame });
                input.advance(length);
            };
            let Some(frame) = latest else { continue };
            // Before the records, which a failover may let survive.
            let pending_at = frame.has_pending_messages.then_some(frame.topology);
            self.node.pubsub.note_pending_messages(&self.owner, pending_at);
            self.apply_all(&mut inbound).await?;
            // So every in-sync copy survives what the owner's does. A replica whose disk fails falls silent, and is removed.
            if let Some(log) = self.node.durability.log() {
                log.until_acknowledged().await.map_err(|_| StreamError::DiskFailed)?;
            }
            // After the records: one that was skipped because this node is promoted finds the fence raised.
            if self.node.durability.replica.grants.lock().grant(
                clock::boot_millis(),
                &self.owner,
                frame.topology,
            ) {
                self.acknowledge(inbound.offset, frame.sent_ms)?;
            }
            drop(inbound);
            time_slice::turn().await;
        }
    }

    fn acknowledge(&mut self, offset: u64, sent_ms: u64) -> Result<(), StreamError> {
        AckFrame { offset, sent_ms, memory: pressure_on(&self.node.memory, Some(&self.owner)) }
            .encode(&mut self.socket.output);
        self.socket.write_ready().map(drop).map_err(StreamError::Io)
    }

    /// Applies or skips all whole records that have arrived, and removes them.
    async fn apply_all(&mut self, inbound: &mut InboundStream) -> Result<(), StreamError> {
        let mut _pins = Vec::new();
        while !inbound.unapplied.is_empty() {
            if self.node.topology.me() != self.me {
                return Err(StreamError::Rejoined);
            }
            if let Some(log) = self.node.durability.log() {
                log.until_writable().await.map_err(|_| StreamError::DiskFailed)?;
            }
            spill::until_room(&self.node.memory).await;
            let applier = Applier::new(!make_room_for_replica(&self.node.memory));
            let (applied_bytes, end) = apply_short_records(self.node, applier, &inbound.unapplied)?;
            self.last_refusal.take_if(|_| applied_bytes > 0);
            let InboundStream { unapplied, tail, topology, .. } = inbound;
            if self.node.durability.replication.has_several_replicas() {
                tail.extend(&unapplied[..applied_bytes]);
            }
            match applied_bytes == unapplied.len() {
                true if unapplied.capacity() > KEPT_BYTES_MAX => *unapplied = BytesMut::new(),
                true => unapplied.clear(),
                false => unapplied.advance(applied_bytes),
            }
            match end {
                BatchEnd::Incomplete(missing_bytes) => {
                    // Growing in steps would copy a large record several times, on a worker.
                    if missing_bytes > KEPT_BYTES_MAX as u64 {
                        let bytes = missing_bytes.min(RESERVED_BYTES_MAX) as usize;
                        unapplied.reserve(bytes + READ_AHEAD_BYTES);
                    }
                    break;
                }
                BatchEnd::Yield => tokio::task::yield_now().await,
                BatchEnd::Slow(length) => {
                    let rest = BytesMut::from(&unapplied[length..]);
                    let record = std::mem::replace(unapplied, rest).freeze();
                    while let Err(refused) = self.apply_slow(record.clone()).await {
                        self.handle_refusal(refused, *topology).await;
                    }
                    self.last_refusal = None;
                }
                BatchEnd::Spilled(values) => _pins = spill::pin(&self.node.memory, values).await,
                BatchEnd::Refused(refused) => self.handle_refusal(refused, *topology).await,
            }
        }
        Ok(())
    }

    /// Applies the record at the start of `bytes` on a background thread.
    async fn apply_slow(&mut self, bytes: Bytes) -> Result<(), RefusedRecord> {
        let node = Arc::clone(self.node);
        let applier = Applier::new(!make_room_for_replica(&self.node.memory));
        let applying = task::blocking(move || {
            Record::decode(&mut &bytes[..]).map_or(Ok(()), |record| applier.apply(&node, record))
        });
        match self.with_keepalives(applying).await {
            Ok(outcome) => outcome,
            // The process is ending.
            Err(_) => std::future::pending().await,
        }
    }

    /// Awaits `work`. While this node applies a slow record, sends keepalives: acknowledgements of nothing, which grant no lease. Any
    /// other stall has to look like silence, so that the owner's replies do not wait for ever.
    async fn with_keepalives<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let interval = Duration::from_millis(LEASE_RENEWAL_MS);
        loop {
            match tokio::time::timeout(interval, &mut work).await {
                Ok(result) => return result,
                // A broken connection is noticed afterwards.
                Err(_) if self.node.slots.busy.is_applying_record() => drop(self.acknowledge(0, 0)),
                Err(_) => {}
            }
        }
    }

    /// Waits until a record that was refused is worth another attempt. It may be from the successor of a failed owner, and continue
    /// records that are still being applied. `topology` is the version that its sender has applied.
    async fn handle_refusal(&mut self, refused: RefusedRecord, topology: u64) {
        let mut changes = self.node.slots.changes();
        let is_repeated = self.last_refusal.take() == Some(refused);
        if self.node.topology.view().version() < topology {
            let deadline = clock::boot_millis() + REMOVAL_REQUEST_INTERVAL_MS;
            self.with_keepalives(notify::for_change(&mut changes, deadline)).await;
        } else if let Some(stream) = self.busy_stream_of_failed_owner() {
            drop(self.with_keepalives(stream.lock()).await);
        } else if is_repeated {
            self.request_removal(refused).await;
        } else {
            // Such a stream may have ended just after the attempt.
            self.last_refusal = Some(refused);
        }
    }

    /// Returns a stream that is applying records of an owner that has lost all its slots. Such a stream waits for no other one.
    fn busy_stream_of_failed_owner(&self) -> Option<Arc<tokio::sync::Mutex<InboundStream>>> {
        let view = self.node.topology.view();
        let inbound = self.node.durability.replica.inbound.lock();
        // A demoted owner is still a member.
        let has_slots = |owner| Slot::all().any(|slot| view.owner(slot) == Some(owner));
        let mut others = inbound.iter().filter(|_| has_slots(&self.owner));
        let found = others.find(|(owner, stream)| stream.try_lock().is_err() && !has_slots(owner));
        found.map(|(_, stream)| Arc::clone(stream))
    }

    /// Asks the NameNode to remove this node from the in-sync replicas of a slot, and waits for a decision about it. Once it is
    /// removed, the record is skipped.
    async fn request_removal(&self, RefusedRecord { slot, reason }: RefusedRecord) {
        let mut changes = self.node.slots.changes();
        let deadline = clock::boot_millis() + REMOVAL_REQUEST_INTERVAL_MS;
        let epoch = || self.node.slots.keyspace().lock(slot).companion().epoch();
        let before = epoch();
        if self.node.network.has_namenode() {
            let replica = self.me.clone();
            let slots = SlotSet::from_iter([slot]);
            // Repeated after the interval if the queue is full.
            let _ = self.node.network.control.try_send(ToNameNode::RemoveReplica {
                replica,
                slots,
                reason: reason.to_string(),
            });
        }
        while epoch() == before && notify::for_change(&mut changes, deadline).await {}
    }
}

/// Applies records from the start of `input` on this thread. Returns their length in bytes, and why there are no more.
fn apply_short_records(
    node: &Node,
    applier: Applier,
    input: &[u8],
) -> Result<(usize, BatchEnd), StreamError> {
    let mut rest = input;
    let mut prefetched_bytes = 0;
    loop {
        let applied_bytes = input.len() - rest.len();
        if applied_bytes >= prefetched_bytes {
            prefetched_bytes = applied_bytes + prefetch(node, rest);
        }
        let end = match Record::decode(&mut rest) {
            Err(DecodeError::Malformed) => return Err(StreamError::MalformedRecord),
            Err(DecodeError::Incomplete { missing_bytes }) => BatchEnd::Incomplete(missing_bytes),
            Ok(_) if applied_bytes >= YIELD_AFTER_BYTES => BatchEnd::Yield,
            Ok(record) if is_slow(&record) => {
                BatchEnd::Slow(input.len() - rest.len() - applied_bytes)
            }
            Ok(record) => match try_pin_inputs(node, &record) {
                Err(values) => BatchEnd::Spilled(values),
                Ok(_pins) => match applier.apply(node, record) {
                    Ok(()) => continue,
                    Err(refused) => BatchEnd::Refused(refused),
                },
            },
        };
        return Ok((applied_bytes, end));
    }
}

/// Applies those records of a failed owner, from another replica, that continue a copy of this node.
async fn apply_tail(node: &Node, mut records: &[u8]) {
    let applier = Applier::new(false);
    while let Ok(record) = Record::decode(&mut records) {
        if matches!(record.body, RecordBody::Changes(_)) && !is_slow(&record) {
            let _pins = match try_pin_inputs(node, &record) {
                Ok(pins) => pins,
                Err(values) => spill::pin(&node.memory, values).await,
            };
            // Duplicates are ignored, and so are records after a gap.
            let _ = applier.apply(node, record);
        }
    }
}

/// Appends those bytes of a frame to the stream that it does not have yet.
fn take_frame(inbound: &mut InboundStream, frame: &RecordsFrame<'_>) -> Result<(), StreamError> {
    if frame.stream > inbound.id {
        *inbound = InboundStream { id: frame.stream, ..InboundStream::default() };
    }
    let known = inbound.offset.checked_sub(frame.offset).filter(|_| frame.stream == inbound.id);
    let known = known.ok_or(StreamError::Gap)?;
    let new =
        usize::try_from(known).ok().and_then(|known| frame.bytes.get(known..)).unwrap_or_default();
    inbound.unapplied.extend_from_slice(new);
    inbound.offset += new.len() as u64;
    inbound.topology = inbound.topology.max(frame.topology);
    Ok(())
}
