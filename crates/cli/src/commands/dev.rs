//! `annulet dev`: a whole cluster in this process, for development. It uses the disk only with `--data-dir`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::Poll;

use annulet_cluster::message::Addresses;
use annulet_dashboard::Dashboard;
use annulet_datanode::{Config, DataNode, Workers};
use annulet_namenode::{MemoryStore, MetaStore, NameNode, RedbStore};
use annulet_net::tcp;
use annulet_ring::ShardedDatabases;

use super::datanode::{client_ports, unsynced_error};
use super::namenode::start_error;
use super::program;
use crate::args::{DevArgs, NODES_MAX};
use crate::config;
use crate::error::{CliError, CliResult};
use crate::output::announce;
use crate::secret;
use crate::signals::{HangupAction, StopSignals};

/// Distance of the highest port of a DataNode (the drain port) from its client port.
const PORT_OFFSET_MAX: u16 = 300;
/// Distance of the dashboard's port from that of the NameNode.
const DASHBOARD_PORT_OFFSET: u16 = 100;

/// Variables for settings that follow from the flags of `annulet dev`, or mean nothing to it.
const IGNORED_VARIABLES: &[&str] = &[
    "ANNULET_DATANODE__ID",
    "ANNULET_DATANODE__DATA_DIR",
    "ANNULET_DATANODE__LISTEN",
    "ANNULET_DATANODE__NAMENODE",
    "ANNULET_DATANODE__THREADS",
    "ANNULET_DATANODE__ANNOUNCE",
    "ANNULET_DATANODE__CLUSTER_ANNOUNCE",
    "ANNULET_DATANODE__PEER_ANNOUNCE",
    "ANNULET_DATANODE__SENTINEL_ANNOUNCE",
    "ANNULET_NAMENODE__LISTEN",
    "ANNULET_NAMENODE__BOOTSTRAP_NODES",
    "ANNULET_NAMENODE__DATA_DIR",
    "ANNULET_NAMENODE__TLS_CERT_FILE",
    "ANNULET_NAMENODE__TLS_AUTH_CLIENTS",
];

pub(crate) async fn run(args: &DevArgs) -> CliResult {
    if args.port.checked_add(args.nodes - 1 + PORT_OFFSET_MAX).is_none() {
        let highest = u16::MAX - PORT_OFFSET_MAX - (args.nodes - 1);
        return Err(CliError::Usage(format!(
            "--port {}: the other ports lie above it (+100 to +300); {highest} is the highest for {} nodes",
            args.port, args.nodes
        )));
    }
    let mut signals =
        StopSignals::listen(HangupAction::Terminate).map_err(|error| cannot_start(&error))?;
    let flags = [
        ("spill_dir", args.spill_dir.clone()),
        ("spill_max", args.spill_max.clone()),
        ("sentinel_listen", args.sentinel_port.map(|port| format!("127.0.0.1:{port}"))),
        ("tls_auth_clients", args.tls_auth_clients.clone()),
    ];
    let common: Config =
        config::load("DATANODE", None, &[&flags[..], &args.tls.settings()].concat())?;
    let (mut namenode, nodes, dashboard_url) = start(args, &common).await?;
    let reason = tokio::select! {
        signal = signals.next() => signal.to_string(),
        () = shutdown_requested(&nodes) => "SHUTDOWN".to_owned(),
        ended = namenode.ended() => return ended.map_err(|error| CliError::Failed(format!("the NameNode stopped: {error}"))),
        error = announce_when_open(args, &common, &nodes, dashboard_url) => return Err(error),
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

/// Waits until a client of any node sends SHUTDOWN.
async fn shutdown_requested(nodes: &[DataNode]) {
    let mut requests: Vec<_> =
        nodes.iter().map(|node| Box::pin(node.shutdown_requested())).collect();
    std::future::poll_fn(|context| {
        match requests.iter_mut().any(|it| it.as_mut().poll(context).is_ready()) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
}

/// Prints the addresses when all nodes are open. Returns only if one cannot start.
async fn announce_when_open(
    args: &DevArgs,
    common: &Config,
    nodes: &[DataNode],
    dashboard_url: Option<String>,
) -> CliError {
    // At once, since a node that cannot start may keep the others from opening.
    let mut openings: Vec<_> = nodes.iter().map(|node| Box::pin(node.opened())).collect();
    let failure = std::future::poll_fn(|context| {
        let mut failure = None;
        openings.retain_mut(|it| {
            it.as_mut()
                .poll(context)
                .map(|outcome| failure = failure.take().or(outcome.err()))
                .is_pending()
        });
        if failure.is_some() || openings.is_empty() { Poll::Ready(failure) } else { Poll::Pending }
    });
    if let Some(error) = failure.await {
        return cannot_start(&error);
    }
    if let Some(first) = nodes.first() {
        let mut text = banner(
            args,
            common,
            first.addresses(),
            first.sharded_databases(),
            &namenode_address(args),
            &program(),
        );
        text.extend(dashboard_url.map(|url| format!("  dashboard   {url}\n")));
        announce(&text);
    }
    std::future::pending().await
}

fn namenode_address(args: &DevArgs) -> String {
    format!("127.0.0.1:{}", args.port - 1)
}

/// Returns the default address of the dashboard, with any free port if the usual one is taken.
fn dashboard_address(args: &DevArgs) -> Option<String> {
    let ports = [args.port - 1 + DASHBOARD_PORT_OFFSET, 0];
    let listener = ports.iter().find_map(|port| tcp::listen(&format!("127.0.0.1:{port}")).ok())?;
    Some(listener.local_addr().ok()?.to_string())
}

/// Opens the NameNode's store: in memory, or in the folder `namenode` of the data directory.
fn open_store(args: &DevArgs) -> CliResult<Box<dyn MetaStore>> {
    let Some(directory) = &args.data_dir else { return Ok(Box::<MemoryStore>::default()) };
    let further =
        (args.nodes + 1..=NODES_MAX).rfind(|&number| node_directory(directory, number).exists());
    if let Some(nodes) = further {
        return Err(CliError::Usage(format!(
            "{} has the data of {nodes} nodes; use --nodes {nodes}",
            directory.display()
        )));
    }
    Ok(Box::new(
        RedbStore::open(&directory.join("namenode")).map_err(|error| cannot_start(&error))?,
    ))
}

/// Returns the data directory of the node with this number, from 1 on.
fn node_directory(directory: &Path, number: u16) -> PathBuf {
    directory.join(format!("node-{number}"))
}

/// Starts the NameNode and the DataNodes, which have the settings `common`. Also returns the URL of the dashboard, unless it is off.
async fn start(
    args: &DevArgs,
    common: &Config,
) -> CliResult<(NameNode, Vec<DataNode>, Option<String>)> {
    let namenode = namenode_address(args);
    let secret = secret::load(None)?;
    let defaults: annulet_namenode::Config = config::load("NAMENODE", None, &[])?;
    let settings = annulet_namenode::Config {
        replicas: args.replicas.map_or(defaults.replicas, usize::from),
        replication: args.replication.map_or(defaults.replication.clone(), |mode| mode.to_string()),
        sharded_databases: args
            .sharded_databases
            .map_or(defaults.sharded_databases.clone(), String::from),
        listen: namenode.clone(),
        dashboard_listen: defaults.dashboard_listen.clone().or_else(|| dashboard_address(args)),
        // The dashboard shows key names, which the password of clients protects.
        dashboard_password: defaults.dashboard_password.clone().or_else(secret::password),
        bootstrap_nodes: usize::from(args.nodes),
        secret: secret.clone(),
        password_secret: secret::from_password(),
        tls_cert_file: common.tls_cert_file.clone(),
        tls_key_file: common.tls_key_file.clone(),
        tls_ca_cert_file: common.tls_ca_cert_file.clone(),
        tls_server_name: common.tls_server_name.clone(),
        tls_auth_clients: common.tls_auth_clients,
        tls_allow_plaintext: common.tls_allow_plaintext,
        ..defaults
    };
    for name in IGNORED_VARIABLES.iter().filter(|name| std::env::var_os(name).is_some()) {
        tracing::warn!("{name} is ignored: \"annulet dev\" chooses this setting itself");
    }
    let dashboard = Dashboard::reserve(&settings).map_err(start_error)?;
    let running =
        NameNode::start(settings, open_store(args)?).await.map_err(|error| cannot_start(&error))?;
    let dashboard_url = dashboard.map(|it| it.serve(&running)).transpose().map_err(start_error)?;
    let workers = Workers::start(args.threads).map_err(|error| cannot_start(&error))?;
    let mut nodes = Vec::new();
    for port in args.port..args.port + args.nodes {
        let number = port - args.port + 1;
        let for_node =
            |first: &Option<String>| first.as_deref().map(|it| shifted(it, port - args.port));
        let settings = Config {
            listen: format!("127.0.0.1:{port}"),
            namenode: namenode.clone(),
            threads: args.threads,
            secret: secret.clone(),
            shares_process: true,
            // Settings that differ for each node.
            // An address may belong to another node after a restart.
            id: args.data_dir.as_ref().map(|_| format!("node-{number}")),
            data_dir: args.data_dir.as_ref().map(|it| node_directory(it, number)),
            fsync: args.fsync.clone().unwrap_or_else(|| common.fsync.clone()),
            spill_dir: common.spill_dir.as_ref().map(|it| node_directory(it, number)),
            cluster_listen: for_node(&common.cluster_listen),
            peer_listen: for_node(&common.peer_listen),
            drain_listen: for_node(&common.drain_listen),
            metrics_listen: for_node(&common.metrics_listen),
            sentinel_listen: for_node(&common.sentinel_listen),
            announce: None,
            sentinel_announce: None,
            cluster_announce: None,
            peer_announce: None,
            ..common.clone()
        };
        nodes.push(
            DataNode::start(settings, Arc::clone(&workers))
                .map_err(|error| cannot_start(&error))?,
        );
    }
    Ok((running, nodes, dashboard_url))
}

fn cannot_start(error: &dyn std::fmt::Display) -> CliError {
    CliError::Failed(format!("cannot start: {error}"))
}

/// Returns `address` with its port raised by `distance`. Other text, such as "off", is left for the node to check.
fn shifted(address: &str, distance: u16) -> String {
    let raised = address.rsplit_once(':').and_then(|(host, port)| {
        Some(format!("{host}:{}", u32::from(port.parse::<u16>().ok()?) + u32::from(distance)))
    });
    raised.unwrap_or_else(|| address.to_owned())
}

/// Returns the start message. `addresses` are those of the first node.
fn banner(
    args: &DevArgs,
    common: &Config,
    addresses: &Addresses,
    sharded: ShardedDatabases,
    namenode: &str,
    annulet: &str,
) -> String {
    let first = args.port;
    let last = args.port + args.nodes - 1;
    let ports = if first == last { first.to_string() } else { format!("{first} to {last}") };
    let another = last + 1;
    let tls = args.tls.command_line();
    let auth = args
        .tls_auth_clients
        .as_ref()
        .map_or_else(String::new, |it| format!(" --tls-auth-clients {it}"));
    let kept = args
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
         \x20 add a node  {annulet} datanode --listen 127.0.0.1:{another} --namenode {namenode}{tls}{auth}\n\
         \x20 drain one   {drain}\n\
         \x20 look at it  {annulet} status --namenode {namenode}{tls}    (also nodes, ring, watch)\n",
        client_ports(addresses, sharded, common),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_banner_names_the_ports_that_were_chosen_and_what_they_suit() {
        let config = Config { listen: "127.0.0.1:8001".to_owned(), ..Config::default() };
        let addresses = config.resolve().expect("usable").announce;
        let args = DevArgs {
            nodes: 3,
            port: 8001,
            threads: 0,
            replicas: None,
            replication: None,
            sharded_databases: None,
            data_dir: None,
            fsync: None,
            spill_dir: None,
            spill_max: None,
            sentinel_port: None,
            tls: Default::default(),
            tls_auth_clients: None,
        };
        let text = banner(
            &args,
            &config,
            &addresses,
            ShardedDatabases::default(),
            "127.0.0.1:8000",
            "annulet",
        );
        for part in [
            "DataNodes on ports 8001 to 8003",
            "database 0      redis-cli -p 8001        sharded: for caches",
            "database 1      redis-cli -p 8001 -n 1   unsharded: for job queues",
            "annulet datanode --listen 127.0.0.1:8004 --namenode 127.0.0.1:8000\n",
            "telnet 127.0.0.1 8303 ",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn an_address_from_the_environment_is_that_of_the_first_node() {
        assert_eq!(shifted("[::1]:7501", 2), "[::1]:7503");
        assert_eq!(shifted("off", 2), "off");
    }
}
