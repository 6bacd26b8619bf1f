//! The planned switch of Sentinel clients to another master: in a drain, before a restart, and after the move of their database.
//!
//! Clients such as go-redis close their busy connections when they learn of a new master, and send the commands again. So only the
//! old master changes an assignment while it serves, and it takes these steps:
//!
//! 1. It stops the connections from the clients' addresses, and answers the commands that have started.
//! 2. It tells all Sentinel ports to hold their answers to these clients, and stores the new masters. Each port then answers with the
//!    new master, and sends `+switch-master`. So no port that has got the announcement names the old master after
//!    another port has named the new one.
//! 3. It closes the stopped connections. They never run a command again, because a client may learn of the switch at any later time.
//!
//! This runs on every node, because a master needs no Sentinel port of its own.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::settings::SENTINEL_CLIENTS;
use annulet_net::clock;
use annulet_resp::Error;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::assignments::{Assignments, ClientGroup, IncarnationTag};
use super::idle_clients::forget_idle_clients;
use super::masters::Masters;
use crate::node::Node;
use crate::peer::requests::{AnnounceSwitch, Peers};
use crate::reconfiguration::settings::{ChangeOutcome, ConfigChange, change_cluster};
use crate::state::clients::graceful_close::{ClientHold, CloseProgress};
use crate::tasks::drain::shutdown::{CONSUMER_GRACE, PIPELINE_GRACE, until_none};

/// How long the switch waits for commands that have started.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long clients get to read their last replies before the switch, and to act on the switch before their connections are closed.
const CLIENT_GRACE: Duration = Duration::from_millis(250);
/// How long the switch waits for the Sentinel ports to confirm an announcement, in milliseconds.
const ANNOUNCE_TIMEOUT_MS: u64 = 500;
/// The shortest time between two checks. A migration changes the topology very often.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The longest time between two checks. Whether a member is available is not part of the topology.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// The pause after a switch that the NameNode did not store. Each attempt disconnects the clients.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Switches the clients that have to leave this node and forgets those that do not use it, until the node stops.
pub(crate) async fn switch_clients(node: Arc<Node>) {
    tokio::select! {
        biased;
        () = node.lifecycle.stopped() => {}
        () = follow_topology(&node) => {}
        () = forget_idle_clients(&node) => {}
    }
}

async fn follow_topology(node: &Arc<Node>) {
    let mut changes = node.slots.state_changes();
    let has_clients = || node.topology.view().settings().get(SENTINEL_CLIENTS).is_some();
    while !has_clients() && changes.changed().await.is_ok() {}
    let mut masters = Masters::default();
    loop {
        let version = node.topology.view().version();
        masters = Masters::read(node, &masters);
        let addresses: BTreeSet<_> = leaving(node, &masters).map(|(it, _)| it.address).collect();
        if addresses.is_empty() {
            node.lifecycle.sentinel_switched_version.store(version, Relaxed);
        } else if node.network.has_namenode() {
            if let Err(error) = switch(node, &addresses).await {
                tracing::warn!(%error, "Sentinel clients could not be switched to other nodes; this node tries again");
                sleep(RETRY_INTERVAL).await;
            }
            continue;
        }
        sleep(CHECK_INTERVAL_MIN).await;
        let _ = timeout(CHECK_INTERVAL_MAX, changes.changed()).await;
    }
}

/// Returns the groups that have to leave this node, each with its next master.
fn leaving(node: &Node, masters: &Masters) -> impl Iterator<Item = (ClientGroup, IncarnationTag)> {
    let me = IncarnationTag::of(&node.topology.me());
    let own = masters.stored.iter().filter(move |(_, master)| *master == me);
    own.filter_map(move |(group, _)| Some((group, masters.successor(group, me)?)))
}

/// Takes the three steps for the clients at these addresses.
async fn switch(node: &Arc<Node>, addresses: &BTreeSet<IpAddr>) -> Result<(), Error> {
    let hold = ClientHold::new(&node.clients, addresses);
    // A Celery worker records a job that it has popped on a second connection. A restart has little time for that.
    if hold.stop_consumers() {
        let is_restarting = node.lifecycle.is_restarting.load(Relaxed);
        sleep(if is_restarting { CLIENT_GRACE } else { CONSUMER_GRACE }).await;
    }
    hold.stop_all();
    until_none(PIPELINE_GRACE, || hold.count_before(CloseProgress::Answered)).await;
    hold.interrupt_pipelines();
    until_none(COMMAND_TIMEOUT, || hold.count_before(CloseProgress::Finished)).await;
    sleep(CLIENT_GRACE).await;
    store_successors(node, addresses).await?;
    tracing::info!(addresses = addresses.len(), "switched Sentinel clients to other nodes");
    sleep(CLIENT_GRACE).await;
    Ok(())
}

/// Stores the next masters of the groups at these addresses that have to leave this node.
async fn store_successors(node: &Arc<Node>, addresses: &BTreeSet<IpAddr>) -> Result<(), Error> {
    loop {
        let masters = Masters::read(node, &Masters::default());
        let mut table = Assignments::clone(&masters.stored);
        for (group, successor) in leaving(node, &masters) {
            if addresses.contains(&group.address) {
                table.insert(group, successor);
            }
        }
        let change = ConfigChange::of_sentinel_clients(table.encode(), masters.stored_version);
        let announcement = AnnounceSwitch {
            addresses: addresses.iter().copied().collect(),
            base_version: masters.stored_version,
            is_stored: false,
        };
        // A port that does not answer in time must not keep the clients stopped.
        let _ = announce(node, announcement.clone()).await.await;
        if change_cluster(node, change).await? == ChangeOutcome::Applied {
            drop(announce(node, AnnounceSwitch { is_stored: true, ..announcement }).await);
            return Ok(());
        }
    }
}

/// Sends an announcement to all nodes with a Sentinel port. The result completes when they have answered, or after [`ANNOUNCE_TIMEOUT_MS`].
async fn announce(node: &Arc<Node>, announcement: AnnounceSwitch) -> oneshot::Receiver<()> {
    let (done, is_done) = oneshot::channel();
    let sender = Arc::clone(node);
    let send = async move |worker| {
        let view = sender.topology.view();
        let ports = view.members_in_service().filter(|it| !it.addresses.sentinel.is_empty());
        let deadline = clock::boot_millis() + ANNOUNCE_TIMEOUT_MS;
        Peers::new(&sender, &worker)
            .ask_members(&Vec::from_iter(ports), announcement, deadline)
            .await;
        let _ = done.send(());
    };
    node.workers.spawn(send).await;
    is_done
}
