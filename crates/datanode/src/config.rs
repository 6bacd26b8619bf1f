//! The settings of a DataNode. `config/datanode.toml` states every key with its default.

pub(crate) mod eviction_policy;
mod password;
pub(crate) mod size;

use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;

use annulet_cluster::message::Addresses;
use annulet_net::secret::{Secret, SecretError};
use annulet_ring::{InvalidNodeId, NodeId};
use serde::{Deserialize, Serialize};

use self::eviction_policy::Policy;
pub use self::password::Password;
use self::size::memory_or_percent;

/// The value of `maxmemory` by which a node works out its limit itself.
pub(crate) const AUTO: &str = "auto";

/// Distance of the cluster port from the client port.
const CLUSTER_PORT_OFFSET: u16 = 100;
/// Distance of the peer port from the client port.
const PEER_PORT_OFFSET: u16 = 200;
/// Distance of the drain port from the client port.
const DRAIN_PORT_OFFSET: u16 = 300;
/// Distance of the port for unsharded databases from the client port.
const UNSHARDED_PORT_OFFSET: u16 = 400;

/// The value of `cluster_listen`, `unsharded_listen`, `drain_listen` or `metrics_listen` that turns the port off.
const PORT_OFF: &str = "off";

/// The slowest limit for copies: with less, batches that share it would look as if they stood still.
pub(crate) const MOVE_RATE_MIN: u64 = 1024 * 1024;

/// The settings of a DataNode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Name of the node in the cluster; by default the announced address of its client port.
    pub id: Option<String>,
    /// `host:port` of the sharded port.
    pub listen: String,
    /// `host:port` for cluster clients, or "off"; by default the client port + 100.
    pub cluster_listen: Option<String>,
    /// `host:port` of the unsharded port, or "off"; by default the client port + 400.
    pub unsharded_listen: Option<String>,
    /// `host:port` for other nodes; by default the client port + 200.
    pub peer_listen: Option<String>,
    /// `host:port` of the telnet drain port, or "off"; by default the client port + 300, on loopback.
    pub drain_listen: Option<String>,
    /// Lets the drain port listen on addresses that other machines reach.
    pub drain_open: bool,
    /// `host:port` for `GET /metrics`, `/healthz` and `/readyz`; none by default.
    pub metrics_listen: Option<String>,
    /// `host` or `host:port` where others reach the client port; by default `listen`.
    pub announce: Option<String>,
    /// `host` or `host:port` where others reach the cluster port; by default the host of `announce`, and a port as far
    /// from its port as `cluster_listen` is from `listen`.
    pub cluster_announce: Option<String>,
    /// `host` or `host:port` where others reach the peer port; by default derived like `cluster_announce`.
    pub peer_announce: Option<String>,
    /// `host:port` of the NameNode.
    pub namenode: String,
    /// Worker threads that serve clients; 0 = one per core.
    pub threads: usize,
    /// Share of the slots relative to other nodes.
    pub weight: u32,
    /// Password of the user `default`; without one, clients need none.
    pub requirepass: Option<Password>,
    /// Refuses clients of other machines while no password is set.
    pub protected_mode: bool,
    /// File with the cluster secret.
    pub secret_file: Option<PathBuf>,
    /// The cluster secret itself, instead of the file. Not a key of the settings file.
    #[serde(skip)]
    pub secret: Option<Secret>,
    /// The largest number of client connections.
    pub maxclients: usize,
    /// Seconds after which an idle client is closed; 0 = never.
    pub timeout: u32,
    /// Memory in bytes that unread replies and unfinished requests of all clients may take together; 0 = a sixteenth of what
    /// the process may take, between 32 MiB and 1 GiB.
    pub client_buffers_max: u64,
    /// How long a command may wait for a slot that moves or an owner that does not answer, in milliseconds.
    pub forward_timeout_ms: u64,
    /// How long a drain after SIGTERM may take, in seconds.
    pub drain_timeout_s: u64,
    /// Memory that entries and their tables may take: "2gb", "70%" of the memory that the
    /// process may use, "0" for no limit, or "auto" for 70 % of it, shared by the DataNodes of the machine.
    pub maxmemory: String,
    /// Which keys of the sharded port are evicted when memory is full: a policy by its name in Redis.
    pub maxmemory_policy: String,
    /// Which keys of the unsharded port are evicted when memory is full: a policy by its name in Redis.
    pub unsharded_maxmemory_policy: String,
    /// Limit for the copies of slots that leave this node, in bytes a second; 0 = none.
    pub move_rate_max: u64,
    /// The process has other nodes (`annulet dev`), so that no message may advise to stop it. Not a key of the settings
    /// file.
    #[serde(skip)]
    pub shares_process: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: None,
            listen: "127.0.0.1:7001".to_owned(),
            cluster_listen: None,
            unsharded_listen: None,
            peer_listen: None,
            drain_listen: None,
            drain_open: false,
            metrics_listen: None,
            announce: None,
            cluster_announce: None,
            peer_announce: None,
            namenode: "127.0.0.1:7000".to_owned(),
            threads: 0,
            weight: 100,
            requirepass: None,
            protected_mode: true,
            secret_file: None,
            secret: None,
            maxclients: 10_000,
            timeout: 0,
            client_buffers_max: 0,
            forward_timeout_ms: 5_000,
            drain_timeout_s: 30,
            maxmemory: "auto".to_owned(),
            maxmemory_policy: Policy::default().name().to_owned(),
            unsharded_maxmemory_policy: Policy::NoEviction.name().to_owned(),
            move_rate_max: 0,
            shares_process: false,
        }
    }
}

/// A setting that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Two ports have the same address.
    #[error("{key} and {other} are both {address}; give each a port of its own")]
    SamePort {
        /// The first setting.
        key: &'static str,
        /// The second setting.
        other: &'static str,
        /// The address that both settings have.
        address: String,
    },
    /// `maxclients` is 0.
    #[error("maxclients = 0 would refuse every client; choose at least 1")]
    NoClients,
    /// An address is not `host:port`.
    #[error("{key} = {value:?} is not HOST:PORT with a port from 1 to 65535")]
    Address {
        /// The setting.
        key: &'static str,
        /// The setting's value.
        value: String,
    },
    /// An announced address is neither `host` nor `host:port`, or cannot be reached.
    #[error(
        "{key} = {value:?} is not HOST or HOST:PORT that others can reach, as in 10.0.0.7 or cache-a.example:17001"
    )]
    Announced {
        /// The setting.
        key: &'static str,
        /// The setting's value.
        value: String,
    },
    /// An address that is derived from another one would have a port that does not exist.
    #[error(
        "{key} would be port {port}, which does not exist; set {key}, or choose another port for {followed}"
    )]
    NoSuchPort {
        /// The setting.
        key: &'static str,
        /// The port that the setting would have.
        port: i32,
        /// The setting from which the port is derived.
        followed: &'static str,
    },
    /// The node listens on all addresses, and `announce` is not set.
    #[error(
        "listen = {listen:?} means every address of this machine; set announce to the one others can reach"
    )]
    NoAnnounce {
        /// The setting's value.
        listen: String,
    },
    /// The id is not valid.
    #[error("id = {value:?} cannot name a node: {reason}")]
    Id {
        /// The setting's value.
        value: String,
        /// What is wrong with the value.
        reason: InvalidNodeId,
    },
    /// The file with the cluster secret cannot be read, or the secret is too short.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The peer port could be reached by other machines without a cluster secret.
    #[error(
        "peer_listen = {listen:?} is not loopback and there is no cluster secret: any machine that reaches it could take this node's keys; give all processes of the cluster the same secret_file (or ANNULET_SECRET)"
    )]
    NoSecret {
        /// The address of the peer port.
        listen: String,
    },
    /// The drain port could be reached by other machines, and `drain_open` is not set.
    #[error(
        "drain_listen = {listen:?} is not loopback: any machine that reaches it can drain this node without a password; use 127.0.0.1 (\"annulet drain\" works from anywhere), or set drain_open = true on a network that you trust"
    )]
    DrainOpen {
        /// The address of the drain port.
        listen: String,
    },
    /// The password is empty.
    #[error("requirepass = \"\" is no password; leave the key out if clients need none")]
    EmptyPassword,
    /// Copies would be slower than their targets accept.
    #[error("move_rate_max = {0} is too slow; give 0 for no limit, or {MOVE_RATE_MIN} or more")]
    MoveRate(u64),
    /// The memory limit is not a size.
    #[error(
        "maxmemory = {0:?} is not a size: give \"2gb\", \"70%\", \"auto\", or \"0\" for no limit"
    )]
    MaxMemory(String),
    /// The setting names no eviction policy.
    #[error("{key} = {value:?} is unknown: there are {names}", names = Policy::names())]
    MaxMemoryPolicy {
        /// The setting's key.
        key: &'static str,
        /// The setting's value.
        value: String,
    },
    /// The weight is zero.
    #[error("weight = 0 is not possible; give 1 or more (100 is usual)")]
    Weight,
}

/// The addresses that are derived from the settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// Name of the node.
    pub id: NodeId,
    /// Addresses to listen on.
    pub listen: Ports,
    /// Addresses that are told to others.
    pub announce: Addresses,
}

/// The addresses on which a node listens; `None` for a port that is off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ports {
    /// The address of the sharded port.
    pub client: String,
    /// The address for cluster clients.
    pub cluster: Option<String>,
    /// The address for clients of the unsharded databases.
    pub unsharded: Option<String>,
    /// The address for other nodes.
    pub peer: String,
    /// The address for telnet, to drain the node.
    pub drain: Option<String>,
    /// The address for monitoring, if that port is open.
    pub metrics: Option<String>,
}

impl Config {
    /// Works out the id and all addresses.
    ///
    /// # Errors
    /// The first setting that cannot be used.
    pub fn resolve(&self) -> Result<Resolved, ConfigError> {
        if self.weight == 0 {
            return Err(ConfigError::Weight);
        }
        if self.maxmemory != AUTO && memory_or_percent(&self.maxmemory, 1).is_none() {
            return Err(ConfigError::MaxMemory(self.maxmemory.clone()));
        }
        for (key, value) in [
            ("maxmemory_policy", &self.maxmemory_policy),
            ("unsharded_maxmemory_policy", &self.unsharded_maxmemory_policy),
        ] {
            if Policy::parse(value).is_none() {
                return Err(ConfigError::MaxMemoryPolicy { key, value: value.clone() });
            }
        }
        if self.maxclients == 0 {
            return Err(ConfigError::NoClients);
        }
        if (1..MOVE_RATE_MIN).contains(&self.move_rate_max) {
            return Err(ConfigError::MoveRate(self.move_rate_max));
        }
        if self.requirepass.as_ref().is_some_and(|password| password.reveal().is_empty()) {
            return Err(ConfigError::EmptyPassword);
        }
        let listen = self.listen()?;
        let announce = self.announce(&listen)?;
        let id = self.id.as_ref().unwrap_or(&announce.client);
        let id = NodeId::new(id).map_err(|reason| ConfigError::Id { value: id.clone(), reason })?;
        Ok(Resolved { id, listen, announce })
    }

    fn listen(&self) -> Result<Ports, ConfigError> {
        let (host, port) = split("listen", &self.listen)?;
        let follow = |key, set: &Option<String>, host: &str, offset: u16| match set {
            Some(address) => split(key, address).map(|_| address.clone()),
            None => {
                let port = i32::from(port) + i32::from(offset);
                Ok(format!("{host}:{}", port_of(port, key, "listen")?))
            }
        };
        let optional = |key, set: &Option<String>, host, offset| match set.as_deref() {
            Some(PORT_OFF) => Ok(None),
            _ => follow(key, set, host, offset).map(Some),
        };
        let ports = Ports {
            client: self.listen.clone(),
            cluster: optional("cluster_listen", &self.cluster_listen, host, CLUSTER_PORT_OFFSET)?,
            unsharded: optional(
                "unsharded_listen",
                &self.unsharded_listen,
                host,
                UNSHARDED_PORT_OFFSET,
            )?,
            peer: follow("peer_listen", &self.peer_listen, host, PEER_PORT_OFFSET)?,
            drain: optional("drain_listen", &self.drain_listen, "127.0.0.1", DRAIN_PORT_OFFSET)?,
            metrics: self.metrics_listen.clone().filter(|address| address != PORT_OFF),
        };
        if let Some(address) = &ports.metrics {
            split("metrics_listen", address)?;
        }
        let named = [
            ("listen", Some(&ports.client)),
            ("cluster_listen", ports.cluster.as_ref()),
            ("unsharded_listen", ports.unsharded.as_ref()),
            ("peer_listen", Some(&ports.peer)),
            ("drain_listen", ports.drain.as_ref()),
            ("metrics_listen", ports.metrics.as_ref()),
        ];
        let named: Vec<_> = named.into_iter().filter_map(|(key, it)| Some((key, it?))).collect();
        for (index, (key, address)) in named.iter().enumerate() {
            if let Some((other, _)) = named[..index].iter().find(|(_, other)| other == address) {
                return Err(ConfigError::SamePort { key, other, address: (*address).clone() });
            }
        }
        Ok(ports)
    }

    fn announce(&self, listen: &Ports) -> Result<Addresses, ConfigError> {
        let (listen_host, listen_port) = split("listen", &listen.client)?;
        let announced = announced("announce", self.announce.as_deref())?;
        let (host, port) = match announced {
            Some((host, port)) => (host, port.unwrap_or(listen_port)),
            None if is_every_address(listen_host) => {
                return Err(ConfigError::NoAnnounce { listen: self.listen.clone() });
            }
            None => (listen_host, listen_port),
        };
        let distance = i32::from(port) - i32::from(listen_port);
        let follow = |key, set: &Option<String>, listen_key, listen: &str| {
            let (_, listen_port) = split(listen_key, listen)?;
            let (host, port) = match self::announced(key, set.as_deref())? {
                Some((host, Some(port))) => return Ok::<_, ConfigError>(format!("{host}:{port}")),
                Some((host, None)) => (host, i32::from(listen_port)),
                None => (host, i32::from(listen_port) + distance),
            };
            Ok(format!("{host}:{}", port_of(port, key, "announce")?))
        };
        let cluster = listen.cluster.as_ref().map(|address| {
            follow("cluster_announce", &self.cluster_announce, "cluster_listen", address)
        });
        // No client is redirected to this address: it is for people, and need not keep the node from starting.
        let unsharded = listen.unsharded.as_ref().map(|address| {
            let has_same_host = address.rsplit_once(':').is_some_and(|(it, _)| it == listen_host);
            let announced = follow("unsharded_listen", &None, "unsharded_listen", address);
            announced.ok().filter(|_| has_same_host).unwrap_or_else(|| address.clone())
        });
        Ok(Addresses {
            client: format!("{host}:{port}"),
            cluster: cluster.transpose()?.unwrap_or_default(),
            unsharded: unsharded.unwrap_or_default(),
            peer: follow("peer_announce", &self.peer_announce, "peer_listen", &listen.peer)?,
            drain: listen.drain.clone().unwrap_or_default(),
        })
    }

    /// The cluster secret, if there is one.
    ///
    /// # Errors
    /// When its file cannot be read, or it is too short.
    pub fn cluster_secret(&self) -> Result<Option<Secret>, SecretError> {
        match (&self.secret, &self.secret_file) {
            (Some(secret), _) => Ok(Some(secret.clone())),
            (None, Some(path)) => Secret::from_file(path).map(Some),
            (None, None) => Ok(None),
        }
    }

    /// Derives a cluster secret from `requirepass` where none is set: otherwise any client of the peer port or the
    /// NameNode could read and change keys without the password. Only for nodes on loopback.
    pub(crate) fn password_secret(&self) -> Option<Secret> {
        self.requirepass.as_ref().map(|password| Secret::from_password(password.reveal()))
    }

    /// Explains why the NameNode refused this node's proof, and what to do if no secret is set.
    pub(crate) fn advise(&self, reason: String) -> String {
        if self.secret.is_some() || self.secret_file.is_some() {
            return reason;
        }
        "requirepass is set here and the NameNode does not know it, so that any machine that reaches the NameNode could read and change \
         keys without the password; make a cluster secret with \"openssl rand -hex 32\" and give it to all processes of the \
         cluster as ANNULET_SECRET or secret_file (or start all of them with the same ANNULET_DATANODE__REQUIREPASS)"
            .to_owned()
    }
}

fn split<'a>(key: &'static str, address: &'a str) -> Result<(&'a str, u16), ConfigError> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    match parts {
        Some((host, port)) if !host.is_empty() && port > 0 => Ok((host, port)),
        _ => Err(ConfigError::Address { key, value: address.to_owned() }),
    }
}

/// Host and port of an announced address; an IPv6 host stands in brackets.
fn announced<'a>(
    key: &'static str,
    address: Option<&'a str>,
) -> Result<Option<(&'a str, Option<u16>)>, ConfigError> {
    let Some(address) = address else { return Ok(None) };
    let refused = || ConfigError::Announced { key, value: address.to_owned() };
    let (host, port) = match split(key, address) {
        Ok((host, port)) => (host, Some(port)),
        Err(_) => (address, None),
    };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_host = match bare {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => host.bytes().all(|byte| byte.is_ascii_graphic() && !b":@,[]".contains(&byte)),
    };
    if host.is_empty() || !is_host || is_every_address(host) {
        return Err(refused());
    }
    Ok(Some((host, port)))
}

fn is_every_address(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
}

fn port_of(port: i32, key: &'static str, followed: &'static str) -> Result<u16, ConfigError> {
    match u16::try_from(port) {
        Ok(port) if port > 0 => Ok(port),
        _ => Err(ConfigError::NoSuchPort { key, port, followed }),
    }
}

#[cfg(test)]
mod tests;
