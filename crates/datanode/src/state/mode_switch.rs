//! What the threads of a node share about the [switch](annulet_cluster::sharding) of a database's mode.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::sharding::SwitchReport;
use annulet_commands::{Run, Spec};
use annulet_resp::Args;
use annulet_ring::{DATABASES, Slot};
use annulet_store::Db;
use parking_lot::Mutex;

/// A request counts as recent for this many seconds.
const RECENT_S: u64 = 600;

/// The part of one node in a switch.
#[derive(Default)]
pub(crate) struct LocalSwitch {
    /// The attempt whose copy this node accepts, or 0. It is read under the lock of the slot that is written. So whoever changes it, and
    /// then locks a slot, sees no later write of that attempt there.
    pub(crate) accepted_attempt: AtomicU64,
    /// The report for the heartbeats.
    pub(crate) report: Mutex<Option<SwitchReport>>,
    usage: [UnshardedUsage; DATABASES as usize],
}

/// The requests for an unsharded database that may fail once it is sharded. Times are Unix seconds.
#[derive(Default)]
struct UnshardedUsage {
    script_at_s: AtomicU64,
    cross_slot_at_s: AtomicU64,
    cross_slot_command: Mutex<&'static str>,
}

impl LocalSwitch {
    /// Notes a request for an unsharded database if it would not work in the same way in a sharded one.
    pub(crate) fn note_request(&self, db: Db, spec: &Spec, args: Args<'_>, now_micros: u64) {
        let usage = &self.usage[usize::from(db.number())];
        let now_s = now_micros / 1_000_000;
        // One request a second is enough, so busy workers neither hash many keys nor write to a shared cache line.
        if usage.cross_slot_at_s.load(Relaxed) == now_s {
            return;
        }
        if spec.is_script() && usage.script_at_s.load(Relaxed) != now_s {
            usage.script_at_s.store(now_s, Relaxed);
        }
        let is_split = matches!(spec.run, Run::Split { .. }) && !spec.runs_other_commands();
        let mut slots = spec.keys.positions(args).map(|at| Slot::of_key(args.at(at)));
        if slots.len() > 1
            && !is_split
            && !spec.reads_across_slots()
            && slots.next().is_some_and(|first| slots.any(|slot| slot != first))
        {
            *usage.cross_slot_command.lock() = spec.name;
            usage.cross_slot_at_s.store(now_s, Relaxed);
        }
    }

    /// Returns the name of a recent command in database `db` that needs keys of several slots together, and whether a script has run
    /// there recently.
    pub(crate) fn recent_usage(&self, db: u8, now_s: u64) -> (Option<&'static str>, bool) {
        let usage = &self.usage[usize::from(db)];
        let is_recent = |at_s: &AtomicU64| now_s.abs_diff(at_s.load(Relaxed)) < RECENT_S;
        let command = is_recent(&usage.cross_slot_at_s).then(|| *usage.cross_slot_command.lock());
        (command, is_recent(&usage.script_at_s))
    }
}
