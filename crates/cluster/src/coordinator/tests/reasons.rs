//! Tests of when a plan is made, and of the reasons that the status and the log give for its migrations.

use super::random_events::{RandomEvent, apply};
use super::*;
use crate::coordinator::state::Reason;

impl TestCluster {
    /// Returns whether the log has named a reason for migrations.
    pub(super) fn has_logged(&self, reason: Reason) -> bool {
        self.has_note(&format!("slots to migrate because {reason}"))
    }
}

#[test]
fn the_status_and_the_log_say_why_slots_migrate() {
    type Change = fn(&mut TestCluster);
    let cases: [(Reason, Change); 6] = [
        (Reason::Handover, |world| {
            world.process("a").load =
                Load { is_restarting: true, serves_clients: true, ..Load::default() }
        }),
        (Reason::Return, |world| {
            world.kill("a");
            world.start("a");
        }),
        (Reason::Drain, |world| world.drain("a", false).unwrap()),
        (Reason::Unhealthy, |world| {
            for _ in 0..5 {
                world.process("a").load.health.paused_ms += 1000;
                world.run(HEARTBEAT_MS);
            }
        }),
        (Reason::MissingReplica, |world| world.kill("a")),
        (Reason::Weight, |world| world.start("d")),
    ];
    for (reason, change) in cases {
        let mut world = TestCluster::replicated(&["a", "b", "c"], 1);
        world.hold_after(0);
        change(&mut world);
        world.run(1000);
        let mut sentences = world.status().reasons;
        sentences.retain(|it| it.contains("still to migrate"));
        assert!(
            sentences.len() == 1 && sentences[0].ends_with(&format!("because {reason}")),
            "{reason:?}: {sentences:?}"
        );
        assert!(world.has_logged(reason), "{reason:?}");
    }
}

#[test]
fn a_node_starts_its_migrations_in_the_order_of_their_reasons() {
    let mut world = TestCluster::of(&["a", "b"]);
    world.hold_after(0);
    world.start("c");
    apply(&mut world, &RandomEvent::SetReplicas(0, 1));
    for commit in std::mem::take(&mut world.withheld) {
        world.step(commit);
    }
    assert!(world.migrations().slots_by_reason().contains_key(&Reason::Weight));
    let started = BTreeSet::from_iter(world.migrations().under_way.values().map(|it| it.reason));
    assert_eq!(started, [Reason::MissingReplica].into());
}

#[test]
fn a_node_that_only_reconnects_causes_no_new_plan() {
    let mut world = TestCluster::replicated(&["a", "b", "c"], 1);
    // A new plan would not have this entry.
    world.leader().plan.reasons.insert(Slot::LAST, Reason::Memory);
    world.disconnect("a");
    world.connect("a");
    world.run(1000);
    assert_eq!(world.leader().plan.reasons.len(), 1);
}

#[test]
fn a_starting_namenode_shows_an_interrupted_rebalance_and_makes_further_ones_wait() {
    let mut world = TestCluster::of(&["a", "b"]);
    world.hold_after(0);
    world.rebalance(&[("a", 300)], false).unwrap();
    world.restart_name_node();
    assert_eq!(world.status().moves.planned, SLOT_COUNT / 4);
    let stored = world.stored.clone();
    let requests = [(RequestId(100), 100, false), (RequestId(101), 300, true)];
    for (request, weight, dry_run) in requests {
        let weights = [(world.node("a").id, weight)].into();
        world.step(Event::Rebalance { request, weights, dry_run });
    }
    assert!(world.stored == stored && world.answers.is_empty());

    world.reconnect_all();
    let moves = requests.map(|(request, ..)| match &world.answers[&request] {
        AdminReply::Rebalance(Ok(plan)) => plan.moves.len(),
        other => panic!("{other:?}"),
    });
    assert_eq!(moves, [0, 1]);
    assert!(world.status().settled);
}
