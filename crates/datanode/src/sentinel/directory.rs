//! The state that all connections of the Sentinel port share, and the two tasks that keep it current.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_net::tls::TlsAcceptor;
use annulet_net::{ConnectionLimiter, clock};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::assignments::{Assignments, ClientGroup, IncarnationTag, Service};
use super::masters::{Masters, NamedMaster};
use crate::node::Node;
use crate::reconfiguration::settings::{ChangeOutcome, ConfigChange, change_cluster};

/// How often the state is read if the topology does not change. The reachability of other nodes is not part of the topology.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a new port waits for the other members to open their ports too.
const START_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after new assignments were stored. It limits the writes that clients can cause at the NameNode.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before assignments are sent again, after a conflict with another node or an error.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a client that is being switched waits for this port to learn its new master.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection may take this many bytes of the memory that a full node has left. That is about twice what it needs.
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
    /// The present state.
    pub(super) masters: watch::Sender<Arc<Masters>>,
    /// The masters that this node has named to clients, and that the NameNode has not stored yet.
    unstored: Mutex<Assignments>,
    /// Notified when `unstored` gets an entry.
    assigned: Notify,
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
            files.min(node.memory.room_bytes() as usize / CONNECTION_BYTES).max(CONNECTIONS_MIN);
        let sentinel = Arc::new(Self {
            node: Arc::clone(node),
            tls: TlsAcceptor::new(&node.network.tls),
            pending: ConnectionLimiter::new(connections_max / 4),
            admitted: ConnectionLimiter::new(connections_max / 4 * 3),
            masters: watch::Sender::default(),
            unstored: Mutex::default(),
            assigned: Notify::new(),
        });
        sentinel.refresh();
        let running = Arc::clone(&sentinel);
        let tasks = async move |_| {
            tokio::select! {
                biased;
                () = running.node.lifecycle.stopped() => {}
                () = running.follow_cluster() => {}
                () = running.store_assignments() => {}
            }
        };
        node.workers.spawn(tasks).await;
        sentinel
    }

    /// Returns the masters of a client for all services, and sees to it that the client keeps those that it has asked for.
    ///
    /// `previous` has the assignments of the client's connection, and is updated. They count if the table has forgotten the client.
    pub(super) fn assign<'m>(
        &self,
        masters: &'m Masters,
        address: IpAddr,
        asked: Option<Service>,
        previous: &mut BTreeMap<Service, IncarnationTag>,
    ) -> Vec<NamedMaster<'m>> {
        let mut unstored = self.unstored.lock();
        // The name of a sharded database leads to the same node as the plain master name.
        let mut plain_master = None;
        let name = |service| {
            let group = ClientGroup { address, service };
            let stored = masters.stored.get(group);
            let named = previous.get(&service).copied();
            let local = unstored.get(group).or(named);
            let member =
                masters.assigned(group, local).or_else(|| masters.best(group, plain_master))?;
            let tag = IncarnationTag::of(&member.node);
            plain_master.get_or_insert(tag);
            let is_assigned = asked == Some(service) || stored.or(local).is_some();
            if is_assigned {
                previous.insert(service, tag);
                // A forgotten client is stored again only when it asks or has to move, or a crowded table would never come to rest.
                let stays = asked != Some(service)
                    && named == Some(tag)
                    && masters.successor(group, tag).is_none();
                if stored != Some(tag) && !stays {
                    unstored.insert(group, tag);
                    self.assigned.notify_one();
                }
            }
            let name = service.name(&self.node.settings.initial.sentinel_master_name);
            Some(NamedMaster { name, member, is_assigned })
        };
        Service::all().filter_map(name).collect()
    }

    /// Waits while another port may have named a newer master to the client at `address`. Returns `None` after [`SWITCH_TIMEOUT`]: the
    /// connection then has to close, so that the client asks another port.
    pub(super) async fn until_current(&self, address: IpAddr) -> Option<()> {
        let switches = &self.node.clients.sentinel_switches;
        let is_current = |masters: &Arc<Masters>| {
            !switches.is_outdated(address, masters.stored_version, clock::boot_millis())
        };
        let mut changes = self.masters.subscribe();
        timeout(SWITCH_TIMEOUT, changes.wait_for(is_current)).await.ok()?.ok().map(drop)
    }

    /// Returns the number of assignments that the NameNode has not stored yet.
    pub(super) fn unstored_clients(&self) -> usize {
        self.unstored.lock().len()
    }

    /// Keeps [`Self::masters`] current.
    async fn follow_cluster(&self) {
        let mut changes = self.node.slots.state_changes();
        loop {
            let _ = timeout(POLL_INTERVAL, changes.changed()).await;
            self.refresh();
        }
    }

    /// Reads what the NameNode has last published. A node that may have been left behind by the others lists no members.
    fn refresh(&self) {
        let Node { network, lifecycle, .. } = &*self.node;
        let is_isolated = network.lease.is_cut_off.load(Relaxed);
        let is_refused = lifecycle.suspension.is_refused();
        let before = Arc::clone(&self.masters.borrow());
        let mut masters = Masters::read(&self.node, &before);
        if is_isolated || is_refused {
            masters.members.clear();
        }
        if masters.members.is_empty() && !before.members.is_empty() {
            let reason = match (is_refused, is_isolated) {
                (true, _) => "the NameNode refuses this node",
                (false, true) => {
                    "this node reaches no NameNode, and the other DataNodes may have gone on without it"
                }
                (false, false) => "no DataNode can serve clients",
            };
            tracing::warn!("the Sentinel port closes its connections for now: {reason}");
        }
        let version = masters.stored_version;
        if masters != *before {
            self.masters.send_replace(Arc::new(masters));
        }
        self.node.clients.sentinel_switches.forget_before(version);
    }

    /// Sends new assignments to the NameNode, which publishes them to all nodes.
    ///
    /// No client waits for that. While the members stay the same, all nodes compute the same master for a new client anyway.
    async fn store_assignments(&self) {
        loop {
            let masters = Arc::clone(&self.masters.borrow());
            let Some(table) = self.next_table(&masters) else {
                self.assigned.notified().await;
                continue;
            };
            if table == *masters.stored {
                // The table is full until the masters have removed their idle clients.
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            let change = ConfigChange::of_sentinel_clients(table.encode(), masters.stored_version);
            let outcome = change_cluster(&self.node, change).await;
            let is_stored = matches!(outcome, Ok(ChangeOutcome::Applied));
            sleep(if is_stored { STORE_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Returns the stored table with this node's new assignments, or `None` if there are none.
    fn next_table(&self, masters: &Masters) -> Option<Assignments> {
        let mut unstored = self.unstored.lock();
        // If another node has stored a master for the same clients, that master counts.
        unstored.retain(|group, master| {
            masters.assigned(group, None).is_none() && masters.serving(master).is_some()
        });
        if unstored.is_empty() {
            return None;
        }
        let mut table = Assignments::clone(&masters.stored);
        unstored.iter().for_each(|(group, master)| table.insert(group, master));
        Some(table)
    }
}
