//! Busy slots: those whose entries a slow command has checked out of the keyspace.
//!
//! A busy slot can be locked like any other, and its ownership can change; only its entries are absent. It enters and leaves the
//! registry here while it is locked, so the registry agrees with `SlotGuard::is_checked_out` under that lock.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use annulet_commands::{KillOutcome, NestedProgress, RunningFunction, command_name};
use annulet_net::clock;
use annulet_resp::{Args, Error, OwnedArgs};
use annulet_ring::{Slot, SlotSet};
use annulet_store::{DATABASES, Db, OwnedEntries};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::SlotLock;
use super::slot_stats::SlotStats;

/// Slow reads that run at a time. Any number of them may build a result from the same large keys.
pub(crate) const SNAPSHOT_THREADS_MAX: usize = 2;
/// Commands that have slots checked out at a time: one for each unsharded database, and two more.
pub(crate) const CHECKOUT_THREADS_MAX: usize = DATABASES as usize + 2;
/// After a slow command, those that waited for its slots get an eighth of its time before the next slow one, up to this long.
const COMMANDS_PAUSE_MAX: Duration = Duration::from_millis(50);
/// A migration that waited gets as much time as the slow command took, within these bounds.
const MIGRATION_PAUSE: [Duration; 2] = [Duration::from_millis(20), Duration::from_secs(1)];
/// A node that is stopping waits this long for a script or a transaction, in milliseconds.
const SHUTDOWN_GRACE_MS: u64 = 5_000;
/// FUNCTION STATS shows this many words of a request, and this many bytes of each.
const SHOWN_WORDS_MAX: usize = 128;
const SHOWN_WORD_BYTES_MAX: usize = 1024;

/// Orders the slow commands of one slot. Holds the monotonic time in nanoseconds before which the next one does not begin.
type OffloadQueue = Arc<tokio::sync::Mutex<u64>>;

/// The busy slots of a node, and the limits for offloaded commands.
#[derive(Debug)]
pub(crate) struct BusySlots {
    pub(crate) snapshot_threads: Arc<Semaphore>,
    pub(crate) checkout_threads: Arc<Semaphore>,
    /// For slow interactive transactions. They wait for their steps, which may need the other threads.
    pub(crate) coordinator_threads: Arc<Semaphore>,
    /// For blocking commands with large replies. Their slots are paused while they wait, so they do not queue behind scripts.
    pub(crate) unblock_threads: Arc<Semaphore>,
    /// Bytes by which running scripts and transactions have grown.
    pub(crate) uncommitted_bytes: AtomicU64,
    /// Whether slow scripts and transactions wait for the next owners of their slots: see [`Self::stop_for_shutdown`].
    pub(crate) defers_scripts: AtomicBool,
    /// The queues by slot; `None` is that of scripts without keys.
    queues: Mutex<BTreeMap<Option<Slot>, OffloadQueue>>,
    checkouts: Mutex<Vec<Checkout>>,
}

#[derive(Debug)]
struct Checkout {
    call: Arc<OffloadedCall>,
    /// The slots, with their counts from before the command.
    slots: BTreeMap<Slot, SlotStats>,
}

/// The state of an offloaded command that other threads see.
#[derive(Debug, Default)]
pub(crate) struct OffloadedCall {
    /// `None` for a record that a replica applies, which may change any database.
    db: Option<Db>,
    began_nanos: u64,
    /// Whether it is a script or a transaction.
    can_roll_back: AtomicBool,
    is_in_script: AtomicBool,
    has_written: AtomicBool,
    replies_busy: AtomicBool,
    is_awaited: AtomicBool,
    delays_migration: AtomicBool,
    stop: OnceLock<StopReason>,
    /// The shortened request of the function that runs now.
    fcall: Mutex<Option<OwnedArgs>>,
}

/// Which busy commands are killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum KillScope {
    /// SCRIPT KILL: scripts and functions that have not written.
    Scripts,
    /// SCRIPT KILL FORCE: all scripts, functions and transactions.
    Forced,
    /// FUNCTION KILL: functions that have not written.
    Functions,
}

/// Why a script or a transaction has to be rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// SCRIPT KILL.
    Killed,
    /// Another node has taken over one of its slots, or is about to. It runs again there.
    SlotLost,
}

/// Returns the reply to commands on the slots of a script that has exceeded `busy-reply-threshold`.
pub(crate) fn busy_error() -> Error {
    let text =
        "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SCRIPT KILL FORCE.";
    Error::Other(text.to_owned())
}

impl OffloadedCall {
    pub(crate) fn new(db: Option<Db>) -> Self {
        Self { db, began_nanos: clock::monotonic_nanos(), ..Self::default() }
    }

    pub(crate) fn elapsed_ms(&self) -> u64 {
        clock::monotonic_nanos().saturating_sub(self.began_nanos) / 1_000_000
    }

    pub(crate) fn stop_reason(&self) -> Option<StopReason> {
        self.stop.get().copied()
    }

    /// Notes the request of a function that begins, or with `None` that it has ended.
    pub(crate) fn note_fcall(&self, request: Option<Args<'_>>) {
        *self.fcall.lock() = request.map(|args| {
            let words = [command_name(args)].into_iter().chain(args.iter().skip(1));
            words
                .take(SHOWN_WORDS_MAX)
                .map(|it| &it[..it.len().min(SHOWN_WORD_BYTES_MAX)])
                .collect()
        });
    }

    /// After SCRIPT KILL, commands wait for the rollback instead of failing.
    pub(crate) fn replies_busy(&self) -> bool {
        self.replies_busy.load(Relaxed) && self.stop_reason().is_none()
    }

    /// Notes what the script or the transaction does. Returns true once, when a script has exceeded `threshold_ms`.
    pub(crate) fn note_progress(&self, progress: NestedProgress, threshold_ms: u64) -> bool {
        self.can_roll_back.store(true, Relaxed);
        self.is_in_script.store(progress.is_in_script, Relaxed);
        self.has_written.store(progress.has_written, Relaxed);
        progress.is_in_script
            && threshold_ms > 0
            && self.elapsed_ms() >= threshold_ms
            && !self.replies_busy.swap(true, Relaxed)
    }

    /// Returns when the next slow command on the slots may begin, in monotonic nanoseconds, now that this one has ended.
    pub(crate) fn next_turn_nanos(&self) -> u64 {
        let elapsed = Duration::from_millis(self.elapsed_ms());
        let pause = if self.delays_migration.load(Relaxed) {
            elapsed.clamp(MIGRATION_PAUSE[0], MIGRATION_PAUSE[1])
        } else if self.is_awaited.load(Relaxed) {
            (elapsed / 8).min(COMMANDS_PAUSE_MAX)
        } else {
            Duration::ZERO
        };
        clock::monotonic_nanos() + pause.as_nanos() as u64
    }
}

impl Default for BusySlots {
    fn default() -> Self {
        Self {
            snapshot_threads: Arc::new(Semaphore::new(SNAPSHOT_THREADS_MAX)),
            checkout_threads: Arc::new(Semaphore::new(CHECKOUT_THREADS_MAX)),
            coordinator_threads: Arc::new(Semaphore::new(CHECKOUT_THREADS_MAX)),
            unblock_threads: Arc::new(Semaphore::new(CHECKOUT_THREADS_MAX)),
            uncommitted_bytes: AtomicU64::new(0),
            defers_scripts: AtomicBool::new(false),
            queues: Mutex::default(),
            checkouts: Mutex::default(),
        }
    }
}

impl BusySlots {
    /// Returns the queue of the slow commands whose first slot is `slot`.
    pub(crate) fn queue(&self, slot: Option<Slot>) -> OffloadQueue {
        Arc::clone(self.queues.lock().entry(slot).or_default())
    }

    /// Takes the entries out of locked slots, which are busy from now on.
    pub(crate) fn check_out<'n>(
        &self,
        call: &Arc<OffloadedCall>,
        guards: &mut [SlotLock<'n>],
    ) -> Vec<OwnedEntries<'n>> {
        let slots = guards.iter_mut().map(|guard| (guard.slot(), SlotStats::of(guard))).collect();
        self.checkouts.lock().push(Checkout { call: Arc::clone(call), slots });
        guards.iter_mut().map(SlotLock::check_out).collect()
    }

    /// Removes a command whose slots are checked in and still locked. Returns whether anything waits for them.
    pub(crate) fn remove(&self, call: &Arc<OffloadedCall>) -> bool {
        self.checkouts.lock().retain(|it| !Arc::ptr_eq(&it.call, call));
        call.is_awaited.load(Relaxed)
    }

    /// Stops the command on a locked slot whose entries are dropped.
    pub(crate) fn revoke(&self, slot: Slot) {
        self.find(slot, |it| {
            it.slots.remove(&slot);
            it.call.stop.get_or_init(|| StopReason::SlotLost);
        });
    }

    /// Called while the node is stopping. Once a script or a transaction has exceeded the grace period, all are rolled back and no
    /// further one begins: keys that have not migrated when the process ends are lost.
    pub(crate) fn stop_for_shutdown(&self) {
        let checkouts = self.checkouts.lock();
        let calls = checkouts
            .iter()
            .filter(|it| !it.slots.is_empty() && it.call.can_roll_back.load(Relaxed));
        if self.defers_scripts.load(Relaxed)
            || calls.clone().any(|it| it.call.elapsed_ms() >= SHUTDOWN_GRACE_MS)
        {
            self.defers_scripts.store(true, Relaxed);
            calls.for_each(|it| _ = it.call.stop.set(StopReason::SlotLost));
        }
    }

    /// Returns whether the slot is busy. If so, its check-in will be a [change](super::LocalSlots::changes) of the node.
    pub(crate) fn await_slot(&self, slot: Slot) -> bool {
        self.find(slot, |it| it.call.is_awaited.store(true, Relaxed)).is_some()
    }

    /// Notes that a migration or a snapshot waits for the slot. Returns for how many milliseconds the slot has been busy.
    pub(crate) fn await_for_migration(&self, slot: Slot) -> u64 {
        let note = |it: &mut Checkout| {
            it.call.delays_migration.store(true, Relaxed);
            it.call.elapsed_ms()
        };
        self.find(slot, note).unwrap_or(0)
    }

    /// Returns whether commands on the slot get `-BUSY`.
    pub(crate) fn replies_busy(&self, slot: Slot) -> bool {
        self.find(slot, |it| it.call.replies_busy()) == Some(true)
    }

    /// Returns whether a script without keys has exceeded `busy-reply-threshold`.
    pub(crate) fn has_busy_keyless_script(&self) -> bool {
        self.checkouts.lock().iter().any(|it| it.slots.is_empty() && it.call.replies_busy())
    }

    /// Returns whether this node, as a replica, applies a slow record.
    pub(crate) fn is_applying_record(&self) -> bool {
        self.checkouts.lock().iter().any(|it| it.call.db.is_none())
    }

    /// Adds the busy slots to `slots`.
    pub(crate) fn add_slots_to(&self, slots: &mut SlotSet) {
        slots.extend(self.checkouts.lock().iter().flat_map(|it| it.slots.keys().copied()));
    }

    /// Returns the counts of a busy slot from before its command.
    pub(crate) fn stats(&self, slot: Slot) -> Option<SlotStats> {
        self.find(slot, |it| it.slots[&slot])
    }

    /// Returns whether the slot is busy, and neither has nor can get keys in any database of the same kind as `db`.
    pub(crate) fn is_irrelevant_to(&self, slot: Slot, db: Db) -> bool {
        let is_irrelevant = |it: &mut Checkout| {
            it.call.db.is_some_and(|used| used.kind() != db.kind())
                && db.kind().databases().all(|db| it.slots[&slot].database(db).keys == 0)
        };
        self.find(slot, is_irrelevant) == Some(true)
    }

    /// Returns the offloaded function that has been running longest.
    pub(crate) fn running_function(&self) -> Option<RunningFunction> {
        let running = |Checkout { call, .. }: &Checkout| {
            Some(RunningFunction {
                request: call.fcall.lock().clone()?,
                duration_ms: call.elapsed_ms().cast_signed(),
            })
        };
        self.checkouts.lock().iter().filter_map(running).max_by_key(|it| it.duration_ms)
    }

    /// Runs SCRIPT KILL, which was sent `waited_ms` ago, for the scripts that ran by then and have exceeded `threshold_ms`. One that
    /// writes just after this check is rolled back all the same. FORCE ends transactions, too.
    pub(crate) fn kill_scripts(
        &self,
        scope: KillScope,
        waited_ms: u64,
        threshold_ms: u64,
    ) -> KillOutcome {
        let kill = |Checkout { call, .. }: &Checkout| {
            let is_meant = match scope {
                KillScope::Scripts => call.is_in_script.load(Relaxed),
                KillScope::Forced => call.can_roll_back.load(Relaxed),
                KillScope::Functions => call.fcall.lock().is_some(),
            };
            if !is_meant || call.elapsed_ms() < waited_ms {
                KillOutcome::NotBusy
            } else if call.elapsed_ms() < threshold_ms {
                KillOutcome::BelowThreshold
            } else if call.has_written.load(Relaxed) && scope != KillScope::Forced {
                KillOutcome::Unkillable
            } else {
                call.stop.get_or_init(|| StopReason::Killed);
                KillOutcome::Killed
            }
        };
        self.checkouts.lock().iter().map(kill).max().unwrap_or(KillOutcome::NotBusy)
    }

    #[cold]
    fn find<T>(&self, slot: Slot, read: impl FnOnce(&mut Checkout) -> T) -> Option<T> {
        self.checkouts.lock().iter_mut().find(|it| it.slots.contains_key(&slot)).map(read)
    }
}
