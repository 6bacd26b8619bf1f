//! The servers from which `import` copies: their addresses, and what they say about themselves. The target of `export` has such an address too.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use annulet_client::{CallError, Connection, Value};
use annulet_net::Stream;
use annulet_net::tls::{TlsContext, TlsOptions};
use annulet_net::url::RedisUrl;
use annulet_ring::printable;

use super::target::CONNECT_TIMEOUT;
use super::{info_field, info_fields};
use crate::error::{CliError, CliResult};
use crate::output::size;

/// How long a source may be silent. It pings its replicas every ten seconds.
pub(crate) const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);

/// The memory that the connections of an import take at a source, in bytes.
const CONNECTIONS_BYTES: u64 = 256 * 1024;
/// The least and the most memory that a new backlog leaves for the requests and replies of the source's clients, in bytes.
/// The least is enough to overwrite a value of 1 MB. The most applies if the source once had many more keys.
const HEADROOM_BYTES_MIN: u64 = 3 << 20;
const HEADROOM_BYTES_MAX: u64 = 64 << 20;

/// One server.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) address: String,
    /// The arguments of AUTH; empty without a password.
    credentials: Vec<Vec<u8>>,
    /// The slots of a primary of a cluster, as CLUSTER NODES lists them.
    slots: Option<String>,
    tls: TlsContext,
    /// `source` or `target`, as in the names of the options.
    role: &'static str,
}

/// The state of a source at one moment, which is never within a transaction.
pub(crate) struct SourceState {
    pub(crate) is_primary: bool,
    pub(crate) replication_id: String,
    /// The length of its replication stream in bytes.
    pub(crate) offset: u64,
    /// The number of keys by database, for the databases that have keys.
    pub(crate) counts: BTreeMap<u64, u64>,
    pub(crate) memory: SourceMemory,
    /// The size of the replication backlog that the first replica makes it allocate, in bytes; 0 if it has its backlog.
    missing_backlog_bytes: u64,
    /// Whether it has paused its clients, and waits for its replicas before it exits.
    pub(crate) is_shutting_down: bool,
}

/// The memory of a source, in bytes.
pub(crate) struct SourceMemory {
    /// What counts towards `maxmemory`.
    pub(crate) used_bytes: u64,
    /// Its `maxmemory`; 0 for no limit.
    limit_bytes: u64,
    /// An estimate for one large request: the peak minus the present use, or the largest recent request buffer if that is more.
    burst_bytes: u64,
}

impl SourceMemory {
    /// Reads a reply to INFO.
    pub(crate) fn of(info: &Value) -> Self {
        let total_bytes = info_number(info, "used_memory");
        Self {
            used_bytes: total_bytes.saturating_sub(info_number(info, "mem_not_counted_for_evict")),
            limit_bytes: info_number(info, "maxmemory"),
            burst_bytes: info_number(info, "used_memory_peak")
                .saturating_sub(total_bytes)
                .max(info_number(info, "client_recent_max_input_buffer")),
        }
    }

    /// Returns how much more the source can use before it evicts keys or refuses writes.
    pub(crate) fn room_bytes(&self) -> u64 {
        match self.limit_bytes {
            0 => u64::MAX,
            limit_bytes => limit_bytes.saturating_sub(self.used_bytes),
        }
    }
}

/// Returns a number of INFO, or 0 if the server does not report it.
fn info_number(info: &Value, name: &str) -> u64 {
    info_field(info, name).and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Returns the rest of a sentence about a server, with advice, if its reply to INFO is that of a Sentinel.
pub(crate) fn sentinel_advice(info: &Value) -> Option<String> {
    // Valkey has renamed the field.
    ["redis_mode", "server_mode"].iter().find(|it| info_field(info, it) == Some("sentinel"))?;
    let primaries = info_fields(info).filter_map(|(_, line)| {
        let part = |prefix| line.split(',').find_map(|part| part.strip_prefix(prefix));
        let [name, address] =
            [part("name=")?, part("address=")?].map(|it| printable(it.as_bytes()));
        Some(format!("; {name} is at {address}"))
    });
    Some(format!("is a Sentinel; give the address of the primary{}", String::from_iter(primaries)))
}

impl Source {
    /// Reads `redis://USER:PASSWORD@HOST:PORT`, or `rediss://` with TLS. `password` counts if the URL has none.
    pub(crate) fn parse(url: &str, password: Option<&str>, tls: TlsOptions) -> CliResult<Self> {
        Self::parse_as("source", url, password, tls)
    }

    /// Reads the URL of a server that errors call `role`.
    pub(crate) fn parse_as(
        role: &'static str,
        url: &str,
        password: Option<&str>,
        tls: TlsOptions,
    ) -> CliResult<Self> {
        // The URL is not repeated, since it may hold a password.
        let wrong = |reason: &str| CliError::Usage(format!("wrong URL: {reason}"));
        let RedisUrl { has_tls, user, password: own_password, address, database } =
            RedisUrl::parse(url).map_err(|error| wrong(&error.to_string()))?;
        let tls = match has_tls {
            true => TlsContext::client(tls).map_err(|it| CliError::Usage(it.to_string()))?,
            false if tls == TlsOptions::default() => TlsContext::default(),
            false => return Err(wrong(&format!("the --{role}-tls options need rediss://"))),
        };
        // The URL of an application often ends with /0. Taking that for --db 0 would leave the other databases behind unnoticed.
        if let Some(db) = database {
            return Err(wrong(&format!(
                "remove /{db} to copy all databases, and add --db {db} to copy only that one"
            )));
        }
        // As in redis-cli, a single word is the password, unless another one is given.
        let password = own_password.or(password.map(Vec::from)).unwrap_or_default();
        let credentials = [user, password].into_iter().filter(|word| !word.is_empty()).collect();
        Ok(Self { address, credentials, slots: None, tls, role })
    }

    /// Opens a connection and authenticates it.
    pub(crate) async fn connect(&self) -> Result<Stream, CallError> {
        let mut stream = self.tls.connect(&self.address, CONNECT_TIMEOUT).await?;
        if !self.credentials.is_empty() {
            let auth = [&[b"AUTH".to_vec()], &self.credentials[..]].concat();
            Connection::over(&mut stream).with_call_timeout(SOURCE_TIMEOUT).call(&auth).await?;
        }
        Ok(stream)
    }

    /// Returns this server, or all primaries with slots if it belongs to a cluster.
    pub(crate) async fn primaries(self) -> CliResult<Vec<Self>> {
        let mut connection = Connection::over(self.connect().await.map_err(|it| self.failed(&it))?);
        let info = connection.call(&["INFO"]).await.map_err(|error| self.failed(&error))?;
        if let Some(advice) = sentinel_advice(&info) {
            return Err(CliError::Failed(format!("the source {} {advice}", self.address)));
        }
        if info_field(&info, "cluster_enabled") != Some("1") {
            return Ok(vec![self]);
        }
        let nodes = connection.call(&["CLUSTER", "NODES"]).await.map_err(|it| self.failed(&it))?;
        let own_host = self.address.rsplit_once(':').unwrap_or_default().0;
        let mut primaries = Vec::new();
        for (address, _, slots) in cluster_nodes(&nodes).filter(|node| !node.2.is_empty()) {
            let address = node_address(address, own_host, self.tls.is_enabled());
            primaries.push(Self { address, slots: Some(slots), ..self.clone() });
        }
        if primaries.is_empty() {
            return Err(CliError::Failed(format!("the cluster of {} has no slots", self.address)));
        }
        Ok(primaries)
    }

    /// Fails if a primary of a cluster has other slots than at the start, or is moving some. The streams of two primaries have
    /// no common order, so a key that moves between them could be lost.
    pub(crate) async fn check_slots(&self, connection: &mut Connection) -> CliResult {
        let Some(slots) = &self.slots else { return Ok(()) };
        let nodes = connection.call(&["CLUSTER", "NODES"]).await.map_err(|it| self.failed(&it))?;
        let own = cluster_nodes(&nodes).find(|(_, flags, _)| flags.contains("myself"));
        if own.is_some_and(|own| own.2 == *slots && !slots.contains('[')) {
            return Ok(());
        }
        Err(CliError::Failed(format!(
            "the slots of {} have changed: the cluster must not reshard or fail over during an import",
            self.address
        )))
    }

    /// Fails if the source is a replica, which may lack writes of its primary.
    pub(crate) fn check_role(&self, state: &SourceState) -> CliResult {
        if state.is_primary {
            return Ok(());
        }
        Err(CliError::Failed(format!(
            "the source {} is a replica, and may lack writes; import from its primary",
            self.address
        )))
    }

    /// Fails if an import would bring the source to its `maxmemory`. This cannot be left to a later check, because a new
    /// backlog stays and grows for `repl-backlog-ttl` after the import has gone.
    pub(crate) fn check_room(&self, state: &SourceState) -> CliResult {
        // Redis holds two further copies while it overwrites a large value.
        let bursts_bytes = state.memory.burst_bytes.saturating_mul(2);
        let headroom_bytes = bursts_bytes.clamp(HEADROOM_BYTES_MIN, HEADROOM_BYTES_MAX);
        let needed_bytes = match state.missing_backlog_bytes {
            0 => CONNECTIONS_BYTES,
            // Redis also counts the headers of the backlog's blocks.
            bytes => CONNECTIONS_BYTES + bytes + bytes / 64 + headroom_bytes,
        };
        let room_bytes = state.memory.room_bytes();
        if needed_bytes <= room_bytes {
            return Ok(());
        }
        Err(CliError::Failed(format!(
            "the source {} needs {} for the import's connections, a replication backlog and the requests of its clients, and has {} left below its maxmemory. It could evict keys or refuse writes, so nothing was changed; \
             raise its maxmemory or lower its repl-backlog-size, or add --allow-source-evictions if it is a cache",
            self.address,
            size(needed_bytes),
            size(room_bytes)
        )))
    }

    pub(crate) fn failed(&self, error: &CallError) -> CliError {
        let role = self.role;
        let advice = match error {
            // A Sentinel rarely has the password of its primary.
            CallError::Server(_) if self.address.ends_with(":26379") => {
                "; 26379 is the port of a Sentinel, so give the address of the primary"
            }
            CallError::Server(error) if error.code == "NOAUTH" => {
                &format!("; set ANNULET_{}_PASSWORD", role.to_ascii_uppercase())
            }
            CallError::Io(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                &format!(" (see the --{role}-tls options)")
            }
            CallError::Io(error)
                if error.kind() == io::ErrorKind::ConnectionReset && !self.tls.is_enabled() =>
            {
                "; if it has TLS, use rediss://"
            }
            _ => "",
        };
        CliError::Failed(format!("cannot use the {role} {}: {error}{advice}", self.address))
    }
}

impl SourceState {
    /// Asks a source for its state.
    pub(crate) async fn of(connection: &mut Connection) -> Result<Self, CallError> {
        let info = connection.call(&["INFO"]).await?;
        let mut counts = BTreeMap::new();
        for (name, value) in info_fields(&info) {
            if let Some(db) = name.strip_prefix("db").and_then(|db| db.parse::<u64>().ok())
                && let Some(keys) = value.split(',').find_map(|part| part.strip_prefix("keys="))
            {
                counts.insert(db, keys.parse().map_err(io::Error::other)?);
            }
        }
        let field = |name| {
            info_field(&info, name).ok_or_else(|| io::Error::other(format!("INFO has no {name}")))
        };
        let offset = field("master_repl_offset")?.parse().map_err(io::Error::other)?;
        let has_backlog = info_number(&info, "repl_backlog_active") == 1;
        let backlog_bytes = info_number(&info, "repl_backlog_size").min(u64::MAX / 2);
        Ok(Self {
            is_primary: field("role")? == "master",
            replication_id: field("master_replid")?.to_owned(),
            offset,
            counts,
            memory: SourceMemory::of(&info),
            missing_backlog_bytes: if has_backlog { 0 } else { backlog_bytes },
            is_shutting_down: field("shutdown_in_milliseconds").is_ok(),
        })
    }
}

/// Returns the address, the flags and the slots of each line of CLUSTER NODES.
fn cluster_nodes(reply: &Value) -> impl Iterator<Item = (&str, &str, String)> {
    reply.as_str().unwrap_or_default().lines().filter_map(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        Some((*words.get(1)?, *words.get(2)?, words.get(8..)?.join(" ")))
    })
}

/// Returns `host:port` for an address of CLUSTER NODES, `IP:PORT@BUS[,HOSTNAME]`. Certificates are usually for the host name.
fn node_address(listed: &str, own_host: &str, has_tls: bool) -> String {
    let hostname = listed.split(',').nth(1).filter(|name| has_tls && !name.is_empty());
    let (ip, port) =
        listed.split('@').next().and_then(|it| it.rsplit_once(':')).unwrap_or_default();
    match hostname.unwrap_or(ip) {
        "" => format!("{own_host}:{port}"),
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_tls_the_nodes_of_a_cluster_are_reached_by_their_host_names() {
        assert_eq!(node_address("10.0.0.1:1@2,name", "own", true), "name:1");
        assert_eq!(node_address("10.0.0.1:1@2,name", "own", false), "10.0.0.1:1");
        assert_eq!(node_address("::1:1@2,,shard-id=a", "own", true), "[::1]:1");
        assert_eq!(node_address(":1@2", "own", true), "own:1");
    }

    #[test]
    fn urls_have_optional_users_passwords_and_ports() {
        for (url, password, expected) in [
            ("redis://host", None, "host:6379 "),
            ("redis://[::1]/", Some("p"), "[::1]:6379 p"),
            ("redis://p@host:1", None, "host:1 p"),
            ("redis://u@host:1", Some("p"), "host:1 u,p"),
            ("redis://:a%40b@host:1", Some("p"), "host:1 a@b"),
            ("valkey://u:a:@/b@host:1", None, "host:1 u,a:@/b"),
        ] {
            let source = Source::parse(url, password, TlsOptions::default()).unwrap();
            let credentials = String::from_utf8(source.credentials.join(&b',')).unwrap();
            assert_eq!(format!("{} {credentials}", source.address), expected);
        }
        for url in ["host:1", "https://host", "redis://host/2", "redis://"] {
            assert!(Source::parse(url, None, TlsOptions::default()).is_err(), "{url}");
        }
    }
}
