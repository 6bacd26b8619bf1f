//! The thread that owns the coordinator and the store: it takes inputs, stores decisions, and then carries out their
//! effects.
//!
//! Inputs are handled in groups. The decisions on a group are written with one fsync; only then are its effects carried
//! out. While the store accepts no writes, nothing new is decided.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::access::ClusterAccess;
use annulet_cluster::coordinator::{
    AdminReply, Coordinator, Decision, Effect, Event, LinkId, PROBE_TIMEOUT_MS, ProbeId,
    ProbeOutcome, RequestId,
};
use annulet_cluster::message::{Registration, ToNode};
use annulet_cluster::mutant::{self, Mutant};
use annulet_net::tls::TlsContext;
use annulet_net::{Backoff, FrameReader, FrameWriter, LogRateLimiter, Stream, clock, task};
use annulet_resp::{Limits, write_request};
use annulet_ring::{NodeId, NodeRef};
use bytes::{Bytes, BytesMut};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use crate::publisher::{ClusterStats, TopologyPublisher, json};
use crate::{MetaStore, StoreError};

/// Capacity of the event loop's inbox. Senders wait when it is full.
pub(crate) const INBOX_INPUTS_MAX: usize = 4096;
/// Inputs that share one fsync.
const GROUP_INPUTS_MAX: usize = 256;
/// Duration of a write to the store from which [`group_commit_delay`] applies.
const SLOW_WRITE_MS: u64 = 100;
const GROUP_COMMIT_DELAY_MAX_MS: u64 = 250;
/// First pause between attempts to write when the store fails.
const STORE_RETRY_FIRST_MS: u64 = 50;
const STORE_RETRY_MAX_MS: u64 = 1000;

/// An input of the event loop.
#[derive(Debug)]
pub(crate) enum LoopInput {
    /// A node registers on a connection; `outgoing` takes the frames for it.
    Open { link: LinkId, registration: Registration, outgoing: mpsc::Sender<Bytes> },
    /// An event for the coordinator.
    Event(Event),
    /// An administrator's request. `request` is the number in `event`, by which the coordinator's reply is routed to `answer`.
    Request { request: RequestId, event: Event, answer: oneshot::Sender<AdminReply> },
    /// Asks for a document about the present state.
    StateQuery { what: StateQuery, answer: oneshot::Sender<Bytes> },
}

/// Documents that need the event loop.
#[derive(Debug, Clone, Copy)]
pub(crate) enum StateQuery {
    /// The members with their load.
    Nodes,
    /// Former members, and whether they died.
    Departed,
    /// The ring.
    Ring,
    /// What the dashboard shows.
    Overview,
    /// How far the switch of a database's mode has come.
    Switch,
}

/// The coordinator with its store and its links.
pub(crate) struct EventLoop {
    pub(crate) coordinator: Coordinator,
    pub(crate) store: Box<dyn MetaStore>,
    /// The topology version, and the second of boot time, at which the replicas were last counted.
    pub(crate) replication_counted_at: Option<(u64, u64)>,
    pub(crate) publisher: Arc<TopologyPublisher>,
    pub(crate) dispatcher: EffectDispatcher,
}

/// The effects of a group of inputs.
struct PendingEffects {
    effects: Vec<Effect>,
    /// Requested documents; they show the state after the group.
    reads: Vec<(StateQuery, oneshot::Sender<Bytes>)>,
    /// Whether all events of the group were heartbeats.
    has_only_heartbeats: bool,
    now_ms: u64,
}

impl PendingEffects {
    /// Takes the decisions, which have to be durable before any other effect.
    fn take_decisions(&mut self) -> Vec<Decision> {
        let mut decisions = Vec::new();
        for effect in &mut self.effects {
            if let Effect::Persist(more) = effect {
                decisions.append(more);
            }
        }
        decisions
    }
}

/// The links and clients to which effects are sent.
#[derive(Debug)]
pub(crate) struct EffectDispatcher {
    runtime: Handle,
    /// For the connections of probes.
    tls: TlsContext,
    /// Receives the answers to probes.
    inbox: mpsc::Sender<LoopInput>,
    stop: watch::Receiver<bool>,
    links: BTreeMap<LinkId, mpsc::Sender<Bytes>>,
    /// Links whose queue was full; the event loop has to be told.
    overrun: Vec<LinkId>,
    reply_senders: BTreeMap<RequestId, oneshot::Sender<AdminReply>>,
}

impl EffectDispatcher {
    /// Creates a dispatcher without links and clients. Must be called inside the runtime that sends the probes.
    pub(crate) fn new(
        inbox: mpsc::Sender<LoopInput>,
        stop: watch::Receiver<bool>,
        tls: TlsContext,
    ) -> Self {
        Self {
            runtime: Handle::current(),
            tls,
            inbox,
            stop,
            links: BTreeMap::new(),
            overrun: Vec::new(),
            reply_senders: BTreeMap::new(),
        }
    }

    fn send(&mut self, link: LinkId, frame: Bytes) {
        let Some(outgoing) = self.links.get(&link) else { return };
        match outgoing.try_send(frame) {
            Ok(()) => {}
            // Its session has ended and reports that itself.
            Err(mpsc::error::TrySendError::Closed(_)) => {
                self.links.remove(&link);
            }
            Err(mpsc::error::TrySendError::Full(_)) => {
                self.links.remove(&link);
                self.overrun.push(link);
            }
        }
    }

    fn answer(&mut self, request: RequestId, answer: AdminReply) {
        match self.reply_senders.remove(&request) {
            // Sending fails only if the client has gone away.
            Some(reply_sender) => drop(reply_sender.send(answer)),
            None => tracing::error!(?answer, "unexpected response"),
        }
    }

    fn probe(&self, probe: ProbeId, address: String, expected: &NodeRef) {
        let inbox = self.inbox.clone();
        let expected = expected.clone();
        let tls = self.tls.clone();
        self.runtime.spawn(async move {
            let limit = Duration::from_millis(PROBE_TIMEOUT_MS);
            let answer = tokio::time::timeout(limit, probe_identity(&address, &tls, limit)).await;
            let outcome = match answer {
                Ok(Ok(Some(node))) => ProbeOutcome::Alive(node),
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    ProbeOutcome::Refused
                }
                Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
                    static LOG: LogRateLimiter = LogRateLimiter::new();
                    LOG.log(|suppressed| {
                        tracing::warn!(%address, suppressed, "cannot probe a node: {error}");
                    });
                    ProbeOutcome::Silent
                }
                Ok(_) | Err(_) => ProbeOutcome::Silent,
            };
            tracing::debug!(%expected, %address, ?outcome, "probed");
            // Fails only when the event loop has stopped.
            let _ = inbox.send(LoopInput::Event(Event::ProbeAnswered { probe, outcome })).await;
        });
    }
}

impl EventLoop {
    /// Handles inputs until the NameNode stops.
    ///
    /// # Errors
    /// When another process has written to the store, or has taken over.
    pub(crate) async fn run(
        mut self,
        mut inbox: mpsc::Receiver<LoopInput>,
    ) -> Result<(), StoreError> {
        let mut group = Vec::with_capacity(GROUP_INPUTS_MAX);
        while !self.stops() && inbox.recv_many(&mut group, GROUP_INPUTS_MAX).await > 0 {
            let mut decided = self.decide(&mut group);
            let decisions = decided.take_decisions();
            if mutant::is(Mutant::M10) {
                self.perform(decided);
                self.persist(&decisions).await?;
                continue;
            }
            let began_ms = clock::boot_millis();
            if !self.persist(&decisions).await? {
                break;
            }
            let write_ms = clock::boot_millis().saturating_sub(began_ms);
            self.perform(decided);
            if write_ms >= SLOW_WRITE_MS {
                tokio::time::sleep(group_commit_delay(write_ms)).await;
            } else if !decisions.is_empty() && write_ms < self.store.write_interval_ms() {
                let rest_ms = self.store.write_interval_ms() - write_ms;
                tokio::time::sleep(Duration::from_millis(rest_ms)).await;
            }
        }
        Ok(())
    }

    /// Whether the NameNode is to stop. Decisions that are not durable by then are discarded.
    fn stops(&self) -> bool {
        *self.dispatcher.stop.borrow()
    }

    /// Passes a group of inputs to the coordinator. Its effects are not carried out yet.
    fn decide(&mut self, group: &mut Vec<LoopInput>) -> PendingEffects {
        let now_ms = clock::boot_millis();
        let mut effects = Vec::new();
        let mut reads = Vec::new();
        for link in std::mem::take(&mut self.dispatcher.overrun) {
            tracing::warn!(
                link = link.0,
                "a node reads its control link too slowly; it has to connect again"
            );
            self.coordinator.step(now_ms, Event::LinkLost { link }, &mut effects);
        }
        // Ticks last: a timeout must not pass over inputs that have only waited for the store.
        group.sort_by_key(|input| matches!(input, LoopInput::Event(Event::Tick)));
        let mut events = Vec::with_capacity(group.len());
        for input in group.drain(..) {
            let event = match input {
                // The connection has ended, so the registration is treated as lost. A running node registers again.
                // Registrations are expensive, and a slow NameNode that also handled abandoned ones would never catch up.
                LoopInput::Open { registration, outgoing, .. } if outgoing.is_closed() => {
                    static LOG: LogRateLimiter = LogRateLimiter::new();
                    LOG.log(|suppressed| {
                        tracing::warn!(node = %registration.node, suppressed, "a node has closed its connection before its registration was handled; this NameNode may be overloaded");
                    });
                    continue;
                }
                LoopInput::Open { link, registration, outgoing } => {
                    self.dispatcher.links.insert(link, outgoing);
                    Event::Registered { link, registration }
                }
                LoopInput::Event(event) => {
                    if let Event::LinkLost { link } = event {
                        self.dispatcher.links.remove(&link);
                    }
                    event
                }
                LoopInput::Request { request, event, answer } => {
                    self.dispatcher.reply_senders.insert(request, answer);
                    event
                }
                LoopInput::StateQuery { what, answer } => {
                    reads.push((what, answer));
                    continue;
                }
            };
            events.push(event);
        }
        let has_only_heartbeats = events.iter().all(Event::is_heartbeat);
        self.coordinator.record_wall_clock(clock::boot_millis(), clock::unix_millis());
        self.coordinator.step_all(now_ms, events, &mut effects);
        PendingEffects { effects, reads, now_ms, has_only_heartbeats }
    }

    /// Updates the figures for INFO and the metrics.
    fn publish_stats(&mut self, now_ms: u64) {
        // It reads every slot, which is too slow for each tick.
        let counted_at = (self.coordinator.version(), now_ms / 1000);
        let counted_before = self.replication_counted_at.replace(counted_at);
        let published = self.publisher.summary().progress;
        let replication = match counted_before == Some(counted_at) {
            true => published.replication,
            false => self.coordinator.replication_status(),
        };
        // Once a second is enough for an alert, however often the topology changes.
        let (fault_tolerance, clock_offsets_ms) =
            match counted_before.is_some_and(|it| it.1 == counted_at.1) {
                true => (published.fault_tolerance, published.clock_offsets_ms),
                false => (
                    self.coordinator.fault_tolerance().map(Into::into),
                    self.coordinator.clock_offsets_ms().into(),
                ),
            };
        self.publisher.set_progress(ClusterStats {
            replication,
            fault_tolerance,
            clock_offsets_ms,
            moves: self.coordinator.migration_progress(),
            health: self.coordinator.health_totals(),
            losses: self.coordinator.loss_totals(),
            slots_assigned: self.coordinator.slots_assigned(),
            looks_settled: self.coordinator.looks_settled(),
        });
    }

    /// Carries out the effects of durable decisions.
    fn perform(&mut self, decided: PendingEffects) {
        let PendingEffects { effects, reads, now_ms, has_only_heartbeats } = decided;
        let committed_us = clock::unix_micros();
        self.publisher.set_cluster_id(self.coordinator.cluster_id());
        for effect in effects {
            self.run_effect(effect, committed_us);
        }
        // After the effects, so that the users of a finished rebuild are published by now.
        let reported = self.coordinator.reported_settings().map(ClusterAccess::of);
        self.publisher.set_reported_access(reported);
        // The figures visit every member several times. After heartbeats, the next tick is soon enough for them.
        if !has_only_heartbeats {
            self.publish_stats(now_ms);
        }
        for (what, answer) in reads {
            let document = match what {
                StateQuery::Nodes => json(&self.coordinator.nodes(now_ms)),
                StateQuery::Departed => json(&self.coordinator.departed()),
                StateQuery::Overview => json(&self.coordinator.overview(now_ms)),
                StateQuery::Switch => json(&self.coordinator.switch_progress()),
                StateQuery::Ring => ring_json(&self.coordinator),
            };
            let _ = answer.send(document);
        }
    }

    /// Makes decisions durable, and repeats that until it succeeds. False: the NameNode stops before.
    async fn persist(&mut self, decisions: &[Decision]) -> Result<bool, StoreError> {
        if decisions.is_empty() {
            return Ok(true);
        }
        let mut pause = Backoff::new(STORE_RETRY_FIRST_MS, STORE_RETRY_MAX_MS);
        loop {
            self.publisher.set_writing(true);
            let outcome = task::on_disk(|| self.store.apply(decisions)).await;
            self.publisher.set_writing(false);
            match outcome {
                Ok(()) => break,
                Err(error @ (StoreError::EpochConflict(_) | StoreError::Fenced)) => {
                    return Err(error);
                }
                Err(error) if !self.publisher.is_degraded() => {
                    self.publisher.set_degraded(true);
                    tracing::error!(%error, "degraded: the store is not writable; topology changes are paused, DataNodes keep serving");
                }
                Err(error) => tracing::debug!(%error, "still degraded"),
            }
            if self.stops() {
                return Ok(false);
            }
            tokio::time::sleep(pause.next_wait()).await;
        }
        if self.publisher.is_degraded() {
            self.publisher.set_degraded(false);
            tracing::info!("the store is writable again");
        }
        Ok(true)
    }

    fn run_effect(&mut self, effect: Effect, committed_us: u64) {
        match effect {
            // Its decisions are durable already.
            Effect::Persist(_) => {}
            Effect::Publish { links, config } => {
                // Nodes first: their work depends on it, and there may be a thousand watchers.
                let frame = frame(&ToNode::Config(config.clone()));
                for link in links {
                    self.dispatcher.send(link, frame.clone());
                }
                self.publisher.publish(&config, committed_us);
            }
            Effect::Send { link, message } => self.dispatcher.send(link, frame(&message)),
            // The session sends what is queued, and closes the connection when the sender is dropped.
            Effect::CloseLink(link) => drop(self.dispatcher.links.remove(&link)),
            Effect::Probe { probe, address, expected } => {
                self.dispatcher.probe(probe, address, &expected)
            }
            Effect::AdminReply { request, answer } => self.dispatcher.answer(request, answer),
            Effect::LogInfo(text) => tracing::info!("{text}"),
            Effect::LogWarning(text) => tracing::warn!("{text}"),
            Effect::LogDebug(text) => tracing::debug!("{text}"),
        }
    }
}

/// Returns how long inputs are collected after a slow write. A source commits its next batch right after the reply to the last
/// one. Without the delay that would just miss the next group, and its slots would stay closed for two writes instead of one.
fn group_commit_delay(write_ms: u64) -> Duration {
    Duration::from_millis((write_ms / 16).min(GROUP_COMMIT_DELAY_MAX_MS))
}

/// Encodes a message for a control link.
pub(crate) fn frame(message: &ToNode) -> Bytes {
    let (verb, body) = message.encode();
    let mut frame = BytesMut::new();
    write_request(&mut frame, [verb.as_bytes(), body.as_bytes()]);
    frame.freeze()
}

/// Sends a PROBE to a peer port, which a DataNode answers with `ALIVE id incarnation`. `None`: the answer is another
/// one.
///
/// # Errors
/// When there is no connection.
async fn probe_identity(
    address: &str,
    tls: &TlsContext,
    connect_timeout: Duration,
) -> io::Result<Option<NodeRef>> {
    let stream = tls.connect(address, connect_timeout).await?;
    Ok(greet(stream).await)
}

/// Sends a PROBE, and returns the node that has answered.
pub(crate) async fn greet(stream: Stream) -> Option<NodeRef> {
    let (read, write) = tokio::io::split(stream);
    FrameWriter::new(write).send([b"PROBE".as_slice()]).await.ok()?;
    let mut reader = FrameReader::new(read, PROBE_LIMITS);
    let answer = reader.next().await.ok()??;
    if answer.name() != b"ALIVE" {
        return None;
    }
    let text = |index| answer.get(index).and_then(|bytes| std::str::from_utf8(bytes).ok());
    Some(NodeRef { id: NodeId::new(text(1)?).ok()?, inc: text(2)?.parse().ok()? })
}

/// Limits for the answer to a probe, which is three short words.
const PROBE_LIMITS: Limits =
    Limits { bulk_bytes_max: 1024, args_max: 8, inline_bytes_max: 4096, request_bytes_max: 8192 };

fn ring_json(coordinator: &Coordinator) -> Bytes {
    let ring = coordinator.ring();
    let arc = |arc: annulet_ring::RingSegment| {
        serde_json::json!({
            "first": arc.first, "last": arc.last, "slots": arc.slot_count(), "owner": arc.owner,
        })
    };
    let arcs: Vec<_> = ring.arcs().into_iter().map(arc).collect();
    json(&serde_json::json!({ "tokens": ring, "arcs": arcs, "shares": ring.shares() }))
}

#[cfg(test)]
mod tests {
    use annulet_cluster::coordinator::{DurableState, Options};
    use annulet_ring::{Generation, Incarnation};

    use super::*;
    use crate::MemoryStore;

    fn registration(id: &str) -> Registration {
        let addresses =
            serde_json::json!({ "client": "a:1", "cluster": "", "peer": "a:2", "drain": "" });
        let node = NodeRef { id: NodeId::new(id).unwrap(), inc: Incarnation(1) };
        serde_json::from_value(serde_json::json!({
            "protocol": 0, "node": node, "addresses": addresses, "weight": 100, "pid": 1,
            "release": "", "epoch_max": 0, "generation_max": 0, "version": 0,
        }))
        .unwrap()
    }

    #[tokio::test]
    async fn a_registration_whose_connection_has_ended_is_not_handled() {
        let stored = DurableState { generation: Generation(1), ..DurableState::default() };
        let coordinator = Coordinator::new(stored, Options::default(), 1, 0);
        let publisher = TopologyPublisher::new(String::new(), &coordinator.full_config());
        let stop = watch::channel(false).1;
        let mut event_loop = EventLoop {
            coordinator,
            store: Box::new(MemoryStore::default()),
            replication_counted_at: None,
            publisher: Arc::new(publisher),
            dispatcher: EffectDispatcher::new(mpsc::channel(1).0, stop, TlsContext::default()),
        };
        let open = |link, id, outgoing| LoopInput::Open {
            link: LinkId(link),
            registration: registration(id),
            outgoing,
        };
        let (connected, _messages) = mpsc::channel(1);
        let (ended, _) = mpsc::channel(1);
        event_loop.decide(&mut vec![open(1, "gone", ended), open(2, "waiting", connected)]);
        let members = event_loop.coordinator.nodes(0);
        assert_eq!(Vec::from_iter(members.iter().map(|it| it.id.to_string())), ["waiting"]);
    }
}
