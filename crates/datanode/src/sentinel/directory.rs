//! The state that all connections of the Sentinel port share, and the two tasks that keep it current.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_cluster::settings::SENTINEL_CLIENTS;
use annulet_net::tls::TlsAcceptor;
use annulet_net::{ConnectionLimiter, clock};
use annulet_ring::{DATABASES, Slot};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::assignments::{Assignments, IncarnationTag};
use super::masters::{Masters, NamedMaster, Service, is_staying};
use crate::node::Node;
use crate::reconfiguration::settings::{ChangeOutcome, ConfigChange, change_cluster};

/// How often the state is read if the topology does not change. The reachability of other nodes is not part of the topology.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a NameNode that has returned or taken over may need to find a failed node, in milliseconds.
const FAILURE_DETECTION_MS: u64 = 10_000;
/// The pause after an attempt to store assignments. It limits the writes that clients can cause at the NameNode.
const STORE_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after the table has overflowed. With more clients than it holds, they would displace each other all the time.
const OVERFLOW_PAUSE: Duration = Duration::from_secs(60);
/// About the most memory that a connection takes, in bytes.
const CONNECTION_BYTES: usize = 32 << 10;
/// The port takes this many connections even if memory and open files are scarce.
const CONNECTIONS_MIN: usize = 128;

/// The Sentinel port of one node.
pub(crate) struct Sentinel {
    pub(super) node: Arc<Node>,
    pub(super) tls: TlsAcceptor,
    pub(super) limiter: ConnectionLimiter,
    /// The present state. Connections wait for its changes.
    pub(super) masters: watch::Sender<Arc<Masters>>,
    /// The masters that this node has named to clients, and that the NameNode has not stored yet.
    unstored: Mutex<Assignments>,
    /// Notified when `unstored` has a new entry.
    assigned: Notify,
}

impl Sentinel {
    /// Creates the state of the port, and starts its tasks on a worker. They end when the node stops.
    pub(crate) async fn start(node: &Arc<Node>) -> Arc<Self> {
        // The connections of this port do not count towards `maxclients`, so they may use only the files that it leaves.
        let files = node.clients.ceiling().saturating_sub(node.clients.max());
        let connections_max = files.min(node.clients.buffer_bytes_max() / CONNECTION_BYTES);
        let sentinel = Arc::new(Self {
            node: Arc::clone(node),
            tls: TlsAcceptor::new(&node.network.tls),
            limiter: ConnectionLimiter::new(connections_max.max(CONNECTIONS_MIN)),
            masters: watch::Sender::default(),
            unstored: Mutex::default(),
            assigned: Notify::new(),
        });
        sentinel.refresh(false);
        let running = Arc::clone(&sentinel);
        let tasks = async move {
            let mut stop = running.node.lifecycle.stop.subscribe();
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => {}
                () = running.follow_cluster() => {}
                () = running.store_assignments() => {}
            }
        };
        node.workers.spawn(move |_| tasks).await;
        sentinel
    }

    /// Returns the masters of a client for all services that some member offers. From now on, the client keeps its master.
    pub(super) fn masters_of<'a>(
        &self,
        masters: &'a Masters,
        client: IpAddr,
    ) -> Vec<NamedMaster<'a>> {
        let base = &self.node.settings.initial.sentinel_master_name;
        let mut unstored = self.unstored.lock();
        let master = masters.choose(Service::Sharded, client, unstored.get(client));
        let master = master.filter(|it| is_staying(it)).map(|it| IncarnationTag::of(&it.node));
        if let Some(master) = master.filter(|it| masters.stored.get(client) != Some(*it)) {
            unstored.insert(client, master);
            self.assigned.notify_one();
        }
        drop(unstored);
        let named = |service: Service| {
            let member = masters.choose(service, client, master)?;
            Some(NamedMaster { service, name: service.name(base), member })
        };
        Service::all().filter_map(named).collect()
    }

    /// Returns the number of client addresses whose master the NameNode has not stored yet.
    pub(super) fn unstored_clients(&self) -> usize {
        self.unstored.lock().len()
    }

    async fn follow_cluster(&self) {
        let mut changes = self.node.slots.changes();
        let mut distrusted_until_ms = 0;
        loop {
            let _ = tokio::time::timeout(POLL_INTERVAL, changes.changed()).await;
            let now_ms = clock::boot_millis();
            if !self.node.network.has_namenode() {
                distrusted_until_ms = now_ms + FAILURE_DETECTION_MS;
            }
            self.refresh(now_ms < distrusted_until_ms);
        }
    }

    /// Reads the state of the cluster, and wakes the connections if it has changed.
    ///
    /// Normally only the NameNode says which nodes have failed, so that all nodes agree. With `is_namenode_behind`, this node also
    /// leaves out the nodes that it cannot reach itself.
    fn refresh(&self, is_namenode_behind: bool) {
        let Node { topology, network, lifecycle, .. } = &*self.node;
        let view = topology.view();
        let unavailable = network.unavailable.lock().clone();
        let is_unreachable =
            |it: &MemberInfo| is_namenode_behind && network.unreachable.reason(&it.node).is_some();
        let mut members: Vec<MemberInfo> = view
            .members_in_service()
            .filter(|it| !unavailable.contains(&it.node.id) && !is_unreachable(it))
            .cloned()
            .collect();
        // The other nodes may have gone on without this one, and it would keep clients from finding them.
        let is_cut_off = !network.has_namenode()
            && view.members().len() > 1
            && members.iter().all(|it| it.node == topology.me());
        if is_cut_off || lifecycle.suspension.is_refused() {
            members.clear();
        }
        let owner = |number| view.owner(Slot::of_database(number)?).cloned();
        let database_owners: Vec<_> = (0..DATABASES).map(owner).collect();
        let stored_version = view.settings().version_of(SENTINEL_CLIENTS);

        let before = Arc::clone(&self.masters.borrow());
        if before.members == members
            && before.database_owners == database_owners
            && before.stored_version == stored_version
        {
            return;
        }
        if members.is_empty() && !before.members.is_empty() {
            tracing::warn!(
                "this node knows no node that serves, so its Sentinel port closes connections for now"
            );
        }
        let stored = Assignments::decode(view.settings().get(SENTINEL_CLIENTS).unwrap_or_default());
        self.masters.send_replace(Arc::new(Masters {
            members,
            database_owners,
            stored,
            stored_version,
        }));
    }

    /// Sends new assignments to the NameNode, which publishes them to all nodes. No client waits for that: until the members change,
    /// all nodes compute the same master for a new client anyway.
    async fn store_assignments(&self) {
        loop {
            let masters = Arc::clone(&self.masters.borrow());
            // If another node has stored a master for the same client, that one counts.
            let is_settled =
                |client| masters.stored.get(client).is_some_and(|it| masters.keeps_clients(it));
            let unstored = {
                let mut unstored = self.unstored.lock();
                unstored
                    .retain(|client, master| !is_settled(client) && masters.keeps_clients(master));
                unstored.clone()
            };
            if unstored.is_empty() {
                self.assigned.notified().await;
                continue;
            }
            let mut table = masters.stored.clone();
            let view = self.node.topology.view();
            table.retain(|_, master| {
                view.members().iter().any(|it| IncarnationTag::of(&it.node) == master)
            });
            let mut overflows = false;
            for (client, master) in unstored.iter() {
                overflows |= table.insert(client, master);
            }
            // After a conflict or an error the entries are still unstored, and the next round sends them again.
            let change = ConfigChange::of_sentinel_clients(table.encode(), masters.stored_version);
            let outcome = change_cluster(&self.node, change).await;
            if overflows && matches!(outcome, Ok(ChangeOutcome::Applied)) {
                tokio::time::sleep(OVERFLOW_PAUSE).await;
            }
            tokio::time::sleep(STORE_INTERVAL).await;
        }
    }
}
