//! The handover before a planned restart: the node lets its replicas take over, so that no client of another node waits for a failover.
//!
//! The NameNode leads the handover, and this node only asks for it and waits. Each step that is not finished in time is left to the
//! failover that follows the end of the process.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use annulet_cluster::message::MemberState;
use annulet_cluster::view::View;
use annulet_ring::{NodeRef, Slot};

use super::drain::shutdown;
use crate::node::Node;

/// How long the switchovers may take.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_millis(3_250);
/// How long the NameNode may take to remove the node from the in-sync replicas.
const REMOVAL_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How often the progress is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Hands the slots of this node to their replicas, closes its clients, and leaves the in-sync replicas of other
/// slots. Does nothing without a NameNode, or if this node is no replica and has none that stays.
pub(crate) async fn run(node: &Node) {
    let me = node.topology.me();
    let view = node.topology.view();
    // An owner that stops too waits for its replicas to take over, until it hears that they stop.
    let is_replica = Slot::all().any(|slot| view.replicas(slot).contains(&me));
    if !node.network.has_namenode() || !(has_successor(&view, &me) || is_replica) {
        return;
    }
    node.lifecycle.is_restarting.store(true, SeqCst);
    node.network.heartbeat_requested.notify_one();
    let is_announced = |view: &View| view.member(&me.id).is_none_or(|it| it.is_restarting);
    let switchovers = async {
        until(node, |view| is_announced(view) && !has_successor(view, &me)).await;
        shutdown::until_sentinel_clients_switched(node).await;
    };
    let _ = tokio::time::timeout(SWITCHOVER_TIMEOUT, switchovers).await;
    shutdown::close_clients(node).await;
    node.network.heartbeat_requested.notify_one();
    // A node without slots waits until the NameNode lets it leave. Then no other node sends it a request any more.
    let removal = until(node, |view| has_copy(view, &me) && !is_awaited_replica(view, &me));
    let _ = tokio::time::timeout(REMOVAL_TIMEOUT, removal).await;
    match node.topology.slots_owned() {
        0 => tracing::info!("the replicas have taken over all slots"),
        slots => tracing::warn!(slots, "stopping with slots that no replica has taken over"),
    }
}

/// Waits until the topology meets a condition, or the node has no link to the NameNode any more.
async fn until(node: &Node, is_reached: impl Fn(&View) -> bool) {
    let mut checked_version = 0;
    // The queue of the control link is closed when the node has left.
    while node.network.has_namenode() && !node.network.control.is_closed() {
        let view = node.topology.view();
        if std::mem::replace(&mut checked_version, view.version()) != view.version()
            && is_reached(&view)
        {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a slot of `me` has a replica on a node that stays in the cluster.
fn has_successor(view: &View, me: &NodeRef) -> bool {
    let staying = view.members_in_service().filter(|it| {
        !it.is_restarting && matches!(it.state, MemberState::Joining | MemberState::Active)
    });
    let staying: Vec<&NodeRef> = staying.map(|it| &it.node).collect();
    let mut owned = Slot::all().filter(|&slot| view.owner(slot) == Some(me));
    owned.any(|slot| view.replicas(slot).iter().any(|it| staying.contains(&it)))
}

/// Returns whether `me` is a replica of an owner that goes on running, and whose writes would wait for it.
fn is_awaited_replica(view: &View, me: &NodeRef) -> bool {
    let mut replicated = Slot::all().filter(|&slot| view.replicas(slot).contains(me));
    replicated.any(|slot| view.owner_member(slot).is_some_and(|owner| !owner.is_restarting))
}

fn has_copy(view: &View, me: &NodeRef) -> bool {
    Slot::all().any(|slot| view.owner(slot) == Some(me) || view.replicas(slot).contains(me))
}
