//! Keeps the topology up to date: by the NameNode's channel, and while that is closed by asking DataNodes.

mod poll;
mod subscription;

use std::collections::VecDeque;
use std::sync::Arc;

use annulet_net::leader;
use futures_util::future::join_all;

use crate::options::Options;
use crate::router::Router;
use crate::state::ClientState;
use crate::topology::Topology;
use crate::{CallError, Connection, Error, node};

pub(crate) use poll::poll_when_stale;
pub(crate) use subscription::listen;

/// The kind of server at an address.
enum DiscoveredServer {
    /// A NameNode, with its topology.
    NameNode(Topology),
    /// A DataNode, with its knowledge of the cluster and the NameNode that it names.
    DataNode { topology: Topology, is_client_port: bool, namenode: Option<NameNode> },
}

/// The address of a NameNode, or of several with commas.
#[derive(Debug, Clone)]
pub(crate) struct NameNode {
    address: String,
    /// The id of the NameNode's cluster, if a DataNode has named the address: from here it may lead to another machine.
    cluster_id: Option<String>,
}

impl NameNode {
    /// Creates an address that the user has given.
    fn at(address: String) -> Self {
        Self { address, cluster_id: None }
    }

    /// Whether the topology may be from this NameNode.
    fn is_of(&self, topology: &Topology) -> bool {
        self.cluster_id.as_ref().is_none_or(|id| id == topology.cluster_id())
    }
}

/// The addresses at which the client can ask about the cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct SeedAddresses {
    /// The known NameNodes.
    pub(crate) namenodes: Vec<NameNode>,
    /// DataNodes that were given by the user.
    pub(crate) datanodes: Vec<String>,
    /// DataNode addresses that are client ports.
    pub(crate) client_ports: Vec<String>,
}

/// Asks each address until one belongs to a cluster; the others are kept for later.
///
/// # Errors
/// [`Error::NoCluster`] with the reason for each address.
pub(crate) async fn find(
    shared: &Arc<ClientState>,
    addresses: Vec<String>,
) -> Result<SeedAddresses, Error> {
    let mut tried = Vec::new();
    let mut sources = SeedAddresses::default();
    let mut untried = VecDeque::from(addresses);
    let entries = |list: &str| leader::split(list).map(str::to_owned).collect::<Vec<_>>();
    while let Some(address) = untried.pop_front() {
        let found = match identify(&address, &shared.options).await {
            Ok(found) => found,
            Err(error) => {
                tried.push((address.clone(), error.to_string()));
                // It may be either kind, and it may return.
                sources.namenodes.push(NameNode::at(address.clone()));
                sources.datanodes.extend(entries(&address));
                continue;
            }
        };
        // A list is for NameNodes. Of DataNodes it has to be known which one has answered.
        if matches!(found, DiscoveredServer::DataNode { .. }) && address.contains(',') {
            entries(&address).into_iter().rev().for_each(|entry| untried.push_front(entry));
            continue;
        }
        let (DiscoveredServer::NameNode(topology) | DiscoveredServer::DataNode { topology, .. }) =
            &found;
        // The NameNode shows a port that is off as empty, CLUSTER SLOTS as port 0.
        if topology.members().iter().any(|it| it.cluster.is_empty() || it.cluster.ends_with(":0")) {
            let reason =
                "a node has cluster_listen = \"off\", and this client needs the cluster port";
            tried.push((address, reason.to_owned()));
            continue;
        }
        match found {
            DiscoveredServer::NameNode(topology) => {
                sources.namenodes.insert(0, NameNode::at(address));
                // DataNodes need not be asked while the subscription is being opened. If that fails, it resets the flag.
                shared.set_listening(true);
                accept(shared, Arc::new(topology));
            }
            DiscoveredServer::DataNode { topology, is_client_port, namenode } => {
                if is_client_port {
                    sources.client_ports.push(address.clone());
                }
                sources.datanodes.insert(0, address);
                match ask_namenode(namenode.as_ref(), &shared.options).await {
                    Some(topology) => accept(shared, Arc::new(topology)),
                    None => {
                        let others = untried.iter().flat_map(|list| entries(list)).collect();
                        sources.client_ports.extend(client_ports(others, &shared.options).await);
                        apply_node_report(shared, topology, 0, &sources.client_ports);
                    }
                }
                // The NameNode may be down for now.
                sources.namenodes.splice(0..0, namenode);
            }
        }
        for address in untried {
            sources.namenodes.push(NameNode::at(address.clone()));
            sources.datanodes.extend(entries(&address));
        }
        return Ok(sources);
    }
    Err(Error::NoCluster { tried })
}

/// Returns the addresses that answer as client ports. Without a NameNode the client learns of no others.
async fn client_ports(addresses: Vec<String>, options: &Options) -> Vec<String> {
    let servers = join_all(addresses.iter().map(|address| identify(address, options))).await;
    let client_ports = addresses.into_iter().zip(servers).filter(|(_, server)| {
        matches!(server, Ok(DiscoveredServer::DataNode { is_client_port: true, .. }))
    });
    client_ports.map(|(address, _)| address).collect()
}

/// Finds out which kind of server listens at an address.
async fn identify(address: &str, options: &Options) -> Result<DiscoveredServer, CallError> {
    let mut connection = connect_to_leader(address, options).await?;
    match connection.call(&["TOPOLOGY"]).await {
        Ok(document) => {
            let topology = document.as_bytes().and_then(Topology::from_json);
            Ok(DiscoveredServer::NameNode(topology.ok_or(crate::ReplyError::Malformed)?))
        }
        Err(CallError::Server(_)) => poll::identify_datanode(&mut connection).await,
        Err(error) => Err(error),
    }
}

/// Returns the topology of the NameNode that a DataNode has named, if that can be reached from here and is the right
/// one.
async fn ask_namenode(namenode: Option<&NameNode>, options: &Options) -> Option<Topology> {
    let namenode = namenode?;
    match identify(&namenode.address, options).await {
        Ok(DiscoveredServer::NameNode(topology)) => {
            Some(topology).filter(|topology| namenode.is_of(topology))
        }
        _ => None,
    }
}

/// Connects to the leader among the NameNodes at `addresses`, or to the DataNode there.
async fn connect_to_leader(addresses: &str, options: &Options) -> Result<Connection, CallError> {
    let stream = leader::connect(addresses, &options.tls, options.connect_timeout).await?;
    authenticate(Connection::over(stream), options).await
}

/// Connects to a DataNode, to ask about the cluster.
async fn connect(address: &str, options: &Options) -> Result<Connection, CallError> {
    authenticate(
        Connection::connect_with(address, &options.tls, options.connect_timeout).await?,
        options,
    )
    .await
}

async fn authenticate(connection: Connection, options: &Options) -> Result<Connection, CallError> {
    let mut connection = connection.with_call_timeout(options.connect_timeout);
    if let Some(secret) = &options.secret {
        match connection.prove(secret).await {
            Ok(()) => {}
            // DataNodes have no cluster secret: they do not know the request.
            Err(CallError::Server(error)) if error.is_unknown_command() => {}
            Err(error) => return Err(error),
        }
    }
    node::handshake(connection, options).await
}

/// Applies the NameNode's topology: first to the routes, then to the watchers.
fn accept(shared: &Arc<ClientState>, topology: Arc<Topology>) {
    shared.route(|router| router.apply(&topology));
    shared.update_topology(|_| Some(topology));
}

/// Applies what DataNodes report: to the routes as a hint, and to the topology only until a NameNode has answered.
/// The modes of the databases are applied whenever the NameNode's channel is closed.
fn apply_node_report(
    shared: &Arc<ClientState>,
    topology: Topology,
    asked_at: u64,
    client_ports: &[String],
) {
    shared.route(|router: &mut Router| router.apply_hints(&topology, asked_at, client_ports));
    shared.update_topology(|known| {
        let sharded_databases = topology.sharded_databases;
        let has_new_modes = sharded_databases != known.sharded_databases && !shared.is_listening();
        if known.generation() > 0 {
            return has_new_modes
                .then(|| Arc::new(Topology { sharded_databases, ..known.clone() }));
        }
        let is_new =
            has_new_modes || known.members != topology.members || known.slots != topology.slots;
        is_new.then(|| Arc::new(Topology { version: known.version() + 1, ..topology }))
    });
}
