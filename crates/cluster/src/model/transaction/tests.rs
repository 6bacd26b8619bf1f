//! The searches of the model of transactions, and its mutants.

use super::CommitMutant::*;
use super::{Budget, search};

const STATES_MAX: usize = 2_000_000;

const NOTHING: Budget = Budget {
    transactions: 1,
    failovers: 0,
    migrations: 0,
    timeouts: 0,
    early_resolutions: 0,
    has_writer: false,
    has_reader: false,
};

/// One transaction under all kinds of faults.
const FAULTS: Budget = Budget { failovers: 2, timeouts: 1, early_resolutions: 1, ..NOTHING };

/// One transaction beside a plain write, while slots move.
const MOVES: Budget =
    Budget { migrations: 2, timeouts: 1, early_resolutions: 1, has_writer: true, ..NOTHING };

/// Two transactions that need the same keys in opposite orders.
const RIVALS: Budget = Budget { transactions: 2, failovers: 1, ..NOTHING };

/// Two transactions whose coordinators may give up or crash.
const IMPATIENT_RIVALS: Budget = Budget { transactions: 2, timeouts: 1, ..NOTHING };

/// A read by stamps beside one transaction.
const READS: Budget = Budget { failovers: 1, migrations: 1, has_reader: true, ..NOTHING };

#[test]
fn a_transaction_is_atomic_and_isolated_in_every_order_of_events() {
    for budget in [FAULTS, MOVES, RIVALS, IMPATIENT_RIVALS, READS] {
        let report = search(budget, None, STATES_MAX);
        println!("{budget:?}: {} states", report.states);
        assert_eq!(report.fault, None, "{budget:?}");
        assert!(report.complete, "{budget:?} has more than {STATES_MAX} states");
    }
}

#[test]
fn every_mutant_of_transactions_is_found() {
    for (mutant, budget, rule) in [
        (VoteSkipsTheGate, FAULTS, "R34"),
        (DecisionSkipsTheGate, FAULTS, "R34"),
        (AskSkipsTheGate, FAULTS, "R34"),
        (ApplySkipsTheGate, FAULTS, "R34"),
        (IntentTimesOut, FAULTS, "R3"),
        (IntentIsNoLock, MOVES, "R34"),
        (IntentIsNoLock, RIVALS, "R34"),
        (AskDeniesNothing, FAULTS, "R34"),
        (LaterOwnerDecides, FAULTS, "R34"),
        (LaterOwnerDecides, MOVES, "R34"),
        (EarlierOwnerAnswers, FAULTS, "R34"),
        (LostAnswerIsAnAbort, FAULTS, "R34"),
        (DecisionIsForgottenBeforeApply, FAULTS, "R34"),
        (MigrationDropsTheLedger, MOVES, "R34"),
        (YoungerHolderWaits, RIVALS, "R36"),
        (ReadIgnoresLocks, READS, "R37"),
        (EqualStampPasses, READS, "R37"),
        (TickIsLearnedDuringTheRead, READS, "R37"),
        (TakeoverDoesNotStamp, READS, "R37"),
    ] {
        let found = search(budget, Some(mutant), STATES_MAX).fault;
        let (fault, _) = found.unwrap_or_else(|| panic!("{mutant:?} is not found"));
        assert!(fault.starts_with(rule), "{mutant:?}: {fault}");
    }
}
