//! The settings of a NameNode. `config/namenode.toml` states every key with its default.

use std::path::PathBuf;

use annulet_cluster::coordinator::Options;
use annulet_net::secret::Secret;
use annulet_net::tcp;
use serde::{Deserialize, Serialize};

/// The settings of a NameNode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// `host:port` for nodes, watchers and administrators; port 0 takes any free one.
    pub listen: String,
    /// `host:port` for `GET /metrics`, `/healthz` and `/readyz`; none by default.
    pub metrics_listen: Option<String>,
    /// The directory of the store.
    pub data_dir: PathBuf,
    /// How long a new cluster waits after the first registration, in milliseconds, so that nodes that are started
    /// together share the slots from the beginning.
    pub formation_ms: u64,
    /// A new cluster waits no longer when this many nodes have registered; 0: it waits the whole time.
    pub formation_nodes: usize,
    /// How often members send heartbeats, in milliseconds (at most 500: a member is suspected after 1000 of silence).
    pub heartbeat_ms: u64,
    /// File with the cluster secret.
    pub secret_file: Option<PathBuf>,
    /// The cluster secret itself, instead of the file. Not a key of the settings file.
    #[serde(skip)]
    pub secret: Option<Secret>,
    /// The secret derived from the client password, which is used on loopback if there is no other. Not a key of the
    /// settings file.
    #[serde(skip)]
    pub password_secret: Option<Secret>,
    /// The largest number of connections: nodes, watchers and administrators together.
    pub connections_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        let Options { formation_ms, formation_nodes, heartbeat_ms } = Options::default();
        Self {
            listen: "127.0.0.1:7000".to_owned(),
            metrics_listen: None,
            data_dir: PathBuf::from("./annulet-data"),
            formation_ms,
            formation_nodes,
            heartbeat_ms,
            secret_file: None,
            secret: None,
            password_secret: None,
            connections_max: 10_000,
        }
    }
}

/// With slower heartbeats, members would be suspected.
const HEARTBEAT_MS_MAX: u64 = 500;

impl Config {
    /// Checks the settings before a start.
    ///
    /// # Errors
    /// The first invalid setting, and what to do.
    pub fn check(&self) -> Result<(), String> {
        match self.fault() {
            Some(fault) => Err(fault),
            None => self.cluster_secret().map(drop),
        }
    }

    /// Returns the first invalid setting, with what to do.
    pub(crate) fn fault(&self) -> Option<String> {
        if !(1..=HEARTBEAT_MS_MAX).contains(&self.heartbeat_ms) {
            return Some(format!(
                "heartbeat_ms = {} is out of range; choose 1 to {HEARTBEAT_MS_MAX}",
                self.heartbeat_ms
            ));
        }
        if self.connections_max == 0 {
            return Some(
                "connections_max = 0 would refuse every connection; choose at least 1".to_owned(),
            );
        }
        None
    }

    /// Returns the cluster secret, if there is one.
    ///
    /// # Errors
    /// When the secret cannot be read, or other machines could reach the port without one. The text says what to do.
    pub(crate) fn cluster_secret(&self) -> Result<Option<Secret>, String> {
        let secret = match (&self.secret, &self.secret_file) {
            (Some(secret), _) => Some(secret.clone()),
            (None, Some(path)) => Some(Secret::from_file(path).map_err(|error| error.to_string())?),
            (None, None) => None,
        };
        if secret.is_none() && !tcp::is_loopback(&self.listen).map_err(|error| error.to_string())? {
            return Err(format!(
                "listen = {:?} is not loopback and there is no cluster secret: any machine that reaches it could drain nodes and take slots; give all processes of the cluster the same secret_file (or ANNULET_SECRET)",
                self.listen
            ));
        }
        Ok(secret.or_else(|| self.password_secret.clone()))
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            formation_ms: self.formation_ms,
            formation_nodes: self.formation_nodes,
            heartbeat_ms: self.heartbeat_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_strangers_can_reach_needs_a_secret() {
        let config = |listen: &str, secret: Option<&str>| Config {
            listen: listen.to_owned(),
            secret: secret.map(|text| Secret::new(text).expect("long enough")),
            ..Config::default()
        };
        for listen in ["127.0.0.1:7000", "[::1]:7000", "localhost:7000"] {
            assert_eq!(config(listen, None).cluster_secret(), Ok(None), "{listen}");
        }
        for listen in ["0.0.0.0:7000", "[::]:7000", "192.0.2.1:7000"] {
            let told = config(listen, None).cluster_secret().expect_err("refused");
            assert!(told.contains(listen) && told.contains("secret_file"), "{told}");
            assert!(config(listen, Some("0123456789abcdef")).cluster_secret().is_ok());
        }
        let password = Some(Secret::from_password("open"));
        let inner = Config { password_secret: password.clone(), ..config("[::1]:7000", None) };
        assert_eq!(inner.cluster_secret(), Ok(password.clone()));
        let outer = Config { password_secret: password, ..config("[::]:7000", None) };
        assert!(outer.cluster_secret().is_err(), "a password is too weak there");
        let missing = Config { secret_file: Some("/nowhere/secret".into()), ..Config::default() };
        assert!(missing.cluster_secret().expect_err("no file").contains("/nowhere/secret"));
    }
}
