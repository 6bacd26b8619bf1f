//! The search finds no violation in the real machines, and one in every mutant.
//!
//! With 16384 slots a step of the NameNode takes milliseconds. `scripts/checks/model` builds the tests with few slots; one
//! test runs in every build, so that the model keeps working.

use std::time::Instant;

use super::action::{FaultBudget, NOTHING};
use super::explore::{SearchReport, TransitionSystem, explore};
use super::world::ModelCluster;
use crate::mutant::{self, Mutant};

/// Two writes and no faults.
const QUIET: FaultBudget = FaultBudget { writes: 2, ..NOTHING };

/// The NameNode dies, and starts with a backup of its store that was made before the migration.
const BACKUP: FaultBudget = FaultBudget {
    writes: 1,
    faults: 2,
    name_node_crashes: 1,
    restores: 1,
    restores_first: true,
    ..NOTHING
};

/// A kind of fault and its limit.
type FaultKind = (&'static str, fn(&mut FaultBudget) -> &mut u8);

const KINDS: [FaultKind; 10] = [
    ("a link breaks", |budget| &mut budget.cuts),
    ("a stream breaks", |budget| &mut budget.stream_cuts),
    ("a node dies", |budget| &mut budget.crashes),
    ("a node is declared dead that lives", |budget| &mut budget.false_deaths),
    ("the NameNode dies", |budget| &mut budget.name_node_crashes),
    ("a stand-by takes over from a leader that runs", |budget| &mut budget.takeovers),
    ("the time of a batch is over", |budget| &mut budget.timeouts),
    ("a batch in doubt asks again", |budget| &mut budget.queries),
    ("a message comes twice", |budget| &mut budget.repeats),
    ("a pause ends", |budget| &mut budget.waits),
];

/// Allows one fault for each named kind; a kind that is named twice may occur twice.
fn faults(kinds: &[FaultKind]) -> FaultBudget {
    let mut budget = FaultBudget { writes: 1, ..NOTHING };
    for (_, of_kind) in kinds {
        budget.faults += 1;
        *of_kind(&mut budget) += 1;
    }
    budget
}

/// Limit for complete searches, which find fewer states.
const STATES_MAX: usize = 3_000_000;
/// Limit for each pair of faults, which takes two minutes and 1 GB. `ANNULET_MODEL_STATES` sets another one.
const PAIR_STATES_MAX: usize = 1_000_000;

fn search(name: &str, budget: FaultBudget, states_max: usize) -> SearchReport {
    search_from(name, &ModelCluster::new(budget), states_max)
}

/// Searches up to the limit, and prints how far it came.
pub(super) fn search_from(
    name: &str,
    initial: &impl TransitionSystem,
    states_max: usize,
) -> SearchReport {
    let began = Instant::now();
    let report = explore(initial, states_max);
    let SearchReport { states, depth, complete, fault } = &report;
    let seconds = began.elapsed().as_secs_f64();
    let extent = match complete {
        true => format!("all, the longest way has {depth} steps"),
        false => format!("all that {depth} steps lead to, and some of the next one"),
    };
    println!("{name}: {states} states, {extent}, {seconds:.1} s");
    if let Some((fault, _)) = fault {
        println!("    {fault}");
    }
    report
}

/// Searches up to the limit, and finds no violation.
fn assert_clean_within(name: &str, budget: FaultBudget, states_max: usize) -> SearchReport {
    let report = search(name, budget, states_max);
    assert_no_violation(&report);
    report
}

pub(super) fn assert_no_violation(report: &SearchReport) {
    if let Some((fault, action_log)) = &report.fault {
        panic!("{fault}\n{}", action_log.join("\n"));
    }
}

/// Searches all states, and finds no violation.
fn assert_clean(name: &str, budget: FaultBudget) {
    let report = assert_clean_within(name, budget, STATES_MAX);
    assert!(report.complete, "{name}: there are more than {STATES_MAX} states");
}

/// Returns the number of actions on the way to the violation.
fn steps(action_log: &[String]) -> usize {
    action_log.iter().filter(|line| !line.starts_with(' ')).count()
}

#[test]
fn without_faults_every_order_of_events_ends_well() {
    assert_clean("without faults", QUIET);
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn no_single_fault_breaks_an_invariant() {
    for kind in KINDS {
        assert_clean(kind.0, faults(&[kind]));
    }
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn a_name_node_on_a_backup_takes_nothing_from_an_owner_that_lives() {
    assert_clean("a backup", BACKUP);
    let late = FaultBudget { writes: 0, faults: 3, waits: 1, ..BACKUP };
    assert_clean("a backup, and a node is absent", late);
}

#[test]
#[ignore = "the long form: scripts/checks/model --long"]
fn a_name_node_on_a_backup_survives_a_node_that_returns_late() {
    let late = FaultBudget { faults: 4, waits: 1, queries: 1, ..BACKUP };
    assert_clean("a backup, and an absent node that asks again later", late);
}

#[test]
#[ignore = "the long form: scripts/checks/model --long"]
fn a_name_node_on_a_backup_survives_the_death_of_a_node() {
    let dead = FaultBudget { faults: 3, crashes: 1, ..BACKUP };
    // More than three million states: searched in part, as the pairs below.
    assert_clean_within("a backup, and a node dies", dead, PAIR_STATES_MAX);
}

/// Two faults of any kind are two faults of some pair of kinds: each pair is searched separately, with the memory for
/// one. Prints which pairs exceeded the limit, and how far they were searched.
#[test]
#[ignore = "the long form: scripts/checks/model --long"]
fn no_two_faults_break_an_invariant() {
    let limit = std::env::var("ANNULET_MODEL_STATES").ok().and_then(|limit| limit.parse().ok());
    let limit = limit.unwrap_or(PAIR_STATES_MAX);
    let mut states = 0;
    let mut pairs = 0;
    let mut parts = Vec::new();
    for (index, &first) in KINDS.iter().enumerate() {
        for &second in &KINDS[index..] {
            let name = format!("{}, and {}", first.0, second.0);
            let report = assert_clean_within(&name, faults(&[first, second]), limit);
            (states, pairs) = (states + report.states, pairs + 1);
            if !report.complete {
                parts.push(format!("    {name}: {} steps", report.depth));
            }
        }
    }
    println!("two faults: {states} states of {pairs} pairs; in part only {}", parts.len());
    parts.iter().for_each(|part| println!("{part}"));
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn every_mutant_is_found() {
    let one = |budget: FaultBudget| FaultBudget { writes: 2, faults: 1, ..budget };
    let mutants = [
        (Mutant::M1, QUIET, "I1"),
        (Mutant::M2, one(FaultBudget { queries: 1, ..NOTHING }), "I"),
        (Mutant::M5, one(FaultBudget { cuts: 1, ..NOTHING }), "I"),
        // A decision that was published and lost makes the store stale, or is made a second time.
        (
            Mutant::M10,
            FaultBudget { faults: 3, name_node_crashes: 1, waits: 1, queries: 1, ..NOTHING },
            "I",
        ),
        (Mutant::M11, one(FaultBudget { crashes: 1, ..NOTHING }), "I"),
        (Mutant::M12, one(FaultBudget { crashes: 1, ..NOTHING }), "I"),
        (Mutant::M13, QUIET, "I8"),
        // The former leader publishes a decision that the new one has not loaded, and the new one finds its store stale.
        (Mutant::M19, FaultBudget { faults: 2, takeovers: 1, cuts: 1, ..NOTHING }, "I25"),
    ];
    for (mutant, budget, invariant) in mutants {
        mutant::choose(Some(mutant));
        let report = search(&format!("{mutant:?}"), budget, STATES_MAX);
        mutant::choose(None);
        assert_found(mutant, report, invariant);
    }
}

/// Checks that the search has found a violation of the invariant, and prints the length of the way to it.
pub(super) fn assert_found(mutant: Mutant, report: SearchReport, invariant: &str) {
    let (fault, action_log) = report.fault.unwrap_or_else(|| panic!("{mutant:?} is not found"));
    println!("    after {} steps", steps(&action_log));
    if std::env::var("ANNULET_MODEL_STORIES").is_ok() {
        action_log.iter().for_each(|line| println!("    {line}"));
    }
    assert!(fault.starts_with(invariant), "{mutant:?}: {fault}");
}
