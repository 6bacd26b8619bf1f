//! The state that all connections of the Sentinel port share, and the two tasks that keep it current.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::{MemberInfo, MemberState};
use annulet_cluster::settings::SENTINEL_CLIENTS;
use annulet_net::tls::TlsAcceptor;
use annulet_net::{ConnectionLimiter, clock};
use annulet_ring::{DATABASES, Slot};
use annulet_store::Db;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::assignments::{Assignments, IncarnationTag};
use super::masters::{Masters, Service, is_staying};
use crate::node::Node;
use crate::peer::requests::{LinkedVersion, Peers};
use crate::reconfiguration::settings::{ChangeOutcome, ConfigChange, change_cluster};

/// How often the state is read if the topology does not change. The reachability of other nodes is not part of the topology.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a probe of a silent node takes to fail, with a margin, in milliseconds.
const PROBE_MS: u64 = 2_500;
/// How often a node without a NameNode compares its topology with that of the others, in milliseconds.
const VERSION_CHECK_MS: u64 = 250;
/// How long a NameNode that has returned or taken over may need to find a failed node, in milliseconds.
const FAILURE_DETECTION_MS: u64 = 10_000;
/// How often new assignments are stored while the members do not change. It limits the writes that clients can cause at the NameNode.
const STORE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause before assignments are sent again, after a conflict with another node or an error.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// About the most memory that a connection takes, in bytes.
const CONNECTION_BYTES: usize = 32 << 10;
/// The port takes this many connections even if memory and open files are scarce.
const CONNECTIONS_MIN: usize = 256;

/// The Sentinel port of one node.
pub(crate) struct Sentinel {
    pub(super) node: Arc<Node>,
    pub(super) tls: TlsAcceptor,
    /// Limits the connections that have not finished their TLS handshake or shown the password. They displace only each other.
    pub(super) pending: ConnectionLimiter,
    /// Limits all other connections.
    pub(super) admitted: ConnectionLimiter,
    /// The present state. Receivers are woken when members or owners change, but not when only the stored assignments do.
    pub(super) masters: watch::Sender<Arc<Masters>>,
    /// The masters that this node has named to clients, and that the NameNode has not stored yet.
    unstored: Mutex<Assignments>,
}

impl Sentinel {
    /// Creates the state of the port, and starts its tasks on a worker. They end when the node stops.
    pub(crate) async fn start(node: &Arc<Node>) -> Arc<Self> {
        // The connections of this port do not count towards `maxclients`, so they may use only the files that it leaves.
        let files = node.clients.ceiling().saturating_sub(node.clients.max());
        let connections_max =
            files.min(node.clients.buffer_bytes_max() / CONNECTION_BYTES).max(CONNECTIONS_MIN);
        let sentinel = Arc::new(Self {
            node: Arc::clone(node),
            tls: TlsAcceptor::new(&node.network.tls),
            pending: ConnectionLimiter::new(connections_max / 4),
            admitted: ConnectionLimiter::new(connections_max / 4 * 3),
            masters: watch::Sender::default(),
            unstored: Mutex::default(),
        });
        sentinel.refresh(false, false);
        let running = Arc::clone(&sentinel);
        let tasks = async move |worker| {
            let mut stop = running.node.lifecycle.stop.subscribe();
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => {}
                () = running.follow_cluster(Peers::new(&running.node, &worker)) => {}
                () = running.store_assignments() => {}
            }
        };
        node.workers.spawn(tasks).await;
        sentinel
    }

    /// Returns the master of a client under the plain master name, and sees to it that the client keeps that master.
    ///
    /// `previous` is the result of the last call for the same connection. It counts if the table has forgotten the client.
    pub(super) fn assign(
        &self,
        masters: &Masters,
        client: IpAddr,
        previous: Option<IncarnationTag>,
    ) -> Option<IncarnationTag> {
        let mut unstored = self.unstored.lock();
        let master = masters.choose(Service::AnyNode, client, unstored.get(client).or(previous))?;
        let tag = IncarnationTag::of(&master.node);
        if is_staying(master) && masters.stored.get(client) != Some(tag) {
            unstored.insert(client, tag);
        }
        Some(tag)
    }

    /// Returns the number of client addresses whose master the NameNode has not stored yet.
    pub(super) fn unstored_clients(&self) -> usize {
        self.unstored.lock().len()
    }

    /// Keeps [`Self::masters`] current.
    ///
    /// Normally only the NameNode says which nodes have failed, so that all nodes agree. While there is no NameNode, this node probes
    /// the others itself.
    async fn follow_cluster(&self, peers: Peers<'_>) {
        let Node { slots, network, .. } = &*self.node;
        let mut changes = slots.state_changes();
        // The time span in which this node's own probes count.
        let mut probed_ms = 0..0;
        // When this node first found another one with a later topology.
        let mut behind_since_ms = None;
        loop {
            let _ = timeout(POLL_INTERVAL, changes.changed()).await;
            let now_ms = clock::boot_millis();
            if network.has_namenode() {
                behind_since_ms = None;
            } else {
                if now_ms >= probed_ms.end {
                    // Until every probe has had its time, this node cannot tell whether it is the one that is cut off.
                    probed_ms.start = now_ms + PROBE_MS;
                }
                probed_ms.end = now_ms + FAILURE_DETECTION_MS;
                // The next answer to a heartbeat replaces this list.
                network
                    .unreachable
                    .set_suspects(peers.others().into_iter().map(|it| it.node.id).collect());
                if behind_since_ms.is_none() && self.is_behind(peers).await {
                    behind_since_ms = Some(now_ms);
                }
            }
            // After a takeover, each node finds the new leader at a slightly different time.
            let is_stale = behind_since_ms.is_some_and(|since_ms| now_ms >= since_ms + PROBE_MS);
            self.refresh(probed_ms.contains(&now_ms), is_stale);
        }
    }

    /// Returns whether another node has a NameNode and a later topology. It always takes [`VERSION_CHECK_MS`].
    async fn is_behind(&self, peers: Peers<'_>) -> bool {
        let others = peers.others();
        let others = Vec::from_iter(&others);
        let (versions, ()) = tokio::join!(
            peers.ask_members(&others, LinkedVersion, clock::boot_millis() + VERSION_CHECK_MS),
            sleep(Duration::from_millis(VERSION_CHECK_MS)),
        );
        versions
            .into_iter()
            .flatten()
            .flatten()
            .any(|version| version > self.node.topology.view().version())
    }

    /// Reads the state of the cluster. With `trusts_probes`, the members that this node cannot reach are left out. With
    /// `is_stale`, all are left out, because other nodes have a topology that this one cannot get.
    fn refresh(&self, trusts_probes: bool, is_stale: bool) {
        let Node { topology, network, lifecycle, .. } = &*self.node;
        let view = topology.view();
        let (unreachable, mut members): (Vec<MemberInfo>, Vec<MemberInfo>) = view
            .members_in_service()
            .cloned()
            .partition(|it| trusts_probes && network.unreachable.reason(&it.node).is_some());
        // A NameNode that reaches half of the members goes on without the others, which may include this node.
        // Its clients should then ask another Sentinel port.
        let lacks_majority = !unreachable.is_empty() && members.len() <= unreachable.len();
        let is_isolated = is_stale || (!network.has_namenode() && lacks_majority);
        let is_refused = lifecycle.suspension.is_refused();
        let mut unavailable = network.unavailable.lock().clone();
        if members.iter().all(|it| unavailable.contains(&it.node.id)) {
            // When a cluster starts, the NameNode learns only with the next heartbeat that this node has opened its ports.
            unavailable.retain(|id| *id != topology.me().id);
        }
        members.retain(|it| !is_isolated && !is_refused && !unavailable.contains(&it.node.id));
        let unreachable: Vec<_> =
            unreachable.iter().map(|it| IncarnationTag::of(&it.node)).collect();
        let is_finishing = |it: &&MemberInfo| {
            (it.state == MemberState::Draining || it.is_restarting)
                && Slot::all().all(|slot| view.owner(slot) != Some(&it.node))
        };
        let finishing: Vec<_> =
            members.iter().filter(is_finishing).map(|it| it.node.clone()).collect();
        let sharded = view.settings().sharded_databases();
        let owner = |number| view.owner(Db::select(number, sharded)?.slot()?).cloned();
        let database_owners: Vec<_> = (0..DATABASES).map(owner).collect();
        let stored_version = view.settings().version_of(SENTINEL_CLIENTS);

        let before = Arc::clone(&self.masters.borrow());
        let has_changed = before.members != members
            || before.unreachable != unreachable
            || before.finishing != finishing
            || before.database_owners != database_owners;
        if !has_changed && before.stored_version == stored_version {
            return;
        }
        if members.is_empty() && !before.members.is_empty() {
            let reason = match (is_refused, is_isolated) {
                (true, _) => "the NameNode refuses this node",
                (false, true) => {
                    "this node reaches no NameNode, and the other DataNodes may have gone on without it"
                }
                (false, false) => "no DataNode can serve clients",
            };
            tracing::warn!("the Sentinel port closes its connections for now: {reason}");
        }
        let stored = match before.stored_version == stored_version {
            true => before.stored.clone(),
            false => Assignments::decode(view.settings().get(SENTINEL_CLIENTS).unwrap_or_default()),
        };
        self.masters.send_if_modified(|masters| {
            *masters = Arc::new(Masters {
                members,
                unreachable,
                finishing,
                database_owners,
                stored,
                stored_version,
            });
            has_changed
        });
    }

    /// Sends new assignments to the NameNode, which publishes them to all nodes.
    ///
    /// No client waits for that. While the members stay the same, all nodes compute the same master for a new client anyway. So the
    /// assignments are sent at once only when the members change.
    async fn store_assignments(&self) {
        let mut changes = self.masters.subscribe();
        loop {
            let masters = Arc::clone(&changes.borrow_and_update());
            if let Some(table) = self.next_table(&masters) {
                let change =
                    ConfigChange::of_sentinel_clients(table.encode(), masters.stored_version);
                if !matches!(change_cluster(&self.node, change).await, Ok(ChangeOutcome::Applied)) {
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            }
            let _ = timeout(STORE_INTERVAL, changes.changed()).await;
        }
    }

    /// Returns the stored table with this node's new assignments, or `None` if there are none.
    fn next_table(&self, masters: &Masters) -> Option<Assignments> {
        let mut unstored = self.unstored.lock();
        // If another node has stored a master for the same client, that master counts.
        let is_stored =
            |client| masters.stored.get(client).is_some_and(|it| masters.keeps_clients(it));
        unstored.retain(|client, master| !is_stored(client) && masters.keeps_clients(master));
        let mut new = unstored.clone();
        drop(unstored);
        // A master that only this node cannot reach keeps its clients in the table.
        new.retain(|client, _| {
            masters.stored.get(client).is_none_or(|it| !masters.unreachable.contains(&it))
        });
        if new.is_empty() {
            return None;
        }
        let mut table = masters.stored.clone();
        let view = self.node.topology.view();
        table.retain(|_, master| {
            view.members().iter().any(|it| IncarnationTag::of(&it.node) == master)
        });
        new.iter().for_each(|(client, master)| table.insert(client, master));
        Some(table)
    }
}
