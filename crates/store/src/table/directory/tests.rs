//! Compares a slot of many small tables with a map, during random changes, copies, scans and defragmentation.

use std::collections::{BTreeMap, HashMap, HashSet};

use annulet_ring::Slot;
use proptest::prelude::*;

use super::*;
use crate::entry::EntryRef;
use crate::keyspace::Keyspace;
use crate::primitives::{Db, UnixMillis};
use crate::slot::{Entries, ExportProgress};

const NOW: UnixMillis = UnixMillis(1_000);
const LATER: UnixMillis = UnixMillis(500_000);

type Model = HashMap<(Db, Vec<u8>), (Vec<u8>, Option<UnixMillis>)>;

fn key(number: u32) -> Vec<u8> {
    format!("{{t}}{number}").into_bytes()
}

fn slot() -> Slot {
    Slot::of_key(b"{t}")
}

fn db(number: u32) -> Db {
    Db::new((number % 5 / 4) as u8).expect("a database")
}

/// Returns the content of the tables. Checks that every entry is found, and the order and the counters of the tables.
fn contents(entries: &Entries<'_>) -> Model {
    let mut contents = Model::new();
    for entry in entries.tables.iter() {
        let found =
            entries.find(entry.db(), entry.key()).and_then(|index| entries.tables.get(index));
        assert!(found.is_some_and(|found| std::ptr::eq(found, entry)), "where a search finds it");
        let value = (entry.string().to_vec(), entry.expires_at());
        assert!(contents.insert((entry.db(), entry.key().to_vec()), value).is_none());
    }
    assert_eq!(entries.total_len(), contents.len());
    if let Some(directory) = entries.tables.directory.as_ref() {
        assert_eq!(entries.tables.own.buckets(), 1, "the shard's table is empty");
        let end = directory.tables.iter().fold(0, |end, table| {
            assert_eq!(table.start, end, "stretches follow each other");
            assert!(table.rows.buckets() <= TABLE_BUCKETS_MAX);
            end + (SCAN_POSITIONS >> table.depth)
        });
        assert_eq!(end, SCAN_POSITIONS);
    }
    contents
}

#[derive(Clone, Debug)]
enum Step {
    Put {
        first: u32,
        count: u32,
        expires: bool,
    },
    Remove {
        first: u32,
        count: u32,
    },
    /// Removes entries in scan order, so that one table after the other becomes empty.
    RemoveInOrder {
        count: usize,
    },
    Flush(Option<u32>),
    Expire,
    Copy {
        bytes_max: usize,
    },
    Walk {
        steps: usize,
    },
    Pack {
        buckets_max: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let range = || (0..6_000_u32, 1..1_500_u32);
    prop_oneof![
        8 => (range(), any::<bool>())
            .prop_map(|((first, count), expires)| Step::Put { first, count, expires }),
        5 => range().prop_map(|(first, count)| Step::Remove { first, count }),
        2 => (1..3_000_usize).prop_map(|count| Step::RemoveInOrder { count }),
        1 => prop::option::of(0..5_u32).prop_map(Step::Flush),
        1 => Just(Step::Expire),
        8 => (0..40_000_usize).prop_map(|bytes_max| Step::Copy { bytes_max }),
        8 => (1..60_usize).prop_map(|steps| Step::Walk { steps }),
        3 => (1..600_usize).prop_map(|buckets_max| Step::Pack { buckets_max }),
    ]
}

struct Run<'a> {
    entries: Entries<'a>,
    target: Entries<'a>,
    model: Model,
    /// The scan under way: its position, the entries that have existed since it began, and those that it has returned.
    position: u64,
    stayed: HashSet<Vec<u8>>,
    shown: BTreeMap<Vec<u8>, u32>,
    /// The most entries that one step of a scan may examine.
    examined_max: usize,
    packed: crate::DefragCursor,
}

impl Run<'_> {
    fn step(&mut self, step: &Step) {
        match *step {
            Step::Put { first, count, expires } => (first..first + count).for_each(|number| {
                let db = db(number);
                let key = key(number);
                let expires_at = (expires && number % 3 == 0).then_some(LATER);
                self.entries.put(NOW, db, &key, &number.to_le_bytes(), expires_at);
                self.model.insert((db, key), (number.to_le_bytes().into(), expires_at));
            }),
            Step::Remove { first, count } => (first..first + count).for_each(|number| {
                self.remove(db(number), &key(number));
            }),
            Step::RemoveInOrder { count } => {
                // The entries that stay in a merged table may now all be in one block, besides those that any block may have.
                self.examined_max = 64 + MERGED_ENTRIES_MAX;
                let mut all: Vec<_> = self.model.keys().cloned().collect();
                all.sort_by_key(|(db, key)| self.entries.position_of(*db, key));
                all.iter().take(count).for_each(|(db, key)| self.remove(*db, key));
            }
            Step::Flush(number) => {
                drop(self.entries.flush(number.map(db)));
                self.model.retain(|(of, _), _| number.is_some_and(|number| *of != db(number)));
            }
            Step::Expire => {
                while self.entries.expire_due(UnixMillis(LATER.0 + 100_000), 300) > 0 {}
                self.model.retain(|_, (_, expires_at)| expires_at.is_none());
                // One call may visit many buckets without finding an expired entry, so scan to the end.
                self.entries.expire_due(UnixMillis(LATER.0 + 100_000), usize::MAX);
            }
            Step::Copy { bytes_max } => drop(self.copy(bytes_max)),
            Step::Walk { steps } => (0..steps).for_each(|_| self.scan()),
            Step::Pack { buckets_max } => {
                self.packed =
                    self.entries.defrag(self.packed, buckets_max).next.unwrap_or_default();
            }
        }
        let model = &self.model;
        self.stayed.retain(|key| model.contains_key(&(Db::default(), key.clone())));
    }

    fn remove(&mut self, db: Db, key: &[u8]) {
        let expected = self.model.remove(&(db, key.to_vec())).is_some();
        assert_eq!(self.entries.remove(NOW, db, key), expected);
    }

    fn copy(&mut self, bytes_max: usize) -> ExportProgress {
        if !self.entries.is_exporting() {
            self.entries.start_export();
        }
        let mut chunk = Vec::new();
        let progress = self
            .entries
            .export_chunk(bytes_max, &mut chunk, &mut Default::default())
            .expect("room in the log");
        self.target.apply(&chunk, UnixMillis(0)).expect("effects");
        progress
    }

    fn scan(&mut self) {
        if self.position == 0 {
            let live = self.model.keys().filter(|(db, _)| *db == Db::default());
            self.stayed = live.map(|(_, key)| key.clone()).collect();
            self.shown.clear();
        }
        let shown = &mut self.shown;
        let visit = |key: &[u8], _: EntryRef<'_>| *shown.entry(key.to_vec()).or_default() += 1;
        let step = self.entries.scan(NOW, Db::default(), self.position, visit);
        assert!(step.examined <= self.examined_max, "{step:?}");
        assert!(self.shown.values().all(|times| *times == 1), "{step:?}");
        self.position = step.next.unwrap_or(0);
        if step.next.is_none() {
            assert!(self.stayed.iter().all(|key| self.shown.get(key) == Some(&1)));
        }
    }
}

/// SCAN followed by DEL removes keys in this order. The tables then merge, and the keys that stay have their home buckets in one block.
#[test]
fn a_block_that_is_crowded_after_removals_in_scan_order_shows_each_key_once() {
    let mut examined_max = 0;
    for seed in 0..8 {
        let keyspace = Keyspace::new(seed, |_| ());
        let mut guard = keyspace.lock(slot());
        let mut entries = guard.entries();
        let mut keys: Vec<_> = (0..6_000).map(key).collect();
        keys.iter().for_each(|key| entries.put(NOW, db(0), key, b"", None));
        keys.sort_by_key(|key| entries.position_of(db(0), key));
        let mut live = keys.split_off(keys.len() - MERGED_ENTRIES_MAX);
        keys.iter().for_each(|key| assert!(entries.remove(NOW, db(0), key)));
        for number in 6_000..6_040 {
            entries.put(NOW, db(0), &key(number), b"", None);
            live.push(key(number));
        }
        let mut shown = Vec::new();
        let mut next = Some(0);
        while let Some(position) = next {
            let step = entries.scan(NOW, db(0), position, |key, _| shown.push(key.to_vec()));
            examined_max = examined_max.max(step.examined);
            next = step.next;
        }
        shown.sort();
        live.sort();
        assert_eq!(shown, live);
    }
    assert!(examined_max > MERGED_ENTRIES_MAX, "a block was crowded: {examined_max}");
}

/// Few removals follow, or none, so the mass removal itself must merge tables over several levels.
#[test]
fn a_mass_removal_leaves_one_table_for_the_few_keys_that_stay() {
    type Removal = fn(&mut Entries<'_>);
    let removals: [(&str, Removal); 2] = [
        ("flush", |entries| drop(entries.flush(Some(db(0))))),
        ("expiry", |entries| {
            entries.expire_due(UnixMillis(LATER.0 + 100_000), usize::MAX);
        }),
    ];
    for (name, remove) in removals {
        for keys in [300, 844, 5_000] {
            let keyspace = Keyspace::new(0, |_| ());
            let mut guard = keyspace.lock(slot());
            let mut entries = guard.entries();
            for number in 0..keys {
                entries.put(NOW, db(0), &key(number), b"goes", Some(LATER));
            }
            entries.put(NOW, db(4), &key(0), b"stays", None);
            assert!(entries.tables.directory.is_some());
            remove(&mut entries);
            assert_eq!(contents(&entries).len(), 1, "{name} of {keys} keys");
            assert_eq!(entries.tables.count(), 1, "tables after {name} of {keys} keys");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn many_tables_are_as_one_map_to_reads_writes_scans_and_copies(
        seed in any::<u64>(),
        announced in prop_oneof![Just(0), 0..10_000_usize],
        steps in prop::collection::vec(step(), 0..40),
    ) {
        // Equal seeds give both nodes the same scan order, as in a cluster. Different seeds are tested too.
        let source = Keyspace::new(seed, |_| ());
        let target = Keyspace::new(seed & !1, |_| ());
        let mut source = source.lock(slot());
        let mut target = target.lock(slot());
        let mut run = Run {
            entries: source.entries(),
            target: target.entries(),
            model: Model::new(),
            position: 0,
            stayed: HashSet::new(),
            shown: BTreeMap::new(),
            examined_max: 64,
            packed: crate::DefragCursor::default(),
        };
        run.target.reserve_keys(announced);
        for step in &steps {
            run.step(step);
            prop_assert_eq!(&contents(&run.entries), &run.model);
        }
        while run.copy(10_000) == ExportProgress::More {}
        prop_assert_eq!(&contents(&run.target), &run.model);
        while run.position != 0 {
            run.scan();
        }
        for (db, key) in run.model.keys().cloned().collect::<Vec<_>>() {
            run.remove(db, &key);
        }
        prop_assert!(run.entries.tables.directory.is_none(), "one table is left");
        drop(run.target.detach());
        prop_assert_eq!(run.target.used_bytes(), 0);
    }
}
