//! Tests of the status: when a cluster is settled, and the reasons when it is not.

use super::*;
use crate::message::DatabaseLoad;

#[test]
fn a_cluster_at_rest_is_settled() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let status = world.status();
    assert_eq!(status.reasons, Vec::<String>::new());
    assert!(status.settled);
    assert_eq!(
        (status.members, status.slots_assigned, status.generation),
        (3, SLOT_COUNT, Generation(1))
    );
}

#[test]
fn a_member_that_does_not_answer_a_fresh_probe_unsettles_it() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    world.process("b").running = false;
    let status = world.status();
    assert!(!status.settled);
    assert_eq!(status.reasons, ["2 of 3 members answer; b does not"]);
    world.process("c").running = false;
    assert_eq!(world.status().reasons, ["1 of 3 members answer; b, c do not"]);
}

#[test]
fn an_empty_cluster_and_a_forming_one_are_not_settled() {
    let mut world = TestCluster::new();
    assert!(world.status().reasons[0].starts_with("no DataNode has joined yet"));
    world.start("a");
    let status = world.status();
    assert!(!status.settled);
    assert!(status.reasons[0].starts_with("the cluster is forming"), "{:?}", status.reasons);
}

#[test]
fn migrations_keep_it_from_being_settled() {
    let mut world = TestCluster::of(&["a"]);
    world.process("a").obedient = false;
    world.start("b");
    let status = world.status();
    assert_eq!(
        status.reasons,
        ["b is joining", "8192 slots still to migrate because each node gets its share"]
    );
    let under_way = BATCHES_IN_FLIGHT_PER_SOURCE * SLOTS_PER_BATCH_MAX;
    let planned = 8192 - under_way;
    let moves = MigrationProgress {
        planned,
        under_way,
        done: 0,
        total: 8192,
        ..MigrationProgress::default()
    };
    assert_eq!(status.moves, moves);
    let load = Load {
        used_bytes: 16384 * 1000,
        sent_keys_per_second: 50,
        sent_bytes_per_second: 4_000_000,
        ..Load::default()
    };
    world.send("a", ToNameNode::Heartbeat { sequence: 1000, version: 2, load });
    let moves = MigrationProgress {
        keys_per_second: 50,
        bytes_per_second: 4_000_000,
        seconds_left: Some(3),
        ..moves
    };
    assert_eq!(world.status().moves, moves, "8192 slots of 1000 bytes");
}

#[test]
fn members_that_cannot_reach_each_other_are_named_and_their_slots_do_not_count_as_served() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let mut cut = |from: &str, to: &[&str]| {
        let unreachable = to.iter().map(|id| NodeId::new(id).expect("an id")).collect();
        let load = Load { unreachable, ..Load::default() };
        world.send(from, ToNameNode::Heartbeat { sequence: 1000, version: 2, load });
        let status = world.status();
        assert_eq!(status.settled, status.replication.unavailable_slots == 0);
        status.reasons
    };
    assert_eq!(
        cut("b", &["a", "gone"]),
        [
            "b cannot reach a, so its clients get errors for the slots of a; check the network between them"
        ]
    );
    assert_eq!(
        cut("a", &["b"]),
        [
            "a and b cannot reach each other, so their clients get errors for the slots of the other; check the network between them"
        ]
    );
    assert_eq!(
        cut("b", &[]),
        [
            "a cannot reach b, so its clients get errors for the slots of b; check the network between them"
        ]
    );
    assert_eq!(cut("a", &[]), Vec::<String>::new());
}

#[test]
fn why_migrations_pause_is_told_until_one_succeeds() {
    let mut world = TestCluster::of(&["a"]);
    world.process("a").obedient = false;
    world.start("b");
    for (attempt, ..) in world.process("a").migrations() {
        let reason = "no\nroom".to_owned();
        world.send("a", ToNameNode::Abort { attempt, reason, cause: AbortCause::TargetFull });
    }
    let told = "the last migration from a to b was aborted: no\\nroom".to_owned();
    assert_eq!(
        world.status().reasons,
        ["b is joining", "8192 slots still to migrate because each node gets its share", &told]
    );
    world.process("a").obedient = true;
    world.run(4000);
    world.settle();
    assert_eq!(world.status().reasons, Vec::<String>::new());
}

#[test]
fn a_drain_keeps_it_from_being_settled() {
    let mut world = TestCluster::of(&["a", "b"]);
    world.process("b").obedient = false;
    world.drain("b", false).unwrap();
    assert!(
        world.status().reasons.contains(&"b is draining; 8192 slots are left on it".to_owned())
    );
}

#[test]
fn too_many_questions_at_once_are_answered_all_the_same() {
    let mut world = TestCluster::of(&["a"]);
    for request in 0..=STATUS_REQUESTS_MAX as u64 {
        world.step(Event::Status { request: RequestId(1000 + request) });
    }
    assert_eq!(world.answers.len(), 1, "one too many is answered at once");
    world.answer_probes();
    assert_eq!(world.answers.len(), STATUS_REQUESTS_MAX + 1, "the others after their probes");
}

#[test]
fn the_list_of_nodes_shows_load_and_age() {
    let mut world = TestCluster::of(&["a"]);
    let load = Load { keys: 5, used_bytes: 600, connections: 7, ..Load::default() };
    world.send("a", ToNameNode::Heartbeat { sequence: 99, version: 1, load });
    assert_eq!(
        world.process("a").inbox.last(),
        Some(&ToNode::Grant {
            sequence: 99,
            problem: None,
            suspects: Vec::new(),
            unavailable: Vec::new(),
            database_to_shard: None,
            fenced: Vec::new(),
        })
    );
    let rows = world.coordinator.nodes(world.now_ms + 30);
    assert_eq!((rows[0].load.keys, rows[0].load.used_bytes, rows[0].load.connections), (5, 600, 7));
    assert_eq!((rows[0].slots, rows[0].heartbeat_age_ms), (SLOT_COUNT, Some(30)));
}

#[test]
fn of_those_who_are_gone_it_is_known_who_left_and_who_died() {
    let mut world = TestCluster::of(&["a", "b", "c", "d"]);
    let left = world.node("b");
    world.drain("b", false).unwrap();
    world.settle();
    let died = world.node("c");
    world.process("c").obedient = false;
    world.drain("c", false).unwrap();
    world.kill("c");
    world.settle();
    let row = |node: &NodeRef, dead| DepartedRow {
        id: node.id.to_string(),
        incarnation: node.inc.to_string(),
        dead,
    };
    assert_eq!(world.coordinator.departed(), [row(&left, false), row(&died, true)]);
}

#[test]
fn a_death_and_a_restart_are_losses_and_a_drain_is_none() {
    let mut world = TestCluster::of(&["a", "b", "c", "d"]);
    world.drain("d", false).unwrap();
    world.settle();
    assert_eq!(world.status().losses, []);
    let mut db = 0;
    for (name, keys) in [("b", 20), ("c", 300)] {
        db = world.owned(name).iter().find_map(Slot::database).unwrap();
        let databases = vec![DatabaseLoad { db, keys: 1, bytes: 50 }];
        let load = Load { keys, databases, ..Load::default() };
        world.send(name, ToNameNode::Heartbeat { sequence: 1000, version: 2, load });
        world.kill(name);
        if name == "c" {
            world.start(name);
        }
        world.run(3000);
    }
    let losses = world.status().losses;
    let shown: Vec<_> = losses.iter().map(|loss| (loss.node.as_str(), loss.keys)).collect();
    assert_eq!(shown, [("c", Some(300)), ("b", Some(20))]);
    assert_eq!(losses[0].databases, [db]);
    assert!(losses[0].seconds_ago < losses[1].seconds_ago);
    let LossTotals { dead_nodes, lost_keys, lost_slots } = world.coordinator.loss_totals();
    assert_eq!((dead_nodes, lost_keys), (2, 320));
    assert!(lost_slots > 0);
}

#[test]
fn the_losses_of_nodes_that_die_together_add_up() {
    for names in [&["a", "b", "c", "d", "e"][..], &["a", "b"]] {
        let mut world = TestCluster::of(names);
        let slots = world.owned("a").len() + world.owned("b").len();
        names.iter().for_each(|name| world.process(name).load.keys = 2000);
        world.heartbeats();
        ["a", "b"].into_iter().for_each(|name| world.kill(name));
        world.run(20_000);
        let LossTotals { dead_nodes, lost_keys, lost_slots } = world.coordinator.loss_totals();
        assert_eq!((dead_nodes, lost_keys, lost_slots), (2, 4000, slots as u64));
    }
}

#[test]
fn a_lost_database_counts_in_full_whether_its_owner_or_its_replica_is_forgotten_last() {
    for is_owner_last in [false, true] {
        let names = ["a", "b", "c", "d"];
        let mut world = TestCluster::replicated(&names, 1);
        let record = world.coordinator.cluster.slots.get(Slot::of_database(1).unwrap());
        let name_of = |node: &NodeRef| names.into_iter().find(|it| *it == node.id.as_str());
        let mut holders = Vec::from_iter(record.holders().filter_map(name_of));
        let databases = vec![DatabaseLoad { db: 1, keys: 5000, bytes: 1 }];
        world.process(holders[0]).load = Load { keys: 5000, databases, ..Load::default() };
        world.heartbeats();
        holders.iter().for_each(|name| world.kill(name));
        world.run(20_000);
        if is_owner_last {
            holders.reverse();
        }
        for name in &holders {
            super::failover::forget(&mut world, name).unwrap();
        }
        assert_eq!(world.coordinator.loss_totals().lost_keys, 5000);
        assert_eq!(world.status().losses[0].databases, [1]);
    }
}

#[test]
fn sharding_is_advised_from_half_of_a_node_on() {
    let notes = |names: &[&'static str], bytes, memory_bytes_max| {
        let mut world = TestCluster::of(names);
        let owner = world.status().databases.remove(0).node;
        let databases = vec![DatabaseLoad { db: 1, keys: 1, bytes }];
        world.process(&owner).load = Load { databases, memory_bytes_max, ..Load::default() };
        world.heartbeats();
        world.status().notes.concat()
    };
    assert_eq!(notes(&["a", "b"], 499, 1000), "");
    assert_eq!(notes(&["a", "b"], 500, 0), "");
    assert!(notes(&["a", "b"], 500, 1000).ends_with("cache, spread it with \"annulet shard 1\""));
    assert!(notes(&["a"], 500, 1000).contains("add nodes and spread it"));
}

#[test]
fn a_node_is_told_to_advise_sharding_only_if_the_other_nodes_have_room_for_their_shares() {
    // Each node has a limit of 1000 bytes. The first node has the databases 1, 2 and so on.
    let advice = |database_bytes: &[u64], used_by_others: &[u64]| {
        let names = &["a", "b", "c"][..=used_by_others.len()];
        let mut world = TestCluster::of(names);
        let load = |memory_bytes| Load { memory_bytes, memory_bytes_max: 1000, ..Load::default() };
        for (name, used) in names[1..].iter().zip(used_by_others) {
            world.process(name).load = load(*used);
        }
        world.heartbeats();
        let databases = (1..).zip(database_bytes);
        let databases = databases.map(|(db, &bytes)| DatabaseLoad { db, keys: 1, bytes }).collect();
        let load = Load { databases, ..load(1000) };
        world.send("a", ToNameNode::Heartbeat { sequence: 99, version: 1, load });
        match world.process("a").inbox.last() {
            Some(ToNode::Grant { database_to_shard, .. }) => *database_to_shard,
            other => panic!("no grant: {other:?}"),
        }
    };
    assert_eq!(advice(&[900], &[650, 650]), Some(1));
    assert_eq!(advice(&[900], &[0, 750]), None);
    assert_eq!(advice(&[900], &[]), None);
    assert_eq!(advice(&[200, 400, 300], &[0]), Some(2));
    assert_eq!(advice(&[400], &[0]), None);
}

/// Lets a node report one key in each of these slots, and in each of their unsharded databases.
fn report_count(world: &mut TestCluster, name: &str, slots: &SlotSet) {
    let has_database = |db: &u8| Slot::of_database(*db).is_some_and(|slot| slots.contains(slot));
    let databases = (1..annulet_ring::DATABASES).filter(has_database);
    world.process(name).load = Load {
        keys: slots.len() as u64,
        counted_slots_checksum: Load::checksum_of(slots.iter()),
        databases: databases.map(|db| DatabaseLoad { db, keys: 1, bytes: 1 }).collect(),
        ..Load::default()
    };
}

fn count_owned(world: &mut TestCluster, names: &[&str]) {
    for name in names {
        let owned = world.owned(name);
        report_count(world, name, &owned);
    }
    world.run(1000);
}

#[test]
fn the_number_of_keys_outlasts_a_failover_but_not_a_loss() {
    for (replicas, total) in [(1, Some(SLOT_COUNT as u64)), (0, None)] {
        let mut world = TestCluster::replicated(&["a", "b", "c"], replicas);
        count_owned(&mut world, &["a", "b", "c"]);
        world.kill("c");
        world.settle();
        let status = world.status();
        assert_eq!(status.keys.map(|it| it.count), total);
        assert!(status.keys.is_none_or(|it| it.age_ms > 0));
        assert_eq!(status.databases.iter().all(|it| it.load.keys == 1), replicas > 0);
        count_owned(&mut world, &["a", "b"]);
        assert_eq!(world.status().keys, Some(KeyTotal { count: SLOT_COUNT as u64, age_ms: 0 }));
    }
}

#[test]
fn slots_that_are_counted_twice_do_not_make_up_for_missing_ones() {
    let mut world = TestCluster::of(&["a", "b"]);
    let half = world.owned("a");
    report_count(&mut world, "b", &half);
    count_owned(&mut world, &["a"]);
    assert_eq!(world.status().keys, None);
}

#[test]
fn a_restarted_name_node_does_not_take_missing_counts_for_zero() {
    let mut world = TestCluster::of(&["a", "b"]);
    count_owned(&mut world, &["a", "b"]);
    world.restart_name_node();
    let Overview { status, nodes, .. } = world.coordinator.overview(world.now_ms);
    assert_eq!((status.keys, nodes[0].counted_keys()), (None, None));
    assert!(status.databases.iter().all(|it| it.is_uncounted));
}

#[test]
fn the_status_warns_before_a_certificate_expires() {
    let mut world = TestCluster::of(&["a"]);
    let cases =
        [(61, None), (30, Some("in 30 days")), (1, Some("two days")), (-1, Some("expired"))];
    for (days, expected) in cases {
        let now_s = wall_time(world.now_ms, 0) / 1000;
        world.process("a").load.certificate_expires_at_s =
            now_s.checked_add_signed(days * 86_400 + 3600);
        world.run(1000);
        let warnings = world.status().warnings;
        let warning = warnings.iter().find(|it| it.starts_with("the TLS certificate of a "));
        assert_eq!(warning.is_some(), expected.is_some(), "{days} days: {warnings:?}");
        assert!(
            warning.zip(expected).is_none_or(|(text, part)| text.contains(part)),
            "{warning:?}"
        );
    }
}
