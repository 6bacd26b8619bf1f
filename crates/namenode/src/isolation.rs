//! Finds out that a leading NameNode should resign, because the DataNodes do not reach it.
//!
//! Such a leader still renews its lease, so no stand-by takes over and no failover is possible. It tells this from DataNodes that are
//! down by probing their node ports.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use annulet_net::tls::TlsContext;
use annulet_net::{clock, tcp};
use annulet_ring::{NodeId, NodeRef};
use tokio::task::JoinSet;

use crate::event_loop;
use crate::leader::LeaderHandle;
use crate::server::ServerState;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a DataNode may be silent before it is probed, in milliseconds. With default settings, it finds a new leader sooner.
const PATIENCE_MS: u64 = 5_000;
/// The patience doubles with each resignation that has not helped, this many times at most.
const DOUBLINGS_MAX: u32 = 7;

/// The boot time in milliseconds at which each DataNode has last sent a message. A registration counts even if it is refused.
#[derive(Debug, Default)]
pub(crate) struct NodeContacts(Mutex<BTreeMap<NodeId, u64>>);

impl NodeContacts {
    pub(crate) fn record(&self, id: &NodeId) {
        self.lock().insert(id.clone(), clock::boot_millis());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a probe says about a member that is silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SilentMember {
    /// The member's process runs, so it would register if it could.
    Running,
    /// Its machine answers, but the process has ended, is paused, or has restarted and is loading.
    Down,
    /// Its machine does not answer. The machine may be off, or this NameNode may be cut off from it.
    Unreachable,
}

/// Decides when this NameNode resigns. It outlives the terms, so that the lead does not go round while no NameNode is reachable.
#[derive(Debug, Default)]
pub(crate) struct IsolationDetector {
    /// How often this NameNode has resigned since most DataNodes have last reached it.
    resignations: u32,
}

impl IsolationDetector {
    /// Waits until the leader should resign, and returns the reason.
    pub(crate) async fn isolated(&mut self, shared: &ServerState, leader: &LeaderHandle) -> String {
        let began_ms = clock::boot_millis();
        let mut had_standby = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let election = shared.election().unwrap_or_default();
            // In Kubernetes, the leader knows a stand-by only from its reports, which come through the port that may be blocked.
            had_standby = election.namenodes.len() > 1
                || !election.lists_standbys && (had_standby || election.former_leader.is_some());
            let since_ms = clock::boot_millis().saturating_sub(self.patience_ms());
            let mut silent = leader.publisher.peer_addresses();
            let members = silent.len();
            {
                let mut contacts = leader.contacts.lock();
                contacts.retain(|_, heard_ms| *heard_ms >= since_ms);
                silent.retain(|(node, _)| !contacts.contains_key(&node.id));
            }
            let heard = members - silent.len();
            if heard > silent.len() {
                self.resignations = 0;
            } else if had_standby
                && began_ms <= since_ms
                && self.resigns(heard, &probe_all(silent, &shared.tls).await)
            {
                return format!(
                    "only {heard} of {members} DataNodes reach it; check the network, and the firewall of {}",
                    shared.local_address
                );
            }
        }
    }

    fn patience_ms(&self) -> u64 {
        PATIENCE_MS << self.resignations.min(DOUBLINGS_MAX)
    }

    /// Returns whether the leader resigns, and counts that. `heard` is the number of members that reach it.
    fn resigns(&mut self, heard: usize, silent: &[SilentMember]) -> bool {
        // A firewall may still let the DataNode on the leader's own machine through.
        let is_blocked = silent.iter().filter(|it| **it == SilentMember::Running).count() > heard;
        // Only a stand-by can find out whether the machines are off, so it gets one try.
        let may_be_cut_off =
            heard == 0 && self.resignations == 0 && silent.contains(&SilentMember::Unreachable);
        self.resignations += u32::from(is_blocked || may_be_cut_off);
        is_blocked || may_be_cut_off
    }
}

async fn probe_all(members: Vec<(NodeRef, String)>, tls: &TlsContext) -> Vec<SilentMember> {
    let probes = members.into_iter().map(|(node, address)| probe(node, address, tls.clone()));
    JoinSet::from_iter(probes).join_all().await
}

async fn probe(node: NodeRef, address: String, tls: TlsContext) -> SilentMember {
    let stream = match tcp::connect(&address, PROBE_TIMEOUT).await {
        Ok(stream) => stream,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            return SilentMember::Down;
        }
        Err(_) => return SilentMember::Unreachable,
    };
    let identity = async { event_loop::greet(tls.handshake(&address, stream).await.ok()?).await };
    match tokio::time::timeout(PROBE_TIMEOUT, identity).await {
        Ok(Some(answer)) if answer == node => SilentMember::Running,
        Ok(_) | Err(_) => SilentMember::Down,
    }
}

#[cfg(test)]
mod tests {
    use super::SilentMember::{Down, Running, Unreachable};
    use super::*;

    #[test]
    fn a_leader_resigns_only_if_more_running_nodes_miss_it_than_reach_it() {
        for (heard, silent, resigns) in [
            (0, &[][..], false),
            (0, &[Down, Down, Down], false),
            (0, &[Running, Down, Down], true),
            (1, &[Running, Running], true),
            (1, &[Running, Down], false),
            (1, &[Unreachable, Unreachable], false),
        ] {
            assert_eq!(IsolationDetector::default().resigns(heard, silent), resigns, "{silent:?}");
        }
    }

    #[test]
    fn machines_that_do_not_answer_cause_one_resignation() {
        let mut detector = IsolationDetector::default();
        assert_eq!([(); 3].map(|()| detector.resigns(0, &[Unreachable])), [true, false, false]);
    }

    #[test]
    fn each_resignation_that_has_not_helped_doubles_the_patience() {
        let mut detector = IsolationDetector::default();
        let seconds = [(); 9].map(|()| {
            assert!(detector.resigns(0, &[Running]));
            detector.patience_ms() / 1000
        });
        assert_eq!(seconds, [10, 20, 40, 80, 160, 320, 640, 640, 640]);
    }
}
