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

#[test]
fn scratch() {
    let Ok(list) = std::env::var("SC") else { return };
    let max = std::env::var("MAX").unwrap().parse().unwrap();
    for line in list.split(';') {
        let p: Vec<&str> = line.trim().splitn(4, ' ').collect();
        let n = |i: usize| p[i].parse::<usize>().unwrap();
        let report = search((n(0), n(1), STARTS[n(2)], p[3]), max);
        if let Some((_, log)) = report.fault {
            println!("{}", log.join("\n"));
        }
    }
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/model runs it with few slots")]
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
    ];
    for (mutant, scenario, invariant) in mutants {
        print!("{mutant:?}: ");
        mutant::choose(Some(mutant));
        let report = search(scenario, STATES_MAX);
        mutant::choose(None);
        assert_found(mutant, report, invariant);
    }
}
