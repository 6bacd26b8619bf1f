//! Stops a cluster that was begun by mistake beside an earlier one (R26).
//!
//! A NameNode with an empty store begins a new cluster if no node of its earlier cluster registers in time. The new cluster answers for
//! the same applications, but without their keys. So it stops serving when a *survivor* of the earlier cluster registers. The survivors
//! are only turned away, and go on as they do while the NameNode is down.
//!
//! A node of an unrelated cluster that was given the wrong address must stop nothing. So a survivor has to show that this cluster has
//! taken the place of its own, and only a cluster that is not yet *established* stops.

use annulet_ring::NodeId;

use super::{Coordinator, Decision, StoreState};
use crate::message::{ClusterId, Registration};

/// How long one NameNode process has to lead a new cluster until it is established, in milliseconds: one day.
pub(super) const ESTABLISHED_AFTER_MS: u64 = 24 * 60 * 60 * 1000;

impl Coordinator {
    /// Stops this cluster if the registration is from a survivor of the cluster that it has replaced.
    pub(super) fn detect_second_cluster(&mut self, registration: &Registration) {
        let Some(cluster_id) = self.other_cluster(registration).cloned() else { return };
        // A suspended node is from a second cluster itself.
        if registration.is_suspended {
            return;
        }
        // A running survivor stops the cluster when it registers after the rebuild.
        self.rebuild.has_met_survivor |= self.is_rebuilding() && registration.is_reconnect;
        let may_stop = self.store_state == StoreState::Current && !self.is_established;
        if may_stop && self.is_survivor(registration) {
            let survivor = registration.node.id.clone();
            let cause = format!("{} has survived from an earlier cluster", registration.node);
            self.halt(StoreState::SecondCluster { cluster_id, survivor }, &cause);
        }
    }

    /// Returns the cluster of a node, if that is not this NameNode's cluster.
    pub(super) fn other_cluster<'r>(
        &self,
        registration: &'r Registration,
    ) -> Option<&'r ClusterId> {
        registration.cluster_id.as_ref().filter(|it| **it != self.identity.cluster_id)
    }

    /// Returns whether this cluster has taken the place of the node's cluster: it has the address of that cluster's NameNode, or that of
    /// another member. Equal ids prove nothing, since unrelated clusters may use the same names. A node that collides with a member
    /// itself has the wrong data directory.
    fn is_survivor(&self, registration: &Registration) -> bool {
        let Registration { node, addresses, members, .. } = registration;
        let ours = || self.members.values().map(|member| &member.info);
        let has_replaced_member = !ours().any(|it| it.shares_id_or_address(&node.id, addresses))
            && ours()
                .any(|it| members.iter().any(|theirs| theirs.addresses.peer == it.addresses.peer));
        registration.version > 0 && (registration.is_reconnect || has_replaced_member)
    }

    /// Returns why this cluster has stopped, and what to do.
    pub(super) fn second_cluster_reason(&self, earlier: &ClusterId, survivor: &NodeId) -> String {
        let members: Vec<&str> = self.members.keys().map(NodeId::as_str).collect();
        let memory_only = match self.members.values().all(|member| member.info.is_persistent) {
            true => "",
            false => {
                " A DataNode without a data directory loses those writes when it stops. To save them, first let this cluster serve again with \"annulet forget\", and run \"annulet backup\"."
            }
        };
        format!(
            "this is a second cluster, and it has stopped serving: its NameNode started with an empty store, and {survivor} of the earlier cluster {earlier} reached it only after this cluster had begun. The nodes of that cluster keep serving, and keep their data. To join them, stop the DataNodes of this cluster ({}), and move their data directories aside: they have the writes to this cluster.{memory_only} Then {}. Start those DataNodes when the status shows the earlier cluster. If the earlier cluster is no longer wanted, run \"annulet forget {survivor}\" instead",
            members.join(", "),
            self.options.store_deletion_step
        )
    }

    /// Lets this cluster serve again if `id` is the survivor that has stopped it. Returns whether it is.
    pub(super) fn forget_survivor(&mut self, id: &NodeId) -> bool {
        if !matches!(&self.store_state, StoreState::SecondCluster { survivor, .. } if survivor == id)
        {
            return false;
        }
        self.log_info(format!(
            "{id}: its cluster is given up by an administrator; this cluster serves again"
        ));
        self.set_store_state(StoreState::Current);
        self.establish();
        self.replan();
        true
    }

    /// Establishes a cluster that has run for [`ESTABLISHED_AFTER_MS`].
    pub(super) fn establish_if_due(&mut self, now_ms: u64) {
        let is_running = !self.members.is_empty() && !self.are_decisions_paused();
        if !self.is_established && is_running && now_ms >= self.led_since_ms + ESTABLISHED_AFTER_MS
        {
            self.establish();
        }
    }

    /// Makes sure that no node of another cluster stops this cluster from now on.
    pub(super) fn establish(&mut self) {
        self.is_established = true;
        self.persist(Decision::Established(true));
    }
}
