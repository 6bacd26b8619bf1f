//! Finds the keys that take the most memory, by a slow scan that runs only while a browser shows the dashboard.
//!
//! The scan locks a slot for one step of SCAN at a time, which covers some dozen keys. It does not count as an access to them.

use annulet_cluster::activity::{LargeKey, LargestKeys};
use annulet_net::clock;
use annulet_ring::{Slot, printable};
use annulet_store::{Db, UnixMillis};

use super::Memory;
use crate::state::stats;

/// The number of keys that are reported.
const KEYS_MAX: usize = 8;
/// How long the scan runs in each round of the housekeeping. That is 5 % of the time.
const STEP_NANOS_MAX: u64 = 5_000_000;
/// The shortest time from the start of one scan to the start of the next.
const SCAN_INTERVAL_MS: u64 = 10_000;

/// Scans the slots that the node serves again and again, and publishes the results in the node's statistics.
#[derive(Default)]
pub(crate) struct LargestKeyScanner {
    running: Option<KeyScan>,
    completed: Option<KeyScan>,
}

/// One pass over all slots.
#[derive(Default)]
struct KeyScan {
    began_ms: u64,
    /// The cursor: a slot, the code of a database, and a scan position.
    slot: u16,
    db_code: u8,
    position: u64,
    /// The largest keys so far, the largest first.
    keys: Vec<LargeKey>,
}

impl LargestKeyScanner {
    /// Scans for a few milliseconds, if a dashboard has asked recently. `now_ms` is the boot time.
    pub(crate) fn step(&mut self, memory: &Memory, now_ms: u64) {
        if now_ms >= stats::get(&memory.stats.largest_keys_wanted_until_ms) {
            *self = Self::default();
        } else if self.completed.as_ref().is_none_or(|it| now_ms >= it.began_ms + SCAN_INTERVAL_MS)
        {
            let scan =
                self.running.get_or_insert(KeyScan { began_ms: now_ms, ..KeyScan::default() });
            if scan.advance(memory) {
                self.completed = self.running.take();
            }
        }
        let shown = self.completed.as_ref().or(self.running.as_ref());
        *memory.stats.largest_keys.lock() = LargestKeys {
            keys: shown.map(|it| it.keys.clone()).unwrap_or_default(),
            age_ms: self.completed.as_ref().map(|it| now_ms.saturating_sub(it.began_ms)),
        };
    }
}

impl KeyScan {
    /// Scans until the time of one step is over or a slot is busy. Returns whether the scan is complete.
    fn advance(&mut self, memory: &Memory) -> bool {
        let deadline = clock::monotonic_nanos() + STEP_NANOS_MAX;
        let now = UnixMillis(clock::unix_millis());
        while let Some(slot) = Slot::new(self.slot) {
            if clock::monotonic_nanos() >= deadline {
                return false;
            }
            // A busy slot is not skipped, because slow commands often work on the largest keys.
            let Some(mut guard) = memory.slots.lock(slot) else { return false };
            let serves = guard.companion().serves();
            let entries = guard.entries();
            let has_visible_keys =
                |db: &Db| entries.len(*db) > 0 && memory.commands.databases.current(*db) == *db;
            let db = match serves && entries.used_bytes() > self.bytes_to_exceed() {
                true => (self.db_code..).map_while(Db::of_code).find(has_visible_keys),
                false => None,
            };
            let Some(db) = db else {
                self.slot += 1;
                self.db_code = 0;
                self.position = 0;
                continue;
            };
            let position = if db.code() == self.db_code { self.position } else { 0 };
            let step = entries.scan(now, db, position, |key, entry| {
                let bytes = entry.memory_bytes();
                if bytes > self.bytes_to_exceed() {
                    let value_type = entry.value().type_of().name().to_owned();
                    self.insert(LargeKey {
                        key: printable(key),
                        db: db.number(),
                        slot,
                        value_type,
                        bytes,
                    });
                }
            });
            self.db_code = db.code() + u8::from(step.next.is_none());
            self.position = step.next.unwrap_or(0);
        }
        true
    }

    /// Returns the size above which a key enters the list.
    fn bytes_to_exceed(&self) -> u64 {
        self.keys.get(KEYS_MAX - 1).map_or(0, |it| it.bytes)
    }

    fn insert(&mut self, key: LargeKey) {
        let rank = self.keys.partition_point(|it| it.bytes >= key.bytes);
        self.keys.insert(rank, key);
        self.keys.truncate(KEYS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::config::Config;
    use crate::tests::member::{Member, decide};

    #[tokio::test]
    async fn the_largest_served_keys_are_found_only_while_they_are_wanted() {
        let (member, _listener) = Member::new(1, Config::default());
        let owned = Slot::all().filter(|slot| *slot != Slot::of_key(b"foreign")).collect();
        decide(&[&member], &owned, (1, &member, None));
        let name = |number: usize| format!("{{{}}}{number}", number % 3);
        (0..3000).for_each(|number| member.put(&name(number), b"small"));
        (0..20).for_each(|number| member.put(&name(number), &vec![0; 50_000 * (20 - number)]));
        member.put("foreign", &vec![0; 2_000_000]);

        let memory = &member.node.memory;
        memory.stats.largest_keys_wanted_until_ms.store(2 * SCAN_INTERVAL_MS, Relaxed);
        let mut scanner = LargestKeyScanner::default();
        let mut scan = |now_ms| {
            scanner.step(memory, now_ms);
            while scanner.running.is_some() {
                scanner.step(memory, now_ms);
            }
            let found = memory.stats.largest_keys.lock().clone();
            (Vec::from_iter(found.keys.into_iter().map(|it| it.key)), found.age_ms)
        };
        let names_from = |first| Vec::from_iter((first..first + KEYS_MAX).map(name));
        assert_eq!(scan(0), (names_from(0), Some(0)));
        member.put(&name(0), b"small");
        assert_eq!(scan(7), (names_from(0), Some(7)));
        assert_eq!(scan(SCAN_INTERVAL_MS), (names_from(1), Some(0)));
        assert_eq!(scan(2 * SCAN_INTERVAL_MS), (Vec::new(), None));
    }
}
