//! MULTI, EXEC, DISCARD, WATCH key [key ...], UNWATCH
//!
//! Commands after MULTI are queued, and run at EXEC without any other command in between. If a watched key has changed, nothing
//! runs and EXEC returns null. The DataNode runs these commands, since the connection keeps the queue.

use crate::api::prelude::*;
use crate::api::spec::Transaction;

const FLAGS: Flags = Flags::NO_SCRIPT.and(Flags::LOADING).and(Flags::STALE);

const MULTI: Spec = Spec {
    name: "multi",
    summary: "Begins a transaction.",
    since: "1.2.0",
    group: Group::Transactions,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: FLAGS.and(Flags::FAST).and(Flags::ALLOW_BUSY),
    run: Run::Transaction(Transaction::Multi),
    extras: &Extras::NONE,
};

const EXEC: Spec = Spec {
    name: "exec",
    summary: "Runs the commands of a transaction.",
    flags: FLAGS.and(Flags::SKIP_SLOW_LOG),
    run: Run::Transaction(Transaction::Exec),
    ..MULTI
};

const DISCARD: Spec = Spec {
    name: "discard",
    summary: "Drops the queued commands of a transaction.",
    since: "2.0.0",
    run: Run::Transaction(Transaction::Discard),
    ..MULTI
};

const WATCH: Spec = Spec {
    name: "watch",
    summary: "Watches keys, so that the next transaction is aborted if one of them changes.",
    since: "2.2.0",
    arity: Arity::AtLeast(2),
    keys: Keys::Every { first: 1, step: 1 },
    flags: MULTI.flags.and(Flags::NEEDS_CLUSTER),
    run: Run::Transaction(Transaction::Watch),
    ..MULTI
};

const UNWATCH: Spec = Spec {
    name: "unwatch",
    summary: "Stops watching all keys.",
    since: "2.2.0",
    run: Run::Transaction(Transaction::Unwatch),
    ..MULTI
};

/// The rows of these commands, in any order.
pub(crate) const ROWS: &[&Spec] = &[&MULTI, &EXEC, &DISCARD, &WATCH, &UNWATCH];
