//! The table of a DataNode's settings, for the file, the environment, flags, CONFIG GET and CONFIG SET.
//!
//! To add a setting, add a row here and describe it in `config/datanode.toml`. If it can change at run time, also tell
//! `reconfiguration/settings.rs` how to apply it. The comment of a row becomes its text in `--help` and in `docs/settings.md`.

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
        /// The name of the node in the cluster. By default, a new node is named after its announced address. A data directory remembers
        /// the name.
        id: Option<String> = None, string;
        /// The address of the client port, as `host:port`.
        listen: String = "127.0.0.1:7001".into(), string;
        /// The address for Redis Cluster clients, or "off". The default is the client port plus 100.
        cluster_listen: Option<String> = None, string;
        /// The address at which other DataNodes connect. The default is the client port plus 200.
        peer_listen: Option<String> = None, string;
        /// The address at which telnet can drain the node, or "off". The default is the client port plus 300, on loopback.
        drain_listen: Option<String> = None, string;
        /// Lets other machines reach `drain-listen`. Anybody who connects there can remove the node without a password.
        drain_allow_remote: bool = false, boolean;
        /// The address for Prometheus (`/metrics`) and for health checks (`/healthz`, `/readyz`). The port is closed by default.
        metrics_listen: Option<String> = None, string;
        /// Lets `/metrics` name the hottest keys.
        metrics_key_names: bool = false, boolean;
        /// The address for clients that are configured for Redis Sentinel. The port is closed by default.
        sentinel_listen: Option<String> = None, string;
        /// The master name that Sentinel clients ask for. A client that appends `-db1` to the name is sent to the node that holds
        /// the unsharded database 1.
        sentinel_master_name: String = "mymaster".into(), master_name;
        /// The password of the Sentinel port. By default, that port needs no password.
        sentinel_password: Option<Password> = None, Password::parse;
        /// The address at which clients and other nodes reach this node. Set it if you listen on 0.0.0.0 or run behind NAT.
        announce: Option<String> = None, string;
        /// The address at which clients reach the cluster port. By default, it is derived from `announce`.
        cluster_announce: Option<String> = None, string;
        /// The address at which other nodes reach the peer port. By default, it is derived from `announce`.
        peer_announce: Option<String> = None, string;
        /// The address at which clients reach the Sentinel port. By default, it is derived from `announce`.
        sentinel_announce: Option<String> = None, string;
        /// The address of the NameNode. If there are stand-by NameNodes, list all addresses with commas.
        namenode: String = "127.0.0.1:7000".into(), annulet_net::leader::parse_addresses;
        /// The number of worker threads that serve clients. With 0, there is one thread for each core.
        threads | io_threads: usize = 0, integer::<usize>(0..=u16::MAX.into());
        /// The node's share of the slots. A node with the weight 200 gets twice as many slots as a node with 100.
        weight: u32 = 100, integer::<u32>(1..=u32::MAX.into());
        /// The availability zone or rack of the node. If possible, the copies of a slot are placed in different zones.
        zone: Option<String> = None, string;
        /// The name of the machine, which is the announced host by default. If possible, the copies of a slot are placed on different
        /// machines.
        host: Option<String> = None, string;

        /// The directory in which keys are kept on disk. Without it, keys are kept in memory only.
        data_dir: Option<PathBuf> = None, path;
        /// When the log is synced to disk: "always" (before each reply), "everysec" or "no".
        fsync | appendfsync: String = FsyncPolicy::default().name().into(), fsync;
        /// The node does not compact its log until the log has reached this size.
        compaction_min_size | auto_aof_rewrite_min_size: u64 = 64 * 1024 * 1024, size::limit;
        /// Lets a node start although its data directory has lost data that no other node has. When the node refuses to start,
        /// its error message tells you which value to set.
        accept_data_loss: Option<String> = None, incarnation;

        /// The directory to which a full node moves rarely used values, instead of evicting them.
        spill_dir: Option<PathBuf> = None, path;
        /// The disk space that spilled values may take, such as "20gb".
        spill_max: u64 = 0, size::limit;
        /// Values smaller than this number of bytes are never spilled to disk.
        spill_min_value_size: u64 = 512, integer::<u64>(0..=SPILLED_VALUE_BYTES_MAX as i64);
        /// Spills every value after every command. This is very slow, and is meant only for tests.
        spill_eagerly: bool = false, boolean;

        /// The password of the user `default`. Other users of the machine can see flags, so prefer the file or the environment.
        requirepass: Option<Password> = None, Password::parse;
        /// A file with users, in the format of Redis. If you edit the file, the next start loads it for the whole cluster.
        aclfile: Option<PathBuf> = None, path;
        /// The number of entries that ACL LOG keeps. An entry takes up to 2 KiB.
        acllog_max_len: usize = 128, integer::<usize>(0..=100_000);
        /// The largest number of keys that a node tracks for client-side caches. With 0, only the memory for tracking is limited.
        tracking_table_max_keys: u32 = 1_000_000, integer::<u32>(0..=u32::MAX.into());
        /// Refuses clients of other machines while no password is set.
        protected_mode: bool = true, boolean;
        /// The file with the cluster secret, with which the processes of a cluster authenticate each other.
        secret_file: Option<PathBuf> = None, path;
        /// How long a client may stay connected without the password, in milliseconds.
        auth_timeout_ms: u64 = 10_000, duration(100);
        /// How long each request is delayed after a client has sent several wrong passwords, in milliseconds.
        auth_failure_delay_ms: u64 = 1000, duration(0);

        /// The PEM file with the certificate of this process, followed by any intermediate certificates. Setting it turns TLS on.
        tls_cert_file: Option<PathBuf> = None, path;
        /// The PEM file with the private key of the certificate.
        tls_key_file: Option<PathBuf> = None, path;
        /// The PEM file with the CAs that issue the certificates of nodes and clients.
        tls_ca_cert_file: Option<PathBuf> = None, path;
        /// A name for which the certificates of all nodes are valid. By default, each certificate must match the address of its node.
        tls_server_name: Option<String> = None, string;
        /// Whether clients and other nodes need a certificate: "no", "optional" or "yes".
        tls_auth_clients: ClientAuth = ClientAuth::No, ClientAuth::parse;
        /// Accepts connections without TLS too. Use it only while you switch a running cluster to TLS.
        tls_allow_plaintext: bool = false, boolean;

        /// The largest number of client connections.
        maxclients: usize = 10_000, integer::<usize>(1..=u32::MAX.into());
        /// The connection of an idle client is closed after this number of seconds. With 0, it stays open.
        timeout: u32 = 0, integer::<u32>(0..=i32::MAX.into());
        /// When a script has run for this number of milliseconds, other commands on its slots get `-BUSY`. With 0, they keep waiting.
        busy_reply_threshold | lua_time_limit: u64 = 5000, integer::<u64>(0..=i64::MAX);
        /// How long a command may wait for a migrating slot or an unreachable owner, in milliseconds.
        forward_timeout_ms: u64 = 5000, duration(0);
        /// How long a node waits for an answer from another DataNode before it reconnects, in milliseconds.
        peer_timeout_ms: u64 = 3000, duration(1000);
        /// How long a replica may be silent before it is replaced, in milliseconds.
        replica_timeout_ms: u64 = 2000, duration(1000);
        /// How long the NameNode may be silent before the node reconnects, in milliseconds.
        namenode_timeout_ms: u64 = 3000, duration(1000);
        /// How long a drain after SIGTERM may take, in seconds.
        drain_timeout_s: u64 = 30, duration(0);

        /// The memory for keys and values, such as "2gb" or "70%". "0" means no limit. With "auto", the DataNodes of a machine share 70
        /// % of its memory.
        maxmemory: String = AUTO.into(), maxmemory;
        /// What a full node evicts from sharded databases. The policies have the same names as in Redis.
        maxmemory_policy: String = "allkeys-lru".into(), policy;
        /// What a full node evicts from unsharded databases. Job queues need "noeviction".
        unsharded_maxmemory_policy: String = "noeviction".into(), policy;
        /// How many keys a node compares to choose a key to evict. A higher number is more exact, but slower.
        maxmemory_samples: u32 = 16, integer::<u32>(1..=64);
        /// The memory for the buffers of all clients together. With 0, the node derives the limit from the memory that `maxmemory`
        /// leaves free.
        maxmemory_clients: u64 = 0, client_buffers;
        /// The memory for the near cache, which answers frequent reads of keys that other nodes own. With 0, the near cache is off.
        near_cache_size: u64 = 0, size::limit;
        /// A write gets `-NOREPLICAS` if its slot has fewer up-to-date replicas than this number.
        min_replicas_to_write | min_slaves_to_write: usize = 0, integer::<usize>(0..=i32::MAX.into());
        /// The bytes per second that this node may send when it moves slots to other nodes. 0 means no limit.
        migration_rate_limit: u64 = 0, size::limit;

        /// The keyspace events that are published. The letters are the same as in Redis.
        notify_keyspace_events: String = String::new(), event_classes;
        /// A command enters the slow log if it takes at least this number of microseconds. With -1, the slow log is off.
        slowlog_log_slower_than: i64 = 10_000, integer::<i64>(-1..=i64::MAX);
        /// The number of entries that the slow log keeps. An entry takes up to 4 KiB.
        slowlog_max_len: usize = 128, integer::<usize>(0..=100_000);
        /// LATENCY records events that take at least this number of milliseconds. With 0, it records nothing.
        latency_monitor_threshold: u64 = 0, integer::<u64>(0..=i64::MAX);

        /// When you trim a stream approximately, with `~`, entries are removed in batches of up to this size.
        /// If you set 0 or more than 100, annulet uses 100.
        stream_node_max_entries: u64 = 100, integer::<u64>(0..=i64::MAX);
        /// This encoding threshold of Redis has no effect.
        hash_max_listpack_entries | hash_max_ziplist_entries: i64 = 512, integer::<i64>(0..=i64::MAX);
        /// This encoding threshold of Redis has no effect.
        hash_max_listpack_value | hash_max_ziplist_value: u64 = 64, size::bytes;
        /// This encoding threshold of Redis has no effect.
        list_max_listpack_size | list_max_ziplist_size: i64 = -2, integer::<i64>(i32::MIN.into()..=i32::MAX.into());
        /// This encoding threshold of Redis has no effect.
        list_compress_depth: i64 = 0, integer::<i64>(0..=i32::MAX.into());
        /// This encoding threshold of Redis has no effect.
        set_max_intset_entries: i64 = 512, integer::<i64>(0..=i64::MAX);
        /// This encoding threshold of Redis has no effect.
        set_max_listpack_entries: i64 = 128, integer::<i64>(0..=i64::MAX);
        /// This encoding threshold of Redis has no effect.
        set_max_listpack_value: i64 = 64, integer::<i64>(0..=i64::MAX);
        /// This encoding threshold of Redis has no effect.
        zset_max_listpack_entries | zset_max_ziplist_entries: i64 = 128, integer::<i64>(0..=i64::MAX);
        /// This encoding threshold of Redis has no effect.
        zset_max_listpack_value | zset_max_ziplist_value: u64 = 64, size::bytes;
    }
    internal {
        /// The cluster secret itself, instead of `secret_file`.
        secret: Option<Secret>;
        /// The process has other nodes (`annulet dev`), so that no message may advise to stop it.
        shares_process: bool;
        /// CONFIG SET `maxmemory-policy` applies to the databases of both modes, because the node was started from a `redis.conf`.
        has_single_policy: bool;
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
