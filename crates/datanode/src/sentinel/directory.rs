//! The state that all connections of the Sentinel port share, and the two tasks that keep it current.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::{MemberInfo, MemberState};
use annulet_cluster::settings::SENTINEL_CLIENTS;
use annulet_net::ConnectionLimiter;
use annulet_net::tls::TlsAcceptor;
use annulet_ring::{DATABASES, Slot};
use annulet_store::Db;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::assignments::{Assignments, IncarnationTag};
use super::masters::{Masters, Service, is_staying};
use crate::node::Node;
use crate::reconfiguration::settings::{ChangeOutcome, ConfigChange, change_cluster};

/// How often the state is read if the topology does not change. The reachability of other nodes is not part of the topology.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a new port waits for the other members to open their ports too.
const START_TIMEOUT: Duration = Duration::from_secs(1);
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
        // The nodes of a new cluster open their ports together, but each hears of the others at a different time.
        let all_serve = async {
            while node.network.unavailable.lock().as_ref().is_none_or(|it| !it.is_empty()) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout(START_TIMEOUT, all_serve).await;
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
        sentinel.refresh();
        let running = Arc::clone(&sentinel);
        let tasks = async move |_| {
            let mut stop = running.node.lifecycle.stop.subscribe();
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => {}
                () = running.follow_cluster() => {}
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
    async fn follow_cluster(&self) {
        let Node { slots, network, topology, .. } = &*self.node;
        let mut changes = slots.state_changes();
        loop {
            let _ = timeout(POLL_INTERVAL, changes.changed()).await;
            if !network.has_namenode() {
                // The node has to find out whether it is cut off. The next answer to a heartbeat replaces this list.
                let me = topology.me();
                let view = topology.view();
                let others = view.members_in_service().filter(|it| it.node != me);
                network.unreachable.set_suspects(others.map(|it| it.node.id.clone()).collect());
            }
            self.refresh();
        }
    }

    /// Reads what the NameNode has last published. A node that may have been left behind by the others lists no members.
    fn refresh(&self) {
        let Node { topology, network, lifecycle, .. } = &*self.node;
        let view = topology.view();
        let is_reached = |it: &&MemberInfo| network.unreachable.reason(&it.node).is_none();
        let is_isolated = !network.has_namenode()
            && view.members_in_service().filter(is_reached).count() * 2
                <= view.members_in_service().count();
        let is_refused = lifecycle.suspension.is_refused();
        let unavailable = network.unavailable.lock().clone().unwrap_or_default();
        let serves =
            |it: &&MemberInfo| !is_isolated && !is_refused && !unavailable.contains(&it.node.id);
        let members: Vec<_> = view.members_in_service().filter(serves).cloned().collect();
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
            *masters =
                Arc::new(Masters { members, finishing, database_owners, stored, stored_version });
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
        let new = unstored.clone();
        drop(unstored);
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
