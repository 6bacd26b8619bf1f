//! The search finds no violation in the rules of replication, and one in every mutant.

use super::action::Budget;
use super::world::{ReplicatedCluster, Start};
use crate::message::MigrationKind;
use crate::model::explore::SearchReport;
use crate::model::tests::{assert_found, assert_no_violation, search_from};
use crate::mutant::{self, Mutant};

const FULL_SYNC: Start = Start::Migration(MigrationKind::FullSync);
const SWITCHOVER: Start = Start::Migration(MigrationKind::Switchover);
const MOVE: Start = Start::Migration(MigrationKind::Move);
const STARTS: [Start; 5] = [Start::Bootstrap, Start::Settled, FULL_SYNC, SWITCHOVER, MOVE];
const FAULTS: [&str; 5] = ["fail", "restart", "reconnect", "remove", "abort"];

/// Limit for complete searches, which find fewer states.
const STATES_MAX: usize = 1_000_000;

/// The number of nodes, the number of replicas, the start, and what happens: a word for each command and fault.
type Scenario<'a> = (usize, usize, Start, &'a str);

fn budget(events: &str) -> Budget {
    let mut budget = Budget::default();
    for event in events.split_whitespace() {
        *match event {
            "write" => &mut budget.writes,
            "read" => &mut budget.held_reads,
            "fail" => &mut budget.failures,
            "restart" => &mut budget.restarts,
            "reconnect" => &mut budget.reconnects,
            "remove" => &mut budget.removals,
            "abort" => &mut budget.aborts,
            "forget" => &mut budget.forgets,
            _ => panic!("unknown event {event}"),
        } += 1;
    }
    budget
}

fn search((nodes, replicas, start, events): Scenario<'_>, states_max: usize) -> SearchReport {
    let name = format!("{nodes} nodes, replicas {replicas}, {start:?}, {events}");
    search_from(&name, &ReplicatedCluster::new(nodes, replicas, start, budget(events)), states_max)
}

/// Searches all states, and finds no violation.
fn assert_clean(scenario: Scenario<'_>) {
    let report = search(scenario, STATES_MAX);
    assert_no_violation(&report);
    assert!(report.complete, "there are more than {STATES_MAX} states");
}

/// Returns the number of nodes that a start needs: three, or one more for the target of a move.
fn nodes_for(replicas: usize, start: Start) -> usize {
    3.max(replicas + 1 + usize::from(start == MOVE))
}

/// Searches each scenario up to the limit, finds no violation, and prints the totals.
fn assert_clean_in_part<'a>(scenarios: impl IntoIterator<Item = Scenario<'a>>, states_max: usize) {
    let mut states = 0;
    let mut complete = 0;
    let mut count = 0;
    for scenario in scenarios {
        let report = search(scenario, states_max);
        assert_no_violation(&report);
        (states, complete, count) =
            (states + report.states, complete + usize::from(report.complete), count + 1);
    }
    println!("{states} states of {count} scenarios; {complete} were searched completely");
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn one_replica_survives_any_fault() {
    for start in STARTS {
        for fault in FAULTS {
            assert_clean((3, 1, start, &format!("write write read {fault}")));
        }
    }
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn a_slot_is_emptied_only_when_its_holders_are_restarted_or_forgotten() {
    for events in
        ["write fail fail forget forget", "write fail restart forget", "write restart restart"]
    {
        assert_clean((3, 1, Start::Settled, events));
    }
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn a_node_that_misses_configurations_survives_a_failover() {
    for start in [Start::Settled, FULL_SYNC, MOVE] {
        assert_clean((3, 1, start, "write fail reconnect"));
    }
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn two_replicas_survive_a_failover() {
    assert_clean((3, 2, Start::Settled, "write write fail"));
    assert_clean((3, 2, Start::Settled, "write read fail"));
    assert_clean((3, 2, Start::Settled, "write fail fail"));
    assert_clean((3, 2, FULL_SYNC, "write fail"));
}

#[test]
#[ignore = "the long form: scripts/checks/model --long"]
fn no_two_faults_break_an_invariant() {
    let pairs = (0..FAULTS.len())
        .flat_map(|first| FAULTS[first..].iter().map(move |second| (FAULTS[first], second)));
    let events: Vec<String> =
        pairs.map(|(first, second)| format!("write read {first} {second}")).collect();
    for replicas in [1, 2] {
        let scenarios = STARTS.into_iter().flat_map(|start| {
            events
                .iter()
                .map(move |events| (nodes_for(replicas, start), replicas, start, events.as_str()))
        });
        assert_clean_in_part(scenarios, STATES_MAX / 4);
    }
}

#[test]
#[ignore = "the long form: scripts/checks/model --long"]
fn longer_sequences_of_faults_break_no_invariant() {
    let scenarios = [
        (2, 1, Start::Settled, "write fail fail restart forget"),
        (3, 1, Start::Settled, "write read fail fail reconnect"),
        (3, 1, SWITCHOVER, "write fail fail forget"),
        (3, 1, MOVE, "write fail fail forget"),
        (3, 2, Start::Settled, "write write read fail"),
        (3, 2, Start::Settled, "write write read fail fail"),
        (4, 3, Start::Settled, "write write fail fail"),
    ];
    assert_clean_in_part(scenarios, STATES_MAX);
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn every_mutant_is_found() {
    let mutants = [
        (Mutant::M3, (3, 1, Start::Settled, "write fail"), "I14"),
        (Mutant::M4, (3, 1, Start::Settled, "write fail"), "I8"),
        (Mutant::M6, (3, 1, Start::Settled, "write remove"), "I14"),
        (Mutant::M7, (3, 1, SWITCHOVER, "write"), "I14"),
        (Mutant::M9, (3, 1, Start::Settled, "write"), "I14"),
        (Mutant::M14, (3, 1, Start::Settled, "write fail"), "I"),
        (Mutant::M15, (4, 3, Start::Settled, "write write fail fail"), "R17"),
        (Mutant::M16, (3, 1, FULL_SYNC, "write"), "I14"),
        (Mutant::M20, (3, 1, Start::Settled, "write fail fail"), "I"),
        (Mutant::M21, (3, 1, Start::Settled, "write fail"), "I8"),
    ];
    for (mutant, scenario, invariant) in mutants {
        print!("{mutant:?}: ");
        mutant::choose(Some(mutant));
        let report = search(scenario, STATES_MAX);
        mutant::choose(None);
        assert_found(mutant, report, invariant);
    }
}
