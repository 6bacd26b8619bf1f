//! The settings of a NameNode. `config/namenode.toml` states every key with its default.

use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use annulet_cluster::coordinator::Options;
use annulet_cluster::policy::{
    ClusterPolicy, LOAD_REBALANCE_INTERVALS_MS, NODE_TIMEOUTS_MS, PolicyError, REBUILD_DELAYS_MS,
    REPLICAS_MAX, ReplicationMode,
};
use annulet_net::leader::parse_addresses;
use annulet_net::secret::{Secret, SecretError, default_file};
use annulet_net::settings::{ValueError, boolean, duration, integer, path, string};
use annulet_net::tls::{ClientAuth, TlsConfigError, TlsContext};
use annulet_net::{process, tcp};
use annulet_ring::{ParseDatabasesError, ShardedDatabases, parse_name};

use crate::StoreService;
use crate::kubernetes::ServiceAccountError;

annulet_net::settings! {
    /// The settings of a NameNode. Values are checked when they are parsed.
    pub struct Config {
        /// The `host:port` to which DataNodes and commands such as `annulet status` connect.
        listen: String = "127.0.0.1:7000".into(), string;
        /// The address for Prometheus (`/metrics`) and for health checks (`/healthz`, `/readyz`). Both are off unless you set an address.
        metrics_listen: Option<String> = None, string;
        /// The address of the read-only web dashboard, or "off". The dashboard is off by default, except in the local cluster that
        /// `annulet dev` starts.
        dashboard_listen: Option<String> = None, string;
        /// The password of the dashboard. Without this setting, the dashboard asks for the password of the cluster, if there is one.
        dashboard_password: Option<String> = None, password;
        /// The directory in which the NameNode records which node owns which slots.
        data_dir: PathBuf = "./annulet-data".into(), path;
        /// The addresses of your etcd servers, separated by commas. If you set them, the NameNode keeps its state in etcd, so that a
        /// stand-by NameNode can take over.
        etcd: Option<String> = None, etcd_addresses;
        /// The prefix of this cluster's keys in etcd. Clusters that share an etcd need different prefixes.
        etcd_prefix: String = "/annulet".into(), string;
        /// With etcd, a stand-by takes over about this number of seconds after the leading NameNode has failed.
        etcd_lease_s: u64 = 2, integer::<u64>(2..=600);
        /// Whether the NameNode deletes old revisions of keys from etcd, so that etcd does not fill up. If other applications use the
        /// same etcd, their old revisions are deleted too.
        etcd_compact: bool = true, boolean;
        /// The user name for etcd.
        etcd_user: Option<String> = None, parse_name;
        /// The file with the password for etcd.
        etcd_password_file: Option<PathBuf> = None, path;
        /// The PEM file with the CAs of etcd's certificates. Setting it turns TLS on for the connections to etcd.
        etcd_ca_cert_file: Option<PathBuf> = None, path;
        /// The PEM file with the client certificate for etcd.
        etcd_cert_file: Option<PathBuf> = None, path;
        /// The PEM file with the private key of the client certificate for etcd.
        etcd_key_file: Option<PathBuf> = None, path;
        /// Makes the NameNode keep its state in the Kubernetes API, so that you need no etcd. The value is the name for the Kubernetes
        /// objects (a Lease and Secrets) that the NameNode uses. The Helm chart sets this for you.
        kubernetes_store: Option<String> = None, object_name;
        /// In Kubernetes, a stand-by takes over about this number of seconds after the leading NameNode has failed.
        kubernetes_lease_s: u64 = 4, integer::<u64>(2..=600);
        /// The address at which other processes reach this NameNode. The default is the `listen` address. If the NameNode listens on
        /// 0.0.0.0, the default uses the machine's host name.
        announce: Option<String> = None, single_address;
        /// The availability zone or rack of the NameNode. Use the same names as for the DataNodes.
        zone: Option<String> = None, parse_name;
        /// The name of the machine that runs this NameNode. Give the DataNodes on that machine the same `host`, so that `annulet status`
        /// knows which processes would fail together. The default is the host part of the NameNode's address.
        host: Option<String> = None, parse_name;
        /// After its first DataNode has joined, a new cluster waits this number of milliseconds for more nodes before it starts serving.
        bootstrap_ms: u64 = Options::default().bootstrap_ms, duration(0);
        /// A new cluster starts serving as soon as this number of DataNodes has joined, even if the waiting time `bootstrap-ms` is not
        /// over. With 0, the cluster always waits the full time.
        bootstrap_nodes: usize = 0, integer::<usize>(0..=u32::MAX.into());
        /// How often each DataNode sends a heartbeat to the NameNode, in milliseconds.
        heartbeat_ms: u64 = Options::default().heartbeat_ms, integer::<u64>(1..=500);
        /// If the NameNode hears nothing from a DataNode for this number of milliseconds, it treats that node as failed.
        cluster_node_timeout: u64 = ClusterPolicy::default().node_timeout_ms, milliseconds(NODE_TIMEOUTS_MS);
        /// How many milliseconds the cluster waits for a crashed or stopped DataNode to return. After that time, the other nodes recreate
        /// the missing replicas, even if they must evict keys to make room.
        replica_rebuild_delay: u64 = ClusterPolicy::default().rebuild_delay_ms, milliseconds(REBUILD_DELAYS_MS);
        /// How often the NameNode checks whether it should move busy slots away from an overloaded DataNode, in milliseconds. 0 turns
        /// this load balancing off.
        load_rebalance_interval: u64 = ClusterPolicy::default().load_rebalance_interval_ms, milliseconds(LOAD_REBALANCE_INTERVALS_MS);
        /// Whether the NameNode keeps keys on one node if busy transactions or scripts use them together, as those of a job queue do.
        automatic_groups: bool = ClusterPolicy::default().automatic_groups, boolean;
        /// The number of extra copies of each key, which are kept on other DataNodes.
        replicas: usize = 0, integer::<usize>(0..=REPLICAS_MAX as i64);
        /// With "sync", a reply waits until the replicas have the write. With "async" it does not wait, so a failover may lose the
        /// latest writes.
        replication: String = ReplicationMode::default().to_string(), replication_mode;
        /// The databases whose keys are spread over all nodes, such as "0,2", "none" or "all". This setting takes effect only when you
        /// start a cluster for the first time.
        sharded_databases: String = ShardedDatabases::default().to_string(), databases;
        /// The file that contains the cluster secret, a password that DataNodes and NameNodes use among themselves. A cluster on one
        /// machine needs no such setting, because it creates `~/.annulet/secret`.
        secret_file: Option<PathBuf> = None, path;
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
        /// The NameNode closes a connection that has not authenticated within this number of milliseconds.
        auth_timeout_ms: u64 = 5000, duration(100);
        /// The largest number of connections to the NameNode.
        maxclients: usize = 10_000, integer::<usize>(1..=u32::MAX.into());
    }
    internal {
        /// The cluster secret itself, instead of `secret_file`.
        secret: Option<Secret>;
        /// The secret that earlier releases derived from the client password. A store in etcd may still have its fingerprint.
        former_secret: Option<Secret>;
        /// Whether the DataNodes are started with a password, which the dashboard can ask for.
        has_client_password: bool;
        /// Whether `annulet server` runs this NameNode. All DataNodes then have data directories, and look for a new leader early.
        is_supervised: bool;
    }
}

/// A setting that cannot be used. The message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file with the cluster secret cannot be read, or the secret is too short.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The TLS settings or their files cannot be used, those for etcd included.
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
    /// The address in `listen` cannot be resolved.
    #[error(transparent)]
    UnresolvedListen(io::Error),
    /// This address of the NameNode is for other machines, and no cluster secret is set.
    #[error(
        "listen = {0:?} is not loopback, and other machines do not have this machine's default cluster secret; give all processes of the cluster the same secret_file (or ANNULET_SECRET)"
    )]
    NoSecret(String),
    /// Other machines could reach this address of the dashboard without a password.
    #[error(
        "dashboard_listen = {0:?} is not loopback and there is no password: any machine that reaches it could read key names; set dashboard_password (or ANNULET_NAMENODE__DASHBOARD_PASSWORD)"
    )]
    NoDashboardPassword(String),
    /// Both `etcd` and `kubernetes_store` are set.
    #[error("etcd and kubernetes_store name two different stores; set only one of them")]
    TwoStores,
    /// `kubernetes_store` is set, and the process cannot use the Kubernetes API.
    #[error("kubernetes_store cannot be used: {0}")]
    ServiceAccount(#[from] ServiceAccountError),
    /// Only one of `etcd_user` and `etcd_password_file` is set.
    #[error("set both etcd_user and etcd_password_file, or neither")]
    IncompleteEtcdUser,
    /// The file with the password for etcd cannot be read.
    #[error("etcd_password_file = {0:?} cannot be read: {1}")]
    UnreadableEtcdPassword(PathBuf, io::Error),
    /// One of the three files that a client certificate for etcd needs is not set.
    #[error("a client certificate needs etcd_cert_file, etcd_key_file and etcd_ca_cert_file")]
    IncompleteEtcdCertificate,
    /// The HTTP client cannot parse this file with the key for etcd.
    #[error("{0:?} is not in PEM format")]
    InvalidEtcdKey(PathBuf),
}

impl Config {
    /// Loads the certificates, if there are any.
    ///
    /// # Errors
    /// When the TLS settings are incomplete, or a file cannot be used.
    pub fn load_tls(&self) -> Result<TlsContext, TlsConfigError> {
        annulet_net::load_server_tls!(self, self.announce.clone())
    }

    /// Returns the cluster secret. If none is set, that is the default secret of this user, which is created if it is missing.
    ///
    /// # Errors
    /// When the secret cannot be read or created, or none is set although other machines could reach the port.
    pub fn cluster_secret(&self) -> Result<Secret, ConfigError> {
        Ok(match (&self.secret, &self.secret_file) {
            (Some(secret), _) => secret.clone(),
            (None, Some(path)) => Secret::from_file(path)?,
            (None, None) => {
                if !tcp::is_loopback(&self.listen).map_err(ConfigError::UnresolvedListen)? {
                    return Err(ConfigError::NoSecret(self.listen.clone()));
                }
                default_file::load_or_create()?
            }
        })
    }

    /// Returns whether no cluster secret is set, so that the NameNode uses the default secret and listens only on loopback.
    pub(crate) fn has_default_secret(&self) -> bool {
        self.secret.is_none() && self.secret_file.is_none()
    }

    /// Returns the service that has the store; `None` for the embedded store.
    ///
    /// # Errors
    /// When the settings name two stores.
    pub fn store_service(&self) -> Result<Option<StoreService>, ConfigError> {
        match (&self.etcd, &self.kubernetes_store) {
            (None, None) => Ok(None),
            (Some(_), None) => Ok(Some(StoreService::Etcd)),
            (None, Some(_)) => Ok(Some(StoreService::Kubernetes)),
            (Some(_), Some(_)) => Err(ConfigError::TwoStores),
        }
    }

    /// Returns the address at which others reach the NameNode that listens on `local`.
    pub(crate) fn announced_address(&self, local: SocketAddr) -> String {
        self.announce.clone().unwrap_or_else(|| match local.ip().is_unspecified() {
            true => format!("{}:{}", process::host_name(), local.port()),
            false => local.to_string(),
        })
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            bootstrap_ms: self.bootstrap_ms,
            bootstrap_nodes: self.bootstrap_nodes,
            heartbeat_ms: self.heartbeat_ms,
            replication: ClusterPolicy {
                replicas: self.replicas,
                mode: self.replication.parse().unwrap_or_default(),
                node_timeout_ms: self.cluster_node_timeout,
                rebuild_delay_ms: self.replica_rebuild_delay,
                load_rebalance_interval_ms: self.load_rebalance_interval,
                automatic_groups: self.automatic_groups,
            },
            explicit_settings: ClusterPolicy::SETTINGS
                .map(str::to_owned)
                .into_iter()
                .filter(|name| self.explicit.contains(name))
                .collect(),
            sharded_databases: self.sharded_databases.parse().unwrap_or_default(),
            is_on_network: !tcp::is_loopback(&self.listen).unwrap_or(false),
            is_supervised: self.is_supervised,
            ..Options::default()
        }
    }
}

fn etcd_addresses(text: &str) -> Result<String, ValueError> {
    let expected =
        "expected HOST:PORT without http://, as in 127.0.0.1:2379, or several with commas";
    parse_addresses(text).map_err(|_| ValueError::Malformed(expected))
}

/// Accepts a name that is valid for objects of Kubernetes, and as the value of a label.
fn object_name(text: &str) -> Result<String, ValueError> {
    let is_alphanumeric = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    let is_valid = text.len() <= 63
        && text.chars().all(|it| is_alphanumeric(it) || it == '-')
        && text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric);
    match is_valid {
        true => Ok(text.to_owned()),
        false => Err(ValueError::Malformed(
            "expected at most 63 lowercase letters and digits, with hyphens between them, as in annulet-store",
        )),
    }
}

fn password(text: &str) -> Result<String, ValueError> {
    match text.is_empty() {
        true => Err(ValueError::Malformed(
            "the password is empty; remove the setting if none is needed",
        )),
        false => Ok(text.to_owned()),
    }
}

fn single_address(text: &str) -> Result<String, ValueError> {
    let address = parse_addresses(text).ok().filter(|it| !it.contains(','));
    address.ok_or(ValueError::Malformed("expected HOST:PORT"))
}

/// Returns a parser for a time in this range of the cluster's policy.
fn milliseconds(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, ValueError> {
    integer(range.start().cast_signed()..=range.end().cast_signed())
}

fn databases(text: &str) -> Result<String, ParseDatabasesError> {
    text.parse::<ShardedDatabases>().map(String::from)
}

fn replication_mode(text: &str) -> Result<String, PolicyError> {
    text.parse::<ReplicationMode>().map(|mode| mode.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_other_machines_can_reach_needs_a_secret() {
        let config = |listen: &str, secret: Option<&str>| Config {
            listen: listen.to_owned(),
            secret: secret.map(|text| Secret::new(text).expect("long enough")),
            ..Config::default()
        };
        for listen in ["127.0.0.1:7000", "[::1]:7000", "localhost:7000"] {
            assert!(config(listen, None).cluster_secret().is_ok(), "{listen}");
        }
        for listen in ["0.0.0.0:7000", "[::]:7000", "192.0.2.1:7000"] {
            let told = config(listen, None).cluster_secret().expect_err("refused").to_string();
            assert!(told.contains(listen) && told.contains("secret_file"), "{told}");
            assert!(config(listen, Some("0123456789abcdef")).cluster_secret().is_ok());
        }
        let missing = Config { secret_file: Some("/nowhere/secret".into()), ..Config::default() };
        let told = missing.cluster_secret().expect_err("no file").to_string();
        assert!(told.contains("/nowhere/secret"), "{told}");
    }
}
