//! The sending side of a migration. [`MigrationSource`] decides what to do and when; this module does it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::message::{
    AbortCause, AttemptId, ImportRoom, MigrationKind, MigrationOrder, SlotsAtEpoch, ToNameNode,
};
use annulet_cluster::migration::{
    MigrationEffect, MigrationEvent, MigrationPhase, MigrationSource, QUERY_INTERVAL_MS,
};
use annulet_net::clock;
use annulet_resp::{Progress, RequestParser, write_request};
use annulet_ring::NodeRef;
use bytes::Buf;
use tracing::Instrument;

use super::backpressure::Backpressure;
use super::error::ExportError;
use super::export::{BatchExport, FrozenBatch};
use super::frames::{ImportRefusal, TargetResponse};
use super::freeze_permit::FreezeTicket;
use crate::node::Node;
use crate::peer::open;
use crate::peer::requests::codec;
use crate::peer::scripts::ScriptText;
use crate::peer::wire::{LIMITS, LinkPurpose};
use crate::state::network::ControlLinkState;
use crate::state::stats;
use crate::util::notify;
use crate::util::socket::{IoOutcome, Socket};

/// The source waits for the socket when this many bytes are unsent.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// How long a reused connection may take to answer before a new one is opened.
const IDLE_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a paused initial export checks whether it may continue.
const PAUSE_POLL_MS: u64 = 1;
/// How often backpressure is adjusted while the target takes nothing.
const BACKPRESSURE_INTERVAL: Duration = Duration::from_millis(10);
/// How often a busy slot is checked.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long migrations wait after a promotion.
const MIGRATION_DELAY_AFTER_PROMOTION: Duration = Duration::from_millis(50);
/// How long sending CANCEL may take. The target also learns from the configuration that the batch was aborted.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a switchover may spend on reporting the accesses of its slots, in milliseconds.
const ACCESS_REPORT_MS_MAX: u64 = 20;
/// How long a migration waits until the topology that names its target is durable.
const TOPOLOGY_SYNC_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts to migrate a batch of slots.
pub(crate) fn start(node: &Arc<Node>, order: MigrationOrder) {
    let workers = Arc::clone(&node.workers);
    let node = Arc::clone(node);
    tokio::spawn(async move {
        let span = tracing::info_span!("migration", attempt = %order.attempt);
        workers.spawn_migration(move || run(node, order).instrument(span)).await;
    });
}

async fn run(node: Arc<Node>, order: MigrationOrder) {
    let MigrationOrder { attempt, kind, target, slots, room, evictable_bytes } = order;
    if node.durability.replica.is_promoting.load(Relaxed) {
        // The slots may be among the promoted ones. Their retried requests come first: a new owner could not deduplicate them.
        node.slots.wait_while(|| node.durability.replica.is_promoting.load(Relaxed)).await;
        tokio::time::sleep(MIGRATION_DELAY_AFTER_PROMOTION).await;
    }
    if !node.migration.attempts.lock().insert(attempt) {
        // The NameNode has repeated the request.
        return;
    }
    node.migration.slots_leaving.fetch_add(slots.len() as u64, Relaxed);
    // Reads the slots' epochs before the sync below. An abort during the sync raises them, and the export then fails.
    let export = BatchExport::new(&node, attempt, kind, &slots);
    if kind == MigrationKind::Switchover {
        // No entries are sent, so the new owner would not know of the latest reads.
        node.memory.report_accesses(slots.iter(), ACCESS_REPORT_MS_MAX);
    }
    if let Some(log) = node.durability.log() {
        // Syncs the topology, so that a NameNode that has lost its store learns of the target from this node. The result is ignored:
        // a faulty disk must not prevent a drain.
        let _ = tokio::time::timeout(TOPOLOGY_SYNC_TIMEOUT, log.sync()).await;
    }
    let backpressure = Backpressure::new(&node, &slots);
    let stream = MigrationStream {
        node: &node,
        target,
        room,
        evictable_bytes,
        export,
        backpressure,
        socket: None,
        frozen: None,
        task: MigrationStreamStep::Nothing,
    };
    let freeze_ticket = FreezeTicket::default();
    let mut task =
        SourceTask { stream, slots: slots.len(), attempt, freeze_ticket, has_frozen: false };
    task.run().await;
    let frozen_slots = if task.has_frozen { task.stream.export.groups() } else { Vec::new() };
    drop(task);
    node.migration.slots_leaving.fetch_sub(slots.len() as u64, Relaxed);
    node.migration.attempts.lock().remove(&attempt);
    query_until_decided(&node, attempt, frozen_slots).await;
}

/// Sends QUERY for the `slots` of a finished attempt until each of them has a higher epoch (R3).
///
/// A target keeps a complete import until the epoch rises. Usually COMMIT or ABORT raises it. But a NameNode that
/// has restarted does not know the attempt, and ignores its ABORT. If CANCEL is lost too, the target would keep the keys for ever.
async fn query_until_decided(node: &Node, attempt: AttemptId, mut slots: Vec<SlotsAtEpoch>) {
    loop {
        let view = node.topology.view();
        slots.retain(|group| group.slots.iter().any(|slot| view.epoch(slot) <= group.epoch));
        if slots.is_empty() || node.lifecycle.is_stopped() {
            return;
        }
        // The NameNode changes only slots that this node owns at the named epoch. At worst that aborts a later attempt, which the
        // NameNode then repeats.
        query(node, attempt, slots.clone());
        tokio::time::sleep(Duration::from_millis(QUERY_INTERVAL_MS)).await;
    }
}

/// Asks the NameNode to decide about `slots`. The request is dropped if it cannot be sent now, so the caller has to repeat it.
fn query(node: &Node, attempt: AttemptId, slots: Vec<SlotsAtEpoch>) {
    if *node.network.control_link.borrow() == ControlLinkState::Linked && !slots.is_empty() {
        let _ = node.network.control.try_send(ToNameNode::Query { attempt, slots });
    }
}

struct SourceTask<'a> {
    stream: MigrationStream<'a>,
    attempt: AttemptId,
    slots: usize,
    freeze_ticket: FreezeTicket<'a>,
    /// True once the slots were frozen. From then on, the target may have a complete import.
    has_frozen: bool,
}

impl SourceTask<'_> {
    async fn run(&mut self) {
        let node = self.stream.node;
        let mut effects = Vec::new();
        let target = self.stream.target.clone();
        let mut batch =
            MigrationSource::new(self.attempt, target, clock::boot_millis(), &mut effects);
        let mut control_link = node.network.control_link.subscribe();
        let mut changes = node.slots.changes();
        loop {
            for effect in std::mem::take(&mut effects) {
                if let Some(event) = self.perform(effect).await {
                    batch.step(clock::boot_millis(), event, &mut effects);
                }
            }
            if !effects.is_empty() {
                continue;
            }
            let is_in_doubt = match batch.phase() {
                MigrationPhase::Done => return,
                MigrationPhase::InDoubt => true,
                MigrationPhase::Connecting
                | MigrationPhase::Exporting
                | MigrationPhase::CatchingUp(_)
                | MigrationPhase::Frozen { .. }
                | MigrationPhase::Preparing => false,
            };
            changes.mark_unchanged();
            let event = if is_in_doubt && self.stream.export.slots_in_doubt().is_empty() {
                MigrationEvent::Decided {
                    committed: self.stream.export.is_committed(&self.stream.target),
                }
            } else {
                tokio::select! {
                    event = self.stream.work() => event,
                    () = self.freeze_ticket.granted() => MigrationEvent::Admitted,
                    () = until(batch.wake_ms()) => MigrationEvent::Tick,
                    _ = changes.changed(), if is_in_doubt => continue,
                    // Also if the link is back already: the NameNode cancels moves whose slots are not in doubt.
                    _ = control_link.changed(), if !is_in_doubt => {
                        failed(ExportError::NameNodeLost)
                    }
                    () = node.lifecycle.stopped() => return,
                }
            };
            batch.step(clock::boot_millis(), event, &mut effects);
            debug_assert!(self.freeze_ticket.is_granted() || !is_in_doubt, "in doubt out of turn");
        }
    }

    /// Carries out an effect of the state machine. Returns an event if the outcome is known at once.
    async fn perform(&mut self, effect: MigrationEffect) -> Option<MigrationEvent> {
        let node = self.stream.node;
        let stream = &mut self.stream;
        match effect {
            MigrationEffect::Connect => stream.task = MigrationStreamStep::Connect,
            MigrationEffect::Export => {
                stream.backpressure.adjust(0);
                if let Err(error) = stream.export.start(&stream.target) {
                    return Some(failed(error));
                }
                stream.export.recall_read_leases().await;
                stream.begin(None);
            }
            MigrationEffect::SendChanges { mark } => stream.begin(Some(mark)),
            MigrationEffect::Admit => self.freeze_ticket.ask(node, self.slots),
            MigrationEffect::Withdraw => self.freeze_ticket.withdraw(),
            MigrationEffect::Freeze => {
                self.has_frozen = true;
                self.freeze_ticket.pause_other_exports();
                let frozen = stream.freeze();
                #[cfg(annulet_sim)]
                if let MigrationEvent::Finished { digest } = frozen {
                    crate::sim_hooks::sent(self.attempt, digest);
                }
                return Some(frozen);
            }
            MigrationEffect::PrepareCommit => {
                return Some(MigrationEvent::Prepared { all: stream.export.ask() });
            }
            MigrationEffect::Commit => {
                let target = stream.target.clone();
                let slots = stream.export.groups();
                // The control link sends it as soon as it is up; the node holds the receiver.
                let commit = ToNameNode::Commit { attempt: self.attempt, target, slots };
                let _ = node.network.control.send(commit).await;
            }
            MigrationEffect::Query => query(node, self.attempt, stream.export.slots_in_doubt()),
            MigrationEffect::Abort { reason, cause } => self.abort(reason, cause).await,
            MigrationEffect::End { committed } => self.end(committed),
        }
        None
    }

    async fn abort(&mut self, reason: String, cause: AbortCause) {
        let node = self.stream.node;
        let stream = &mut self.stream;
        stream.export.cancel();
        stream.backpressure.release();
        self.freeze_ticket.withdraw();
        stats::add(&node.stats.migrations_aborted, 1);
        if cause == AbortCause::Other {
            node.network.unreachable.note_stall(&stream.target, clock::boot_millis());
        }
        tracing::info!(%reason, "aborted the migration of {} slots to {}; this node keeps them", self.slots, stream.target);
        let _ = node
            .network
            .control
            .send(ToNameNode::Abort { attempt: self.attempt, reason, cause })
            .await;
        if let Some(socket) = &mut stream.socket {
            write_request(&mut socket.output, [b"CANCEL".as_slice()]);
            let cancel =
                async { while socket.unsent_bytes() > 0 && socket.turn(false, 0).await.is_ok() {} };
            let _ = tokio::time::timeout(CANCEL_TIMEOUT, cancel).await;
        }
    }

    fn end(&mut self, committed: bool) {
        let node = self.stream.node;
        let stream = &mut self.stream;
        if !committed {
            stats::add(&node.stats.migrations_aborted, 1);
            tracing::info!(
                "the NameNode refused to commit the migration of {} slots to {}; this node keeps them",
                self.slots,
                stream.target
            );
            return;
        }
        let (keys, bytes) = stream.export.sent();
        stats::add(&node.stats.slots_sent, self.slots as u64);
        let partial_syncs = stream.export.partial_syncs();
        stats::add(&node.durability.replication.partial_syncs, partial_syncs);
        if stream.export.kind == MigrationKind::FullSync {
            stats::add(&node.durability.replication.full_syncs, self.slots as u64 - partial_syncs);
        }
        stats::add(&node.stats.keys_sent, keys);
        stats::add(&node.stats.bytes_sent, bytes);
        stream.export.frozen_micros().for_each(|micros| node.stats.freezes.record(micros));
        tracing::debug!(keys, bytes, "migrated {} slots to {}", self.slots, stream.target);
        if let Some(socket) = stream.socket.take() {
            node.migration.sockets.put(stream.target.clone(), socket);
        }
    }
}

/// The current work of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MigrationStreamStep {
    /// Waiting for the target.
    Nothing,
    Connect,
    /// Sending a round, followed by a mark if it is not the first round.
    Send(Option<u64>),
}

/// The connection to the target and the data for it.
struct MigrationStream<'a> {
    node: &'a Node,
    target: NodeRef,
    room: ImportRoom,
    /// See [`MigrationOrder::evictable_bytes`].
    evictable_bytes: u64,
    export: BatchExport<'a>,
    backpressure: Backpressure<'a>,
    /// The connection; `None` before it is established and after it has broken.
    socket: Option<Socket>,
    task: MigrationStreamStep,
    /// The frozen batch, until its FINs are sent.
    frozen: Option<FrozenBatch>,
}

impl MigrationStream<'_> {
    fn begin(&mut self, mark: Option<u64>) {
        self.export.begin_round();
        self.task = MigrationStreamStep::Send(mark);
    }

    fn freeze(&mut self) -> MigrationEvent {
        self.task = MigrationStreamStep::Nothing;
        let Some(socket) = &mut self.socket else {
            return failed(ExportError::NotConnected);
        };
        match self.export.freeze(&mut socket.output) {
            Ok(frozen) => MigrationEvent::Finished { digest: self.frozen.insert(frozen).digest },
            Err(error) => failed(error),
        }
    }

    /// Works until there is an event. Cancel safe, except that connecting begins again.
    async fn work(&mut self) -> MigrationEvent {
        if self.task == MigrationStreamStep::Connect {
            self.socket = None;
            let connected = self.connect().await;
            self.task = MigrationStreamStep::Nothing;
            return connected.unwrap_or_else(failed);
        }
        if self.socket.is_none() {
            // The failure was reported already.
            std::future::pending::<()>().await;
        }
        match self.send_and_receive().await {
            Ok(event) => event,
            Err(error) => {
                self.socket = None;
                failed(error)
            }
        }
    }

    /// # Errors
    /// When the connection is broken or the target has refused.
    async fn send_and_receive(&mut self) -> Result<MigrationEvent, ExportError> {
        let Some(socket) = &mut self.socket else {
            return Err(ExportError::NotConnected);
        };
        if let Some(frozen) = &self.frozen {
            let passed = self.node.durability.wait(&frozen.ticket).await;
            passed.map_err(|_| ExportError::NotAcknowledged)?;
            socket.output.extend_from_slice(&frozen.fins);
            self.frozen = None;
        }
        loop {
            if let Some(answer) = take_answer(socket)? {
                return Ok(event(answer, &mut self.export));
            }
            self.backpressure.adjust(self.export.sent().1);
            if matches!(self.task, MigrationStreamStep::Send(_)) && self.export.is_next_busy()? {
                tokio::time::sleep(BUSY_POLL_INTERVAL).await;
                // The target is not to blame for the pause.
                return Ok(MigrationEvent::Progress);
            }
            // Only initial exports are slowed down, while no write waits for them. Slowed changes might never be complete.
            let wait_ms = match self.task {
                MigrationStreamStep::Send(None) if !self.backpressure.is_applied() => {
                    export_wait_ms(self.node)
                }
                MigrationStreamStep::Send(_)
                | MigrationStreamStep::Connect
                | MigrationStreamStep::Nothing => 0,
            };
            if let MigrationStreamStep::Send(mark) = self.task
                && socket.unsent_bytes() < OUTPUT_BYTES_MAX
                && wait_ms == 0
            {
                let before = socket.output.len();
                let written = self.export.write_data(&mut socket.output);
                let bytes = (socket.output.len() - before) as u64;
                self.node.migration.rate_limiter.take(bytes, clock::boot_millis());
                match written {
                    Ok(false) => {}
                    Ok(true) => {
                        self.task = MigrationStreamStep::Nothing;
                        let Some(mark) = mark else { return Ok(MigrationEvent::Exported) };
                        self.export.write_mark(mark, &mut socket.output);
                    }
                    Err(error) => return Ok(failed(error)),
                }
            }
            let unsent = socket.unsent_bytes();
            socket.write_ready()?;
            let has_more = matches!(self.task, MigrationStreamStep::Send(_))
                && socket.unsent_bytes() < OUTPUT_BYTES_MAX
                && wait_ms == 0;
            let turn = tokio::select! {
                biased;
                turn = socket.turn(true, 0) => turn?,
                () = tokio::time::sleep(Duration::from_millis(wait_ms)), if wait_ms > 0 => IoOutcome::Progress,
                // Lets other tasks run, without waiting for the target.
                () = tokio::task::yield_now(), if has_more => IoOutcome::Progress,
                () = tokio::time::sleep(BACKPRESSURE_INTERVAL), if !has_more => IoOutcome::Progress,
            };
            if turn == IoOutcome::Closed {
                return Err(ExportError::TargetClosed);
            }
            if socket.unsent_bytes() < unsent {
                return Ok(MigrationEvent::Progress);
            }
        }
    }

    /// Connects to the target: reuses the connection of an earlier batch if it still works, or opens a new one.
    async fn connect(&mut self) -> Result<MigrationEvent, ExportError> {
        if let Some(socket) = self.node.migration.sockets.take(&self.target) {
            let answer = tokio::time::timeout(IDLE_ANSWER_TIMEOUT, self.learn(socket)).await;
            if let Ok(Ok(event)) = answer {
                return Ok(event);
            }
        }
        let view = self.node.topology.view();
        let member = view.members().iter().find(|member| member.node == self.target);
        let member = member.ok_or(ExportError::TargetNotMember)?;
        let socket = open(self.node, member, LinkPurpose::Migration).await?;
        self.learn(socket).await
    }

    async fn learn(&mut self, socket: Socket) -> Result<MigrationEvent, ExportError> {
        let socket = self.socket.insert(socket);
        // Scripts go ahead of the slots, so that EVALSHA works at the target at once.
        let sent = &self.node.migration.scripts_sent;
        let mut sequence = sent.lock().get(&self.target).copied().unwrap_or_default();
        for cached in self.node.scripts.cache.inserted_after(sequence) {
            let script = codec::encode(&ScriptText::of(&cached));
            write_request(&mut socket.output, [b"SCRIPT", &script[..]]);
            sequence = cached.sequence;
        }
        self.export.learn(self.room, self.evictable_bytes).encode(&mut socket.output);
        loop {
            if let Some(answer) = take_answer(socket)? {
                sent.lock().insert(self.target.clone(), sequence);
                return Ok(event(answer, &mut self.export));
            }
            if socket.turn(true, 0).await? == IoOutcome::Closed {
                return Err(ExportError::TargetClosed);
            }
        }
    }
}

/// Returns how long an initial export has to wait, because of the rate limit or of closed slots.
fn export_wait_ms(node: &Node) -> u64 {
    let now_ms = clock::boot_millis();
    match now_ms < stats::get(&node.migration.exports_paused_until_ms) {
        true => PAUSE_POLL_MS,
        false => node.migration.rate_limiter.wait_ms(now_ms),
    }
}

/// Returns the next frame from the target, if all of it has arrived.
fn take_answer(socket: &mut Socket) -> Result<Option<TargetResponse>, ExportError> {
    let mut parser = RequestParser::new(LIMITS);
    match parser.parse(&socket.input)? {
        Progress::Request { length, .. } => {
            let args = parser.args(&socket.input);
            let answer = TargetResponse::decode(args).ok_or_else(|| {
                ExportError::UnexpectedFrame { name: String::from_utf8_lossy(args.name()).into() }
            })?;
            socket.input.advance(length);
            Ok(Some(answer))
        }
        Progress::Incomplete { .. } => Ok(None),
    }
}

fn event(answer: TargetResponse, export: &mut BatchExport<'_>) -> MigrationEvent {
    match answer {
        TargetResponse::Learning(copies) => {
            export.set_kept_copies(&copies);
            MigrationEvent::Accepted
        }
        TargetResponse::Marked(mark) => MigrationEvent::Marked {
            mark,
            sent_bytes: export.round_bytes(),
            left_bytes: export.unsent_bytes(),
        },
        TargetResponse::Ready(promise) => MigrationEvent::Ready(promise),
        TargetResponse::Refused(ImportRefusal { cause, reason }) => {
            MigrationEvent::Failed { reason: format!("the target refused: {reason}"), cause }
        }
    }
}

fn failed(error: ExportError) -> MigrationEvent {
    MigrationEvent::Failed { reason: error.to_string(), cause: AbortCause::Other }
}

async fn until(wake_ms: Option<u64>) {
    match wake_ms {
        Some(at) => tokio::time::sleep(notify::until(at)).await,
        None => std::future::pending().await,
    }
}
