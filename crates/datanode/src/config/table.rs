//! The table of a DataNode's settings, for the file, the environment, flags, CONFIG GET and CONFIG SET.
//!
//! To add a setting, add a row here and describe it in `config/datanode.toml`. If it can change at run time, also tell
//! `reconfiguration/settings.rs` how to apply it. The comment of a row becomes its text in `--help` and in `docs/reference/settings.md`.

use std::path::PathBuf;

use annulet_commands::EventClasses;
use annulet_net::process;
use annulet_net::secret::Secret;
use annulet_net::settings::{ValueError, boolean, duration, integer, path, string};
use annulet_net::tls::{ClientAuth, TlsConfigError, TlsContext};
use annulet_ring::{Incarnation, InvalidIncarnation, parse_name};
use annulet_store::{DbKind, SPILLED_VALUE_BYTES_MAX};

use super::eviction_policy::EvictionPolicy;
use super::fsync_policy::FsyncPolicy;
use super::size::{self, SizeError};
use super::{AUTO, Password};

annulet_net::settings! {
    /// The settings of a DataNode. Values are checked when they are parsed, addresses by [`Config::resolve`].
    pub struct Config {
        /// The name of the node in the cluster. By default, a new node uses its address as its name. A node with a data directory keeps
        /// its name across restarts.
        id: Option<String> = None, string;
        /// The client port, to which ordinary Redis clients connect, as `host:port`.
        listen: String = "127.0.0.1:7001".into(), string;
        /// The `host:port` to which Redis Cluster clients connect, or "off". The default is the client port plus 100, such as 7101.
        cluster_listen: Option<String> = None, string;
        /// The `host:port` to which other DataNodes connect. The default is the client port plus 200, such as 7201.
        peer_listen: Option<String> = None, string;
        /// The address of an admin port, to which you can connect with telnet to drain the node. The default is the client port plus 300,
        /// on localhost only. "off" closes the port.
        drain_listen: Option<String> = None, string;
        /// Lets you open the admin port `drain-listen` to other machines. That port has no TLS, and it asks for a password only if the
        /// cluster has one.
        drain_allow_remote: bool = false, boolean;
        /// The address for Prometheus (`/metrics`) and for health checks (`/healthz`, `/readyz`). Both are off unless you set an address.
        metrics_listen: Option<String> = None, string;
        /// Includes the names of the most frequently used keys in the Prometheus metrics, as long as the cluster has no password.
        metrics_key_names: bool = false, boolean;
        /// The address on which the node acts as a Redis Sentinel, for clients that expect one. This feature is off unless you set an
        /// address.
        sentinel_listen: Option<String> = None, string;
        /// The master name that you configure in your Sentinel clients. A client of the unsharded database 1 can use the name
        /// `mymaster-db1` to connect directly to the node that holds this database.
        sentinel_master_name: String = "mymaster".into(), master_name;
        /// The password of the Sentinel port. By default, that port needs no password.
        sentinel_password: Option<Password> = None, Password::parse;
        /// The address at which clients and other nodes reach this node. Set it if you listen on 0.0.0.0 or run behind NAT.
        announce: Option<String> = None, string;
        /// The address to which Redis Cluster clients are told to connect, for example behind NAT. By default, it has the same host as
        /// the setting `announce`.
        cluster_announce: Option<String> = None, string;
        /// The address to which other DataNodes are told to connect, for example behind NAT. By default, it has the same host as the
        /// setting `announce`.
        peer_announce: Option<String> = None, string;
        /// The address at which clients reach this node's Sentinel port, for example behind NAT. By default, it has the same host as the
        /// setting `announce`.
        sentinel_announce: Option<String> = None, string;
        /// The address of the NameNode. If there are stand-by NameNodes, list all addresses with commas.
        namenode: String = "127.0.0.1:7000".into(), annulet_net::leader::parse_addresses;
        /// The number of worker threads that serve clients. With 0, there is one thread for each core.
        threads | io_threads: usize = 0, integer::<usize>(0..=u16::MAX.into());
        /// The node's share of the slots. A node with the weight 200 gets twice as many slots as a node with 100. With 0, the weight
        /// follows `maxmemory`, and a node with the cluster's median `maxmemory` has 100.
        weight: u32 = 0, integer::<u32>(0..=u32::MAX.into());
        /// The availability zone or rack of the node. annulet tries to keep a slot and its replicas in different zones.
        zone: Option<String> = None, parse_name;
        /// The name of the machine that runs this node. annulet tries to keep a slot and its replicas on different machines. The default
        /// is the host part of the node's address.
        host: Option<String> = None, parse_name;

        /// The directory in which keys are kept on disk. Without it, keys are kept in memory only.
        data_dir: Option<PathBuf> = None, path;
        /// How often the node syncs its append-only log to disk: "always" (before each reply), "everysec" or "no".
        fsync | appendfsync: String = FsyncPolicy::default().name().into(), fsync;
        /// The size in bytes that the append-only log must reach before the node compacts it automatically, like an AOF rewrite in Redis.
        compaction_min_size | auto_aof_rewrite_min_size: u64 = 64 * 1024 * 1024, size::limit;
        /// Forces a node to start after you have lost its data directory. You give up the writes that existed only in that directory.
        /// Copy the value for this setting from the error that the node prints when it refuses to start.
        accept_data_loss: Option<String> = None, incarnation;

        /// When the node reaches `maxmemory`, it moves rarely used values to this directory instead of evicting them. You must also set
        /// `spill-max`.
        spill_dir: Option<PathBuf> = None, path;
        /// The disk space, such as "20gb", that the node may use for values that do not fit in memory. See `spill-dir`.
        spill_max: u64 = 0, size::limit;
        /// Values smaller than this number of bytes are never moved from memory to the directory `spill-dir`.
        spill_min_value_size: u64 = 512, integer::<u64>(0..=SPILLED_VALUE_BYTES_MAX as i64);
        /// Moves values to the directory `spill-dir` after every command, even if memory is free. This is very slow, and is meant only
        /// for tests.
        spill_eagerly: bool = false, boolean;

        /// The password of the user `default`. Set it in the configuration file or the environment, because a flag is visible in `ps`.
        requirepass: Option<Password> = None, Password::parse;
        /// A file with ACL users, in the format of Redis. If you edit the file and restart one node, the users in the file replace the
        /// users on all nodes. To go back to an earlier file, run ACL LOAD.
        aclfile: Option<PathBuf> = None, path;
        /// The number of entries that ACL LOG keeps. An entry takes up to 2 KiB.
        acllog_max_len: usize = 128, integer::<usize>(0..=100_000);
        /// The maximum number of keys that a node tracks for client-side caching (CLIENT TRACKING). With 0, the node tracks as many keys
        /// as fit into half of `maxmemory-clients`.
        tracking_table_max_keys: u32 = 1_000_000, integer::<u32>(0..=u32::MAX.into());
        /// Accepts only clients on the same machine as long as no password is set, as in Redis.
        protected_mode: bool = true, boolean;
        /// The file that contains the cluster secret, a password that DataNodes and NameNodes use among themselves.
        /// A cluster on one machine needs no such setting, because it creates `~/.annulet/secret`.
        secret_file: Option<PathBuf> = None, path;
        /// If a password is required, a client that has not authenticated within this number of milliseconds is disconnected.
        auth_timeout_ms: u64 = 10_000, duration(100);
        /// Slows down password guessing. After a few wrong passwords, each further wrong password pauses the connection for this number
        /// of milliseconds.
        auth_failure_delay_ms: u64 = 1000, duration(0);

        /// The PEM file with the certificate of this process, followed by any intermediate certificates. Setting it turns TLS on.
        tls_cert_file: Option<PathBuf> = None, path;
        /// The PEM file with the private key of the certificate.
        tls_key_file: Option<PathBuf> = None, path;
        /// The PEM file with the CAs that issue the certificates of nodes and clients.
        tls_ca_cert_file: Option<PathBuf> = None, path;
        /// The host name that this process expects in the certificate of every node that it connects to. By default, it expects the
        /// address of the node.
        tls_server_name: Option<String> = None, parse_name;
        /// Whether clients and nodes must present a TLS certificate when they connect: "no", "optional" or "yes".
        tls_auth_clients: ClientAuth = ClientAuth::No, ClientAuth::parse;
        /// Accepts connections without TLS too. Use it only while you switch a running cluster to TLS.
        tls_allow_plaintext: bool = false, boolean;

        /// The largest number of client connections.
        maxclients: usize = 10_000, integer::<usize>(1..=u32::MAX.into());
        /// The connection of an idle client is closed after this number of seconds. With 0, it stays open.
        timeout: u32 = 0, integer::<u32>(0..=i32::MAX.into());
        /// The number of milliseconds after which a running script counts as busy. Commands on keys in the same slot as a busy script's
        /// keys get a `-BUSY` error. With 0, commands always wait for the script to finish.
        busy_reply_threshold | lua_time_limit: u64 = 5000, integer::<u64>(0..=i64::MAX);
        /// Whether the pipelined commands of a connection take effect in their order even if their keys are on different nodes, as in Redis.
        /// With `no`, only commands on the same slot keep their order. Pipelines with writes then cost less, which suits a pure cache.
        ordered_pipelines: bool = true, boolean;
        /// How many milliseconds a command may wait when its key is unavailable, for example because the key's node is down. After that
        /// time, the client gets an error.
        forward_timeout_ms: u64 = 5000, duration(0);
        /// If another DataNode does not answer for this number of milliseconds, this node closes the connection and opens a new one.
        peer_timeout_ms: u64 = 3000, duration(1000);
        /// If a replica does not answer for this number of milliseconds, this node asks the NameNode to replace that replica.
        replica_timeout_ms: u64 = 2000, duration(1000);
        /// If the NameNode does not answer for this number of milliseconds, this node closes the connection and opens a new one.
        namenode_timeout_ms: u64 = 3000, duration(1000);
        /// How many seconds a node may spend moving its keys to other nodes after SIGTERM. A node with a data directory normally keeps
        /// its keys on disk instead.
        drain_timeout_s: u64 = 30, duration(0);

        /// This node's memory limit for keys and values, such as "2gb" or "70%". "0" means no limit. With "auto", the limit is 70% of the
        /// machine's memory, divided by the number of DataNodes on the machine.
        maxmemory: String = AUTO.into(), maxmemory;
        /// What a node evicts when it reaches `maxmemory`, by the names of Redis. If you set this policy, it applies to all databases,
        /// unless you also set `unsharded-maxmemory-policy`. The default applies only to sharded databases, and evicts only keys
        /// with an expiry time. Set "allkeys-lru" for a pure cache.
        maxmemory_policy: String = EvictionPolicy::default().name().into(), policy;
        /// The eviction policy for unsharded databases. If you set only `maxmemory-policy`, they use that policy. Set "noeviction" for job
        /// queues, so that no job is evicted.
        unsharded_maxmemory_policy: String = "noeviction".into(), policy;
        /// How many keys a node compares to choose a key to evict. A higher number is more exact, but slower.
        maxmemory_samples: u32 = 16, integer::<u32>(1..=64);
        /// Whether a full node compresses rarely used strings before it evicts keys. Only keys that the policy may evict are compressed.
        compression: bool = true, boolean;
        /// Compresses every string after every command, even if memory is free. This is very slow, and is meant only for tests.
        compress_eagerly: bool = false, boolean;
        /// The memory limit for the input and output buffers of all clients together, such as "64mb". With 0, the node chooses a limit
        /// automatically.
        maxmemory_clients: u64 = 0, client_buffers;
        /// The memory, such as "16mb", in which this node caches hot keys of other nodes, so that it forwards fewer reads. With 0, this
        /// cache is off.
        near_cache_size: u64 = 0, size::limit;
        /// A write fails with `-NOREPLICAS` unless its key has at least this number of up-to-date replicas.
        min_replicas_to_write | min_slaves_to_write: usize = 0, integer::<usize>(0..=i32::MAX.into());
        /// The bytes per second that this node may send when it moves slots to other nodes. 0 means no limit.
        migration_rate_limit: u64 = 0, size::limit;

        /// Which keyspace notifications are published. The value uses the same letters as in Redis, such as "KEA".
        notify_keyspace_events: String = String::new(), event_classes;
        /// A request is slow if its client waits for at least this number of microseconds. With -1, the slow log and the counters of slow requests are off.
        slowlog_log_slower_than: i64 = 10_000, integer::<i64>(-1..=i64::MAX);
        /// The number of entries that the slow log keeps. An entry takes up to 4 KiB.
        slowlog_max_len: usize = 128, integer::<usize>(0..=100_000);
        /// LATENCY records events that take at least this number of milliseconds. With 0, it records nothing.
        latency_monitor_threshold: u64 = 0, integer::<u64>(0..=i64::MAX);

        /// Approximate trimming, as in `XTRIM key MAXLEN ~ 1000`, removes stream entries in batches of up to this size. If you set 0 or
        /// more than 100, annulet uses 100.
        stream_node_max_entries: u64 = 100, integer::<u64>(0..=i64::MAX);
        /// Has no effect. annulet accepts this setting only for compatibility with Redis.
        hash_max_listpack_entries | hash_max_ziplist_entries: i64 = 512, integer::<i64>(0..=i64::MAX);
        /// Has no effect. annulet accepts this setting only for compatibility with Redis.
        hash_max_listpack_value | hash_max_ziplist_value: u64 = 64, size::bytes;
        /// Has no effect. annulet accepts this setting only for compatibility with Redis.
        list_max_listpack_size | list_max_ziplist_size: i64 = -2, integer::<i64>(i32::MIN.into()..=i32::MAX.into());
        /// Has no effect. annulet accepts this setting only for compatibility with Redis.
        list_compress_depth: i64 = 0, integer::<i64>(0..=i32::MAX.into());
        /// Has no effect. annulet accepts this setting only for compatibility with Redis.
        set_max_intset_entries: i64 = 512, integer::<i64>(0..=i64::MAX);
        /// Has no effect. annulet accepts this setting only for compatibility with Redis.
        set_max_listpack_entries: i64 = 128, integer::<i64>(0..=i64::MAX);
        /// Has no effect. annulet accepts this setting only for compatibility with Redis.
        set_max_listpack_value: i64 = 64, integer::<i64>(0..=i64::MAX);
        /// Has no effect. annulet accepts this setting only for compatibility with Redis.
        zset_max_listpack_entries | zset_max_ziplist_entries: i64 = 128, integer::<i64>(0..=i64::MAX);
        /// Has no effect. annulet accepts this setting only for compatibility with Redis.
        zset_max_listpack_value | zset_max_ziplist_value: u64 = 64, size::bytes;
    }
    internal {
        /// The cluster secret itself, instead of `secret_file`.
        secret: Option<Secret>;
        /// The process has other nodes (`annulet dev`), so that no message may advise to stop it.
        shares_process: bool;
        /// CONFIG SET `maxmemory-policy` applies to the databases of both modes, because the node was started with one policy for them.
        has_single_policy: bool;
        /// The client port stays closed while the node loads its data, so that a client with several addresses tries another one.
        opens_when_loaded: bool;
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

    /// Returns the eviction policy of a kind of database.
    pub(crate) fn eviction_policy(&self, kind: DbKind) -> EvictionPolicy {
        let name = if kind == DbKind::Sharded {
            &self.maxmemory_policy
        } else {
            &self.unsharded_maxmemory_policy
        };
        EvictionPolicy::parse(name).unwrap_or_default()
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
