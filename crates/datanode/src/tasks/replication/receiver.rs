//! The replica's end of a replication stream: applies each record whole, under the lock of its slot, and acknowledges it.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::ToNameNode;
use annulet_cluster::slot::{Access, Assignment, RecordAction, Role, SlotEvent};
use annulet_commands::Mode;
use annulet_net::clock;
use annulet_resp::{Progress, RequestParser};
use annulet_ring::{Epoch, NodeRef, Slot, SlotSet};
use annulet_store::{ClockShift, UnixMillis};
use bytes::{Buf, BytesMut};

use super::frames::{AckFrame, RecordsFrame};
use crate::peer::wire::LIMITS;
use crate::state::memory;
use crate::state::node::Node;
use crate::state::replication::InboundStream;
use crate::state::replication::record::{Attach, Changes, DecodeError, Record, RecordBody};
use crate::util::clock_offset::ClockOffset;
use crate::util::socket::{IoOutcome, Socket};
use crate::util::{lazy_free, notify, time_slice};

/// A connection on which the owner sends nothing, not even to renew its lease, is closed after this time.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How often the request to leave the in-sync replicas is repeated, in milliseconds.
const RESIGN_INTERVAL_MS: u64 = 200;
/// Largest buffer that is kept when all records are applied, in bytes.
const KEPT_BYTES_MAX: usize = 1024 * 1024;

/// Serves the stream of `owner` until its connection ends.
pub(crate) async fn serve(node: &Node, mut socket: Socket, owner: NodeRef) {
    let inbound = Arc::clone(node.replication.inbound.lock().entry(owner.clone()).or_default());
    let mut receiver = Receiver { node, me: node.me(), owner, clock: ClockOffset::default() };
    let mut stop = node.stop.subscribe();
    let ended = tokio::select! {
        biased;
        ended = receiver.receive(&mut socket, &inbound) => ended,
        _ = stop.wait_for(|stop| *stop) => Ok(()),
    };
    if let Err(reason) = ended {
        tracing::debug!(owner = %receiver.owner, %reason, "a replication stream from another node ended");
    }
}

struct Receiver<'a> {
    node: &'a Node,
    /// The incarnation that the owner has connected to.
    me: NodeRef,
    owner: NodeRef,
    clock: ClockOffset,
}

/// A record that this node cannot apply, and so must not acknowledge while it is an in-sync replica of the slot.
struct RefusedRecord {
    slot: Slot,
    reason: &'static str,
}

impl Receiver<'_> {
    async fn receive(
        &mut self,
        socket: &mut Socket,
        inbound: &tokio::sync::Mutex<InboundStream>,
    ) -> Result<(), String> {
        let (mut parser, mut missing) = (RequestParser::new(LIMITS), 0);
        let mut silence = std::pin::pin!(tokio::time::sleep(SILENCE_MAX));
        loop {
            tokio::select! {
                biased;
                turn = socket.turn(true, missing) => {
                    if turn.map_err(|error| error.to_string())? == IoOutcome::Closed {
                        return Ok(());
                    }
                }
                () = &mut silence => {
                    if std::mem::take(&mut socket.traffic.reads) == 0 {
                        return Err("the owner is silent".to_owned());
                    }
                    silence.set(tokio::time::sleep(SILENCE_MAX));
                }
            }
            // An earlier connection of the same owner may still be read: the offsets keep the two apart.
            let (mut inbound, mut latest) = (inbound.lock().await, None);
            missing = loop {
                match parser.parse(&socket.input).map_err(|error| error.to_string())? {
                    Progress::Incomplete { missing_bytes_min } => break missing_bytes_min,
                    Progress::Request { length, .. } => {
                        let frame = RecordsFrame::decode(parser.args(&socket.input));
                        let frame = frame.ok_or("the owner sent an unexpected frame")?;
                        take_frame(&mut inbound, &frame)?;
                        latest = Some(RecordsFrame { bytes: &[], ..frame });
                        socket.input.advance(length);
                    }
                }
            };
            let Some(frame) = latest else { continue };
            let shift = self.clock.heard(frame.now, UnixMillis(clock::unix_millis()));
            while let Some(refused) = self.apply_records(&mut inbound.unapplied, shift)? {
                self.resign(refused).await;
            }
            // After the records: one that was skipped because this node is promoted finds the fence raised.
            if self.node.replication.grants.lock().grant(
                clock::boot_millis(),
                &self.owner,
                frame.topology,
            ) {
                AckFrame { offset: inbound.offset, sent_ms: frame.sent_ms }
                    .encode(&mut socket.output);
                socket.write_ready().map_err(|error| error.to_string())?;
            }
            drop(inbound);
            time_slice::turn().await;
        }
    }

    /// Applies the whole records at the start of `input` and removes them, up to one that is refused.
    fn apply_records(
        &self,
        input: &mut BytesMut,
        shift: ClockShift,
    ) -> Result<Option<RefusedRecord>, String> {
        if self.node.me() != self.me {
            return Err("this node has started over".to_owned());
        }
        let (is_full, now_ms) = (!input.is_empty() && !self.make_room(), clock::boot_millis());
        let (mut rest, mut applied_bytes) = (&input[..], 0);
        let refused = loop {
            let Record { slot, term, body } = match Record::decode(&mut rest) {
                Ok(record) => record,
                Err(DecodeError::Incomplete) => break None,
                Err(DecodeError::Malformed) => return Err("malformed record".to_owned()),
            };
            let outcome = match body {
                RecordBody::Attach(attach) => self.attach(slot, term, attach),
                RecordBody::Changes(changes) => {
                    self.apply(slot, term, changes, shift, is_full, now_ms)
                }
            };
            match outcome {
                Ok(()) => applied_bytes = input.len() - rest.len(),
                Err(reason) => break Some(RefusedRecord { slot, reason }),
            }
        };
        match applied_bytes == input.len() {
            true if input.capacity() > KEPT_BYTES_MAX => *input = BytesMut::new(),
            true => input.clear(),
            false => input.advance(applied_bytes),
        }
        Ok(refused)
    }

    /// Evicts keys of this node's own slots for what arrives. Returns false if the node is far above its limit all the same.
    fn make_room(&self) -> bool {
        for db in [Mode::Standalone, Mode::Unsharded].map(Mode::first_db) {
            if !memory::is_below_limit(self.node, db, None) {
                memory::evict_to_fit(self.node, db, None);
            }
        }
        !memory::is_overdrawn(self.node)
    }

    /// Begins to follow a new term of a slot.
    fn attach(
        &self,
        slot: Slot,
        term: Epoch,
        Attach { base, began, topology }: Attach,
    ) -> Result<(), &'static str> {
        // The owner has received the decision, so the stream does not wait for the NameNode to tell this node.
        let decision = Assignment {
            epoch: term,
            role: Role::Replica,
            attempt: None,
            began,
            failover: Epoch(0),
        };
        let (mut guard, mut effects) = (self.node.keyspace().lock(slot), Vec::new());
        let was_here = guard.companion().access(false) != Access::NotOwner;
        let dropped =
            self.node.assign_slot(&mut guard, SlotEvent::Config(decision), topology, &mut effects);
        let sequence = guard.sequence();
        let action = guard.companion_mut().attach(term, base, sequence);
        drop(guard);
        lazy_free::free_large(dropped.into_iter().collect());
        if was_here && !effects.is_empty() {
            self.node.changed();
            self.node.open_gate();
        }
        match action {
            RecordAction::Apply | RecordAction::Skip => Ok(()),
            RecordAction::Diverged => Err("its copy has another version than the owner's"),
        }
    }

    fn apply(
        &self,
        slot: Slot,
        term: Epoch,
        changes: Changes<'_>,
        shift: ClockShift,
        is_full: bool,
        now_ms: u64,
    ) -> Result<(), &'static str> {
        let mut guard = self.node.keyspace().lock(slot);
        let sequence = guard.sequence();
        match guard.companion().check_record(term, changes.base, sequence) {
            RecordAction::Skip => return Ok(()),
            RecordAction::Diverged => return Err("it has missed a record"),
            RecordAction::Apply if is_full && !changes.effects.is_empty() => {
                return Err("it has no memory left");
            }
            RecordAction::Apply => {}
        }
        let is_valid = guard.entries().apply(changes.effects, shift).is_ok()
            && (changes.annotation.is_empty()
                || self.node.replication.dedup.insert(slot, changes.annotation, now_ms).is_some());
        if !is_valid {
            tracing::error!(%slot, owner = %self.owner, "a replicated change does not fit this copy, which is dropped");
            let dropped = guard.detach();
            // No record continues this number, and no owner attaches to it.
            guard.entries().set_sequence(u64::MAX / 2);
            drop(guard);
            lazy_free::free_large(vec![dropped]);
            return Err("a change does not fit its copy");
        }
        guard.entries().set_sequence(changes.sequence);
        if guard.has_garbage() {
            let garbage = guard.take_garbage();
            drop(guard);
            lazy_free::free_large(garbage);
        }
        Ok(())
    }

    /// Asks the NameNode to remove this node from the in-sync replicas of a slot, and waits for a decision about it. Once it is
    /// removed, the record is skipped.
    async fn resign(&self, RefusedRecord { slot, reason }: RefusedRecord) {
        let (mut changes, deadline) =
            (self.node.changes(), clock::boot_millis() + RESIGN_INTERVAL_MS);
        let epoch = || self.node.keyspace().lock(slot).companion().epoch();
        let before = epoch();
        if self.node.has_namenode() {
            let (replica, slots) = (self.me.clone(), SlotSet::from_iter([slot]));
            // Repeated after the interval if the queue is full.
            let _ = self.node.control.try_send(ToNameNode::RemoveReplica {
                replica,
                slots,
                reason: reason.to_owned(),
            });
        }
        while epoch() == before && notify::for_change(&mut changes, deadline).await {}
    }
}

/// Appends those bytes of a frame to the stream that it does not have yet.
fn take_frame(inbound: &mut InboundStream, frame: &RecordsFrame<'_>) -> Result<(), String> {
    if frame.stream > inbound.id {
        *inbound = InboundStream { id: frame.stream, ..InboundStream::default() };
    }
    let known = inbound.offset.checked_sub(frame.offset).filter(|_| frame.stream == inbound.id);
    let known = known.ok_or("the frame does not continue the stream")?;
    let new =
        usize::try_from(known).ok().and_then(|known| frame.bytes.get(known..)).unwrap_or_default();
    inbound.unapplied.extend_from_slice(new);
    inbound.offset += new.len() as u64;
    inbound.topology = inbound.topology.max(frame.topology);
    Ok(())
}
