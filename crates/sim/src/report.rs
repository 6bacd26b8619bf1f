//! Results of one run, and of many.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The result of a run.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The run's seed.
    pub seed: u64,
    /// Violations, one line each.
    pub violations: Vec<String>,
    /// Number of requests.
    pub requests: usize,
    /// Number of acknowledged requests.
    pub acknowledged: usize,
    /// Number of slots that changed their owner by a commit.
    pub migrations: u64,
    /// The number of replicas, their mode and the fsync policy, as text.
    pub replication: String,
    /// Number of promotions of a slot's replica.
    pub failovers: usize,
    /// Number of those promotions that took a copy from disk.
    pub restored: usize,
    /// Number of committed switches of a database's mode.
    pub switches: usize,
    /// Number of slots that became empty.
    pub resets: usize,
    /// Whether the histories of the clients were checked. A run that ends earlier has a violation.
    pub is_checked: bool,
    /// Number of slots in which a loss of writes was excused.
    pub excused_slots: usize,
    /// Number of those slots whose history forked after the NameNode's store was restored from a backup.
    pub forked_slots: usize,
    /// Number of keys that the processes which run at the end have evicted.
    pub evicted_keys: u64,
    /// How often the operator has done what.
    pub operator_actions: BTreeMap<String, u64>,
    /// Number of faults by kind.
    pub faults: BTreeMap<String, u64>,
    /// Virtual time.
    pub elapsed: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            replication,
            requests,
            acknowledged,
            migrations,
            failovers,
            resets,
            excused_slots,
            switches,
            elapsed,
            ..
        } = self;
        let seconds = elapsed.as_secs_f64();
        write!(
            f,
            "seed {seed}: {replication}, {requests} requests, {acknowledged} acknowledged, {migrations} slots migrated, {failovers} failed over, {resets} resets, {excused_slots} slots excused, {switches} mode switches, {seconds:.1} s of virtual time"
        )
    }
}

/// The results of many runs.
#[derive(Debug, Default)]
pub struct Summary {
    /// Number of runs.
    pub ran: u64,
    /// Number of runs with violations.
    pub failed: u64,
    /// Number of runs without violations whose histories were not checked.
    pub unchecked: u64,
    /// Number of faults by kind.
    pub faults: BTreeMap<String, u64>,
    /// How often the operator has done what.
    pub operator_actions: BTreeMap<String, u64>,
    /// For each run with an excused loss, the number of such slots.
    excused_slots: Vec<usize>,
    /// For each run with a fork, the number of forked slots.
    forked_slots: Vec<usize>,
    evicted_keys: u64,
    requests: usize,
    migrations: u64,
    failovers: usize,
    restored: usize,
    switches: usize,
}

impl Summary {
    /// Adds a run.
    pub fn add(&mut self, report: &Report) {
        self.ran += 1;
        self.failed += u64::from(!report.violations.is_empty());
        for (fault, count) in &report.faults {
            *self.faults.entry(fault.clone()).or_default() += count;
        }
        for (action, count) in &report.operator_actions {
            *self.operator_actions.entry(action.clone()).or_default() += count;
        }
        self.unchecked += u64::from(report.violations.is_empty() && !report.is_checked);
        self.excused_slots.extend(Some(report.excused_slots).filter(|it| *it > 0));
        self.forked_slots.extend(Some(report.forked_slots).filter(|it| *it > 0));
        self.evicted_keys += report.evicted_keys;
        self.requests += report.requests;
        self.migrations += report.migrations;
        self.failovers += report.failovers;
        self.restored += report.restored;
        self.switches += report.switches;
    }

    /// Returns one line about the losses that were excused.
    pub fn excuses(&self) -> String {
        let count = |slots: &[usize]| {
            format!("{} slots in {} seeds", slots.iter().sum::<usize>(), slots.len())
        };
        format!(
            "excused losses: {}; forks among them: {}",
            count(&self.excused_slots),
            count(&self.forked_slots)
        )
    }

    /// Returns one line about all runs, which took `took`.
    pub fn line(&self, took: Duration) -> String {
        let Self {
            ran,
            failed,
            unchecked,
            requests,
            migrations,
            failovers,
            restored,
            switches,
            ..
        } = self;
        let evicted = self.evicted_keys;
        let a_minute = *ran as f64 / took.as_secs_f64() * 60.0;
        format!(
            "{ran} seeds, {failed} with violations, {unchecked} unchecked; {a_minute:.0} seeds a minute; {requests} requests, {migrations} slots migrated, {failovers} failed over, {restored} of them to a disk, {switches} mode switches, {evicted} keys evicted"
        )
    }
}
