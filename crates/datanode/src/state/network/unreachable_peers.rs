//! The other nodes that this one cannot reach: for error replies, for the log, and for `annulet status`.

use std::collections::{BTreeMap, BTreeSet};

use annulet_cluster::message::MemberInfo;
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_ring::{NodeId, NodeRef};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The largest number of nodes that a heartbeat names.
const NAMED_MAX: usize = 16;
/// A connection is tested for this many milliseconds after its latest stall or failed test.
const TESTING_MS: u64 = 5_000;

/// The members that could not be reached at the last attempt, with the reasons.
#[derive(Debug, Default)]
pub(crate) struct UnreachablePeers {
    nodes: Mutex<BTreeMap<NodeRef, Outage>>,
    /// The members whose connections are being tested.
    tests: Mutex<BTreeMap<NodeRef, TestResults>>,
    /// The members that the NameNode asks this node to try.
    suspects: Mutex<Vec<NodeId>>,
    /// Notified when there is a new member to try.
    pub(crate) some: Notify,
}

/// Since when a member cannot be reached, and why.
#[derive(Debug, Clone)]
pub(crate) struct Outage {
    /// The time of the first failed attempt, in milliseconds since boot.
    pub(crate) since_ms: u64,
    /// Why the latest attempt has failed.
    pub(crate) reason: String,
}

/// The recent tests of the connection to one member. All times are in milliseconds since boot.
#[derive(Debug, Default)]
struct TestResults {
    /// When the testing ends, and these results are forgotten.
    until_ms: u64,
    passed_ms: Option<u64>,
    failed_ms: Option<u64>,
    /// Set if a test has failed, passed and failed again, as with heavy packet loss. Until this time, the connection counts as broken.
    unreliable_until_ms: u64,
}

impl TestResults {
    fn record(&mut self, has_passed: bool, now_ms: u64) {
        if has_passed {
            self.passed_ms = Some(now_ms);
            return;
        }
        let is_recent = self.failed_ms.is_some_and(|failed_ms| now_ms < failed_ms + TESTING_MS);
        if is_recent && self.failed_ms < self.passed_ms {
            self.unreliable_until_ms = now_ms + TESTING_MS;
        }
        (self.failed_ms, self.until_ms) = (Some(now_ms), now_ms + TESTING_MS);
    }

    fn is_broken(&self, now_ms: u64) -> bool {
        self.failed_ms > self.passed_ms || now_ms < self.unreliable_until_ms
    }
}

impl UnreachablePeers {
    /// Notes that requests or records for a node have stalled, so that its connection is tested.
    pub(crate) fn note_stall(&self, node: &NodeRef, now_ms: u64) {
        self.tests.lock().entry(node.clone()).or_default().until_ms = now_ms + TESTING_MS;
        self.some.notify_one();
    }

    /// Records the result of a test. Returns whether the connection has just begun to count as broken.
    pub(crate) fn record_test(&self, member: &MemberInfo, has_passed: bool, now_ms: u64) -> bool {
        let mut tests = self.tests.lock();
        let results = tests.entry(member.node.clone()).or_default();
        let is_new = !has_passed && !results.is_broken(now_ms);
        results.record(has_passed, now_ms);
        drop(tests);
        if is_new && self.outage(&member.node).is_none() {
            let peer = &member.node.id;
            tracing::warn!(%peer, "another node accepts connections, but data does not get through; check the network for packet loss and a wrong MTU");
        }
        is_new
    }

    /// Returns whether it is known if the network explains a stall of the connection to a node that began at `since_ms`.
    pub(crate) fn is_diagnosed(&self, node: &NodeRef, since_ms: u64, now_ms: u64) -> bool {
        let is_tested = |it: &TestResults| it.is_broken(now_ms) || it.passed_ms >= Some(since_ms);
        self.outage(node).is_some() || self.tests.lock().get(node).is_some_and(is_tested)
    }

    /// Notes that `member` cannot be reached, and logs it the first time. Returns whether this is the first time.
    pub(crate) fn add(&self, member: &MemberInfo, reason: &str) -> bool {
        let mut nodes = self.nodes.lock();
        let since_ms = nodes.get(&member.node).map_or_else(clock::boot_millis, |it| it.since_ms);
        let known =
            nodes.insert(member.node.clone(), Outage { since_ms, reason: reason.to_owned() });
        drop(nodes);
        if known.is_none() {
            let peer = &member.node.id;
            let address = &member.addresses.peer;
            tracing::warn!(%peer, %address, %reason, "another node cannot be reached from here: commands for its slots fail on this node");
            self.some.notify_one();
        }
        known.is_none()
    }

    /// Notes that a node can be reached, and logs it if it was unreachable before.
    pub(crate) fn remove(&self, node: &NodeRef) {
        if self.nodes.lock().remove(node).is_some() {
            tracing::info!(peer = %node.id, "the other node can be reached again");
        }
    }

    /// Forgets the failures of an incarnation of this node that was declared dead.
    pub(crate) fn clear(&self) {
        self.nodes.lock().clear();
        self.tests.lock().clear();
    }

    /// Sets the members that the NameNode asks this node to try.
    pub(crate) fn set_suspects(&self, suspects: Vec<NodeId>) {
        if !suspects.is_empty() {
            self.some.notify_one();
        }
        *self.suspects.lock() = suspects;
    }

    /// Returns the members that are unreachable, suspected or being tested, and forgets the nodes that have left.
    pub(crate) fn members_to_try(&self, view: &View) -> Vec<MemberInfo> {
        let mut nodes = self.nodes.lock();
        nodes.retain(|node, _| view.knows(node));
        let mut tests = self.tests.lock();
        let now_ms = clock::boot_millis();
        tests.retain(|node, results| view.knows(node) && now_ms < results.until_ms);
        let suspects = self.suspects.lock();
        let is_due = |it: &&MemberInfo| {
            nodes.contains_key(&it.node)
                || tests.contains_key(&it.node)
                || suspects.contains(&it.node.id)
        };
        view.members().iter().filter(is_due).cloned().collect()
    }

    /// Returns the outage of a node, or `None` if the node can be reached as far as is known.
    pub(crate) fn outage(&self, node: &NodeRef) -> Option<Outage> {
        self.nodes.lock().get(node).cloned()
    }

    /// Returns the ids of the members to which data does not get through, [`NAMED_MAX`] at most.
    pub(crate) fn ids(&self, view: &View) -> Vec<NodeId> {
        let mut ids = Vec::from_iter(self.broken(view));
        // The NameNode already knows about the members that are out of service.
        ids.sort_by_key(|id| view.member(id).is_none_or(|it| it.is_out_of_service));
        ids.truncate(NAMED_MAX);
        ids
    }

    /// Returns the ids of all members to which data does not get through.
    pub(crate) fn broken(&self, view: &View) -> BTreeSet<NodeId> {
        let now_ms = clock::boot_millis();
        let mut nodes = Vec::from_iter(self.nodes.lock().keys().cloned());
        nodes.extend(
            self.tests
                .lock()
                .iter()
                .filter(|(_, it)| it.is_broken(now_ms))
                .map(|(node, _)| node.clone()),
        );
        nodes.into_iter().filter(|node| view.knows(node)).map(|node| node.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_that_fails_twice_counts_as_broken_until_it_has_worked_for_a_while() {
        let mut results = TestResults::default();
        let tests =
            [(0, false), (1000, true), (2000, false), (3000, true), (6000, true), (7000, true)];
        let verdicts = tests.map(|(now_ms, has_passed)| {
            results.record(has_passed, now_ms);
            results.is_broken(now_ms)
        });
        assert_eq!(verdicts, [true, false, true, true, true, false]);
    }
}
