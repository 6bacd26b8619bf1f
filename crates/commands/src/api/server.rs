//! The interface through which commands without keys reach their node. The DataNode implements it.

use std::collections::VecDeque;
use std::sync::Arc;

#[cfg(doc)]
use annulet_resp::Error;
use annulet_resp::Version;
use annulet_ring::{ShardedDatabases, Slot, SlotSet};
use annulet_store::Db;

use crate::api::acl::{AclLog, User, Users};
use crate::api::script_cache::ScriptCache;
use crate::api::spec::Outcome;
use crate::api::tracking::TrackingOptions;

/// The Redis version that `INFO` and `HELLO` report. Clients choose their features by it: redis-py caches only from 7.4 on.
pub const REDIS_VERSION: &str = "7.4.0";

/// The server as its commands see it.
pub trait Server {
    /// Returns how the client's port presents itself.
    fn mode(&self) -> Mode;

    /// Returns which databases are sharded.
    fn sharded_databases(&self) -> ShardedDatabases;

    /// Returns the text of `INFO` with the sections for which `is_wanted` returns true. Its arguments are the heading of a
    /// section, and whether the section is shown by default.
    fn info(&self, is_wanted: &dyn Fn(&str, bool) -> bool) -> String;

    /// Returns the script cache of this node.
    fn scripts(&self) -> &ScriptCache;

    /// Returns every client connection of this node.
    fn clients(&self) -> Vec<ClientSnapshot>;

    /// Closes the connections with these ids; they take no more requests, and those under way are still answered.
    fn kill(&self, ids: &[u64]);

    /// Ends the blocking command of a connection. Returns false if there is no such connection or it does not wait.
    fn unblock(&self, id: u64, by: UnblockMode) -> bool;

    /// Returns whether `CLIENT TRACKING` can redirect to the client with this id.
    fn is_redirect_target(&self, _id: u64) -> bool {
        false
    }

    /// Returns whether an invalidation for the client with this id has not found the client to which it redirects.
    fn is_redirect_broken(&self, _id: u64) -> bool {
        false
    }

    /// Has a pause begun, or with `None` ended, before the command's reply is sent, which an error may replace.
    fn pause_clients(&self, _pause: Option<ClientPause>) {}

    /// Returns the selected names with their values for `CONFIG GET`, in any order.
    fn config(&self, is_selected: &dyn Fn(&str) -> bool) -> Vec<(&'static str, String)>;

    /// Changes settings at run time: all of them, or none. Each is named once and is one that [`config`](Self::config) returns;
    /// its new value differs from the old one unless it [is mutable](Self::is_config_mutable). The error is
    /// [`Error::ConfigSet`] with the first setting that cannot be changed to its value.
    fn set_config(&self, settings: &[(&str, &[u8])]) -> Outcome;

    /// Returns whether a setting can change. It is then set even to the value that it has here: peers may have another.
    fn is_config_mutable(&self, _name: &str) -> bool {
        false
    }

    /// Returns the users of the cluster.
    fn users(&self) -> Arc<Users>;

    /// Has the users of the cluster replaced before the command's reply is sent, which an error may replace. If another change
    /// comes first, the command runs again.
    fn set_users(&self, users: Users);

    /// Has the ACL file read or written before the command's reply is sent, which an error may replace.
    fn access_acl_file(&self, _action: AclFileAction) {}

    /// Returns the ACL log of this node.
    fn acl_log(&self) -> &AclLog;

    /// Returns random bits that are fit for a password.
    fn secure_random(&self) -> u128;

    /// Returns whether this node has a data directory.
    fn is_persistent(&self) -> bool {
        false
    }

    /// Returns the Unix time at which the node started, in seconds.
    fn started_at_seconds(&self) -> u64 {
        0
    }

    /// Has the data directories asked before the command's reply is sent, which an error or the answer to LASTSAVE may replace.
    /// Only for a node that [is persistent](Self::is_persistent).
    fn save(&self, _action: SaveAction) {}

    /// Stops the process as SIGTERM does.
    fn shutdown(&self) {}

    /// Resets the counters behind `INFO`.
    fn reset_stats(&self);

    /// Returns the latest entries of the slow log, at most `count_max`, the latest first.
    fn slow_commands(&self, count_max: usize) -> Vec<SlowLogEntry>;

    /// Returns the number of entries in the slow log.
    fn slow_log_len(&self) -> usize {
        self.slow_commands(usize::MAX).len()
    }

    /// Removes all entries of the slow log.
    fn reset_slow_log(&self);

    /// Returns all latency events.
    fn latency_events(&self) -> Vec<LatencyEvent>;

    /// Removes the latency events for whose names `is_selected` returns true; returns their number.
    fn reset_latency_events(&self, is_selected: &dyn Fn(&str) -> bool) -> usize;

    /// Returns the latency histogram of each selected command that was called.
    fn latency_histograms(&self, is_selected: &dyn Fn(&str) -> bool) -> Vec<LatencyHistogram>;

    /// Returns how many keys of a database this node has in a slot that it serves.
    fn slot_len(&self, db: Db, slot: Slot) -> usize;

    /// Returns the number of keys of all sharded databases in a slot; `None` if this node does not serve it.
    fn served_keys(&self, _slot: Slot) -> Option<u64> {
        None
    }

    /// Returns the free pages of the allocator to the system.
    fn release_free_memory(&self) {}

    /// Returns up to `keys_max` keys of a database that this node has in a slot, in no particular order.
    fn slot_keys(&self, db: Db, slot: Slot, keys_max: usize) -> Vec<Vec<u8>>;

    /// Returns the members and their slots, for cluster clients.
    fn topology(&self) -> ClusterTopology;
}

/// What a command does with the ACL file of its node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AclFileAction {
    /// Replace the users of the cluster with those in the file.
    Load,
    /// Write the users to the file.
    Save,
}

/// What a command asks of the snapshots of the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaveAction {
    /// Start one on each node.
    Start,
    /// Start one on each node, and reply when all have ended.
    StartAndWait,
    /// Reply with the time of the oldest one.
    LastSave,
}

/// How a port presents itself to clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// One server that has every key.
    Standalone,
    /// A node of a cluster; keys of other nodes are answered with MOVED.
    Cluster,
}

impl Mode {
    /// Returns the word that `HELLO` and `INFO` use.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Standalone => "standalone",
            Self::Cluster => "cluster",
        }
    }
}

/// What `CLIENT PAUSE` asks for. The default is a pause that has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClientPause {
    /// The end, in milliseconds since the epoch.
    pub until_ms: u64,
    /// Whether all requests wait, and not only those that may write.
    pub includes_reads: bool,
}

/// How `CLIENT UNBLOCK` ends a blocking command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnblockMode {
    /// The command replies as after its timeout.
    AsTimeout,
    /// The command fails with [`Error::Unblocked`].
    WithError,
}

/// One connection as `CLIENT LIST` shows it. See [`crate::Session::snapshot`].
#[derive(Clone, Debug)]
pub struct ClientSnapshot {
    /// The number of the connection, which `CLIENT ID` returns.
    pub id: u64,
    /// The client's address, `host:port`.
    pub remote: String,
    /// The address the client connected to, `host:port`.
    pub local: String,
    /// The file descriptor of the socket.
    pub fd: i32,
    /// The user of the connection.
    pub user: Arc<User>,
    /// The name the client gave itself.
    pub name: Vec<u8>,
    /// Seconds since the connection was accepted.
    pub age_seconds: u64,
    /// Seconds since the last request.
    pub idle_seconds: u64,
    /// The selected database.
    pub db: Db,
    /// The protocol version of the replies.
    pub version: Version,
    /// The numbers of channels, patterns and sharded channels to which the client has subscribed, 65535 at most.
    pub subscriptions: [u16; 3],
    /// Whether the connection is never closed to free memory: `CLIENT NO-EVICT`.
    pub no_evict: bool,
    /// Whether reads leave the last access of keys as it is: `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// Whether the connection waits in a blocking command.
    pub is_blocked: bool,
    /// Whether the connection has sent `MONITOR`.
    pub is_monitor: bool,
    /// The options of `CLIENT TRACKING`, while it is on.
    pub tracking: Option<Arc<TrackingOptions>>,
    /// See [`Server::is_redirect_broken`].
    pub is_redirect_broken: bool,
    /// The name of the last command.
    pub command: &'static str,
    /// The client library.
    pub lib_name: Vec<u8>,
    /// The version of the client library.
    pub lib_version: Vec<u8>,
}

/// The cluster as its clients are to see it: hosts and cluster ports that they can reach.
#[derive(Clone, Debug, Default)]
pub struct ClusterTopology {
    /// Every member, in any order; exactly one is `myself`.
    pub members: Vec<ClusterMember>,
    /// The highest epoch of any slot.
    pub epoch: u64,
}

/// One node of the cluster.
#[derive(Clone, Debug)]
pub struct ClusterMember {
    /// 40 hexadecimal digits.
    pub node_id: String,
    /// The announced host, never empty.
    pub host: String,
    /// The port for cluster clients.
    pub port: u16,
    /// The port between nodes.
    pub peer_port: u16,
    /// The slots that the node owns.
    pub slots: SlotSet,
    /// The highest epoch of the node's slots.
    pub epoch: u64,
    /// Whether the member is this node.
    pub myself: bool,
}

/// A kind of action that has taken longer than `latency-monitor-threshold`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatencyEvent {
    /// The name: `command`, `fast-command`.
    pub name: &'static str,
    /// The longest time, in milliseconds.
    pub millis_max: u64,
    /// Seconds since 1970, and the longest time within each in milliseconds; the oldest first.
    pub samples: VecDeque<(u64, u64)>,
}

/// How long the calls of one command took.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatencyHistogram {
    /// The command's name.
    pub command: &'static str,
    /// How often the command was called.
    pub calls: u64,
    /// Microseconds, ascending, and how many calls took no longer.
    pub counts: Vec<(u64, u64)>,
}

/// A command that took long, as `SLOWLOG GET` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowLogEntry {
    /// Rises with each entry, also after a reset.
    pub id: u64,
    /// When the command ended, in seconds since 1970.
    pub at_seconds: u64,
    /// How long the command took, in microseconds.
    pub micros: u64,
    /// The words of the request. Long ones are cut, and so are long requests.
    pub args: Vec<Vec<u8>>,
    /// The address of the client, `host:port`; empty when another node has forwarded the command.
    pub client: String,
    /// The name set by `CLIENT SETNAME`.
    pub client_name: Vec<u8>,
}
