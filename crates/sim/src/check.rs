//! The invariants, which are checked during a run and at its end.

mod append;
mod cache;
mod commit;
mod counter;
mod data_loss;
mod durability;
mod expire;
mod freeze;
mod linearizability;
mod mode_switch;
mod objects;
mod ownership;
mod quiescence;
mod replicas;
mod stable_keys;
mod takeover;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use annulet_datanode::sim_hooks::{self, ExecutedCommand};
use annulet_ring::{Epoch, Slot};

use crate::world::SimCluster;

pub(crate) use append::check as check_appends;
pub(crate) use cache::check as check_cache;
pub(crate) use counter::check as check_counters;
pub(crate) use data_loss::{ExcusedLosses, check as check_resets};
pub(crate) use durability::{DurabilityChecker, check_start_error, note_outage};
pub(crate) use expire::check as check_times_to_live;
pub(crate) use linearizability::check as check_registers;
pub(crate) use mode_switch::are_switches_complete;
pub(crate) use objects::check as check_objects;
pub(crate) use quiescence::{is_settled, leftovers};
pub(crate) use replicas::{check_no_client_errors, replica_differences, watch_leases};
pub(crate) use stable_keys::check as check_what_stays;
pub(crate) use takeover::{TakeoverChecker, check_no_failover, takeover_limit};

/// Violations of one invariant that a report shows; one fault often causes a hundred.
const VIOLATIONS_SHOWN_MAX: usize = 3;

/// Violations by invariant.
#[derive(Debug, Default)]
pub(crate) struct Violations(BTreeMap<String, Vec<String>>);

impl Violations {
    /// Adds a violation; `what` begins with the invariant's name and a colon.
    pub(crate) fn add(&mut self, what: String) {
        tracing::error!("{what}");
        let invariant = what.split(':').next().unwrap_or_default().to_owned();
        self.0.entry(invariant).or_default().push(what);
    }

    /// Whether there are no violations.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first violations of each invariant, and the number of the others.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (invariant, all) in &self.0 {
            lines.extend(all.iter().take(VIOLATIONS_SHOWN_MAX).cloned());
            if all.len() > VIOLATIONS_SHOWN_MAX {
                lines.push(format!("{invariant}: {} more", all.len() - VIOLATIONS_SHOWN_MAX));
            }
        }
        lines
    }
}

/// Longer words are not unique: they are there for their size.
const WORD_BYTES_MAX: usize = 32;

/// The state of all checkers.
#[derive(Debug, Default)]
pub(crate) struct Checkers {
    /// The writes of each unique word, by rising epoch.
    pub(crate) written: BTreeMap<String, Vec<ExecutedWrite>>,
    /// The epoch of each INCR that ran, by counter.
    pub(crate) counted: BTreeMap<String, Vec<Epoch>>,
    pub(crate) ownership: ownership::OwnershipChecker,
    commits: commit::CommitChecker,
    closed: freeze::FreezeChecker,
    /// The number of resets whose slots were examined.
    resets: usize,
    pub(crate) takeover: Option<TakeoverChecker>,
    pub(crate) violations: Violations,
}

/// A write that ran.
#[derive(Debug, Clone)]
pub(crate) struct ExecutedWrite {
    pub(crate) at: Duration,
    pub(crate) process: (u32, u32),
    pub(crate) slot: Slot,
    pub(crate) epoch: Epoch,
    /// The origin and the number of the attempt whose intent it was in, if any.
    pub(crate) intent: Option<(u64, u64)>,
}

impl fmt::Display for ExecutedWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, process: (host, boot), slot, epoch, .. } = self;
        write!(f, "at {at:?} on host {host} (start {boot}) in slot {slot} at epoch {epoch}")
    }
}

/// Lists writes for a message.
pub(crate) fn list(writes: &[ExecutedWrite]) -> String {
    match writes {
        [] => "nowhere".to_owned(),
        writes => writes.iter().map(ExecutedWrite::to_string).collect::<Vec<_>>().join("; "),
    }
}

impl Checkers {
    /// Checks everything that has happened in one step of the simulation.
    pub(crate) fn step(&mut self, world: &SimCluster, now: Duration) {
        data_loss::examine_resets(world, &mut self.resets);
        let mut durability = world.durability.borrow_mut();
        for ran in sim_hooks::take_executed() {
            durability.ran(&ran);
            self.ownership.ran(world, &ran, &mut self.violations);
            mode_switch::ran(world, &ran, &mut self.violations);
            self.note(&ran);
        }
        for copy in sim_hooks::take_restored() {
            durability.restored(world, &copy, &mut self.violations);
        }
        if world.persistence.is_some() {
            durability.observe(world, now);
        }
        for said in sim_hooks::take_migration_reports() {
            self.commits.record(said);
        }
        self.commits.observe(world, now, &mut self.violations);
        self.closed.observe(world, now, &mut self.violations);
        self.ownership.observe(world, now, &mut self.violations);
        if let Some(takeover) = &mut self.takeover {
            takeover.observe(world, now, &mut self.violations);
        }
        for what in world.client_violations.take() {
            self.violated(what);
        }
    }

    fn note(&mut self, ran: &ExecutedCommand) {
        let [command, key, word] = &ran.args;
        if command == b"INCR" {
            let key = String::from_utf8_lossy(key).into_owned();
            self.counted.entry(key).or_default().push(ran.epoch);
        }
        let host = ran.process.0;
        tracing::trace!(host, slot = %ran.slot, epoch = %ran.epoch, write = ran.write, ?ran.at, "ran");
        if ran.write && !word.is_empty() && word.len() <= WORD_BYTES_MAX {
            let ExecutedCommand { at, process, slot, epoch, intent, .. } = *ran;
            let intent = intent.map(|id| (id.origin, id.number));
            let written = ExecutedWrite { at, process, slot, epoch, intent };
            let word = String::from_utf8_lossy(word).into_owned();
            let writes = self.written.entry(word).or_default();
            writes.insert(writes.partition_point(|it| it.epoch <= epoch), written);
        }
    }

    /// Adds a violation; `what` begins with the invariant's name and a colon.
    pub(crate) fn violated(&mut self, what: String) {
        self.violations.add(what);
    }
}
