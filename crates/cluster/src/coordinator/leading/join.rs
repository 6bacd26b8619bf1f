//! Forms a new cluster, and makes joining members active.

use std::collections::BTreeSet;

use annulet_ring::NodeId;

use crate::coordinator::api::count;
use crate::coordinator::state::{BootstrapState, Cluster, Leader};
use crate::message::MemberState;

/// Ends the bootstrap of a new cluster when its time has come.
pub(super) fn finish_bootstrap(cluster: &mut Cluster, now_ms: u64, is_tick: bool) {
    let BootstrapState::WaitingUntil(until_ms) = cluster.bootstrap else { return };
    let nodes = cluster.members.values().filter(|member| member.has_share()).count();
    let enough = cluster.options.bootstrap_nodes > 0 && nodes >= cluster.options.bootstrap_nodes;
    // Only a tick ends the wait: other events may have registrations queued behind them.
    let is_over = now_ms >= until_ms && (is_tick || cluster.options.bootstrap_ms == 0);
    if !is_over && !enough {
        return;
    }
    if nodes == 0 {
        cluster.bootstrap = BootstrapState::Empty;
        return;
    }
    cluster.bootstrap = BootstrapState::Done;
    cluster.log_info(format!("the cluster is formed by {}", count(nodes as u64, "node")));
}

/// Makes members active whose share has arrived.
pub(super) fn activate_joined_members(leader: &mut Leader<'_>) {
    if leader.cluster.bootstrap != BootstrapState::Done {
        return;
    }
    let on_the_way: BTreeSet<&NodeId> = leader
        .migrations
        .waiting_routes()
        .map(|(route, _)| &route.target)
        .chain(leader.migrations.under_way.values().map(|batch| &batch.target.id))
        .chain(leader.migrations.under_way.values().filter_map(|batch| batch.fallback_for.as_ref()))
        .collect();
    let joining =
        leader.cluster.members.iter().filter(|(_, it)| it.info.state == MemberState::Joining);
    let arrived: Vec<NodeId> =
        joining.map(|(id, _)| id).filter(|id| !on_the_way.contains(id)).cloned().collect();
    arrived.iter().for_each(|id| activate(leader.cluster, id));
}

/// Makes a member active, if it is joining.
pub(super) fn activate(cluster: &mut Cluster, id: &NodeId) {
    let joining = cluster.members.get_mut(id).filter(|it| it.info.state == MemberState::Joining);
    let Some(member) = joining else { return };
    member.info.state = MemberState::Active;
    let info = member.info.clone();
    cluster.put_member(&info, false);
    cluster.log_info(format!("{}: active with {} slots", info.node, cluster.slots.owned(id)));
}
