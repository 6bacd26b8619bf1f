//! Requests the owners of slots and the modes of databases from DataNodes: at first, and while the NameNode's channel is closed.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use annulet_ring::{SLOT_COUNT, ShardedDatabases, Slot, SlotRange};

use super::{DiscoveredServer, NameNode, SeedAddresses, apply_node_report, connect};
use crate::state::ClientState;
use crate::topology::{Member, MemberState, Ownership, Topology};
use crate::{CallError, Connection, ReplyError, Value};

/// How often the owners are requested without a special reason.
const INTERVAL: Duration = Duration::from_secs(5);
/// The least time between two requests, however many reasons there are.
const PAUSE: Duration = Duration::from_millis(20);

/// Requests the owners whenever there is a reason, while the NameNode's channel is closed.
pub(crate) async fn poll_when_stale(shared: Arc<ClientState>, sources: SeedAddresses) {
    let mut connection = None;
    loop {
        let _ = tokio::time::timeout(INTERVAL, shared.stale.notified()).await;
        if shared.is_listening() {
            continue;
        }
        let asked_at = shared.route(|router| router.hints());
        let asked = match connection.take() {
            Some(open) => ask(&shared, open).await,
            None => None,
        };
        let asked = match asked {
            Some(asked) => Some(asked),
            None => poll_any(&shared, &sources).await,
        };
        if let Some((open, topology)) = asked {
            apply_node_report(&shared, topology, asked_at, &sources.client_ports);
            connection = Some(open);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks one node after another until one answers.
async fn poll_any(
    shared: &Arc<ClientState>,
    sources: &SeedAddresses,
) -> Option<(Connection, Topology)> {
    let known = shared.route(|router| router.addresses());
    for address in known.iter().chain(&sources.datanodes) {
        match connect(address, &shared.options).await {
            Ok(connection) => match ask(shared, connection).await {
                Some(asked) => return Some(asked),
                None => tracing::debug!(%address, "it does not know the owners"),
            },
            Err(error) => tracing::debug!(%address, %error, "cannot fetch the slot owners"),
        }
    }
    None
}

async fn ask(shared: &ClientState, mut connection: Connection) -> Option<(Connection, Topology)> {
    let reply = connection.call(&["CLUSTER", "SLOTS"]).await.ok()?;
    let mut topology = read_slots(&reply)?;
    let modes = match connection.call(&["INFO", "server"]).await {
        Ok(info) => read_modes(&info),
        // A user who may not run INFO keeps the modes that the NameNode has reported.
        Err(CallError::Server(_)) => None,
        Err(_) => return None,
    };
    topology.sharded_databases =
        modes.unwrap_or_else(|| shared.topology.borrow().sharded_databases);
    // A node that has not joined a cluster cannot help.
    (!topology.members.is_empty()).then_some((connection, topology))
}

/// Parses what a DataNode reports about itself and the cluster.
pub(super) async fn identify_datanode(
    connection: &mut Connection,
) -> Result<DiscoveredServer, CallError> {
    let reply = connection.call(&["CLUSTER", "SLOTS"]).await.map_err(|error| match error {
        CallError::Server(error) if error.is_unknown_command() => {
            io::Error::other("this is neither a client port nor a cluster port of annulet").into()
        }
        error => error,
    })?;
    let topology = read_slots(&reply).filter(|topology| !topology.members.is_empty());
    let mut topology = topology.ok_or(ReplyError::Malformed)?;
    let info = connection.call(&["INFO"]).await?;
    topology.sharded_databases = read_modes(&info).unwrap_or_default();
    let field = |name| info_field(&info, name).map(str::to_owned);
    let is_client_port = field("redis_mode").is_none_or(|mode| mode == "standalone");
    let namenode = field("annulet_namenode").zip(field("annulet_cluster_id"));
    let namenode = namenode.map(|(address, id)| NameNode { address, cluster_id: Some(id) });
    Ok(DiscoveredServer::DataNode { topology, is_client_port, namenode })
}

/// Returns the sharded databases that a reply to INFO names.
fn read_modes(info: &Value) -> Option<ShardedDatabases> {
    info_field(info, "annulet_sharded_databases")?.parse().ok()
}

fn info_field<'a>(info: &'a Value, name: &str) -> Option<&'a str> {
    info.as_str()?.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(':'))
}

/// Parses the reply to CLUSTER SLOTS; `None` when it is not valid.
pub(super) fn read_slots(reply: &Value) -> Option<Topology> {
    let mut topology = Topology::unknown();
    let mut members: Vec<Member> = Vec::new();
    let mut index_of: HashMap<String, u16> = HashMap::new();
    for range in reply.as_elements()? {
        let [first, last, owner, ..] = range.as_elements()? else { return None };
        let [host, port, id, ..] = owner.as_elements()? else { return None };
        let slot = |value: &Value| Slot::new(u16::try_from(value.as_integer()?).ok()?);
        let range = SlotRange { start: slot(first)?, end: slot(last)? };
        let port = u16::try_from(port.as_integer()?).ok()?;
        let host = host.as_str()?;
        let id = id.as_str()?.to_owned();
        let owner = *index_of.entry(id.clone()).or_insert_with(|| {
            members.push(Member {
                id,
                incarnation: String::new(),
                client: String::new(),
                cluster: address(host, port),
                is_out_of_service: false,
                state: MemberState::Unknown,
                weight: 0,
            });
            u16::try_from(members.len() - 1).unwrap_or(u16::MAX)
        });
        for slot in range.slots() {
            topology.slots[slot.index()] = Ownership { epoch: 0, owner: Some(owner) };
        }
    }
    debug_assert_eq!(topology.slots.len(), SLOT_COUNT);
    topology.members = members.into();
    Some(topology)
}

/// Returns "host:port"; an IPv6 address gets brackets.
fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
