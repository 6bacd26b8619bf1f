//! Stops a cluster that was begun by mistake beside an earlier one (R26).
//!
//! A NameNode with an empty store begins a new cluster if no node of its earlier cluster registers in time. The new cluster answers for
//! the same applications, but without their keys. So it stops serving when a *survivor* of the earlier cluster registers. The survivors
//! are only turned away, and go on as they do while the NameNode is down.
//!
//! A node of an unrelated cluster that was given the wrong address must stop nothing. So a survivor has to show that this cluster has
//! taken the place of its own, and only a cluster that is not yet *established* stops.

use annulet_ring::NodeId;

use super::Recovery;
use crate::coordinator::api::Decision;
use crate::coordinator::state::{Cluster, HaltCause, Leader, Phase};
use crate::message::{ClusterId, Registration};

/// How long one NameNode process has to lead a new cluster until it is established, in milliseconds: one day.
pub(crate) const ESTABLISHED_AFTER_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns whether a node of another cluster shows that this cluster has replaced that one, and has to stop.
pub(crate) fn detect_second_cluster(
    cluster: &Cluster,
    phase: &mut Phase,
    recovery: &Recovery,
    registration: &Registration,
) -> bool {
    // A suspended node is from a second cluster itself.
    if registration.is_suspended {
        return false;
    }
    match phase {
        Phase::Starting | Phase::Leading(_) => {
            !recovery.is_established && is_survivor(cluster, registration)
        }
        Phase::Rebuilding(rebuild) => {
            // A running survivor stops the cluster when it registers after the rebuild.
            rebuild.has_met_survivor |= registration.is_reconnect;
            false
        }
        Phase::Halted(_) => false,
    }
}

/// Returns the cluster of a node, if that is not this NameNode's cluster.
pub(crate) fn other_cluster<'r>(
    cluster: &Cluster,
    registration: &'r Registration,
) -> Option<&'r ClusterId> {
    registration.cluster_id.as_ref().filter(|it| **it != cluster.identity.cluster_id)
}

/// Returns whether this cluster has taken the place of the node's cluster: it has the address of that cluster's NameNode, or that of
/// another member. Equal ids prove nothing, since unrelated clusters may use the same names. A node that collides with a member
/// itself has the wrong data directory.
fn is_survivor(cluster: &Cluster, registration: &Registration) -> bool {
    let Registration { node, addresses, members, .. } = registration;
    let ours = || cluster.members.values().map(|member| &member.info);
    let has_replaced_member = !ours().any(|it| it.shares_id_or_address(&node.id, addresses))
        && ours().any(|it| members.iter().any(|theirs| theirs.addresses.peer == it.addresses.peer));
    registration.version > 0 && (registration.is_reconnect || has_replaced_member)
}

/// Returns why this cluster has stopped, and what to do.
pub(super) fn second_cluster_reason(
    cluster: &Cluster,
    earlier: &ClusterId,
    survivor: &NodeId,
) -> String {
    let members: Vec<&str> = cluster.members.keys().map(NodeId::as_str).collect();
    let memory_only = match cluster.members.values().all(|member| member.info.is_persistent) {
        true => "",
        false => {
            " A DataNode without a data directory loses those writes when it stops. To save them, first let this cluster serve again with \"annulet forget\", and run \"annulet backup\"."
        }
    };
    format!(
        "this is a second cluster, and it has stopped serving: its NameNode started with an empty store, and {survivor} of the earlier cluster {earlier} reached it only after this cluster had begun. The nodes of that cluster keep serving, and keep their data. To join them, stop the DataNodes of this cluster ({}), and move their data directories aside: they have the writes to this cluster.{memory_only} Then {}. Start those DataNodes when the status shows the earlier cluster. If the earlier cluster is no longer wanted, run \"annulet forget {survivor}\" instead",
        members.join(", "),
        cluster.options.store_deletion_step
    )
}

/// Lets this cluster serve again if `id` is the survivor that has stopped it. Returns whether it is.
pub(crate) fn forget_survivor(
    cluster: &mut Cluster,
    phase: &mut Phase,
    recovery: &mut Recovery,
    id: &NodeId,
) -> bool {
    if !matches!(phase, Phase::Halted(HaltCause::SecondCluster { survivor, .. }) if survivor == id)
    {
        return false;
    }
    cluster.log_info(format!(
        "{id}: its cluster is given up by an administrator; this cluster serves again"
    ));
    phase.enter(cluster, Phase::Leading(Box::default()));
    establish(cluster, recovery);
    true
}

/// Establishes a cluster that has run for [`ESTABLISHED_AFTER_MS`].
pub(crate) fn establish_if_due(leader: &mut Leader<'_>, recovery: &mut Recovery, now_ms: u64) {
    let is_running = !leader.cluster.members.is_empty();
    if !recovery.is_established
        && is_running
        && now_ms >= recovery.led_since_ms + ESTABLISHED_AFTER_MS
    {
        establish(leader.cluster, recovery);
    }
}

/// Makes sure that no node of another cluster stops this cluster from now on.
pub(super) fn establish(cluster: &mut Cluster, recovery: &mut Recovery) {
    recovery.is_established = true;
    cluster.persist(Decision::Established(true));
}
