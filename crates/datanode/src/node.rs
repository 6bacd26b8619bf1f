//! Assembles the parts of one DataNode.
//!
//! [`Node`] has no behaviour of its own. The layers above this file get a `&Node` and use its parts. The parts are in the layers below.
//! They never see the `Node`: a part that needs another part gets it as an argument, or keeps an `Arc` of it.

use std::sync::Arc;

use annulet_cluster::message::ToNameNode;
use annulet_disk::DataDirectory;
use annulet_net::process;
use annulet_net::secret::Secret;
use annulet_net::tls::TlsContext;
use annulet_store::ValueStore;
use tokio::sync::mpsc;

use crate::blocked_clients::BlockedClients;
use crate::config::{Config, ResolvedAddresses};
use crate::durability::Durability;
use crate::durability::persistence::Persistence;
use crate::memory::spill::Spill;
use crate::memory::{Memory, MemoryDependencies};
use crate::pubsub::PubSub;
use crate::state::acl::Acl;
use crate::state::buffer_budget::BufferBudget;
use crate::state::clients::Clients;
use crate::state::lifecycle::Lifecycle;
use crate::state::migration::SharedMigrationState;
use crate::state::network::Network;
use crate::state::scripts::Scripts;
use crate::state::settings::NodeSettings;
use crate::state::slots::LocalSlots;
use crate::state::stats::Stats;
use crate::state::topology::LocalTopology;
use crate::state::workers::Workers;

/// The parts of one DataNode, which all of its threads share.
pub(crate) struct Node {
    pub(crate) memory: Memory,
    pub(crate) blocked: Arc<BlockedClients>,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) durability: Arc<Durability>,
    pub(crate) slots: Arc<LocalSlots>,
    pub(crate) topology: Arc<LocalTopology>,
    pub(crate) migration: SharedMigrationState,
    pub(crate) network: Network,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) acl: Acl,
    pub(crate) clients: Arc<Clients>,
    pub(crate) scripts: Scripts,
    pub(crate) settings: Arc<NodeSettings>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) workers: Arc<Workers>,
}

/// What a node has loaded or opened at its start.
pub(crate) struct NodeResources {
    pub(crate) secret: Secret,
    pub(crate) tls: TlsContext,
    pub(crate) acl: Acl,
    pub(crate) data_directory: Option<DataDirectory>,
    pub(crate) spill_store: Option<Box<dyn ValueStore>>,
}

/// The resources of a node in a test: a fixed secret, no password and no files.
#[cfg(test)]
impl Default for NodeResources {
    fn default() -> Self {
        Self {
            secret: Secret::new("the secret of this test").expect("long enough"),
            tls: TlsContext::default(),
            acl: Acl::default(),
            data_directory: None,
            spill_store: None,
        }
    }
}

impl Node {
    /// Creates a node that has not joined a cluster. `control` is the queue of its messages to the NameNode.
    pub(crate) fn new(
        config: Config,
        resolved: ResolvedAddresses,
        resources: NodeResources,
        workers: Arc<Workers>,
        control: mpsc::Sender<ToNameNode>,
    ) -> Self {
        let NodeResources { secret, tls, acl, data_directory, spill_store } = resources;
        let topology = Arc::new(LocalTopology::new(resolved.id.clone()));
        let settings = Arc::new(NodeSettings::new(config, resolved));
        let config = &settings.initial;
        let stats = Arc::new(Stats::new(workers.count()));
        let budget = Arc::new(BufferBudget::default());
        let clients = Arc::new(Clients::new(
            config.maxclients,
            process::connections_max(),
            Arc::clone(&budget),
        ));
        let slots = Arc::new(LocalSlots::default());
        let persistence = data_directory.map(|it| Persistence::new(it, budget.clone()));
        let durability =
            Arc::new(Durability::new(persistence, budget.clone(), stats.delays.clone()));
        let pubsub = Arc::new(PubSub::new(
            durability.clone(),
            slots.clone(),
            topology.clone(),
            budget.clone(),
        ));
        let blocked = Arc::new(BlockedClients::default());
        let dependencies = MemoryDependencies {
            budget,
            settings: settings.clone(),
            topology: topology.clone(),
            slots: slots.clone(),
            clients: clients.clone(),
            stats: stats.clone(),
            durability: durability.clone(),
            pubsub: pubsub.clone(),
        };
        let spill = spill_store
            .map(|store| Spill::new(store, config.spill_min_value_size, blocked.clone()));
        Self {
            memory: Memory::new(dependencies, workers.count(), spill),
            blocked,
            pubsub,
            durability,
            slots,
            topology,
            migration: SharedMigrationState::new(config.migration_rate_limit),
            network: Network::new(secret, tls, control),
            lifecycle: Lifecycle::start(),
            acl,
            clients,
            scripts: Scripts::default(),
            settings,
            stats,
            workers,
        }
    }
}
