//! `annulet dev`: a whole cluster in this process, for development. It uses the disk only if it has a data directory.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use annulet_cluster::message::Addresses;
use annulet_dashboard::Dashboard;
use annulet_datanode::{Config, DataNode, Workers};
use annulet_namenode::{Config as NameNodeConfig, MemoryStore, MetaStore, NameNode, RedbStore};
use annulet_net::settings::SettingsTable;
use annulet_net::tcp;
use futures_util::stream::{FuturesUnordered, StreamExt, TryStreamExt};

use super::datanode::{client_ports, unsynced_error};
use super::namenode::start_error;
use super::program;
use crate::args::{DevArgs, NODES_MAX};
use crate::config;
use crate::error::{CliError, CliResult, cannot_start};
use crate::output::announce;
use crate::signals::{HangupAction, StopSignals};

/// Distance of the peer port of a DataNode from its client port.
const PEER_PORT_OFFSET: u16 = 200;
/// Distance of the highest port of a DataNode (the drain port) from its client port.
const PORT_OFFSET_MAX: u16 = 300;
/// Distance of the dashboard's port from that of the NameNode.
const DASHBOARD_PORT_OFFSET: u16 = 100;

/// Settings of a DataNode that `annulet dev` chooses itself.
const FIXED_DATANODE_SETTINGS: &[&str] = &["id", "namenode"];
/// Settings of the NameNode that `annulet dev` chooses itself, or takes from those of the DataNodes.
const FIXED_NAMENODE_SETTINGS: &[&str] = &[
    "listen",
    "bootstrap-nodes",
    "data-dir",
    "etcd",
    "kubernetes-store",
    "tls-cert-file",
    "tls-auth-clients",
];

/// The DataNodes of `annulet dev`.
struct DevCluster {
    nodes: u16,
    /// The client port of the first node.
    port: u16,
    /// The settings as they were given. Their addresses are those of the first node, and each node has a folder in their directories.
    common: Config,
}

impl DevCluster {
    fn new(nodes: u16, common: Config) -> CliResult<Self> {
        let highest = u16::MAX - PORT_OFFSET_MAX - (nodes - 1);
        let port = common.listen.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let Some(port) = port.filter(|port| (2..=highest).contains(port)) else {
            return Err(CliError::Usage(format!(
                "cannot listen on {}: the other ports lie around this one (-1 to +300); choose a --port from 2 to {highest}",
                common.listen
            )));
        };
        let cluster = Self { nodes, port, common };
        // Checked first, so that a wrong setting leaves nothing on disk.
        cluster.node_settings(0).resolve().map_err(|error| CliError::Usage(error.to_string()))?;
        Ok(cluster)
    }

    fn namenode_address(&self) -> String {
        format!("127.0.0.1:{}", self.port - 1)
    }

    /// Returns the settings of the DataNode with this index, from 0 on.
    fn node_settings(&self, index: u16) -> Config {
        let common = &self.common;
        let number = index + 1;
        let for_node = |first: &Option<String>| first.as_deref().map(|it| shifted(it, index));
        let is_every_address =
            common.listen.parse().is_ok_and(|it: SocketAddr| it.ip().is_unspecified());
        // Nodes talk to each other on loopback, so clients on other machines need no cluster secret.
        let local_peer = common
            .peer_listen
            .is_none()
            .then(|| format!("127.0.0.1:{}", self.port + index + PEER_PORT_OFFSET));
        Config {
            listen: shifted(&common.listen, index),
            namenode: self.namenode_address(),
            shares_process: true,
            // An address may belong to another node after a restart.
            id: common.data_dir.as_ref().map(|_| format!("node-{number}")),
            data_dir: common.data_dir.as_ref().map(|it| node_directory(it, number)),
            spill_dir: common.spill_dir.as_ref().map(|it| node_directory(it, number)),
            cluster_listen: for_node(&common.cluster_listen),
            peer_listen: for_node(&common.peer_listen).or(local_peer.clone()),
            drain_listen: for_node(&common.drain_listen),
            metrics_listen: for_node(&common.metrics_listen),
            sentinel_listen: for_node(&common.sentinel_listen),
            announce: for_node(&common.announce)
                .or(is_every_address.then(|| "127.0.0.1".to_owned())),
            sentinel_announce: for_node(&common.sentinel_announce),
            cluster_announce: for_node(&common.cluster_announce),
            peer_announce: for_node(&common.peer_announce).or(local_peer),
            ..common.clone()
        }
    }

    /// Returns the `given` settings of the NameNode, completed by those that follow from the DataNodes.
    fn namenode_settings(&self, given: NameNodeConfig) -> NameNodeConfig {
        let common = &self.common;
        NameNodeConfig {
            listen: self.namenode_address(),
            dashboard_listen: given
                .dashboard_listen
                .clone()
                .or_else(|| dashboard_address(self.port - 1)),
            bootstrap_nodes: usize::from(self.nodes),
            etcd: None,
            kubernetes_store: None,
            secret: common.secret.clone(),
            secret_file: common.secret_file.clone().or(given.secret_file.clone()),
            has_client_password: common.requirepass.is_some() || common.aclfile.is_some(),
            tls_cert_file: common.tls_cert_file.clone(),
            tls_key_file: common.tls_key_file.clone(),
            tls_ca_cert_file: common.tls_ca_cert_file.clone(),
            tls_server_name: common.tls_server_name.clone(),
            tls_auth_clients: common.tls_auth_clients,
            tls_allow_plaintext: common.tls_allow_plaintext,
            ..given
        }
    }
}

pub(crate) async fn run(args: &DevArgs, log_level: Option<&str>) -> CliResult {
    let mut signals = StopSignals::listen(HangupAction::Terminate).map_err(cannot_start)?;
    let settings = config::load_datanode(&args.node, &args.other.settings(), true)?;
    settings.start_logging(log_level)?;
    let mut common = settings.config;
    let namenode = settings.namenode.unwrap_or_default();
    warn_if_set(&common, "DataNode", FIXED_DATANODE_SETTINGS);
    warn_if_set(&namenode, "NameNode", FIXED_NAMENODE_SETTINGS);
    if let (Some(port), Some((host, _))) = (args.sentinel_port, common.listen.rsplit_once(':')) {
        common.sentinel_listen = Some(format!("{host}:{port}"));
    }
    let cluster = DevCluster::new(args.nodes, common)?;
    let (mut namenode, nodes, dashboard_url) = start(&cluster, namenode).await?;
    let reason = tokio::select! {
        signal = signals.next() => signal.to_string(),
        () = shutdown_requested(&nodes) => "SHUTDOWN".to_owned(),
        ended = namenode.ended() => return ended.map_err(|error| CliError::Failed(format!("the NameNode stopped: {error}"))),
        error = announce_when_open(&cluster, &nodes, dashboard_url) => return Err(error),
    };
    let persistent = nodes.iter().filter(|node| node.is_persistent());
    // All clients first: one node may still need another for its last replies.
    for node in persistent.clone() {
        node.close_clients().await;
    }
    let mut outcome = Ok(());
    for node in persistent {
        outcome = outcome.and(node.close().await.map_err(unsynced_error));
    }
    tracing::info!("{reason}: stopped");
    outcome
}

/// Logs a warning for each of the settings with these names that does not have its default.
fn warn_if_set<C: SettingsTable>(config: &C, server: &str, names: &[&str]) {
    for setting in names.iter().filter_map(|name| C::setting(name)) {
        if (setting.get)(config) != (setting.get)(&C::default()) {
            let name = setting.name();
            tracing::warn!(
                "the {server}'s setting {name} is ignored: \"annulet dev\" chooses it itself"
            );
        }
    }
}

/// Waits until a client of any node sends SHUTDOWN.
async fn shutdown_requested(nodes: &[DataNode]) {
    FuturesUnordered::from_iter(nodes.iter().map(DataNode::shutdown_requested)).next().await;
}

/// Prints the addresses when all nodes are open. Returns only if one cannot start.
async fn announce_when_open(
    cluster: &DevCluster,
    nodes: &[DataNode],
    dashboard_url: Option<String>,
) -> CliError {
    // At once, since a node that cannot start may keep the others from opening.
    let openings = FuturesUnordered::from_iter(nodes.iter().map(DataNode::opened));
    if let Err(error) = openings.try_collect::<()>().await {
        return cannot_start(error);
    }
    if let Some(first) = nodes.first() {
        let mut text = banner(cluster, first.addresses(), &program());
        text.extend(dashboard_url.map(|url| format!("  dashboard   {url}\n")));
        announce(&text);
    }
    std::future::pending().await
}

/// Returns the default address of the dashboard, with any free port if the usual one is taken.
fn dashboard_address(namenode_port: u16) -> Option<String> {
    let ports = [namenode_port + DASHBOARD_PORT_OFFSET, 0];
    let listener = ports.iter().find_map(|port| tcp::listen(&format!("127.0.0.1:{port}")).ok())?;
    Some(listener.local_addr().ok()?.to_string())
}

/// Opens the NameNode's store: in memory, or in the folder `namenode` of the data directory.
fn open_store(cluster: &DevCluster) -> CliResult<Box<dyn MetaStore>> {
    let Some(directory) = &cluster.common.data_dir else {
        return Ok(Box::<MemoryStore>::default());
    };
    let further =
        (cluster.nodes + 1..=NODES_MAX).rfind(|&number| node_directory(directory, number).exists());
    if let Some(nodes) = further {
        return Err(CliError::Usage(format!(
            "{} has the data of {nodes} nodes; use --nodes {nodes}",
            directory.display()
        )));
    }
    Ok(Box::new(RedbStore::open(&directory.join("namenode")).map_err(cannot_start)?))
}

/// Returns the data directory of the node with this number, from 1 on.
fn node_directory(directory: &Path, number: u16) -> PathBuf {
    directory.join(format!("node-{number}"))
}

/// Starts the NameNode and the DataNodes. Also returns the URL of the dashboard, unless it is off.
async fn start(
    cluster: &DevCluster,
    namenode: NameNodeConfig,
) -> CliResult<(NameNode, Vec<DataNode>, Option<String>)> {
    let settings = cluster.namenode_settings(namenode);
    let dashboard = Dashboard::reserve(&settings).map_err(start_error)?;
    let running = NameNode::start(settings, open_store(cluster)?).await.map_err(cannot_start)?;
    let dashboard_url = dashboard.map(|it| it.serve(&running)).transpose().map_err(start_error)?;
    let workers = Workers::start(cluster.common.threads).map_err(cannot_start)?;
    let nodes = (0..cluster.nodes)
        .map(|index| DataNode::start(cluster.node_settings(index), Arc::clone(&workers)))
        .collect::<Result<_, _>>()
        .map_err(cannot_start)?;
    Ok((running, nodes, dashboard_url))
}

/// Returns `address` with its port raised by `distance`. Other text, such as "off", is left for the node to check.
fn shifted(address: &str, distance: u16) -> String {
    let raised = address.rsplit_once(':').and_then(|(host, port)| {
        Some(format!("{host}:{}", u32::from(port.parse::<u16>().ok()?) + u32::from(distance)))
    });
    raised.unwrap_or_else(|| address.to_owned())
}

/// Returns the start message. `addresses` are those of the first node.
fn banner(cluster: &DevCluster, addresses: &Addresses, annulet: &str) -> String {
    let common = &cluster.common;
    let namenode = cluster.namenode_address();
    let first = cluster.port;
    let last = first + cluster.nodes - 1;
    let ports = if first == last { first.to_string() } else { format!("{first} to {last}") };
    let another = last + 1;
    let flags = |names: &[&str]| -> String {
        let settings = names.iter().filter_map(|name| Config::setting(name));
        let changed = settings.filter(|it| (it.get)(common) != (it.get)(&Config::default()));
        changed.map(|it| format!(" --{} {}", it.name(), (it.get)(common))).collect()
    };
    let tls = flags(&["tls-ca-cert-file", "tls-cert-file", "tls-key-file", "tls-server-name"]);
    // A further node must protect its keys as these nodes do.
    let mut rules = flags(&["tls-auth-clients", "aclfile", "maxmemory", "fsync"]);
    let Config { maxmemory_policy: policy, unsharded_maxmemory_policy: unsharded, .. } = common;
    if common.has_single_policy {
        rules += &format!(" --maxmemory-policy {policy}");
    } else if !flags(&["maxmemory-policy", "unsharded-maxmemory-policy"]).is_empty() {
        rules += &format!(" --maxmemory-policy {policy} --unsharded-maxmemory-policy {unsharded}");
    }
    if let Some(directory) = &common.data_dir {
        rules += &format!(" --data-dir {}", directory.join(format!("added-{another}")).display());
    }
    let credentials = match (
        common.secret.is_some() || common.secret_file.is_some(),
        &common.requirepass,
    ) {
        (true, Some(_)) => {
            "              these commands need ANNULET_SECRET and ANNULET_DATANODE__REQUIREPASS\n"
        }
        (true, None) => "              these commands need the cluster secret in ANNULET_SECRET\n",
        (false, Some(_)) => {
            "              a new node needs the password in ANNULET_DATANODE__REQUIREPASS\n"
        }
        (false, None) => "",
    };
    let kept = common
        .data_dir
        .as_ref()
        .map_or("nothing is kept".to_owned(), |it| format!("the data stays in {}", it.display()));
    let drain = match addresses.drain.as_str() {
        "" => format!("{annulet} drain 127.0.0.1:{last} --namenode {namenode}{tls}"),
        address => format!("telnet {}    then k", shifted(address, last - first).replace(':', " ")),
    };
    format!(
        "annulet dev: NameNode on {namenode}, DataNodes on ports {ports}; Ctrl-C stops all, {kept}\n\n\
         {}\n\
         \x20 add a node  {annulet} datanode --listen 127.0.0.1:{another} --namenode {namenode}{tls}{rules}\n\
         \x20 drain one   {drain}\n\
         \x20 look at it  {annulet} status --namenode {namenode}{tls}    (also nodes, ring, watch)\n{credentials}",
        client_ports(addresses, common),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_banner_names_the_ports_that_were_chosen_and_what_they_suit() {
        let config = Config { listen: "127.0.0.1:8001".to_owned(), ..Config::default() };
        let addresses = config.resolve().expect("usable").announce;
        let cluster = DevCluster::new(3, config).expect("usable");
        let text = banner(&cluster, &addresses, "annulet");
        for part in [
            "DataNodes on ports 8001 to 8003",
            "client port     redis-cli -p 8001     for any Redis client",
            "annulet datanode --listen 127.0.0.1:8004 --namenode 127.0.0.1:8000\n",
            "telnet 127.0.0.1 8303 ",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn the_node_that_the_banner_suggests_keeps_its_keys_as_the_others_do() {
        let config = Config {
            data_dir: Some("d".into()),
            maxmemory_policy: "allkeys-lfu".into(),
            ..Config::default()
        };
        let addresses = config.resolve().expect("usable").announce;
        let cluster = DevCluster::new(1, config).expect("usable");
        let text = banner(&cluster, &addresses, "annulet");
        assert!(
            text.contains(" --maxmemory-policy allkeys-lfu --unsharded-maxmemory-policy noeviction --data-dir d/added-7002\n"),
            "{text}"
        );
    }

    #[test]
    fn an_address_from_the_environment_is_that_of_the_first_node() {
        assert_eq!(shifted("[::1]:7501", 2), "[::1]:7503");
        assert_eq!(shifted("off", 2), "off");
    }
}
