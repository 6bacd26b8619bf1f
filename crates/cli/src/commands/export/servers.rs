//! Connects to both sides of an export, and checks that they suit it.

use annulet_client::{Connection, Value};
use annulet_commands::RdbDialect;
use annulet_net::tls::TlsOptions;

use super::libraries::ExportedLibraries;
use super::link::{ExportError, ExportResult, Link};
use crate::error::{CliError, CliResult};
use crate::output::count;
use crate::transfer::args::ExportArgs;
use crate::transfer::source::{Source, sentinel_advice};
use crate::transfer::target::{self, Target};
use crate::transfer::{info_field, info_fields};

const CLUSTER_ID: &str = "annulet_cluster_id";
const INCARNATION: &str = "annulet_incarnation";
/// The fields of INFO that change when a server may have lost keys or writes, and what a change means.
const STABLE_FIELDS: [(&str, &str); 5] = [
    ("run_id", "has restarted"),
    ("role", "has changed its role"),
    ("annulet_slot_reset_epoch_sum", "has lost the keys of a node"),
    ("annulet_write_loss_version", "may have lost writes in a failover"),
    ("annulet_sharding_version", "has sharded or unsharded a database"),
];
/// The further fields of INFO that must not change on the target, which has no tracker.
const STABLE_TARGET_FIELDS: [(&str, &str); 4] = [
    ("annulet_member_addresses", "has gained or lost a node"),
    ("cmdstat_flushall", "was flushed"),
    ("cmdstat_flushdb", "was flushed"),
    ("cmdstat_swapdb", "has swapped databases"),
];
/// The sections of INFO that are compared.
const INFO: [&str; 6] = ["INFO", "server", "replication", "stats", "commandstats", "annulet"];
/// How many connections are opened through a load balancer until two have reached the same node.
const CONNECTIONS_MAX: u32 = 100;
/// By how much the clocks of the two sides may differ, in seconds.
const CLOCK_SKEW_S_MAX: i64 = 2;

/// The two sides of an export, with the state that outlasts an attempt.
pub(super) struct Servers<'a> {
    pub(super) args: &'a ExportArgs,
    /// The number in the cluster and the number in the target of each exported database.
    pub(super) databases: Vec<(u8, u8)>,
    pub(super) libraries: ExportedLibraries,
    target: Source,
    /// Identifies the server to which the export has written.
    written_target: Option<InfoBaseline>,
    cluster_id: String,
    /// The client addresses of the cluster's nodes, in case `--node` fails.
    members: Vec<String>,
}

/// The reply of a server to INFO at the beginning of an attempt.
pub(super) struct InfoBaseline(Value);

/// Returns the client addresses of the nodes that a reply to INFO lists. Only annulet lists any.
fn member_addresses(info: &Value) -> Vec<String> {
    let members = info_field(info, "annulet_member_addresses").unwrap_or_default().split(',');
    members.filter_map(|member| Some(member.split_once('@')?.1.to_owned())).collect()
}

impl<'a> Servers<'a> {
    /// Checks the arguments and both sides. Changes nothing.
    pub(super) async fn check(args: &'a ExportArgs) -> CliResult<Self> {
        let tls = TlsOptions {
            ca_cert_file: args.target_tls_ca_cert_file.clone(),
            cert_file: args.target_tls_cert_file.clone(),
            key_file: args.target_tls_key_file.clone(),
            server_name: args.target_tls_server_name.clone(),
        };
        let target = Source::parse_as("target", &args.url, args.target_password.as_deref(), tls)?;
        let chosen = args.db.clone().unwrap_or_default();
        let databases =
            chosen.annulet_pairs().map_err(|it| CliError::Usage(format!("--db: {it}")))?;
        let info = Target::connect(&args.node, chosen).await?.checked_info().await?;
        let servers = Self {
            args,
            databases,
            libraries: ExportedLibraries::default(),
            target,
            written_target: None,
            cluster_id: info_field(&info, CLUSTER_ID).unwrap_or_default().to_owned(),
            members: member_addresses(&info),
        };
        let (mut link, _) = servers.connect_target().await?;
        servers.connect_target_nodes(&InfoBaseline::read(&mut link).await?).await?;
        if !args.flush {
            servers.check_empty(&mut link).await?;
        }
        Ok(servers)
    }

    /// Deletes the keys that an earlier attempt has written to the target. With `--flush`, the first attempt deletes any keys.
    ///
    /// Fails instead if the target has keys that may not be from this export: another server answers at its address, or it has been a replica.
    pub(super) async fn empty_target(&mut self, target: &mut Link) -> ExportResult {
        let now = InfoBaseline::read(target).await?;
        let has_own_keys = self.written_target.as_ref().is_some_and(|it| {
            now.server_id().is_some()
                && now.server_id() == it.server_id()
                && !now.was_replica_since(it)
        });
        if self.args.flush && !self.has_written() || has_own_keys {
            // Noted first, so that the next attempt goes on if a flush fails.
            self.written_target = Some(now);
            for (_, db) in &self.databases {
                if target.try_select(*db).await? {
                    target.call(&["FLUSHDB"]).await?;
                }
            }
        } else {
            self.check_empty(target).await?;
            self.written_target = Some(now);
        }
        Ok(())
    }

    /// Returns whether the export may have changed the target.
    pub(super) fn has_written(&self) -> bool {
        self.written_target.is_some()
    }

    async fn check_empty(&self, target: &mut Link) -> ExportResult {
        let mut used = Vec::new();
        for (_, db) in &self.databases {
            let keys = target.key_count(*db).await?;
            used.extend((keys > 0).then(|| format!("database {db} has {}", count(keys, "key"))));
        }
        if used.is_empty() {
            return Ok(());
        }
        let remedy = match self.has_written() {
            true => {
                "it has restarted, has been a replica, or is another server, so check that you may delete these keys"
            }
            false => "choose empty databases with --db, or add --flush to delete these keys first",
        };
        Err(ExportError::fatal(format!("at {}, {}; {remedy}", target.address, used.join(", "))))
    }

    /// Opens two connections to one node of the cluster. Tracking covers only the reads that go through the tracker's node.
    pub(super) async fn connect_cluster(&mut self) -> ExportResult<(Link, Link)> {
        let node = &self.args.node;
        let mut reasons = Vec::new();
        for address in [vec![node.address().to_owned()], self.members.clone()].concat() {
            let opened = async {
                let (first, info) = target::open(&address, node).await?;
                for _ in 0..CONNECTIONS_MAX {
                    let (second, other) = target::open(&address, node).await?;
                    if info_field(&other, INCARNATION) == info_field(&info, INCARNATION) {
                        return Ok((first, second, info));
                    }
                }
                Err("each connection reaches another node".to_owned())
            };
            match opened.await {
                Ok((first, second, info)) => match info_field(&info, CLUSTER_ID) {
                    Some(id) if id == self.cluster_id => {
                        self.members = member_addresses(&info);
                        return Ok((Link::new(&address, first), Link::new(&address, second)));
                    }
                    // Beginning again would replace the copy, which may be all that is left, by the keys of that cluster.
                    _ => reasons.push(format!("{address} belongs to another cluster now")),
                },
                Err(reason) => reasons.push(format!("cannot use {address}: {reason}")),
            }
        }
        Err(ExportError::Transient(reasons.swap_remove(0)))
    }

    /// Connects to the target, and returns the form of values that it takes.
    pub(super) async fn connect_target(&self) -> ExportResult<(Link, RdbDialect)> {
        let (link, info) = connect(&self.target).await?;
        let field = |name| info_field(&info, name).unwrap_or_default();
        let problem = |text: &str| format!("the target {} {text}", link.address);
        let version = Vec::from_iter(field("redis_version").split('.').flat_map(str::parse::<u32>));
        if field(CLUSTER_ID) == self.cluster_id {
            return Err(ExportError::fatal(problem("belongs to the cluster that is exported")));
        }
        if let Some(advice) = sentinel_advice(&info) {
            return Err(ExportError::fatal(problem(&advice)));
        }
        if version[..] < [7][..] {
            return Err(ExportError::fatal(problem("is too old; use Redis 7.0 or later")));
        }
        if field("cluster_enabled") == "1" {
            let text = "runs in cluster mode; use a single server, or the client port of annulet";
            return Err(ExportError::fatal(problem(text)));
        }
        if field("role") != "master" {
            return Err(ExportError::Transient(problem("is a replica; export to its primary")));
        }
        Ok((link, if version[..] < [7, 2][..] { RdbDialect::Redis7 } else { RdbDialect::Redis }))
    }

    /// Connects to each node of a target that is an annulet cluster, because a node counts only its own evictions.
    pub(super) async fn connect_target_nodes(
        &self,
        target: &InfoBaseline,
    ) -> ExportResult<Vec<(Link, InfoBaseline)>> {
        let mut nodes = Vec::new();
        for address in member_addresses(&target.0) {
            let mut node = self.target.clone();
            node.address = address;
            let (mut link, _) = connect(&node).await?;
            let baseline = InfoBaseline::read(&mut link).await?;
            nodes.push((link, baseline));
        }
        Ok(nodes)
    }
}

/// Connects to a server of the target, and returns its reply to INFO.
async fn connect(server: &Source) -> ExportResult<(Link, Value)> {
    let failed = |error| ExportError::Transient(server.failed(&error).to_string());
    let mut connection = Connection::over(server.connect().await.map_err(failed)?);
    let info = connection.call(&["INFO"]).await.map_err(failed)?;
    Ok((Link::new(&server.address, connection), info))
}

/// Fails if the clocks differ so much that keys would expire early or late in the target.
pub(super) async fn check_clocks(source: &mut Link, target: &mut Link) -> ExportResult {
    async fn seconds(link: &mut Link) -> ExportResult<i64> {
        let reply = link.call(&["TIME"]).await?;
        let seconds = reply.as_elements().and_then(|it| it.first()?.as_str()?.parse().ok());
        seconds.ok_or_else(|| link.unexpected(&"TIME", &reply))
    }
    let before = seconds(source).await?;
    let time = seconds(target).await?;
    let after = seconds(source).await?;
    match before.saturating_sub(time).max(time.saturating_sub(after)) {
        ..=CLOCK_SKEW_S_MAX => Ok(()),
        skew => Err(ExportError::fatal(format!(
            "the clocks of {} and {} differ by {skew} s, so keys would expire at the wrong time; correct them",
            source.address, target.address
        ))),
    }
}

impl InfoBaseline {
    pub(super) async fn read(link: &mut Link) -> ExportResult<Self> {
        link.call(&INFO).await.map(Self)
    }

    /// Returns the id of the server's cluster or process.
    fn server_id(&self) -> Option<&str> {
        info_field(&self.0, CLUSTER_ID).or(info_field(&self.0, "run_id"))
    }

    /// Returns whether the server was promoted from a replica after the `earlier` reply.
    fn was_replica_since(&self, earlier: &Self) -> bool {
        // Redis sets this id to zeros when it frees its replication backlog.
        let [now, earlier] = [self, earlier].map(|it| info_field(&it.0, "master_replid2"));
        now != earlier && now.is_some_and(|id| id.bytes().any(|digit| digit != b'0'))
    }

    /// Fails if the exported cluster may have lost keys or writes.
    pub(super) async fn check_source(&self, link: &mut Link) -> ExportResult {
        self.compare(&Self::read(link).await?, &STABLE_FIELDS, "the cluster")
    }

    /// Fails if a server of the target may have lost keys or writes.
    pub(super) async fn check_target(&self, link: &mut Link) -> ExportResult {
        let now = Self::read(link).await?;
        self.compare(&now, &[&STABLE_FIELDS[..], &STABLE_TARGET_FIELDS].concat(), "the target")?;
        if now.was_replica_since(self) {
            return Err(ExportError::Transient("the target has been a replica".to_owned()));
        }
        let mut evictions = info_fields(&now.0).filter(|field| field.0.ends_with("evicted_keys"));
        if evictions.any(|(name, keys)| keys != "0" && Some(keys) != info_field(&self.0, name)) {
            return Err(ExportError::fatal(format!(
                "the target {} has evicted keys; raise its maxmemory",
                link.address
            )));
        }
        Ok(())
    }

    fn compare(&self, now: &Self, fields: &[(&str, &str)], side: &str) -> ExportResult {
        match fields.iter().find(|it| info_field(&now.0, it.0) != info_field(&self.0, it.0)) {
            Some((_, meaning)) => Err(ExportError::Transient(format!("{side} {meaning}"))),
            None => Ok(()),
        }
    }
}
