//! State that all parts of one DataNode share: identity, keyspace, and the view of the cluster.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use annulet_cluster::message::{AttemptId, ClusterId, ToNameNode, UnevictableMemory};
use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::slot::{Access, Slot as SlotRole};
use annulet_cluster::view::View;
use annulet_commands::ScriptCache;
use annulet_net::secret::{self, Secret};
use annulet_net::tls::TlsContext;
use annulet_net::{clock, process, random};
use annulet_resp::{Args, Error};
use annulet_ring::{FailureDomain, Incarnation, NodeRef, SLOT_COUNT, Slot};
use annulet_store::{Db, Entries, Keyspace, SlotGuard};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

use crate::blocked_clients::BlockedClients;
use crate::config::{Config, ResolvedAddresses};
use crate::durability::persistence::{LogQueue, Persistence};
use crate::durability::replication::{NotAcknowledged, ReplicaStall, Replication};
use crate::memory::MemoryLimit;
use crate::memory::capacity::ImportCapacity;
use crate::memory::spill::{self, Spill};
use crate::pubsub::broker::PubSubBroker;
use crate::pubsub::key_events::KeyEvents;
use crate::reconfiguration::settings;
use crate::reconfiguration::settings::PendingConfigChanges;
use crate::state::acl::Acl;
use crate::state::clients::Clients;
use crate::state::clients::pause::PauseState;
use crate::state::lifecycle::health::Health;
use crate::state::lifecycle::{ClientPortState, ControlLinkState, DrainState, Suspension};
use crate::state::migration::SharedMigrationState;
use crate::state::network::unreachable_peers::UnreachablePeers;
use crate::state::slots::busy::{BusySlots, busy_error};
use crate::state::slots::fence::OwnershipFence;
use crate::state::slots::paused::PausedSlots;
use crate::state::stats::Stats;
use crate::state::workers::Workers;
use crate::state::{clients, stats};

/// Capacity of the queue of the control link. Senders wait when it is full.
pub(crate) const CONTROL_QUEUE_MESSAGES_MAX: usize = 256;

/// Bytes of commands that may wait on this node for a slot or for another node. Above the limit, connections with
/// waiting commands are not read, and commands that other nodes forward wait at those nodes.
pub(crate) const WAITING_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The lock guard of a slot, with the slot's ownership state.
pub(crate) type SlotLock<'n> = SlotGuard<'n, SlotRole>;

/// A function that returns the text of INFO for a script, given its database and its checked-out slots.
pub(crate) type ScriptInfo =
    Box<dyn Fn(Args<'_>, Db, &[Entries<'_>]) -> Option<String> + Send + Sync>;

/// One DataNode.
pub(crate) struct Node {
    /// The settings with which the node was started.
    pub(crate) config: Config,
    /// The settings with the changes of CONFIG SET. Requests read the atomics that `settings` copies them to.
    pub(crate) current_config: Mutex<Config>,
    pub(crate) resolved: ResolvedAddresses,
    /// The cluster secret, if there is one.
    pub(crate) secret: Option<Secret>,
    pub(crate) tls: TlsContext,
    pub(crate) acl: Acl,
    pub(crate) workers: Arc<Workers>,
    pub(crate) clients: Clients,
    pub(crate) client_pause: PauseState,
    /// Clients that wait in blocking commands such as BLPOP.
    pub(crate) blocked: Arc<BlockedClients>,
    /// Subscribers of channels, and the messages for them.
    pub(crate) channels: Arc<PubSubBroker>,
    /// Refuses clients of other machines while no password is set.
    pub(crate) is_protected: AtomicBool,
    /// The scripts that this node knows.
    pub(crate) scripts: ScriptCache,
    /// Held by a client that changes function libraries, so that the code of one library is checked at a time.
    pub(crate) function_change_lock: Arc<tokio::sync::Mutex<()>>,
    /// The setting `timeout`: seconds after which an idle client is closed; 0: never.
    pub(crate) idle_timeout_s: AtomicU32,
    /// The setting `busy-reply-threshold`: milliseconds after which commands on the slots of a script get `-BUSY`; 0: never.
    pub(crate) busy_reply_threshold_ms: AtomicU64,
    /// INFO for scripts, which run in a layer below the metrics. Set at the start.
    pub(crate) script_info: OnceLock<ScriptInfo>,
    /// Keyspace notifications.
    pub(crate) key_events: KeyEvents,
    /// The setting `tracking-table-max-keys`.
    pub(crate) tracked_keys_max: AtomicU32,
    /// Changes of the cluster's settings that clients of this node have asked for.
    pub(crate) config_changes: PendingConfigChanges,
    pub(crate) stats: Stats,
    pub(crate) busy: BusySlots,
    pub(crate) paused_slots: PausedSlots,
    pub(crate) fence: OwnershipFence,
    /// The memory limit and the eviction policy.
    pub(crate) memory: MemoryLimit,
    /// The values on disk, if there is a `spill_dir`.
    pub(crate) spill: Option<Box<Spill>>,
    /// Random, 40 hexadecimal digits: `run_id` of INFO.
    pub(crate) run_id: String,
    pub(crate) started_at_millis: u64,
    /// Messages to the NameNode. While the control link is down they wait for the next one.
    pub(crate) control: mpsc::Sender<ToNameNode>,
    /// The state of a drain.
    pub(crate) drain: watch::Sender<DrainState>,
    /// Whether the node still serves clients.
    pub(crate) client_ports: watch::Sender<ClientPortState>,
    /// Whether the client ports have begun to listen. Setting it is a [change](Self::changes).
    pub(crate) has_opened_ports: AtomicBool,
    /// Set once, when the node stops: all tasks end.
    pub(crate) stop: watch::Sender<bool>,
    /// Notified when this node loses slots without its consent. Other nodes then retry what they have forwarded to it.
    pub(crate) deposed: watch::Sender<()>,
    /// The state of the link to the NameNode.
    pub(crate) control_link: watch::Sender<ControlLinkState>,
    /// The number of connections that other nodes have opened to this one.
    pub(crate) peers_inbound: AtomicUsize,
    /// Other nodes that this one cannot reach.
    pub(crate) unreachable: UnreachablePeers,
    pub(crate) health: Health,
    /// Drain connections that wait for their last line.
    pub(crate) drain_sessions: AtomicUsize,
    pub(crate) migration: SharedMigrationState,
    pub(crate) replication: Arc<Replication>,
    /// The data directory, if there is one.
    pub(crate) persistence: Option<Persistence>,
    /// Whether the node has a data directory of an earlier process, and does not serve clients yet.
    pub(crate) is_loading: AtomicBool,
    pub(crate) suspension: Suspension,
    /// Notified when a client has sent SHUTDOWN.
    pub(crate) shutdown_requested: Notify,
    /// The last measurement of unevictable keys, for heartbeats.
    pub(crate) unevictable: Mutex<UnevictableMemory>,
    /// Whether the process ends after its drain, even if that fails.
    pub(crate) is_stopping: AtomicBool,
    /// Makes the control link send a heartbeat before its time.
    pub(crate) heartbeat_requested: Notify,
    pub(super) identity: ArcSwap<NodeRef>,
    cluster: OnceLock<(ClusterId, Keyspace<SlotRole>)>,
    hash_seed: OnceLock<u64>,
    pub(super) view: ArcSwap<View>,
    /// One bit for each slot: see [`Self::is_remote`].
    pub(super) remote_slots: [AtomicU64; SLOT_COUNT.div_ceil(64)],
    changes: watch::Sender<u64>,
    /// Held while a configuration is applied.
    pub(super) configuring: Mutex<()>,
}

/// Sums over all slots of a node.
#[derive(Debug, Default)]
pub(crate) struct OwnedSlotTotals {
    pub(crate) keys: u64,
    /// Bytes of entries and tables.
    pub(crate) bytes: u64,
    /// `bytes`, and the memory that the spilled values would take.
    pub(crate) content_bytes: u64,
    /// Number of keys that have expired since the start, removed by commands or in the background.
    pub(crate) expired: u64,
    pub(crate) unevictable: UnevictableMemory,
    /// By owner: the bytes of the slots of which this node is a replica.
    pub(crate) replica_bytes: BTreeMap<NodeRef, u64>,
}

impl Node {
    pub(crate) fn new(
        (config, secret): (Config, Option<Secret>),
        resolved: ResolvedAddresses,
        workers: Arc<Workers>,
        control: mpsc::Sender<ToNameNode>,
    ) -> Self {
        let inc = if mutant::is(Mutant::M11) { 1 } else { random::u128() };
        let identity = NodeRef { id: resolved.id.clone(), inc: Incarnation(inc) };
        Self {
            clients: Clients::new(
                config.maxclients,
                process::connections_max(),
                clients::buffers_max(config.maxmemory_clients),
            ),
            memory: MemoryLimit::of(&config),
            client_pause: PauseState::default(),
            spill: None,
            channels: Arc::default(),
            blocked: Arc::default(),
            migration: SharedMigrationState::new(config.migration_rate_limit),
            replication: Arc::default(),
            persistence: None,
            is_loading: AtomicBool::new(false),
            suspension: Suspension::default(),
            shutdown_requested: Notify::new(),
            unevictable: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            heartbeat_requested: Notify::new(),
            idle_timeout_s: AtomicU32::new(config.timeout),
            busy_reply_threshold_ms: AtomicU64::new(config.busy_reply_threshold),
            is_protected: AtomicBool::new(config.protected_mode),
            script_info: OnceLock::new(),
            key_events: KeyEvents::default(),
            tracked_keys_max: AtomicU32::new(config.tracking_table_max_keys),
            config_changes: PendingConfigChanges::default(),
            scripts: ScriptCache::default(),
            function_change_lock: Arc::default(),
            current_config: Mutex::new(config.clone()),
            config,
            secret,
            tls: TlsContext::default(),
            acl: Acl::new(annulet_commands::Users::new(None)),
            resolved,
            stats: Stats::new(workers.count()),
            busy: BusySlots::default(),
            paused_slots: PausedSlots::default(),
            fence: OwnershipFence::default(),
            remote_slots: std::array::from_fn(|_| AtomicU64::new(0)),
            workers,
            run_id: format!("{:032x}{:08x}", random::u128(), random::u64() as u32),
            started_at_millis: clock::unix_millis(),
            control,
            drain: watch::Sender::new(DrainState::default()),
            client_ports: watch::Sender::default(),
            has_opened_ports: AtomicBool::new(false),
            stop: watch::Sender::new(false),
            deposed: watch::Sender::new(()),
            control_link: watch::Sender::new(ControlLinkState::New),
            peers_inbound: AtomicUsize::new(0),
            unreachable: UnreachablePeers::default(),
            health: Health::default(),
            drain_sessions: AtomicUsize::new(0),
            identity: ArcSwap::from_pointee(identity),
            cluster: OnceLock::new(),
            hash_seed: OnceLock::new(),
            view: ArcSwap::from_pointee(View::default()),
            changes: watch::Sender::new(0),
            configuring: Mutex::new(()),
        }
    }

    /// Gives a new node a data directory.
    pub(crate) fn with_persistence(mut self, persistence: Persistence) -> Self {
        self.replication = Arc::new(Replication::with_log(Arc::clone(&persistence.log)));
        Self { persistence: Some(persistence), ..self }
    }

    /// The node's id and incarnation. The incarnation changes when the node was declared dead and starts over.
    pub(crate) fn me(&self) -> NodeRef {
        NodeRef::clone(&self.identity.load())
    }

    /// Returns the node's zone and host.
    pub(crate) fn failure_domain(&self) -> FailureDomain {
        let announced =
            self.resolved.announce.client.rsplit_once(':').map(|(host, _)| host.to_owned());
        FailureDomain {
            zone: self.config.zone.clone().unwrap_or_default(),
            host: self.config.host.clone().or(announced).unwrap_or_default(),
        }
    }

    /// The identity that this node proves together with the secret.
    pub(crate) fn proven_identity(&self) -> String {
        let NodeRef { id, inc } = self.me();
        secret::node_identity(self.cluster_id().map(String::as_str), id, inc)
    }

    /// Joins a cluster and creates the keyspace. Joining the same one again changes nothing.
    pub(crate) fn join(&self, cluster_id: ClusterId, hash_seed: u64) {
        self.hash_seed.get_or_init(|| hash_seed);
        // All nodes hash the members of sets with the same seed, so that SSCAN can continue at another node.
        annulet_store::value::set_member_seed(hash_seed);
        if self.cluster.get().is_none() {
            let keyspace = Keyspace::new(hash_seed, |_| SlotRole::default())
                .with_change_sink(self.replication.clone())
                .with_spill_area(self.spill.as_ref().map(|spill| Arc::clone(&spill.area)));
            // What is loaded must not be logged again.
            if self.persistence.is_some() && !self.is_loading() {
                Slot::all().for_each(|slot| keyspace.lock(slot).set_persistent());
            }
            self.cluster.get_or_init(|| (cluster_id, keyspace));
            settings::apply_initial(self);
        }
    }

    pub(crate) fn cluster_id(&self) -> Option<&ClusterId> {
        self.cluster.get().map(|(cluster_id, _)| cluster_id)
    }

    /// The seed of the key hash in the cluster; `None` before the node has joined one.
    pub(crate) fn hash_seed(&self) -> Option<u64> {
        self.hash_seed.get().copied()
    }

    /// Returns the keyspace.
    ///
    /// # Panics
    /// Before the node has joined a cluster; no port that needs it is open by then.
    pub(crate) fn keyspace(&self) -> &Keyspace<SlotRole> {
        match self.cluster.get() {
            Some((_, keyspace)) => keyspace,
            None => panic!("the keyspace is used before the node has joined a cluster"),
        }
    }

    /// Waits until the node has joined a cluster and has a keyspace. False: the node stops before.
    pub(crate) async fn joined(&self) -> bool {
        let mut changes = self.changes();
        let mut stop = self.stop.subscribe();
        tokio::select! {
            _ = changes.wait_for(|_| self.cluster.get().is_some()) => true,
            _ = stop.wait_for(|stop| *stop) => false,
        }
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Returns a receiver that changes whenever a slot changes its state or the view is replaced.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Wakes all tasks that wait for a slot or for the view.
    pub(crate) fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Locks a slot to use its entries outside of a command; `None` if it is busy.
    pub(crate) fn lock(&self, slot: Slot) -> Option<SlotLock<'_>> {
        Some(self.keyspace().lock(slot)).filter(|guard| !guard.is_checked_out())
    }

    /// Returns whether commands that may publish have to wait for subscribers or for replicas.
    #[inline]
    pub(crate) fn is_publishing_paused(&self) -> bool {
        self.channels.is_full() || self.replication.holds_too_many_messages()
    }

    /// Returns whether another node probably owns the slot. Takes no lock; a wrong answer costs only time.
    #[inline]
    pub(crate) fn is_remote(&self, slot: Slot) -> bool {
        self.remote_slots[slot.index() / 64].load(Relaxed) >> (slot.index() % 64) & 1 == 1
    }

    /// Returns whether commands on the slot run or wait on this node. Locks the slot.
    pub(crate) fn holds(&self, slot: Slot) -> bool {
        self.keyspace().lock(slot).companion().access(false) != Access::NotOwner
    }

    /// Returns whether this node owns the slot and has not frozen it, and its replicas answer. Locks the slot.
    pub(crate) fn is_open(&self, slot: Slot) -> bool {
        self.keyspace().lock(slot).companion().may_write()
            && self.replication.stall_reason(slot, true) != Some(ReplicaStall::Unresponsive)
            && !self.replication.lacks_replicas(slot)
    }

    /// Waits until what has just been read of a slot may be shown to a client. Locks the slot.
    pub(crate) async fn confirm_read(&self, slot: Slot) -> Result<(), NotAcknowledged> {
        // Also while the slot is busy.
        let guard = Some(self.keyspace().lock(slot)).filter(SlotLock::has_change_records);
        let barrier =
            guard.map(|mut guard| self.replication.reply_barrier(&mut guard, false, false));
        self.replication.wait_for_acks(barrier.unwrap_or_default()).await
    }

    /// Returns whether the link to the NameNode is up, so that slots in doubt will be decided.
    pub(crate) fn has_namenode(&self) -> bool {
        *self.control_link.borrow() == ControlLinkState::Linked
    }

    /// Returns whether a slot is unavailable for a reason that ends by itself: a slow command, backpressure, or a commit that
    /// the NameNode is working on. Commands wait for that without a deadline. Locks the slot.
    pub(crate) fn will_reopen(&self, slot: Slot) -> bool {
        match self.lock(slot).map(|guard| guard.companion().access(true)) {
            None => true,
            Some(Access::Wait) => self.has_namenode(),
            Some(Access::Run) => {
                self.paused_slots.delays(slot, true)
                    || spill::has_backpressure(self)
                    || self.channels.has_backpressure()
                    || self.replication.holds_too_many_messages()
                    || self.log().is_some_and(LogQueue::has_backpressure)
                    || self.replication.stall_reason(slot, true) == Some(ReplicaStall::Backpressure)
            }
            Some(Access::NotOwner) => false,
        }
    }

    /// Waits while a slot is busy.
    ///
    /// # Errors
    /// `-BUSY`.
    pub(crate) async fn until_not_busy(&self, slot: Slot) -> Result<(), Error> {
        let mut changes = self.changes();
        while self.busy.await_slot(slot) {
            if self.busy.replies_busy(slot) || changes.changed().await.is_err() {
                return Err(busy_error());
            }
        }
        Ok(())
    }

    /// Stops the node; clients get the replies that are under way.
    pub(crate) fn halt(&self) {
        self.stop.send_replace(true);
        self.clients.close_all();
    }

    /// Returns sums over the slots that this node serves, and the number of expired keys of all slots.
    pub(crate) fn served(&self) -> OwnedSlotTotals {
        let mut served = OwnedSlotTotals::default();
        let view = self.view();
        let me = self.me();
        let capacity = ImportCapacity::of(self);
        let mut sizes = Vec::new();
        let mut slots = 0;
        for slot in Slot::all() {
            let figures = self.slot_stats(slot);
            served.expired += figures.expired;
            if figures.serves {
                served.keys += figures.keys;
                served.bytes += figures.bytes;
                served.content_bytes += figures.content_bytes;
                slots += 1;
                let size = capacity.slot_size(slot, &figures);
                sizes.extend((size.total_bytes() > 0).then_some(size));
            } else if let Some(owner) =
                view.owner(slot).filter(|_| view.replicas(slot).contains(&me))
            {
                *served.replica_bytes.entry(owner.clone()).or_default() += figures.bytes;
            }
        }
        served.unevictable = capacity.summary(&sizes, slots);
        served
    }

    /// The number of slots that this node owns or is in doubt about, by its view.
    pub(crate) fn slots_owned(&self) -> usize {
        let view = self.view();
        let me = self.me();
        Slot::all().filter(|&slot| view.owner(slot) == Some(&me)).count()
    }

    /// Returns the number of slots of which this node is an in-sync replica.
    pub(crate) fn slots_replicated(&self) -> usize {
        let view = self.view();
        let me = self.me();
        Slot::all().filter(|&slot| view.replicas(slot).contains(&me)).count()
    }

    /// Whether more commands may wait.
    pub(crate) fn has_room_to_wait(&self) -> bool {
        stats::get(&self.stats.waiting_bytes) < WAITING_BYTES_MAX
    }

    /// Returns the attempts that are in doubt, with their slots.
    pub(crate) fn slots_in_doubt(&self) -> Vec<(AttemptId, Vec<(Slot, annulet_ring::Epoch)>)> {
        use annulet_cluster::slot::SlotState;
        let mut slots_in_doubt: Vec<(AttemptId, Vec<_>)> = Vec::new();
        for slot in Slot::all() {
            let guard = self.keyspace().lock(slot);
            let role = guard.companion();
            if let SlotState::InDoubt { attempt, .. } = role.state() {
                let known = slots_in_doubt.iter_mut().find(|(other, _)| other == attempt);
                match known {
                    Some((_, slots)) => slots.push((slot, role.epoch())),
                    None => slots_in_doubt.push((*attempt, vec![(slot, role.epoch())])),
                }
            }
        }
        slots_in_doubt
    }
}
