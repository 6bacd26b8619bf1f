//! The table of a DataNode's settings, for the file, the environment, flags, CONFIG GET and CONFIG SET.
//!
//! To add a setting, add a row here and describe it in `config/datanode.toml`. If it can change at run time, also tell
//! `reconfiguration/settings.rs` how to apply it.

use std::path::PathBuf;

use annulet_commands::EventClasses;
use annulet_net::process;
use annulet_net::secret::Secret;
use annulet_net::settings::{ValueError, boolean, duration, integer, path, string};
use annulet_net::tls::{ClientAuth, TlsConfigError, TlsContext};
use annulet_ring::{Incarnation, InvalidIncarnation};
use annulet_store::SPILLED_VALUE_BYTES_MAX;

use super::eviction_policy::EvictionPolicy;
use super::fsync_policy::FsyncPolicy;
use super::size::{self, SizeError};
use super::{AUTO, Password};

annulet_net::settings! {
    /// The settings of a DataNode. Values are checked when they are parsed, addresses by [`Config::resolve`].
    pub struct Config {
        /// Name of the node in the cluster; by default the one in `data_dir`, or else the announced address of its client port.
        id: Option<String> = None, string;
        /// `host:port` of the client port.
        listen: String = "127.0.0.1:7001".into(), string;
        /// `host:port` for cluster clients, or "off"; by default the client port + 100.
        cluster_listen: Option<String> = None, string;
        /// `host:port` for peers; by default the client port + 200.
        peer_listen: Option<String> = None, string;
        /// `host:port` of the telnet drain port, or "off"; by default the client port + 300, on loopback.
        drain_listen: Option<String> = None, string;
        /// Lets the drain port listen on addresses that other machines reach.
        drain_allow_remote: bool = false, boolean;
        /// `host:port` for `GET /metrics`, `/healthz` and `/readyz`; none by default.
        metrics_listen: Option<String> = None, string;
        /// Lets `/metrics` name the hottest keys.
        metrics_key_names: bool = false, boolean;
        /// `host:port` for clients that are configured for Redis Sentinel; none by default.
        sentinel_listen: Option<String> = None, string;
        /// The name under which Sentinel clients find a node. With `-db0` to `-db15` after it, they find the owner of an unsharded database.
        sentinel_master_name: String = "mymaster".into(), master_name;
        /// Password of the Sentinel port; without one, its clients need none.
        sentinel_password: Option<Password> = None, Password::parse;
        /// `host` or `host:port` where others reach the client port; by default `listen`.
        announce: Option<String> = None, string;
        /// `host` or `host:port` where others reach the cluster port; by default the host of `announce`, and a port as
        /// far from its port as `cluster_listen` is from `listen`.
        cluster_announce: Option<String> = None, string;
        /// `host` or `host:port` where others reach the peer port; by default derived like `cluster_announce`.
        peer_announce: Option<String> = None, string;
        /// `host` or `host:port` where others reach the Sentinel port; by default derived like `cluster_announce`.
        sentinel_announce: Option<String> = None, string;
        /// `host:port` of the NameNode, or of several with commas.
        namenode: String = "127.0.0.1:7000".into(), annulet_net::leader::parse_addresses;
        /// Worker threads that serve clients; 0 = one per core.
        threads | io_threads: usize = 0, integer::<usize>(0..=u16::MAX.into());
        /// Share of the slots relative to other nodes.
        weight: u32 = 100, integer::<u32>(1..=u32::MAX.into());
        /// The availability zone or rack. Replicas are placed in another zone than their owner, if there is one.
        zone: Option<String> = None, string;
        /// The name of the machine; by default the announced host. Replicas are placed on another host, if there is one.
        host: Option<String> = None, string;

        /// Directory for this node's log and snapshots; without one, keys are kept in memory only.
        data_dir: Option<PathBuf> = None, path;
        /// When the log is synced to disk: "always" (before each reply), "everysec" or "no".
        fsync | appendfsync: String = FsyncPolicy::default().name().into(), fsync;
        /// Bytes of log below which no compaction starts by itself.
        compaction_min_size | auto_aof_rewrite_min_size: u64 = 64 * 1024 * 1024, size::limit;
        /// The incarnation whose data directory an empty or outdated `data_dir` may replace, although it has the last copy of some slots.
        accept_data_loss: Option<String> = None, incarnation;

        /// Directory to which cold values go at `maxmemory`, instead of being evicted.
        spill_dir: Option<PathBuf> = None, path;
        /// Bytes of disk space that the spilled values may take.
        spill_max: u64 = 0, size::limit;
        /// Values that take fewer bytes stay in memory.
        spill_min_value_size: u64 = 512, integer::<u64>(0..=SPILLED_VALUE_BYTES_MAX as i64);
        /// For tests: spills every value after every command, whatever memory is free.
        spill_eagerly: bool = false, boolean;

        /// Password of the user `default`; without one, clients need none.
        requirepass: Option<Password> = None, Password::parse;
        /// File with users in Redis's format, for ACL LOAD and ACL SAVE. A start loads it if it was edited.
        aclfile: Option<PathBuf> = None, path;
        /// The largest number of entries of the ACL log, which take up to 2 KiB each.
        acllog_max_len: usize = 128, integer::<usize>(0..=100_000);
        /// The largest number of keys that a node tracks for client-side caches; 0: only their memory is limited.
        tracking_table_max_keys: u32 = 1_000_000, integer::<u32>(0..=u32::MAX.into());
        /// Refuses clients of other machines while no password is set.
        protected_mode: bool = true, boolean;
        /// File with the cluster secret.
        secret_file: Option<PathBuf> = None, path;
        /// How long a client may stay connected without the password, in milliseconds.
        auth_timeout_ms: u64 = 10_000, duration(100);
        /// Delay before the next request of a client that has sent several wrong passwords, in milliseconds.
        auth_failure_delay_ms: u64 = 1000, duration(0);

        /// PEM file with the certificate of this process, followed by intermediate ones. With it, connections use TLS.
        tls_cert_file: Option<PathBuf> = None, path;
        /// PEM file with the key of `tls_cert_file`.
        tls_key_file: Option<PathBuf> = None, path;
        /// PEM file with the CAs that issue the certificates of nodes and clients.
        tls_ca_cert_file: Option<PathBuf> = None, path;
        /// The name for which the certificates of all nodes must be valid; by default the host in the address of each.
        tls_server_name: Option<String> = None, string;
        /// Whether clients and other nodes need a certificate: "no", "optional" or "yes".
        tls_auth_clients: ClientAuth = ClientAuth::No, ClientAuth::parse;
        /// Accepts plaintext too, and uses it with nodes that have no TLS: for switching a running cluster over.
        tls_allow_plaintext: bool = false, boolean;

        /// The largest number of client connections.
        maxclients: usize = 10_000, integer::<usize>(1..=u32::MAX.into());
        /// Seconds after which an idle client is closed; 0 = never.
        timeout: u32 = 0, integer::<u32>(0..=i32::MAX.into());
        /// Milliseconds after which commands on the slots of a running script get `-BUSY`; 0 = never.
        busy_reply_threshold | lua_time_limit: u64 = 5000, integer::<u64>(0..=i64::MAX);
        /// How long a command may wait for a migrating slot or an unreachable owner, in milliseconds.
        forward_timeout_ms: u64 = 5000, duration(0);
        /// How long a peer that owes a response may be silent before the link to it is closed, in milliseconds.
        peer_timeout_ms: u64 = 3000, duration(1000);
        /// How long a replica may be silent before its owner asks to replace it, in milliseconds.
        replica_timeout_ms: u64 = 2000, duration(1000);
        /// How long the NameNode may be silent before the link to it is closed, in milliseconds.
        namenode_timeout_ms: u64 = 3000, duration(1000);
        /// How long a drain after SIGTERM may take, in seconds.
        drain_timeout_s: u64 = 30, duration(0);

        /// Memory that entries and their tables may take: "2gb", "70%" of the memory that the process may use, "0" for
        /// no limit, or "auto" for 70 % of it, shared by the DataNodes of the machine.
        maxmemory: String = AUTO.into(), maxmemory;
        /// The eviction policy of sharded databases, by its name in Redis.
        maxmemory_policy: String = "allkeys-lru".into(), policy;
        /// The eviction policy of unsharded databases, by its name in Redis.
        unsharded_maxmemory_policy: String = "noeviction".into(), policy;
        /// With how many random entries an evicted one is compared, in effect.
        maxmemory_samples: u32 = 16, integer::<u32>(1..=64);
        /// Bytes that unread replies and unfinished requests of all clients may take together; 0 = a sixteenth of what
        /// the process may take, between 32 MiB and 1 GiB.
        maxmemory_clients: u64 = 0, client_buffers;
        /// Bytes for the cached replies to hot reads on the keys of other nodes; 0 = no near cache.
        near_cache_size: u64 = 0, size::limit;
        /// Writes to a slot with fewer in-sync replicas get `-NOREPLICAS`; 0 = never.
        min_replicas_to_write | min_slaves_to_write: usize = 0, integer::<usize>(0..=i32::MAX.into());
        /// Limit for the outgoing migration streams of this node, in bytes a second; 0 = none.
        migration_rate_limit: u64 = 0, size::limit;

        /// The classes of keyspace events that are published, by Redis's letters.
        notify_keyspace_events: String = String::new(), event_classes;
        /// Microseconds from which a command enters the slow log; -1 = never.
        slowlog_log_slower_than: i64 = 10_000, integer::<i64>(-1..=i64::MAX);
        /// The largest number of entries of the slow log, which take up to 4 KiB each.
        slowlog_max_len: usize = 128, integer::<usize>(0..=100_000);
        /// Milliseconds from which LATENCY records an event; 0 = never.
        latency_monitor_threshold: u64 = 0, integer::<u64>(0..=i64::MAX);

        /// XADD and XTRIM with `~` remove entries in multiples of this number; 0 and more than 100 act as 100.
        stream_node_max_entries: u64 = 100, integer::<u64>(0..=i64::MAX);
        /// An encoding threshold of Redis; has no effect.
        hash_max_listpack_entries | hash_max_ziplist_entries: i64 = 512, integer::<i64>(0..=i64::MAX);
        /// An encoding threshold of Redis; has no effect.
        hash_max_listpack_value | hash_max_ziplist_value: u64 = 64, size::bytes;
        /// An encoding threshold of Redis; has no effect.
        list_max_listpack_size | list_max_ziplist_size: i64 = -2, integer::<i64>(i32::MIN.into()..=i32::MAX.into());
        /// An encoding threshold of Redis; has no effect.
        list_compress_depth: i64 = 0, integer::<i64>(0..=i32::MAX.into());
        /// An encoding threshold of Redis; has no effect.
        set_max_intset_entries: i64 = 512, integer::<i64>(0..=i64::MAX);
        /// An encoding threshold of Redis; has no effect.
        set_max_listpack_entries: i64 = 128, integer::<i64>(0..=i64::MAX);
        /// An encoding threshold of Redis; has no effect.
        set_max_listpack_value: i64 = 64, integer::<i64>(0..=i64::MAX);
        /// An encoding threshold of Redis; has no effect.
        zset_max_listpack_entries | zset_max_ziplist_entries: i64 = 128, integer::<i64>(0..=i64::MAX);
        /// An encoding threshold of Redis; has no effect.
        zset_max_listpack_value | zset_max_ziplist_value: u64 = 64, size::bytes;
    }
    internal {
        /// The cluster secret itself, instead of `secret_file`.
        secret: Option<Secret>;
        /// The process has other nodes (`annulet dev`), so that no message may advise to stop it.
        shares_process: bool;
    }
}

impl Config {
    /// Loads the certificates, if there are any, of a node that announces `peer_address` to other nodes.
    ///
    /// # Errors
    /// When the TLS settings are incomplete, or a file cannot be used.
    pub(crate) fn load_tls(&self, peer_address: &str) -> Result<TlsContext, TlsConfigError> {
        annulet_net::load_server_tls!(self, Some(peer_address.to_owned()))
    }

    /// Returns `maxmemory` in bytes; `None` for "auto".
    pub(crate) fn maxmemory_bytes(&self) -> Option<u64> {
        size::memory_or_percent(&self.maxmemory, process::memory_limit_bytes())
    }
}

fn maxmemory(text: &str) -> Result<&str, SizeError> {
    if !text.eq_ignore_ascii_case(AUTO) {
        size::bytes_or_percent(text, process::memory_limit_bytes())?;
    }
    Ok(text)
}

fn client_buffers(text: &str) -> Result<u64, SizeError> {
    size::limit_or_percent(text, process::system_memory_bytes())
}

fn policy(text: &str) -> Result<&str, ValueError> {
    let unknown = || ValueError::NotOneOf(EvictionPolicy::names());
    EvictionPolicy::parse(text).map(EvictionPolicy::name).ok_or_else(unknown)
}

fn master_name(text: &str) -> Result<String, ValueError> {
    // Events separate their fields by spaces, and INFO by commas.
    let is_valid = (1..=128).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
    match is_valid {
        true => Ok(text.to_owned()),
        false => Err(ValueError::Malformed(
            "expected 1 to 128 ASCII characters without spaces and commas",
        )),
    }
}

fn fsync(text: &str) -> Result<&str, ValueError> {
    let unknown = || ValueError::NotOneOf("always, everysec, no".to_owned());
    Ok(FsyncPolicy::parse(text).ok_or_else(unknown)?.name())
}

/// The error for a value of `accept_data_loss` that is not an incarnation.
#[derive(Debug, thiserror::Error)]
#[error("{0}; the node prints it when it is refused for its data directory")]
struct AcceptDataLossError(InvalidIncarnation);

fn incarnation(text: &str) -> Result<String, AcceptDataLossError> {
    text.parse::<Incarnation>().map(|_| text.to_owned()).map_err(AcceptDataLossError)
}

fn event_classes(text: &str) -> Result<String, ValueError> {
    let invalid = ValueError::Malformed("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.");
    Ok(EventClasses::parse(text).ok_or(invalid)?.to_string())
}
