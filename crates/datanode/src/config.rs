//! The settings of a DataNode, and the addresses that follow from them.
//!
//! `table` declares every setting once; `config/datanode.toml` describes them for users. This layer has no state and no
//! threads: a [`Config`] is parsed before the node starts, and `reconfiguration::settings` applies later changes to the node.

pub(crate) mod eviction_policy;
pub(crate) mod fsync_policy;
mod password;
mod size;
mod table;

use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;

use annulet_cluster::message::Addresses;
use annulet_commands::AclLineError;
use annulet_disk::SPILL_FILE_BYTES_MIN;
use annulet_net::secret::{Secret, SecretError, default_file};
use annulet_ring::{InvalidNodeId, NodeId};

pub use self::password::Password;
pub use self::table::Config;

/// The value of `maxmemory` by which a node works out its limit itself.
const AUTO: &str = "auto";

/// Distance of the cluster port from the client port.
const CLUSTER_PORT_OFFSET: u16 = 100;
/// Distance of the peer port from the client port.
const PEER_PORT_OFFSET: u16 = 200;
/// Distance of the drain port from the client port.
const DRAIN_PORT_OFFSET: u16 = 300;

/// The value of `cluster_listen`, `drain_listen`, `metrics_listen` or `sentinel_listen` that turns the port off.
const PORT_OFF: &str = "off";

/// A setting that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The ACL file cannot be read.
    #[error("cannot read the ACL file {path:?}: {reason}")]
    UnreadableAclFile {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// The ACL file has an invalid line.
    #[error("{}:{line}", path.display())]
    InvalidAclFile {
        /// The file.
        path: PathBuf,
        /// The number of the line, and what is wrong with it.
        line: AclLineError,
    },
    /// The TLS settings or their files cannot be used.
    #[error(transparent)]
    Tls(#[from] annulet_net::tls::TlsConfigError),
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
    /// `id` differs from the id in the data directory.
    #[error(
        "id = {value:?}, but data_dir belongs to the node {stored:?}; leave the id out, or use that node's"
    )]
    IdOfDataDir {
        /// The setting's value.
        value: String,
        /// The id in the directory.
        stored: String,
    },
    /// `fsync` is set, and `data_dir` is not.
    #[error(
        "fsync = {value:?} has no effect without data_dir: nothing would be written to disk; add --data-dir DIR"
    )]
    FsyncWithoutDataDir {
        /// The setting's value.
        value: String,
    },
    /// `spill_max` is set, and `spill_dir` is not.
    #[error(
        "spill_max has no effect without spill_dir: no value would go to disk; add --spill-dir DIR"
    )]
    SpillMaxWithoutDir,
    /// `spill_dir` is set, and `spill_max` is missing or too small.
    #[error(
        "spill_dir needs spill_max, the disk space that this node may take: at least 32mb, as in --spill-max 20gb"
    )]
    SpillMaxTooSmall,
    /// The file with the cluster secret cannot be read, or the secret is too short.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The peer port is for other machines, and no cluster secret is set.
    #[error(
        "peer_listen = {listen:?} is not loopback, and other machines do not have this machine's default cluster secret; give all processes of the cluster the same secret_file (or ANNULET_SECRET)"
    )]
    NoSecret {
        /// The address of the peer port.
        listen: String,
    },
    /// The drain port could be reached by other machines, and `drain_allow_remote` is not set.
    #[error(
        "drain_listen = {listen:?} is not loopback, and this port has no TLS, nor a password unless the cluster has one; use 127.0.0.1 (\"annulet drain\" works from anywhere), or set drain_allow_remote = true on a network that you trust"
    )]
    RemoteDrainPort {
        /// The address of the drain port.
        listen: String,
    },
}

/// The addresses that are derived from the settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedAddresses {
    /// Name of the node.
    pub id: NodeId,
    /// Addresses to listen on.
    pub listen: ListenAddresses,
    /// Addresses that are told to others.
    pub announce: Addresses,
}

/// The addresses on which a node listens; `None` for a port that is off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenAddresses {
    /// The address of the client port.
    pub client: String,
    /// The address for cluster clients.
    pub cluster: Option<String>,
    /// The address for other nodes.
    pub peer: String,
    /// The address for telnet, to drain the node.
    pub drain: Option<String>,
    /// The address for monitoring, if that port is open.
    pub metrics: Option<String>,
    /// The address for Sentinel clients, if that port is open.
    pub sentinel: Option<String>,
}

impl Config {
    /// Works out the id and all addresses.
    ///
    /// # Errors
    /// The first setting that cannot be used.
    pub fn resolve(&self) -> Result<ResolvedAddresses, ConfigError> {
        if self.data_dir.is_none() && self.fsync != Self::default().fsync {
            return Err(ConfigError::FsyncWithoutDataDir { value: self.fsync.clone() });
        }
        match (&self.spill_dir, self.spill_max) {
            (None, 1..) => return Err(ConfigError::SpillMaxWithoutDir),
            (Some(_), ..SPILL_FILE_BYTES_MIN) => return Err(ConfigError::SpillMaxTooSmall),
            (None, 0) | (Some(_), _) => {}
        }
        let listen = self.listen()?;
        let announce = self.announce(&listen)?;
        let id = self.id.as_ref().unwrap_or(&announce.client);
        let id = NodeId::new(id).map_err(|reason| ConfigError::Id { value: id.clone(), reason })?;
        Ok(ResolvedAddresses { id, listen, announce })
    }

    fn listen(&self) -> Result<ListenAddresses, ConfigError> {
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
        let ports = ListenAddresses {
            client: self.listen.clone(),
            cluster: optional("cluster_listen", &self.cluster_listen, host, CLUSTER_PORT_OFFSET)?,
            peer: follow("peer_listen", &self.peer_listen, host, PEER_PORT_OFFSET)?,
            drain: optional("drain_listen", &self.drain_listen, "127.0.0.1", DRAIN_PORT_OFFSET)?,
            metrics: self.metrics_listen.clone().filter(|address| address != PORT_OFF),
            sentinel: self.sentinel_listen.clone().filter(|address| address != PORT_OFF),
        };
        let named = [
            ("listen", Some(&ports.client)),
            ("cluster_listen", ports.cluster.as_ref()),
            ("peer_listen", Some(&ports.peer)),
            ("drain_listen", ports.drain.as_ref()),
            ("metrics_listen", ports.metrics.as_ref()),
            ("sentinel_listen", ports.sentinel.as_ref()),
        ];
        let named: Vec<_> = named.into_iter().filter_map(|(key, it)| Some((key, it?))).collect();
        for (index, (key, address)) in named.iter().enumerate() {
            split(key, address)?;
            if let Some((other, _)) = named[..index].iter().find(|(_, other)| other == address) {
                return Err(ConfigError::SamePort { key, other, address: (*address).clone() });
            }
        }
        Ok(ports)
    }

    fn announce(&self, listen: &ListenAddresses) -> Result<Addresses, ConfigError> {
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
        let sentinel = listen.sentinel.as_ref().map(|address| {
            follow("sentinel_announce", &self.sentinel_announce, "sentinel_listen", address)
        });
        Ok(Addresses {
            client: format!("{host}:{port}"),
            cluster: cluster.transpose()?.unwrap_or_default(),
            peer: follow("peer_announce", &self.peer_announce, "peer_listen", &listen.peer)?,
            drain: listen.drain.clone().unwrap_or_default(),
            sentinel: sentinel.transpose()?.unwrap_or_default(),
        })
    }

    /// Returns whether no cluster secret is set, so that the node uses the default secret of its user.
    pub(crate) fn has_default_secret(&self) -> bool {
        self.secret.is_none() && self.secret_file.is_none()
    }

    /// Returns the cluster secret. The default secret is created if it is needed and missing.
    pub(crate) fn cluster_secret(&self) -> Result<Secret, SecretError> {
        match (&self.secret, &self.secret_file) {
            (Some(secret), _) => Ok(secret.clone()),
            (None, Some(path)) => Secret::from_file(path),
            (None, None) => default_file::load_or_create(),
        }
    }

    /// Explains why the NameNode refused this node's proof, and what to do if no secret is set.
    pub(crate) fn advise(&self, reason: String) -> String {
        match self.has_default_secret() {
            // Only a release without a default secret says this. It refuses the node before it has seen the node's protocol.
            _ if reason.contains("has no cluster secret") => {
                format!("it runs an earlier release: {}", annulet_cluster::message::UPGRADE_STEPS)
            }
            true => format!(
                "{reason}; this node has none set, so it uses ~/.annulet/secret, which differs for each user, container and machine"
            ),
            false => reason,
        }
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
