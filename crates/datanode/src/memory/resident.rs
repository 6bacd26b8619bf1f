//! Decides by the resident memory of the process when freed pages go back to the system at once, when entries are
//! defragmented, and when more keys are evicted because pages are half empty.
//!
//! The allocator keeps free pages for a second, which is good for values of one size that come and go. It is too long
//! when large values replace many small ones: these leave free pages everywhere, but no range that is large enough.
//! Near the limit of its container, a node therefore keeps no free pages at all.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::{clock, process};
use parking_lot::Mutex;

use super::{Memory, nominal_max};
use crate::config::Config;
use crate::state::buffer_budget::BudgetInputs;
use crate::state::memory_levels as levels;

/// Entries are defragmented after their memory was fragmented for this many seconds in a row.
const FRAGMENTED_SECONDS: u64 = 3;
/// The cooldown after defragmentation takes at least this many times as long as the defragmentation. An urgent defragmentation
/// waits only as long as the last one took, if that has helped.
const COOLDOWN_FACTOR: u64 = 20;
/// Fragmentation of this many bytes evicts nothing: the allocator has that much at times, however small the node is.
const TOLERATED_BYTES_MIN: u64 = 8_000_000;
/// Memory counts as wasted only if this many samples in a row have found it. The figures of one sample are read one after the other, so
/// a large reply that is freed in between looks like fragmentation.
const SAMPLES: usize = 4;
/// While scripts or resync backlogs hold temporary memory, only fragmentation that lasts this many milliseconds counts.
const WINDOW_MS: u64 = 30_000;
/// Resync backlogs, and compressing or evicting many values at once, leave holes between the entries. These count as temporary memory for this many
/// milliseconds, in which the defragmentation closes them. Evicting keys for those holes would only make more of them.
const RECENT_HOLES_MS: u64 = 10_000;

/// A warning advises more memory rather than a `maxmemory` below this many bytes.
const ADVISED_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// The process goes on conserving memory for this many milliseconds, because the next burst of requests would need it again.
const CONSERVING_MS: u64 = 10_000;

/// Measurements of the resident memory, in bytes.
#[derive(Debug, Default)]
pub(crate) struct ResidentMemory {
    /// Resident memory while the node was empty.
    empty: AtomicU64,
    /// Resident memory after free pages went back the last time.
    left: AtomicU64,
    /// Since when the resident memory has been too large, in boot milliseconds; in the future after entries were
    /// defragmented. 0: it is not too large.
    fragmented_since: AtomicU64,
    /// From when on entries may be defragmented again in any case, in boot milliseconds.
    cooldown_until: AtomicU64,
    /// Bytes that count towards the limit because they are resident, although nothing uses them.
    wasted: AtomicU64,
    /// The latest samples of the wasted bytes, oldest first.
    samples: Mutex<[u64; SAMPLES]>,
    /// The least fragmentation since `window_began_ms`, in boot milliseconds; that is 0 while scripts hold no temporary memory.
    window_min: AtomicU64,
    window_began_ms: AtomicU64,
    /// Until when [recent holes](RECENT_HOLES_MS) count as temporary memory, in boot milliseconds.
    holes_until_ms: AtomicU64,
    /// Until when the process [conserves memory](process::conserve_memory), in boot milliseconds.
    conserves_until_ms: AtomicU64,
}

impl ResidentMemory {
    /// Notes the resident memory of the empty node.
    pub(super) fn note_empty(&self, now: u64) {
        self.empty.store(now, Relaxed);
    }

    fn excess(&self, now: u64, used: u64) -> u64 {
        now.saturating_sub(self.empty.load(Relaxed) + used)
    }

    /// Returns the wasted memory: resident bytes that nothing uses, beyond a small part of the limit `max`. No more counts
    /// than `fragmentation` returns: the rest is free pages, or memory of replies and scripts, which eviction cannot
    /// free.
    fn waste(&self, now: u64, used: u64, max: u64, fragmentation: impl FnOnce() -> u64) -> u64 {
        let excess = self.excess(now, used);
        let tolerated = levels::WASTE_TOLERATED.of(max).max(TOLERATED_BYTES_MIN);
        let unused = if excess > tolerated { excess.min(fragmentation()) } else { 0 };
        unused.saturating_sub(tolerated).min(levels::WASTE_COUNTED_MAX.of(max))
    }

    /// Adds a sample of the wasted bytes. The least of the latest samples counts.
    fn add_sample(&self, bytes: u64) {
        let mut samples = *self.samples.lock();
        samples.rotate_left(1);
        samples[SAMPLES - 1] = bytes;
        self.set_samples(samples);
    }

    /// Sets the wasted bytes to a number that is known to last.
    pub(crate) fn set_wasted(&self, bytes: u64) {
        self.set_samples([bytes; SAMPLES]);
    }

    fn set_samples(&self, samples: [u64; SAMPLES]) {
        *self.samples.lock() = samples;
        self.window_began_ms.store(0, Relaxed);
        self.wasted.store(samples.into_iter().min().unwrap_or(0), Relaxed);
    }

    /// Returns whether the node is making [temporary holes](RECENT_HOLES_MS), or did so a moment ago.
    fn has_recent_holes(&self, makes_holes: bool, now_ms: u64) -> bool {
        if makes_holes {
            self.holes_until_ms.store(now_ms + RECENT_HOLES_MS, Relaxed);
        }
        now_ms < self.holes_until_ms.load(Relaxed)
    }

    /// Takes a sample of the fragmentation while scripts hold temporary memory. Returns the least one at the end of each window.
    pub(super) fn lasting_fragmentation(&self, sample: u64, now_ms: u64) -> Option<u64> {
        if self.window_began_ms.load(Relaxed) == 0 {
            self.window_began_ms.store(now_ms, Relaxed);
            self.window_min.store(sample, Relaxed);
        }
        self.window_min.fetch_min(sample, Relaxed);
        (now_ms >= self.window_began_ms.load(Relaxed) + WINDOW_MS)
            .then(|| self.window_min.load(Relaxed))
    }

    /// Returns the bytes that were wasted at the last measurement.
    pub(super) fn wasted(&self) -> u64 {
        self.wasted.load(Relaxed)
    }

    /// Whether free pages should go back now. `now` bytes are resident, `used` bytes are in use, and `max` is the
    /// limit.
    pub(super) fn is_release_due(&self, now: u64, used: u64, max: u64) -> bool {
        // Pages that could not go back the last time do not count again.
        let left = self.left.load(Relaxed).min(now);
        self.left.store(left, Relaxed);
        let share = levels::WASTE_TOLERATED.of(max);
        self.excess(now, used) > share && now > left + share / 2
    }

    /// Returns whether the process should conserve memory while `free_bytes` of its container are not resident.
    fn must_conserve(&self, free_bytes: u64, budget_bytes: u64, now_ms: u64) -> bool {
        if free_bytes < levels::CONSERVING.of(budget_bytes).min(levels::CONSERVING_BYTES_MAX) {
            self.conserves_until_ms.store(now_ms + CONSERVING_MS, Relaxed);
        }
        now_ms < self.conserves_until_ms.load(Relaxed)
    }

    /// Notes the resident memory after free pages went back.
    pub(super) fn released(&self, now: u64) {
        self.left.store(now, Relaxed);
    }

    /// Whether entries should be defragmented at `now_ms`. To be called about once a second.
    pub(super) fn is_defrag_due(&self, now: u64, used: u64, max: u64, now_ms: u64) -> bool {
        if self.excess(now, used) <= levels::DEFRAG.of(max) {
            self.fragmented_since.store(0, Relaxed);
            return false;
        }
        if self.excess(now, used) > levels::DEFRAG_URGENT.of(max)
            && now_ms >= self.cooldown_until.load(Relaxed)
        {
            return true;
        }
        match self.fragmented_since.load(Relaxed) {
            0 => self.fragmented_since.store(now_ms, Relaxed),
            since => return now_ms >= since + FRAGMENTED_SECONDS * 1000,
        }
        false
    }

    /// Notes that entries were defragmented until `now_ms`, which took `took_ms`, and whether that has freed memory.
    pub(crate) fn record_defrag(&self, now_ms: u64, took_ms: u64, has_helped: bool) {
        let rest_ms = COOLDOWN_FACTOR * took_ms;
        self.fragmented_since.store(now_ms + rest_ms, Relaxed);
        self.cooldown_until.store(now_ms + if has_helped { took_ms } else { rest_ms }, Relaxed);
    }
}

impl Memory {
    /// Logs a warning if a full node would have too little memory for buffers.
    pub(crate) fn warn_of_little_room(&self) {
        let inputs = *self.budget_inputs.lock();
        if let Some(warning) = little_room_warning(inputs) {
            tracing::warn!("{warning}");
        }
    }

    /// Makes the process [conserve memory](process::conserve_memory) while it is near the limit of its container or machine.
    pub(super) fn conserve_near_limit(&self, resident_bytes: u64) {
        // The nodes of one process would undo each other's decisions.
        if !self.settings.initial.shares_process {
            let free_bytes = self.budget_inputs.lock().node_bytes.saturating_sub(resident_bytes);
            let now_ms = clock::boot_millis();
            let conserves = self.resident.must_conserve(free_bytes, self.budget.bytes(), now_ms);
            process::conserve_memory(conserves);
        }
    }

    /// Gives free pages back to the system if they are many and the process takes nearly as much memory as it may. Then
    /// measures the resident memory that nothing uses, which is known only for a node that has a process to itself.
    ///
    /// `now` is the resident memory in bytes.
    pub(super) fn check_resident_memory(&self, mut now: u64, max: u64) {
        let used = self.used_bytes();
        let own = if self.settings.initial.shares_process { used } else { now };
        let resident = &self.resident;
        if own >= levels::PAGE_RELEASE.of(max) && resident.is_release_due(now, used, max) {
            process::release_free_memory();
            now = process::resident_bytes();
            resident.released(now);
        }
        let may_waste =
            !self.settings.initial.shares_process && used >= levels::WASTE_MEASURED.of(max);
        let now = if may_waste { now } else { 0 };
        let makes_holes = self.durability.resync_backlogs.bytes() > 0
            || self.max_is_interim()
            || self.falling_max.load(Relaxed) > 0;
        let has_recent_holes = resident.has_recent_holes(makes_holes, clock::boot_millis());
        // Compression leaves holes between the plain values that stay, which the defragmentation closes. They cost no key meanwhile, unless
        // the system is about to run out of memory. A value frees its whole plain allocation, which is up to eight times the saving.
        let holes =
            (8 * self.compression.state.saved_bytes()).min(levels::WASTE_OF_COMPRESSION.of(max));
        let danger =
            now.saturating_sub(levels::SYSTEM_LIMIT.of(self.budget_inputs.lock().node_bytes));
        let counted = |waste: u64| waste.saturating_sub(holes).max(danger.min(waste));
        if !has_recent_holes && !self.slots.busy.has_temporary_memory() {
            resident.add_sample(counted(resident.waste(
                now,
                used,
                max,
                process::fragmentation_bytes,
            )));
        } else if let Some(lasting) =
            resident.lasting_fragmentation(process::fragmentation_bytes(), clock::boot_millis())
        {
            resident.set_wasted(counted(resident.waste(now, used, max, || lasting)));
        }
    }

    /// Returns whether entries should be defragmented because evictions have left room in many pages. To be called about once a
    /// second.
    pub(crate) fn is_defrag_due(&self) -> bool {
        let max = self.max();
        let now = process::resident_bytes();
        let knows = max > 0 && !self.settings.initial.shares_process;
        knows
        && self.resident.is_defrag_due(now, self.used_bytes(), max, clock::boot_millis())
        // Resident memory includes the caches of the spill file, which defragmentation cannot free.
        && process::fragmentation_bytes() > levels::DEFRAG_GAIN_MIN.of(max)
    }
}

/// Returns the warning for a node that would have too little memory for buffers once it is full.
fn little_room_warning(inputs: BudgetInputs) -> Option<String> {
    let maxmemory_mib = inputs.maxmemory >> 20;
    let node_mib = inputs.node_bytes >> 20;
    let safe_mib = inputs.safe_maxmemory() >> 20;
    if inputs.maxmemory > 0 && inputs.safe_maxmemory() < ADVISED_BYTES_MIN {
        return Some(format!(
            "the node has only {node_mib} MiB in all, so the system may kill it. Give it at least 256 MiB"
        ));
    }
    (inputs.maxmemory > inputs.safe_maxmemory()).then(|| format!(
        "maxmemory is {maxmemory_mib} MiB, and the node has {node_mib} MiB in all. Once it is full, large requests may be refused, and the system may kill the node. Set maxmemory to at most {safe_mib} MiB, or give the node more memory"
    ))
}

/// Turns huge pages off, until the process ends, if `maxmemory` leaves too little room for them.
pub(super) fn check_room_for_huge_pages(config: &Config) {
    if !has_room_for_huge_pages(process::memory_limit_bytes(), nominal_max(config)) {
        process::disable_huge_pages();
    }
}

fn has_room_for_huge_pages(process_bytes: u64, maxmemory: u64) -> bool {
    let key_bytes_max = match maxmemory {
        0 => levels::AUTO_MAXMEMORY.of(process_bytes),
        bytes => bytes,
    };
    process_bytes.saturating_sub(key_bytes_max) >= levels::HUGE_PAGES_ROOM_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn resident() -> ResidentMemory {
        let resident = ResidentMemory::default();
        resident.note_empty(20 * MB);
        resident
    }

    #[test]
    fn a_node_with_little_room_advises_a_limit_that_ends_the_warning() {
        let warning = |node_mib: u64, maxmemory_mib: u64| {
            let node_bytes = node_mib << 20;
            let maxmemory = maxmemory_mib << 20;
            little_room_warning(BudgetInputs { node_bytes, maxmemory, ..BudgetInputs::default() })
        };
        assert!(warning(256, 200).is_some_and(|text| text.contains("at most 180 MiB")));
        assert!(warning(64, 10).is_some_and(|text| text.contains("at least 256 MiB")));
        assert_eq!([warning(256, 180), warning(256, 0), warning(512, 358)], [None, None, None]);
    }

    #[test]
    fn huge_pages_need_512_mib_beyond_the_keys() {
        let mib = [(512, 358), (1024, 513), (1024, 0), (1024, 4096), (1024, 512), (2048, 0)];
        let has_room = mib.map(|(process, max)| has_room_for_huge_pages(process << 20, max << 20));
        assert_eq!(has_room, [false, false, false, false, true, true]);
    }

    #[test]
    fn free_pages_go_back_when_they_are_many_and_not_again_in_vain() {
        let resident = resident();
        let is_due = |now: u64| resident.is_release_due(now * MB, 64 * MB, 64 * MB);
        assert!(!is_due(87));
        assert!(is_due(92));
        resident.released(91 * MB);
        assert!(!is_due(92), "it did not help");
        assert!(is_due(94));
        assert!(!is_due(84));
        assert!(is_due(90));
    }

    #[test]
    fn memory_is_conserved_while_little_is_free_and_for_some_time_afterwards() {
        let resident = resident();
        let conserves = |(second, free, budget): (u64, u64, u64)| {
            resident.must_conserve(free * MB, budget * MB, second * 1000)
        };
        let samples =
            [(1, 2000, 9000), (2, 700, 1000), (11, 900, 1000), (12, 90, 32), (13, 20, 32)];
        assert_eq!(samples.map(conserves), [false, true, true, false, true]);
    }

    #[test]
    fn entries_are_packed_when_too_much_stays_resident_but_not_all_the_time() {
        let resident = resident();
        let is_due = |now: u64, second: u64| {
            resident.is_defrag_due(now * MB, 64 * MB, 64 * MB, second * 1000)
        };
        assert_eq!([1, 2, 3, 4].map(|second| is_due(90, second)), [false, false, false, true]);
        resident.record_defrag(5_000, 500, true);
        assert!(!is_due(90, 12), "it rests");
        assert!(is_due(90, 18));
        assert!(!is_due(85, 19) && !is_due(90, 20), "it begins anew");
        resident.record_defrag(20_000, 2_000, true);
        assert!(!is_due(100, 21) && is_due(100, 22), "much memory is wasted");
        resident.record_defrag(30_000, 2_000, false);
        assert!(!is_due(100, 69) && is_due(100, 70), "packing does not help");
    }

    #[test]
    fn fragmentation_that_outlasts_scripts_counts() {
        let resident = resident();
        let sample =
            |(second, bytes): (u64, u64)| resident.lasting_fragmentation(bytes, second * 1000);
        assert_eq!([(1, 90), (15, 20), (31, 80)].map(sample), [None, None, Some(20)]);
        resident.set_wasted(0);
        assert_eq!([(32, 70), (62, 90)].map(sample), [None, Some(70)]);
    }

    #[test]
    fn memory_that_nothing_uses_counts_when_it_is_much() {
        let resident = resident();
        let wasted = |now: u64| {
            resident.set_wasted(resident.waste(now * MB, 60 * MB, 60 * MB, || u64::MAX));
            resident.wasted() / MB
        };
        assert_eq!([70, 84, 90, 200].map(wasted), [0, 0, 2, 30]);
        resident.set_wasted(resident.waste(200 * MB, 60 * MB, 60 * MB, || 2 * MB));
        assert_eq!(resident.wasted(), 0, "a large reply is being written");
    }

    #[test]
    fn a_single_sample_of_wasted_memory_evicts_nothing() {
        let resident = resident();
        let wasted_after = |sample| {
            resident.add_sample(sample);
            resident.wasted()
        };
        assert_eq!([30, 0, 30, 30, 30, 20, 40, 0].map(wasted_after), [0, 0, 0, 0, 0, 20, 20, 0]);
    }
}
