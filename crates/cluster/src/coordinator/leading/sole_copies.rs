//! Decides which slots of a failed member start again empty, if the member has their only copy and has it only in memory (R33).
//!
//! - If the process is proven to be gone, so are its keys, and all its slots start again at once.
//! - Otherwise the member may be paused or cut off. The NameNode waits a little longer, [fences](crate::node_lease) the member, and
//!   then gives up the slots that are not [protected](crate::protection). The protected slots wait for the member, for its restart, or
//!   for `annulet forget`.

use annulet_ring::{NodeId, SlotSet};

use crate::coordinator::members::failure_detector::SILENCE_MS;
use crate::coordinator::state::{Cluster, Member};
use crate::message::is_loopback;
use crate::mutant::{self, Mutant};
use crate::node_lease::peer_renewal_delay_ms;

/// For how much longer than `cluster-node-timeout` a silent member keeps the slots that are not protected, in milliseconds.
const GIVE_UP_DELAY_MS: u64 = 3_000;
/// How long it may take until the NameNode hears that a member has asked the others for its lease, in milliseconds.
const RENEWAL_REPORT_MS: u64 = 200;

/// What is known about the process of a member that has failed its health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProcessState {
    /// The process has ended.
    Gone,
    /// The process seems to have ended a moment ago, but other members may yet report that they reach it.
    Undecided,
    /// The process may be paused or cut off.
    Silent,
}

/// Returns what is known about the process of a member that has failed its health check.
///
/// When a process ends, its kernel closes the control link and refuses the probes. Only both together are proof, because a proxy can
/// close a link, and a firewall can refuse a connection. No firewall is assumed within one machine. A proxy that ends
/// does both, so nothing is proof behind one.
pub(super) fn process_state(cluster: &Cluster, now_ms: u64, member: &Member) -> ProcessState {
    let Some(check) = &member.health_check else { return ProcessState::Silent };
    let is_local = is_loopback(&member.info.addresses.peer) == Some(true);
    let has_closed_link = member.link.is_none() && (member.has_closed_link || is_local);
    let has_ended = has_closed_link && check.has_proof() && !member.is_proxied;
    // The process may still reach other members, which get the time to say so.
    let decided_ms = last_sign_ms(member)
        + peer_renewal_delay_ms(cluster.policy(), cluster.options.heartbeat_ms)
        + RENEWAL_REPORT_MS;
    match has_ended {
        _ if check.found_another() => ProcessState::Gone,
        true if now_ms >= decided_ms => ProcessState::Gone,
        true => ProcessState::Undecided,
        false => ProcessState::Silent,
    }
}

/// Returns when a suspected member was last known to run, or else when the suspicion began.
fn last_sign_ms(member: &Member) -> u64 {
    let began_ms = member.health_check.as_ref().map_or(0, |it| it.began_ms);
    member.heard_ms.max(member.answered_ms).unwrap_or(began_ms)
}

/// Returns the slots among `sole_copies` that a silent member loses now. Fences the member for as long as that is still to come.
pub(super) fn slots_to_give_up(
    cluster: &mut Cluster,
    now_ms: u64,
    id: &NodeId,
    sole_copies: &SlotSet,
) -> SlotSet {
    let member = &cluster.members[id];
    let delay_ms = cluster.policy().node_timeout_ms + GIVE_UP_DELAY_MS;
    let is_due = now_ms >= last_sign_ms(member) + delay_ms;
    let is_expendable =
        |slot: &_| !member.protection.slots.contains(*slot) || mutant::is(Mutant::M44);
    let due: SlotSet = sole_copies.iter().filter(|_| is_due).filter(is_expendable).collect();
    let is_confirmed = !due.is_empty() && is_fence_confirmed(cluster, now_ms, member);
    if let Some(check) = cluster.members.get_mut(id).and_then(|it| it.health_check.as_mut()) {
        check.is_fencing = !due.is_empty() && !is_confirmed;
    }
    if is_confirmed { due } else { SlotSet::new() }
}

/// Returns whether no majority can renew the lease of a silent member any more, and another member can take its slots.
///
/// The silent member counts its majority among the members that it knows. So the members that have joined since cannot outvote them.
fn is_fence_confirmed(cluster: &Cluster, now_ms: u64, silent: &Member) -> bool {
    let connected = || cluster.members.values().filter(|it| it.is_connected(now_ms, SILENCE_MS));
    let known = connected().filter(|it| it.joined_ms <= silent.known_members_ms);
    connected().all(|it| it.load.renewals.fenced.contains(silent.node()))
        && 2 * known.count() >= silent.known_members
        && connected().any(Member::has_share)
}
