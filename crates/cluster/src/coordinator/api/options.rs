//! The options and limits of a NameNode.

use annulet_ring::ShardedDatabases;

use crate::policy::ClusterPolicy;

/// The largest number of members: the number of the ring's arcs grows with its square.
pub const MEMBERS_MAX: usize = 1000;
/// The weight of a node with the usual `maxmemory`.
pub const WEIGHT_DEFAULT: u32 = 100;
/// The largest weight: a member's share may be this many times that of one with weight 1.
pub const WEIGHT_MAX: u32 = 10_000;
/// Time for members to connect to a NameNode that has started or was suspended, before any is suspected.
pub const GRACE_MS: u64 = 1500;
/// After a start the NameNode waits for its members at most this long. When it rebuilds its store, members have at least this long to
/// report what they know. Nodes find a NameNode that was unreachable in less time.
pub const RECOVERY_WAIT_MS: u64 = 5000;
/// How long a probe may take.
pub const PROBE_TIMEOUT_MS: u64 = 150;
/// From the start of a probe to the start of the next one of the same health check.
pub const PROBE_INTERVAL_MS: u64 = 150;
/// The number of consecutive failed probes that prove a death.
pub const PROBE_FAILURES_MAX: u32 = 3;

/// The options of a NameNode.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Options {
    /// How long a new cluster waits after the first registration, so that nodes that are started together share the
    /// slots.
    pub bootstrap_ms: u64,
    /// A new cluster waits no longer when this many nodes have registered; 0: it waits the whole time.
    pub bootstrap_nodes: usize,
    /// How often members send heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// The number of replicas and their mode, unless CONFIG SET has changed them.
    pub replication: ClusterPolicy,
    /// The names of those [`ClusterPolicy::SETTINGS`] that a file, a variable or a flag has given.
    pub explicit_settings: Vec<String>,
    /// The version of the store when this process started as a stand-by; `u64::MAX` if it leads from its start.
    pub start_version: u64,
    /// The address of the NameNode from which this one has taken over, if there is one.
    pub former_leader: Option<String>,
    /// The sharded databases of a new cluster. An existing cluster keeps its own.
    pub sharded_databases: ShardedDatabases,
    /// Whether other machines can reach the NameNode. Then an empty store may be that of a machine that was set up again.
    pub is_on_network: bool,
    /// Whether `annulet server` runs the nodes, so that an operator cannot give them flags.
    pub is_supervised: bool,
    /// How an operator deletes the store, as an instruction for messages.
    pub store_deletion_step: String,
    /// Whether large settings may change only at a limited rate, because the store is shared with other applications.
    pub limits_settings_rate: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            bootstrap_ms: 1000,
            bootstrap_nodes: 0,
            heartbeat_ms: 200,
            replication: ClusterPolicy::default(),
            explicit_settings: Vec::new(),
            start_version: u64::MAX,
            former_leader: None,
            sharded_databases: ShardedDatabases::default(),
            is_on_network: false,
            is_supervised: false,
            store_deletion_step: "delete the NameNode's store".to_owned(),
            limits_settings_rate: false,
        }
    }
}
