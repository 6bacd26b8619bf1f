//! The end of a drain: the node closes its clients, leaves the cluster, and stops.
//!
//! The NameNode keeps a node without slots as a member until its clients are closed. So the node knows the topology,
//! and has its links, for as long as it owes a reply.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulet_cluster::settings::SENTINEL_CLIENTS;
use annulet_net::clock;
use tokio::sync::watch;
use tracing::Instrument as _;

use crate::node::Node;
use crate::state::lifecycle::{ClientPortState, DrainState};

/// How long a node without slots waits for active clients, and later for other nodes, to close their connections.
const GRACE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long clients may take to read their last replies, if `drain_timeout_s` is shorter.
const CLOSE_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// How long a node with a closed log waits for the last answers to reach other nodes. Its keys are unavailable meanwhile.
const LINK_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long other connections stay open after those with blocking commands were closed.
pub(crate) const CONSUMER_GRACE: Duration = Duration::from_secs(1);
/// How long a connection may take to reach the end of a pipeline before it is closed in the middle of one.
pub(crate) const PIPELINE_GRACE: Duration = Duration::from_secs(1);
/// How long a node without slots waits until its Sentinel clients have new masters.
const SENTINEL_SWITCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the conditions of a shutdown are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A client that has sent a request within this time may be about to send the next one, in microseconds.
const ACTIVE_WITHIN_MICROS: u64 = 300_000;

/// Returns whether the NameNode has to keep the node as a member even without slots.
pub(crate) fn serves_clients(node: &Node) -> bool {
    // A node that believes its drain refused would never close its clients.
    let is_refused = matches!(*node.lifecycle.drain.borrow(), DrainState::Refused(_));
    !is_refused && *node.lifecycle.client_ports.borrow() != ClientPortState::Closed
}

/// Stops the node after a drain, and then sets `ended`.
pub(crate) async fn run(node: Arc<Node>, ended: watch::Sender<bool>) {
    node.lifecycle.until_stopped(leave(&node)).await;
    node.migration.sockets.retain(|_| false);
    node.lifecycle.halt(&node.clients);
    until_none(GRACE_TIMEOUT, || node.clients.count()).await;
    ended.send_replace(true);
}

/// Follows drains, each in a tracing span of its own, until one ends with the node leaving the cluster.
async fn leave(node: &Node) {
    let mut state = node.lifecycle.drain.subscribe();
    while state.wait_for(is_leaving).await.is_ok() {
        let span = tracing::info_span!("drain", node = %node.topology.me().id);
        if !until_empty(node).instrument(span.clone()).await {
            continue;
        }
        // The node may get slots again, for instance when all others have died. One that is stopping repeats its drain.
        let is_cancelled = |state: &DrainState| {
            matches!(state, DrainState::Refused(_))
                && !node.lifecycle.is_stopping.load(Ordering::Relaxed)
        };
        tokio::select! {
            biased;
            () = disconnect(node).instrument(span) => return,
            _ = state.wait_for(is_cancelled) => {}
        }
        tracing::warn!("the drain is cancelled; serving clients again");
        node.clients.reopen();
        node.lifecycle.client_ports.send_replace(ClientPortState::Open);
    }
}

fn is_leaving(state: &DrainState) -> bool {
    matches!(state, DrainState::Leaving { .. } | DrainState::Drained { .. }) && !state.stays()
}

/// Closes the clients of a node without slots, and waits until its peers no longer need it.
async fn disconnect(node: &Node) {
    tracing::info!(clients = node.clients.count(), "all slots migrated; closing clients");
    let _ =
        tokio::time::timeout(SENTINEL_SWITCH_TIMEOUT, until_sentinel_clients_switched(node)).await;
    // Clients that follow the topology go elsewhere by themselves. One whose connection is closed just after it has
    // sent a command cannot know that the command did not run.
    let since = || clock::unix_micros().saturating_sub(ACTIVE_WITHIN_MICROS);
    until_none(GRACE_TIMEOUT, || node.clients.count_active_since(since())).await;
    close_clients(node).await;
    let mut state = node.lifecycle.drain.subscribe();
    let is_drained = |state: &DrainState| matches!(state, DrainState::Drained { .. });
    while state.wait_for(is_drained).await.is_ok_and(|state| state.stays()) {
        // The request to stay has come too late: the client ports are closed.
        super::request(node, false).await;
    }
    node.migration.sockets.retain(|_| false);
    let others = || {
        node.network.peers_inbound.load(Ordering::Relaxed)
            + node.lifecycle.drain_sessions.load(Ordering::Relaxed)
    };
    until_none(GRACE_TIMEOUT, others).await;
    if node.settings.initial.shares_process {
        tracing::info!("{}", super::final_message(node));
    }
}

/// Waits until a leaving node owns no slot and, unless it is stopping, has no replica. Returns false if the node is to stay after all.
async fn until_empty(node: &Node) -> bool {
    tracing::info!(slots = node.topology.slots_owned(), "migrating slots to other nodes");
    let mut counted_at = None;
    loop {
        let state = node.lifecycle.drain.borrow().clone();
        if !is_leaving(&state) {
            tracing::info!("the node stays in the cluster");
            return false;
        }
        let version = node.topology.view().version();
        let is_stopping = node.lifecycle.is_stopping.load(Ordering::Relaxed);
        let has_changed =
            counted_at.replace((version, is_stopping)) != Some((version, is_stopping));
        // The drain is cancelled if its replicas fit nowhere, and the clients must not have been closed then. That of a node that
        // is stopping never is, and its clients need their time before the process ends.
        let is_empty = || {
            node.topology.slots_owned() == 0
                && (is_stopping || node.topology.slots_replicated() == 0)
        };
        if state.is_over() || (has_changed && is_empty()) {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the Sentinel clients that have to leave by the present topology have new masters, or the NameNode is unreachable.
pub(crate) async fn until_sentinel_clients_switched(node: &Node) {
    let view = node.topology.view();
    while view.settings().get(SENTINEL_CLIENTS).is_some()
        && node.network.has_namenode()
        && node.lifecycle.sentinel_switched_version.load(Ordering::Relaxed) < view.version()
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Closes the client ports, and each connection after the replies to its present pipeline. Connections with blocking commands
/// are closed first, and these commands are cancelled without a reply. Then delivers the queued messages.
///
/// The last replies and the messages may together take `drain_timeout_s`. That includes the replies that other nodes still have to fetch.
pub(crate) async fn close_clients(node: &Node) {
    if *node.lifecycle.client_ports.borrow() == ClientPortState::Closed {
        return;
    }
    let timeout = Duration::from_secs(node.settings.initial.drain_timeout_s).max(CLOSE_TIMEOUT_MIN);
    node.lifecycle.client_ports.send_replace(ClientPortState::Closing);
    // A Celery worker records a job that it has popped on a second connection, and loses the job if that connection is closed.
    if node.clients.close_consumers() {
        tokio::time::sleep(CONSUMER_GRACE).await;
    }
    node.clients.stop_all();
    until_none(PIPELINE_GRACE, || node.clients.count_serving()).await;
    node.clients.close_all();
    let sent = async {
        until_none(timeout, || node.clients.count() + node.clients.parked_bytes() as usize).await;
        node.pubsub.broker.flushed().await;
    };
    let _ = tokio::time::timeout(timeout, sent).await;
    node.lifecycle.client_ports.send_replace(ClientPortState::Closed);
}

/// Asks the other nodes to close their links, and waits [`LINK_CLOSE_TIMEOUT`] at most for that. A link closes when each command on it
/// has an answer that says whether it has run. The log must be closed, so that no write begins.
pub(crate) async fn close_links(node: &Node) {
    node.lifecycle.is_closing_links.send_replace(true);
    // Wakes the commands that wait for the log, which are answered as not run.
    node.slots.changed();
    let _ =
        tokio::time::timeout(LINK_CLOSE_TIMEOUT, node.lifecycle.is_closing_links.closed()).await;
}

/// Waits until the count is zero, for `timeout` at most.
pub(crate) async fn until_none(timeout: Duration, count: impl Fn() -> usize) {
    let gone = async {
        while count() > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(timeout, gone).await;
}
