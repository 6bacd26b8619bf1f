//! SCAN while nodes join, drain and crash.

use std::collections::{BTreeMap, BTreeSet};

use super::join::join_halfway;
use super::*;

/// A running scan.
struct Scan {
    client: Connection,
    count: usize,
    cursor: String,
    /// How often each key was returned.
    shown: BTreeMap<String, u32>,
}

impl Scan {
    #[track_caller]
    fn start(node: Node, port: Port, count: usize) -> Self {
        Self { client: node.connect_to(port), count, cursor: "0".into(), shown: BTreeMap::new() }
    }

    /// Makes one call. Returns false when the scan is complete.
    #[track_caller]
    fn step(&mut self) -> bool {
        let reply = self.client.call(format!("SCAN {} COUNT {}", self.cursor, self.count));
        self.cursor = reply.item(0).text();
        reply.item(1).texts().into_iter().for_each(|key| *self.shown.entry(key).or_default() += 1);
        self.cursor != "0"
    }

    /// Goes on until this many more keys are shown.
    #[track_caller]
    fn advance(&mut self, keys: usize) {
        let goal = self.shown.len() + keys;
        while self.shown.len() < goal {
            assert!(self.step(), "the scan is over too soon");
        }
    }

    #[track_caller]
    fn finish(mut self) -> BTreeMap<String, u32> {
        while self.step() {}
        self.shown
    }
}

/// Returns the keys that a scan of the cluster port of a node shows.
#[track_caller]
fn scan_node(node: Node) -> BTreeSet<String> {
    Scan::start(node, Port::Cluster, 50).finish().into_keys().collect()
}

#[track_caller]
fn assert_all_seen(keys: &[String], scans: &[BTreeSet<String>]) {
    let missed = keys.iter().find(|key| !scans.iter().any(|seen| seen.contains(*key)));
    assert_eq!(missed, None);
}

#[test]
fn a_scan_through_a_join_a_drain_and_growth_shows_every_key_that_stays() {
    let [a, b] = cluster::start();
    let crowded = |name: &str, count: usize| -> Vec<String> {
        (0..count).map(|number| format!("{{crowded}}:{name}:{number}")).collect()
    };
    let staying = [keys::numbered(3000), crowded("stays", 1500)].concat();
    keys::set_all(a.connect(), &staying);
    let check = |scan: Scan| {
        let shown = scan.finish();
        assert_eq!(staying.iter().find(|key| shown.get(*key) != Some(&1)), None);
    };
    // The crowded slot grows and shrinks between the calls of the scans.
    let passing = crowded("passes", 4000);
    let mut is_grown = false;
    let mut grow_or_shrink = || {
        is_grown = !is_grown;
        match is_grown {
            true => keys::set_all(a.connect(), &passing),
            false => b.call(format!("DEL {}", passing.join(" "))).is(4000),
        }
    };
    // These scans begin before the join and end after the drain.
    let mut slow = [a, b].map(|node| Scan::start(node, Port::Client, 20));
    let mut advance = || {
        for _ in 0..3 {
            grow_or_shrink();
            slow.iter_mut().for_each(|scan| scan.advance(300));
        }
    };
    // These scans run completely while slots migrate.
    let scan_until_settled = || {
        wait_until("the cluster is settled", || {
            [a, b].into_iter().for_each(|node| check(Scan::start(node, Port::Client, 200)));
            cluster::is_settled()
        });
    };
    advance();
    let (newcomer, frame) = join_halfway(a);
    advance();
    frame.release();
    scan_until_settled();
    newcomer.begin_drain();
    advance();
    scan_until_settled();
    for mut scan in slow {
        while scan.step() {
            if scan.shown.len() % 10 == 0 {
                grow_or_shrink();
            }
        }
        assert_eq!(staying.iter().find(|key| scan.shown.get(*key) != Some(&1)), None);
    }
}

#[test]
fn a_cluster_client_that_scans_node_by_node_misses_nothing_when_one_drains_meanwhile() {
    let [a, b, c] = cluster::start();
    let keys = fill(a, 6000);
    let of_b: BTreeSet<String> =
        keys.iter().filter(|it| cluster::owner(it) == b).cloned().collect();
    let by_a = scan_node(a);
    NAMENODE.call(["DRAIN", &b.id(), "STAY"]).succeeds();
    cluster::settle();
    // Slots that have moved to the first node move on to the third.
    NAMENODE.call(["REBALANCE", "WEIGHT", &a.id(), "1"]).succeeds();
    cluster::settle();
    assert!(a.slot_count() < SLOT_COUNT / 10);
    let by_b = scan_node(b);
    assert!(by_b == of_b, "{} keys, and it had {}", by_b.len(), of_b.len());
    assert_all_seen(&keys, &[by_a, by_b, scan_node(c)]);
}

#[test]
fn a_cluster_client_misses_nothing_when_a_node_joins_that_it_does_not_know() {
    let [a, b] = cluster::start();
    let keys = fill(a, 6000);
    let by_a = scan_node(a);
    // During its scan the second node gives away slots, some of which were scanned already.
    let mut scan = Scan::start(b, Port::Cluster, 50);
    scan.advance(1500);
    let newcomer = cluster::join();
    cluster::settle();
    cluster::assert_fair();
    assert_all_seen(&keys, &[by_a, scan.finish().into_keys().collect()]);
    // A scan that begins later, with the old list of nodes, misses nothing either.
    assert_all_seen(&keys, &[scan_node(a), scan_node(b)]);
    let by_newcomer = scan_node(newcomer);
    assert!(by_newcomer.len() > 1000 && by_newcomer.is_subset(&keys.into_iter().collect()));
}

#[test]
fn a_scan_through_the_crash_of_another_node_shows_every_key_of_those_that_live() {
    let [a, victim, c] = cluster::start();
    let (lost, kept): (Vec<_>, Vec<_>) =
        fill(a, 3000).into_iter().partition(|key| cluster::owner(key) == victim);
    let mut scans = [a, c].map(|node| Scan::start(node, Port::Client, 50));
    scans.iter_mut().for_each(|scan| scan.advance(500));
    victim.kill();
    for scan in scans {
        let shown = scan.finish();
        assert_eq!(kept.iter().find(|key| shown.get(*key) != Some(&1)), None);
        assert_eq!(lost.iter().find(|key| shown.get(*key) > Some(&1)), None);
    }
    cluster::settle();
}
