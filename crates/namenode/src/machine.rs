//! The thread that owns the machine and the store: it takes inputs, stores decisions, and then carries out their
//! effects.
//!
//! Inputs are handled in groups. The decisions on a group are written with one fsync; only then are its effects carried
//! out. While the store accepts no writes, nothing new is decided.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::{Registration, ToNode};
use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::naming::{
    Answer, Decision, Effect, Event, LinkId, Naming, PROBE_TIMEOUT_MS, ProbeId, ProbeOutcome,
    Rebalance, RequestId, Status,
};
use annulet_net::{Backoff, FrameReader, FrameWriter, clock, task, tcp};
use annulet_resp::{Limits, write_request};
use annulet_ring::{NodeId, NodeRef};
use bytes::{Bytes, BytesMut};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use crate::published::{Progress, Published, json};
use crate::{MetaStore, StoreError};

/// Capacity of the machine's inbox. Senders wait when it is full.
pub(crate) const INBOX_INPUTS_MAX: usize = 4096;
/// Inputs that share one fsync.
const GROUP_INPUTS_MAX: usize = 256;
/// First pause between attempts to write when the store fails.
const STORE_RETRY_FIRST_MS: u64 = 50;
const STORE_RETRY_MAX_MS: u64 = 1000;

/// An input of the machine.
#[derive(Debug)]
pub(crate) enum Input {
    /// A node registers on a connection; `outgoing` takes the frames for it.
    Open { link: LinkId, registration: Registration, outgoing: mpsc::Sender<Bytes> },
    /// An event for the naming machine.
    Event(Event),
    /// Drain a node.
    Drain { id: NodeId, stay: bool, answer: oneshot::Sender<Result<(), String>> },
    /// Computes a new plan, or with `dry_run` only what it would move.
    Rebalance {
        weights: BTreeMap<NodeId, u32>,
        dry_run: bool,
        answer: oneshot::Sender<Result<Rebalance, String>>,
    },
    /// Asks whether the cluster is settled.
    Status { answer: oneshot::Sender<Status> },
    /// Asks for a document about the present state.
    Read { what: Read, answer: oneshot::Sender<Bytes> },
}

/// Documents that need the machine.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Read {
    /// The members with their load.
    Nodes,
    /// Former members, and whether they died.
    Departed,
    /// The ring.
    Ring,
}

/// The channel for the answer to a question.
#[derive(Debug)]
enum Asker {
    Drain(oneshot::Sender<Result<(), String>>),
    Rebalance(oneshot::Sender<Result<Rebalance, String>>),
    Status(oneshot::Sender<Status>),
}

/// The naming machine with its store and its links.
pub(crate) struct Machine {
    pub(crate) naming: Naming,
    pub(crate) store: Box<dyn MetaStore>,
    pub(crate) published: Arc<Published>,
    pub(crate) desk: Desk,
}

/// The effects of a group of inputs.
struct Decided {
    effects: Vec<Effect>,
    /// Requested documents; they show the state after the group.
    reads: Vec<(Read, oneshot::Sender<Bytes>)>,
    now_ms: u64,
}

impl Decided {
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
pub(crate) struct Desk {
    runtime: Handle,
    /// Receives the answers to probes.
    inbox: mpsc::Sender<Input>,
    stop: watch::Receiver<bool>,
    links: BTreeMap<LinkId, mpsc::Sender<Bytes>>,
    /// Links whose queue was full; the machine has to be told.
    overrun: Vec<LinkId>,
    askers: BTreeMap<RequestId, Asker>,
    requests: u64,
}

impl Desk {
    /// Creates a `Desk` without links and clients. Must be called inside the runtime that sends the probes.
    pub(crate) fn new(inbox: mpsc::Sender<Input>, stop: watch::Receiver<bool>) -> Self {
        Self {
            runtime: Handle::current(),
            inbox,
            stop,
            links: BTreeMap::new(),
            overrun: Vec::new(),
            askers: BTreeMap::new(),
            requests: 0,
        }
    }

    fn ask(&mut self, asker: Asker) -> RequestId {
        self.requests += 1;
        let request = RequestId(self.requests);
        self.askers.insert(request, asker);
        request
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

    fn answer(&mut self, request: RequestId, answer: Answer) {
        // Sending fails only if the client has gone away.
        match (self.askers.remove(&request), answer) {
            (Some(Asker::Drain(asker)), Answer::Drain(result)) => drop(asker.send(result)),
            (Some(Asker::Rebalance(asker)), Answer::Rebalance(result)) => drop(asker.send(result)),
            (Some(Asker::Status(asker)), Answer::Status(status)) => drop(asker.send(status)),
            (asker, answer) => tracing::error!(?asker, ?answer, "an answer fits no question"),
        }
    }

    fn probe(&self, probe: ProbeId, address: String, expected: &NodeRef) {
        let (inbox, expected) = (self.inbox.clone(), expected.clone());
        self.runtime.spawn(async move {
            let limit = Duration::from_millis(PROBE_TIMEOUT_MS);
            let outcome = match tokio::time::timeout(limit, ask_who(&address, limit)).await {
                Ok(Ok(Some(node))) => ProbeOutcome::Alive(node),
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    ProbeOutcome::Refused
                }
                Ok(_) | Err(_) => ProbeOutcome::Silent,
            };
            tracing::debug!(%expected, %address, ?outcome, "probed");
            // Fails only when the machine has stopped.
            let _ = inbox.send(Input::Event(Event::ProbeAnswered { probe, outcome })).await;
        });
    }
}

impl Machine {
    /// Handles inputs until the NameNode stops.
    ///
    /// # Errors
    /// When another process has written to the store; the NameNode must end then.
    pub(crate) async fn run(mut self, mut inbox: mpsc::Receiver<Input>) -> Result<(), StoreError> {
        let mut group = Vec::with_capacity(GROUP_INPUTS_MAX);
        while !self.stops() && inbox.recv_many(&mut group, GROUP_INPUTS_MAX).await > 0 {
            let mut decided = self.decide(&mut group);
            let decisions = decided.take_decisions();
            if mutant::is(Mutant::M10) {
                self.perform(decided);
                self.persist(&decisions).await?;
                continue;
            }
            if !self.persist(&decisions).await? {
                break;
            }
            self.perform(decided);
        }
        Ok(())
    }

    /// Whether the NameNode is to stop. Decisions that are not durable by then are discarded.
    fn stops(&self) -> bool {
        *self.desk.stop.borrow()
    }

    /// Passes a group of inputs to the naming machine. Its effects are not carried out yet.
    fn decide(&mut self, group: &mut Vec<Input>) -> Decided {
        let now_ms = clock::boot_millis();
        let mut effects = Vec::new();
        let mut reads = Vec::new();
        for link in std::mem::take(&mut self.desk.overrun) {
            tracing::warn!(
                link = link.0,
                "a node reads its control link too slowly; it has to connect again"
            );
            self.naming.step(now_ms, Event::LinkLost { link }, &mut effects);
        }
        for input in group.drain(..) {
            let event = match input {
                Input::Open { link, registration, outgoing } => {
                    self.desk.links.insert(link, outgoing);
                    Event::Registered { link, registration }
                }
                Input::Event(event) => {
                    if let Event::LinkLost { link } = event {
                        self.desk.links.remove(&link);
                    }
                    event
                }
                Input::Drain { id, stay, answer } => {
                    Event::Drain { request: self.desk.ask(Asker::Drain(answer)), id, stay }
                }
                Input::Rebalance { weights, dry_run, answer } => {
                    let request = self.desk.ask(Asker::Rebalance(answer));
                    Event::Rebalance { request, weights, dry_run }
                }
                Input::Status { answer } => {
                    Event::Status { request: self.desk.ask(Asker::Status(answer)) }
                }
                Input::Read { what, answer } => {
                    reads.push((what, answer));
                    continue;
                }
            };
            self.naming.step(now_ms, event, &mut effects);
        }
        Decided { effects, reads, now_ms }
    }

    /// Carries out the effects of durable decisions.
    fn perform(&mut self, decided: Decided) {
        let Decided { effects, reads, now_ms } = decided;
        let committed_us = clock::unix_micros();
        self.published.set_cluster_id(self.naming.cluster_id());
        for effect in effects {
            self.carry_out(effect, committed_us);
        }
        self.published.set_progress(Progress {
            moves: self.naming.moves(),
            losses: self.naming.loss_totals(),
            slots_assigned: self.naming.slots_assigned(),
            looks_settled: self.naming.unsettled_reasons().is_empty(),
        });
        for (what, answer) in reads {
            let document = match what {
                Read::Nodes => json(&self.naming.nodes(now_ms)),
                Read::Departed => json(&self.naming.departed()),
                Read::Ring => ring_json(&self.naming),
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
            match task::on_disk(|| self.store.apply(decisions)).await {
                Ok(()) => break,
                Err(error @ StoreError::Conflict(_)) => return Err(error),
                Err(error) if !self.published.is_degraded() => {
                    self.published.set_degraded(true);
                    tracing::error!(%error, "degraded: the store takes no writes; nothing new is decided until it does, data is served on");
                }
                Err(error) => tracing::debug!(%error, "still degraded"),
            }
            if self.stops() {
                return Ok(false);
            }
            tokio::time::sleep(pause.next_wait()).await;
        }
        if self.published.is_degraded() {
            self.published.set_degraded(false);
            tracing::info!("the store takes writes again");
        }
        Ok(true)
    }

    fn carry_out(&mut self, effect: Effect, committed_us: u64) {
        match effect {
            // Its decisions are durable already.
            Effect::Persist(_) => {}
            Effect::Publish { links, config } => {
                // Nodes first: their work depends on it, and there may be a thousand watchers.
                let frame = frame(&ToNode::Config(config.clone()));
                for link in links {
                    self.desk.send(link, frame.clone());
                }
                self.published.publish(&config, committed_us);
            }
            Effect::Send { link, message } => self.desk.send(link, frame(&message)),
            // The session sends what is queued, and closes the connection when the sender is dropped.
            Effect::CloseLink(link) => drop(self.desk.links.remove(&link)),
            Effect::Probe { probe, address, expected } => {
                self.desk.probe(probe, address, &expected)
            }
            Effect::Answer { request, answer } => self.desk.answer(request, answer),
            Effect::Note(text) => tracing::info!("{text}"),
            Effect::Warning(text) => tracing::warn!("{text}"),
            Effect::Detail(text) => tracing::debug!("{text}"),
        }
    }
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
async fn ask_who(address: &str, connect_timeout: Duration) -> io::Result<Option<NodeRef>> {
    let stream = tcp::connect(address, connect_timeout).await?;
    Ok(greet(stream).await)
}

async fn greet(stream: tcp::TcpStream) -> Option<NodeRef> {
    let (read, write) = stream.into_split();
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

fn ring_json(naming: &Naming) -> Bytes {
    let ring = naming.ring();
    let arc = |arc: annulet_ring::Arc| {
        serde_json::json!({
            "first": arc.first, "last": arc.last, "slots": arc.slot_count(), "owner": arc.owner,
        })
    };
    let arcs: Vec<_> = ring.arcs().into_iter().map(arc).collect();
    json(&serde_json::json!({ "tokens": ring, "arcs": arcs, "shares": ring.shares() }))
}
