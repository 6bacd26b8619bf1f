//! The control link: this node's connection to the NameNode, which is opened again whenever it breaks.

mod heartbeats;
mod wire;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::coordinator::RECOVERY_WAIT_MS;
use annulet_cluster::message::{
    Config, DiskReport, PROTOCOL_VERSION, RELEASE, Refusal, Registration, SlotsAtEpoch, ToNameNode,
    ToNode, UPGRADE_STEPS,
};
use annulet_cluster::view::ViewUpdateError;
use annulet_disk::ClusterIdentity;
use annulet_net::secret::ClientHandshake;
use annulet_net::tcp::TcpStream;
use annulet_net::{Backoff, FrameReader, FrameWriter, Stream, clock, leader, process, task, tcp};
use annulet_resp::Limits;
use annulet_ring::SlotSet;
use annulet_store::DetachedEntries;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};

use self::heartbeats::Heartbeats;
use self::wire::{prove, receive, send};
use super::migration::source;
use super::{node_lease, persistence};
use crate::node::Node;
use crate::reconfiguration::{assignment, stale_replicas};
use crate::state::lifecycle::{DrainState, SuspensionCause};
use crate::state::network::ControlLinkState;
use crate::state::stats;
use crate::util::job_thread::JobThread;
use crate::util::rate_meter::RateMeter;

/// First and longest pause between attempts to reach the NameNode. A NameNode with an empty store waits 5 s for this node, which must
/// cover an attempt that times out and the pause after it.
const RETRY_FIRST_MS: u64 = 100;
const RETRY_MAX_MS: u64 = 1_000;
/// How long a node that has left after a drain keeps its lease, in milliseconds. It has closed its clients long before.
const DRAINED_LEASE_MS: u64 = 3_600_000;
/// How long the search for the leading NameNode may take.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(3_000);
const _: () = assert!(CONNECT_TIMEOUT.as_millis() as u64 + RETRY_MAX_MS < RECOVERY_WAIT_MS);
/// How long the NameNode may take to answer a registration: it may have to probe an earlier holder of the id.
const REGISTER_TIMEOUT: Duration = Duration::from_millis(5_000);
/// A link that takes no message for this long is closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the last heartbeat of a link may take to be written.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_millis(100);

/// The shortest time over which the rate of commands is measured.
const RATE_WINDOW_MS: u64 = 20;

/// Why the link ended.
#[derive(Debug)]
enum DisconnectReason {
    /// Try again after a pause.
    Broken(String),
    /// Register again at once, under a new incarnation.
    Rejoin,
    /// The NameNode refused this node, and would refuse it again.
    Refused(String),
    /// The NameNode refused this node, which has been a member, because it knows another history of the cluster.
    Diverged(String),
    /// The data directory cannot be written.
    Disk(String),
    /// The node has left the cluster.
    Left,
}

/// The end of a link that is worth another attempt.
fn broken(reason: impl ToString) -> DisconnectReason {
    DisconnectReason::Broken(reason.to_string())
}

impl From<io::Error> for DisconnectReason {
    fn from(error: io::Error) -> Self {
        broken(error)
    }
}

/// Keeps the link up until the node leaves or stops.
pub(crate) async fn run(node: Arc<Node>, queue: mpsc::Receiver<ToNameNode>, job_thread: JobThread) {
    let control_link = &node.network.control_link;
    let mut link = ControlLink {
        node: &node,
        job_thread: &job_thread,
        queue,
        backoff: Backoff::new(RETRY_FIRST_MS, RETRY_MAX_MS),
        command_rate: RateMeter::new(RATE_WINDOW_MS, 0, clock::boot_millis()),
        linked_address: None,
    };
    let mut told = String::new();
    if let Err(error) = persistence::load(&node).await {
        control_link.send_replace(ControlLinkState::DiskFailed(error.to_string()));
        return;
    }
    loop {
        let ended = tokio::select! {
            ended = link.run() => ended,
            () = node.lifecycle.stopped() => return,
        };
        node.network.config_changes.link_lost();
        *node.lifecycle.health.verdict.lock() = None;
        node.network.unreachable.set_suspects(Vec::new());
        *node.network.database_to_shard.lock() = None;
        let joined = *control_link.borrow() != ControlLinkState::New;
        let state = match ended {
            DisconnectReason::Diverged(_) => ControlLinkState::Diverged,
            _ => ControlLinkState::Unreachable,
        };
        let reason = match ended {
            DisconnectReason::Left => return,
            DisconnectReason::Rejoin => {
                tracing::warn!(
                    "this node was declared dead: it rejoins, empty, under a new incarnation"
                );
                let reborn = Arc::clone(&node);
                node.memory.lazy_free.free(
                    job_thread
                        .run(move || assignment::start_over(&reborn))
                        .await
                        .unwrap_or_default(),
                );
                continue;
            }
            DisconnectReason::Refused(reason) if !joined => {
                task::on_disk(|| persistence::restore_identity(&node)).await;
                control_link.send_replace(ControlLinkState::Refused(reason));
                return;
            }
            DisconnectReason::Disk(reason) if !joined => {
                control_link.send_replace(ControlLinkState::DiskFailed(reason));
                return;
            }
            DisconnectReason::Refused(reason)
            | DisconnectReason::Diverged(reason)
            | DisconnectReason::Disk(reason)
            | DisconnectReason::Broken(reason) => reason,
        };
        if joined {
            control_link.send_replace(state);
            // Commands stop waiting without a deadline for slots in doubt.
            node.slots.changed();
        }
        if reason != told {
            tracing::warn!(namenode = %node.settings.initial.namenode, %reason, "no link to the NameNode; trying again");
            told = reason;
        }
        tokio::select! {
            () = tokio::time::sleep(link.backoff.next_wait()) => {}
            () = node.lifecycle.stopped() => return,
        }
    }
}

struct ControlLink<'a> {
    node: &'a Arc<Node>,
    job_thread: &'a JobThread,
    queue: mpsc::Receiver<ToNameNode>,
    backoff: Backoff,
    command_rate: RateMeter,
    /// The address of the NameNode that has last accepted this process.
    linked_address: Option<SocketAddr>,
}

/// The result of a configuration that is being applied.
type PendingConfig = oneshot::Receiver<Result<Vec<DetachedEntries>, ViewUpdateError>>;
type Reader = FrameReader<ReadHalf<Stream>>;
type Writer = FrameWriter<WriteHalf<Stream>>;

impl ControlLink<'_> {
    async fn run(&mut self) -> DisconnectReason {
        let (reader, mut writer, mut heartbeats) = match self.open().await {
            Ok(opened) => opened,
            Err(ended) => return ended,
        };
        tracing::info!(namenode = %self.node.settings.initial.namenode, node = %self.node.topology.me(), "registered with the NameNode");
        self.backoff.reset();
        self.node.network.control_link.send_replace(ControlLinkState::Linked);
        let Err(ended) = self.serve(reader, &mut writer, &mut heartbeats).await;
        // Otherwise the NameNode would take the close for the end of this process. If this heartbeat cannot be sent, the link
        // is broken or silent, and then its close proves nothing either.
        if !matches!(ended, DisconnectReason::Left) {
            let last = heartbeats.next(self.node, &mut self.command_rate, true);
            let _ = tokio::time::timeout(LAST_WRITE_TIMEOUT, send(&mut writer, &last)).await;
        }
        ended
    }

    /// Connects, registers, and applies the whole configuration.
    async fn open(&mut self) -> Result<(Reader, Writer, Heartbeats), DisconnectReason> {
        let disk = self.disk_report().await?;
        let stream = leader::connect(
            &self.node.settings.initial.namenode,
            &self.node.network.tls,
            CONNECT_TIMEOUT,
        )
        .await
        .map_err(broken)?;
        if let Some(reason) = self.unreachable_address_reason(stream.tcp()) {
            return Err(DisconnectReason::Refused(reason));
        }
        let address = stream.tcp().peer_addr().ok();
        let source = stream.tcp().local_addr().map_err(broken)?;
        // The address behind a single name may change. In a list, another address may be that of an unrelated NameNode.
        let has_single_name = leader::split(&self.node.settings.initial.namenode).count() == 1;
        let is_reconnect =
            self.linked_address.is_some_and(|it| has_single_name || Some(it) == address);
        let (read, write) = tokio::io::split(stream);
        let mut reader = FrameReader::new(read, Limits::default());
        let mut writer = FrameWriter::new(write);
        let secret = self.node.network.secret.clone();
        let caller = ClientHandshake::new(secret, self.node.topology.proven_identity());
        let proved =
            tokio::time::timeout(REGISTER_TIMEOUT, prove(caller, &mut reader, &mut writer));
        let proved = proved.await.map_err(|_| broken("it does not answer the challenge"))?;
        proved.map_err(|ended| match ended {
            DisconnectReason::Refused(reason) => {
                DisconnectReason::Refused(self.node.settings.initial.advise(reason))
            }
            ended => ended,
        })?;
        let sent_ms = clock::boot_millis();
        send(&mut writer, &ToNameNode::Register(self.registration(disk, is_reconnect, source)))
            .await?;
        let welcome = tokio::time::timeout(REGISTER_TIMEOUT, receive(&mut reader)).await;
        match welcome.map_err(|_| broken("it does not answer the registration"))?? {
            ToNode::Welcome { cluster_id, hash_seed, heartbeat_ms, config, .. } => {
                if self.node.topology.cluster_id().is_some_and(|ours| *ours != cluster_id) {
                    return Err(DisconnectReason::Refused(format!(
                        "it is the NameNode of another cluster, {cluster_id}"
                    )));
                }
                assignment::join(self.node, cluster_id.clone(), hash_seed);
                let cluster = ClusterIdentity { id: cluster_id, hash_seed };
                self.on_disk(move |node| persistence::start_writing(node, cluster)).await?;
                // The NameNode sends no configuration when it has lost its own: it asks the nodes for theirs.
                if let Some(config) = config {
                    let applied = self.configure(config).await.unwrap_or_else(|_| Ok(Vec::new()));
                    self.node.memory.lazy_free.free(applied.map_err(broken)?);
                }
                node_lease::extend(self.node, sent_ms);
                self.linked_address = address;
                Ok((reader, writer, Heartbeats::new(heartbeat_ms)))
            }
            ToNode::Refused { refusal, reason } => Err(self.refused(refusal, reason)),
            other => Err(broken(format!("it answered the registration with {}", other.encode().0))),
        }
    }

    /// Carries out a refusal, and returns how the link ends.
    fn refused(&self, refusal: Refusal, reason: String) -> DisconnectReason {
        // The NameNode knows another history of the cluster, and tells the operator to copy the keys from this node.
        if matches!(refusal, Refusal::DataLoss | Refusal::Invalid) {
            node_lease::extend(self.node, clock::boot_millis() + RETRY_MAX_MS);
        }
        match refusal {
            Refusal::DeclaredDead => DisconnectReason::Rejoin,
            Refusal::TryAgain => DisconnectReason::Broken(reason),
            Refusal::Suspended => {
                let is_new = !self.node.lifecycle.suspension.is_refused();
                self.node.lifecycle.suspension.set(Some(SuspensionCause::Refused(reason.clone())));
                if is_new {
                    self.node.pubsub.broker.invalidate_caches();
                }
                DisconnectReason::Broken(format!("this node has stopped serving: {reason}"))
            }
            Refusal::DataLoss
                if *self.node.network.control_link.borrow() != ControlLinkState::New =>
            {
                DisconnectReason::Diverged(reason)
            }
            // A NameNode of an earlier release does not name the steps.
            Refusal::OtherProtocol if !reason.contains(UPGRADE_STEPS) => {
                DisconnectReason::Refused(format!("{reason}: {UPGRADE_STEPS}"))
            }
            Refusal::OtherCluster
            | Refusal::OtherProtocol
            | Refusal::IdTaken
            | Refusal::DataLoss
            | Refusal::NoProof
            | Refusal::Invalid => DisconnectReason::Refused(reason),
        }
    }

    /// Returns why other machines could not reach this node: it announces a loopback address, and the NameNode is on
    /// another machine.
    fn unreachable_address_reason(&self, stream: &TcpStream) -> Option<String> {
        let ours = stream.local_addr().ok()?.ip();
        let theirs = stream.peer_addr().ok()?.ip();
        let announce = &self.node.settings.resolved.announce;
        let local = [&announce.client, &announce.cluster, &announce.peer, &announce.sentinel]
            .into_iter()
            .find(|address| tcp::names_loopback(address))?;
        // Both ends of a connection within one machine have the same address, or loopback addresses.
        let is_same_machine = ours == theirs || theirs.to_canonical().is_loopback();
        (!is_same_machine).then(|| {
            format!(
                "this node announces {local}, which other machines cannot reach, and the NameNode is another machine; use --listen {ours}:PORT, or --announce with an address that they can reach"
            )
        })
    }

    /// Runs work on the data directory, if there is one, on the thread for work that locks slots.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Node>) -> Result<T, persistence::PersistenceError> + Send + 'static,
    ) -> Result<Option<T>, DisconnectReason> {
        if self.node.durability.persistence.is_none() {
            return Ok(None);
        }
        let node = Arc::clone(self.node);
        let outcome = self.job_thread.run(move || work(&node)).await;
        let outcome = outcome.map_err(|error| DisconnectReason::Disk(error.to_string()))?;
        outcome.map(Some).map_err(|error| DisconnectReason::Disk(error.to_string()))
    }

    /// Records the node's incarnation in its data directory, and returns what that holds.
    async fn disk_report(&self) -> Result<Option<DiskReport>, DisconnectReason> {
        let report = self.on_disk(|node| {
            persistence::record_incarnation(node)?;
            Ok(node.durability.disk_report(&node.slots, &node.settings.initial))
        });
        Ok(report.await?.flatten())
    }

    fn registration(
        &self,
        disk: Option<DiskReport>,
        is_reconnect: bool,
        source: SocketAddr,
    ) -> Registration {
        let node = self.node;
        let view = self.node.durability.latest_known_view(&self.node.topology);
        let terms = disk.iter().flat_map(|disk| disk.copies.values().map(|copy| copy.term));
        let large_slots = node.memory.unevictable.lock().large_slots.clone();
        Registration {
            protocol: PROTOCOL_VERSION,
            cluster_id: node.topology.cluster_id().cloned(),
            large_slots,
            node: node.topology.me(),
            addresses: node.settings.resolved.announce.clone(),
            weight: Some(node.settings.initial.weight).filter(|&it| it > 0),
            maxmemory: node.memory.nominal_max(),
            domain: node.settings.failure_domain(),
            pid: process::id(),
            unix_ms: Some(clock::unix_millis()),
            release: RELEASE.to_owned(),
            namenodes: self.node.settings.initial.namenode.clone(),
            local_ip: tcp::routable_host(Ok(source)).unwrap_or_default(),
            proxied_address: Some(source),
            hash_seed: node.topology.hash_seed(),
            epoch_max: terms.fold(view.epoch_max(), Ord::max),
            generation_max: view.generation(),
            instance: view.instance(),
            is_reconnect,
            is_suspended: node.lifecycle.suspension.is_refused(),
            version: view.version(),
            known: view.decisions(),
            members: view.members().to_vec(),
            settings: view.settings().clone(),
            timelines: view.timelines().clone(),
            disk,
        }
    }

    /// Sends heartbeats and queued messages, and carries out what the NameNode sends.
    async fn serve(
        &mut self,
        mut reader: Reader,
        writer: &mut Writer,
        heartbeats: &mut Heartbeats,
    ) -> Result<Infallible, DisconnectReason> {
        let mut ticks = tokio::time::interval(Duration::from_millis(heartbeats.interval_ms));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut heard_at = clock::boot_millis();
        let leave = self.node.lifecycle.drain.borrow().pending_request();
        if let Some(leave) = leave {
            send(writer, &leave).await?;
        }
        for request in self.in_doubt_queries().await {
            send(writer, &request).await?;
        }
        // Configurations are applied one at a time and in order. Heartbeats go on meanwhile.
        let mut applying: Option<PendingConfig> = None;
        let mut listing: Option<oneshot::Receiver<SlotSet>> = None;
        loop {
            let mut beat = false;
            tokio::select! {
                message = receive(&mut reader), if applying.is_none() && listing.is_none() => {
                    heard_at = clock::boot_millis();
                    match message? {
                        ToNode::Config(config) => applying = Some(self.configure(config)),
                        ToNode::ListRestored => listing = Some(self.list_restored()),
                        message => self.handle_message(message, heartbeats)?,
                    }
                }
                applied = async { applying.as_mut()?.await.ok() }, if applying.is_some() => {
                    applying = None;
                    heard_at = clock::boot_millis();
                    let applied = applied.ok_or_else(|| broken("the thread that applies configurations has ended"))?;
                    self.configured(applied.map_err(broken)?);
                    // The NameNode waits for the version in the next heartbeat.
                    beat = true;
                }
                listed = async { listing.as_mut()?.await.ok() }, if listing.is_some() => {
                    listing = None;
                    heard_at = clock::boot_millis();
                    let slots = listed.ok_or_else(|| broken("the thread that locks slots has ended"))?;
                    send(writer, &ToNameNode::RestoredCopies { slots }).await?;
                }
                Some(message) = self.queue.recv() => {
                    // The target of a migration inherits the protection that the NameNode knows of. The slots are frozen by now.
                    if matches!(message, ToNameNode::Commit { .. }) && self.node.durability.protection.is_unconfirmed() {
                        send(writer, &heartbeats.next(self.node, &mut self.command_rate, false)).await?;
                    }
                    if self.node.network.config_changes.start_sending(&message) {
                        send(writer, &message).await?;
                    }
                }
                _ = ticks.tick() => beat = true,
                () = self.node.network.heartbeat_requested.notified() => beat = true,
            }
            if beat {
                let heartbeat = heartbeats.next(self.node, &mut self.command_rate, false);
                send(writer, &heartbeat).await?;
            }
            let silent_ms = clock::boot_millis().saturating_sub(heard_at);
            let is_reading = applying.is_none() && listing.is_none();
            if is_reading && silent_ms > self.node.settings.initial.namenode_timeout_ms {
                return Err(broken("read timed out"));
            }
        }
    }

    /// Returns a QUERY for each commit that was in doubt when an earlier link broke.
    async fn in_doubt_queries(&self) -> Vec<ToNameNode> {
        let node = Arc::clone(self.node);
        let slots_in_doubt =
            self.job_thread.run(move || node.slots.in_doubt()).await.unwrap_or_default();
        let mut queries = Vec::new();
        for (attempt, slots) in slots_in_doubt {
            let slots = slots
                .into_iter()
                .map(|(slot, epoch)| SlotsAtEpoch { slots: SlotSet::from_iter([slot]), epoch });
            queries.push(ToNameNode::Query { attempt, slots: slots.collect() });
        }
        queries
    }

    /// Applies a configuration on the thread for work that locks slots.
    fn configure(&self, config: Config) -> PendingConfig {
        let node = Arc::clone(self.node);
        self.job_thread.run(move || assignment::configure(&node, &config))
    }

    /// Lists the slots whose copies are still as they were loaded from disk, on the thread for work that locks slots.
    fn list_restored(&self) -> oneshot::Receiver<SlotSet> {
        let node = Arc::clone(self.node);
        self.job_thread.run(move || node.slots.restored_copies().map(|(slot, _)| slot).collect())
    }

    /// Frees the entries of slots that this node has lost, and closes connections to nodes that have left.
    fn configured(&self, dropped: Vec<DetachedEntries>) {
        let entries: usize = dropped.iter().map(DetachedEntries::len).sum();
        stats::add(&self.node.migration.entries_dropped, entries as u64);
        self.node.memory.lazy_free.free(dropped);
        let view = self.node.topology.view();
        self.node.migration.sockets.retain(|target| view.knows(target));
        self.node.migration.scripts_sent.lock().retain(|target, _| view.is_in_service(target));
    }

    /// Carries out a message other than a configuration.
    fn handle_message(
        &self,
        message: ToNode,
        heartbeats: &mut Heartbeats,
    ) -> Result<(), DisconnectReason> {
        match message {
            ToNode::Migrate(order) => source::start(self.node, order),
            ToNode::Leaving { refused: Some(reason), .. } => {
                self.node.lifecycle.drain.send_replace(DrainState::Refused(reason));
            }
            ToNode::Leaving { refused: None, stay, evicts_bytes } => {
                self.node
                    .lifecycle
                    .drain
                    .send_if_modified(|state| state.leaving(stay, evicts_bytes));
            }
            // The handover has ended. The node is not drained: it has yet to close its log.
            ToNode::Drained if self.node.lifecycle.is_restarting.load(Relaxed) => {
                return Err(DisconnectReason::Left);
            }
            ToNode::Drained => {
                let stay = self.node.lifecycle.drain.borrow().stays();
                self.node.lifecycle.drain.send_replace(DrainState::Drained { stay });
                if !stay {
                    // The node has no slots that could go elsewhere, and forwards the last commands of its clients.
                    node_lease::extend(self.node, clock::boot_millis() + DRAINED_LEASE_MS);
                    return Err(DisconnectReason::Left);
                }
            }
            ToNode::Discard { slots } => {
                let node = Arc::clone(self.node);
                // Later configurations and registrations are queued behind it.
                drop(self.job_thread.run(move || stale_replicas::mark_outdated(&node, &slots)));
            }
            ToNode::Changed { number, refused } => {
                self.node.network.config_changes.answer(number, refused)
            }
            ToNode::Grant {
                sequence: sequence @ 1..,
                problem,
                suspects,
                unavailable,
                database_to_shard,
                fenced,
            } => {
                heartbeats.answered(self.node, sequence, fenced);
                *self.node.lifecycle.health.verdict.lock() = problem;
                self.node.network.unreachable.set_suspects(suspects);
                *self.node.network.unavailable.lock() = Some(unavailable);
                *self.node.network.database_to_shard.lock() = database_to_shard;
            }
            ToNode::Config(_)
            | ToNode::ListRestored
            | ToNode::Grant { .. }
            | ToNode::Welcome { .. } => {}
            ToNode::Refused { refusal, reason } => return Err(self.refused(refusal, reason)),
        }
        Ok(())
    }
}
