//! The undo log: after a rollback, a slot is like one in which the writes never happened.

use std::collections::BTreeMap;

use annulet_store::value::{
    ByteStrings, Collection, Hash, HashEdit, List, ListEdit, ScoredMembers, Set, SetEdit,
    SortedSet, SortedSetEdit, Stream, StreamDeliveries, StreamDelivery, StreamEdit, StreamFields,
    StreamId,
};
use annulet_store::{Db, Entries, EntryRef, LogLimits, UnixMillis, WatchToken};
use proptest::prelude::*;

use crate::{DAWN, db, key, keyspace, sent, slot};

/// A random operation on one of a few keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    kind: u8,
    key: usize,
    number: usize,
    size: usize,
}

pub(crate) fn operations() -> impl Strategy<Value = Vec<Operation>> {
    let size = prop::sample::select(&[1, 300, 5_000, 70_000][..]);
    let operation = (0..26_u8, 0..7_usize, 0..5_000_usize, size)
        .prop_map(|(kind, key, number, size)| Operation { kind, key, number, size });
    prop::collection::vec(operation, 0..30)
}

impl Operation {
    fn db(self) -> Db {
        db(u8::from(self.key == 6))
    }

    fn edit<T: Collection>(self, entries: &mut Entries<'_>, now: UnixMillis, edit: T::Edit<'_>) {
        if let Ok(mut collection) = entries.edit::<T>(now, self.db(), &key(self.key)) {
            collection.apply(edit);
        }
    }

    /// Adds members to a collection or removes some. The key determines the type.
    fn edit_members(self, entries: &mut Entries<'_>, now: UnixMillis) {
        for number in (self.number % 3..).take(self.size.div_ceil(450)) {
            let member = &vec![number as u8; if self.size == 1 { 1 } else { 450 }][..];
            let pair = [member; 2];
            let scored = [(self.number as f64, member)];
            let field = member;
            let members = ByteStrings::Given(&pair);
            let id = StreamId::new(now.0, number as u64);
            let group = &b"group"[..];
            match (self.key % 5, !self.kind.is_multiple_of(3)) {
                (0, true) => {
                    let deadline = Some(UnixMillis(now.0 + self.number as u64));
                    self.edit::<Hash>(
                        entries,
                        now,
                        HashEdit::Set { field, value: &[self.kind], keeps_deadline: false },
                    );
                    self.edit::<Hash>(entries, now, HashEdit::SetDeadline { field, deadline });
                }
                (0, false) => self.edit::<Hash>(entries, now, HashEdit::Remove { field }),
                (1, true) => self.edit::<Set>(entries, now, SetEdit::Add(member)),
                (1, false) => self.edit::<Set>(entries, now, SetEdit::Remove(member)),
                (2, true) if self.kind > 20 => {
                    self.edit::<List>(entries, now, ListEdit::PushFront(members))
                }
                (2, true) => self.edit::<List>(entries, now, ListEdit::PushBack(members)),
                (2, false) => self.edit::<List>(
                    entries,
                    now,
                    ListEdit::Remove { position: number, count: 1 + self.number % 2 },
                ),
                (3, true) => self.edit::<SortedSet>(
                    entries,
                    now,
                    SortedSetEdit::Add(ScoredMembers::Given(&scored)),
                ),
                (3, false) => self.edit::<SortedSet>(
                    entries,
                    now,
                    SortedSetEdit::Remove(ByteStrings::Given(&[member])),
                ),
                (_, true) => self.edit::<Stream>(
                    entries,
                    now,
                    StreamEdit::Add { id, fields: StreamFields::given(&pair) },
                ),
                (_, false) => {
                    let delivery = [StreamDelivery { id, time: now, count: 1 }];
                    let deliveries = StreamDeliveries::Given(&delivery);
                    self.edit::<Stream>(
                        entries,
                        now,
                        StreamEdit::SetGroup { group, last_id: id, entries_read: None },
                    );
                    self.edit::<Stream>(
                        entries,
                        now,
                        StreamEdit::Deliver { group, consumer: b"c", deliveries },
                    );
                }
            }
        }
    }

    pub(crate) fn run(self, entries: &mut Entries<'_>, now: UnixMillis) {
        let db = self.db();
        let name = &key(self.key);
        let bytes = vec![self.number as u8; self.size];
        let token = WatchToken { node: 1, number: self.number as u64 % 2 };
        let entry = entries.peek(now, db, name);
        let members = entry.and_then(|it| it.value().collection());
        let shared = entry.and_then(|it| it.shared_value().cloned());
        match (self.kind, members, shared.filter(|_| self.kind == 13)) {
            (0 | 1, ..) => entries.put(now, db, name, &bytes, None),
            (2 | 3, None, _) => _ = entries.append(now, db, name, &bytes),
            (4..=6, ..) => _ = entries.write_at(now, db, name, self.number, &bytes),
            (7, ..) => _ = entries.remove(now, db, name),
            (8, ..) => {
                _ = entries.set_expiry(now, db, name, UnixMillis(now.0 + self.number as u64))
            }
            (9, ..) => _ = entries.clear_expiry(now, db, name),
            (10, ..) => entries.watch(now, db, name, token),
            (11, ..) => entries.unwatch(db, name, token),
            (12, ..) => drop(entries.flush((self.size > 300).then_some(db))),
            (13, Some(members), _) => entries.put_collection(now, db, &key(5), members, None),
            (13, _, Some(shared)) => entries.put_shared(now, db, &key(5), shared, None),
            _ => self.edit_members(entries, now),
        }
    }
}

/// Returns the content of a value, with the members of a hash or set in sorted order.
fn members(entry: EntryRef<'_>) -> Vec<(Vec<u8>, Option<UnixMillis>)> {
    let value = entry.value();
    let mut members = if let Some(hash) = value.view::<Hash>() {
        hash.iter(DAWN).map(|field| ([field.name, field.value].concat(), field.deadline)).collect()
    } else if let Some(set) = value.view::<Set>() {
        set.iter().map(|member| (member.to_vec(), None)).collect()
    } else {
        let mut bytes = value.as_string().unwrap_or_default().to_vec();
        value.collection().inspect(|members| members.encode(&mut bytes));
        vec![(bytes, None)]
    };
    members.sort();
    members
}

/// Returns everything that can be seen of a slot, and checks its counters.
fn state(entries: &mut Entries<'_>, now: UnixMillis) -> impl PartialEq + use<> {
    let mut keys = BTreeMap::new();
    let mut bytes = 0;
    let mut watchers = Vec::new();
    for db in [db(0), db(1)] {
        entries.for_each(DAWN, db, |key, entry| {
            keys.insert((db, key.to_vec()), (members(entry), entry.expires_at(), entry.idle(now)));
            // Without the six bytes of its bucket.
            bytes += entry.memory_bytes() - 6;
        });
    }
    assert_eq!(entries.entry_bytes(), bytes);
    entries.export_watchers(&mut watchers);
    let counts = [db(0), db(1)].map(|db| (entries.len(db), entries.expires(db)));
    let mut changes = entries.take_changes();
    // A flush reports its keys in the order of their buckets, which a rollback may change.
    changes.sort_by_key(|change| change.key.clone());
    (keys, watchers, counts, entries.sequence(), entries.expired_total(), changes)
}

/// Returns what a migration must preserve of each key.
pub(crate) fn fingerprint(entries: &Entries<'_>) -> impl PartialEq + use<> {
    let mut keys = BTreeMap::new();
    for db in [db(0), db(1)] {
        entries.for_each(DAWN, db, |key, entry| {
            keys.insert((db, key.to_vec()), (members(entry), entry.expires_at()));
        });
    }
    keys
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn rolled_back_writes_leave_no_trace_in_the_slot_or_its_export(
        rounds in prop::collection::vec((operations(), any::<[bool; 3]>(), 0..100_000_usize), 1..10),
    ) {
        // The control runs only the committed operations, without undo log or checkout.
        let keyspaces = [keyspace(), keyspace(), keyspace()];
        let [mut source, mut control, mut target] = keyspaces.each_ref().map(|it| it.lock(slot()));
        source.entries().collect_changes(rounds.len() % 2 == 0);
        control.entries().collect_changes(rounds.len() % 2 == 0);
        let mut now = DAWN;
        let mut stream = Vec::new();
        for (operations, [commits, checks_out, exports], chunk_bytes) in rounds {
            now.0 += 1_000;
            let mut owned = checks_out.then(|| source.check_out());
            let mut entries = owned.as_mut().map_or_else(|| source.entries(), |it| it.entries());
            entries.begin_undo();
            operations.iter().for_each(|it| it.run(&mut entries, now));
            if commits {
                entries.commit();
                operations.iter().for_each(|it| it.run(&mut control.entries(), now));
            } else {
                entries.rollback(now);
            }
            prop_assert!(owned.is_none_or(|owned| source.check_in(owned).is_ok()));
            let mut entries = source.entries();
            prop_assert!(state(&mut entries, now) == state(&mut control.entries(), now));
            prop_assert_eq!(keyspaces[0].log_bytes(), entries.log_bytes());
            if exports {
                if !entries.is_exporting() {
                    entries.start_export();
                }
                entries.export_chunk(chunk_bytes, &mut stream, &mut Default::default()).unwrap();
            }
        }
        stream.extend(sent(&mut source.entries()));
        target.entries().apply(&stream, UnixMillis(0)).unwrap();
        prop_assert!(fingerprint(&source.entries()) == fingerprint(&target.entries()));
        for mut entries in [source.entries(), control.entries()] {
            entries.expire_due(UnixMillis(1_000_000), usize::MAX);
        }
        prop_assert_eq!(source.entries().total_len(), control.entries().total_len());
    }
}

#[test]
fn a_large_string_is_not_copied_and_repeated_writes_do_not_grow_the_log() {
    let keyspace = keyspace();
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    let name = &key(0);
    entries.put(DAWN, db(0), name, &vec![0; 1 << 20], None);
    entries.append(DAWN, db(0), name, b"makes spare capacity");
    let address = |entries: &mut Entries<'_>| {
        entries.peek(DAWN, db(0), name).unwrap().shared_value().unwrap().as_ptr()
    };
    let before = address(&mut entries);
    entries.begin_undo();
    for number in 1..1_000 {
        entries.set_expiry(DAWN, db(0), name, UnixMillis(5));
        entries.append(DAWN, db(0), name, b"x");
        entries.write_at(DAWN, db(0), name, 500_000, b"x");
        entries.put(DAWN, db(0), &key(number), b"temporary", None);
        entries.remove(DAWN, db(0), &key(number));
    }
    assert!(entries.undo_bytes() < 1_000 && address(&mut entries) == before);
    entries.remove(DAWN, db(0), name);
    assert!(entries.undo_bytes() > 1 << 20, "the log keeps the removed value");
}

#[test]
fn the_log_counts_the_pages_that_it_no_longer_shares() {
    let keyspace = keyspace();
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    let name = &key(0);
    let member = &[1; 500][..];
    let all = [member; 2_000];
    let edit = |entries: &mut Entries<'_>, edit| {
        entries.edit::<List>(DAWN, db(0), name).unwrap().apply(edit)
    };
    edit(&mut entries, ListEdit::PushBack(ByteStrings::Given(&all)));
    entries.begin_undo();
    (0..2_000).for_each(|position| _ = edit(&mut entries, ListEdit::Set { position, member }));
    assert!(entries.undo_bytes() > 1_000_000);
    entries.rollback(DAWN);
    entries.begin_undo();
    (0..2_000).for_each(|_| _ = edit(&mut entries, ListEdit::Set { position: 7, member }));
    let renamed = entries.peek(DAWN, db(0), name).unwrap().value().collection().unwrap();
    entries.remove(DAWN, db(0), name);
    entries.put_collection(DAWN, db(0), &key(1), renamed, None);
    assert!(entries.undo_bytes() < 10_000);
}

#[test]
fn an_export_survives_rolled_back_writes_that_overflow_its_backlog() {
    let keyspace =
        keyspace().with_log_limits(LogLimits { slot_bytes_max: 100, total_bytes_max: 100 });
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    sent(&mut entries);
    entries.put(DAWN, db(0), &key(0), b"kept", None);
    entries.begin_undo();
    entries.put(DAWN, db(0), &key(0), &[0; 200], None);
    entries.rollback(DAWN);
    assert!(sent(&mut entries).ends_with(b"kept"));
    assert_eq!(keyspace.log_bytes(), 0);
}

#[test]
fn edits_of_large_collections_are_undone_before_and_after_the_log_takes_a_clone() {
    let keyspace = keyspace();
    let now = UnixMillis(1_000);
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    for key in 0..5 {
        Operation { kind: 14, key, number: 3, size: 70_000 }.run(&mut entries, now);
        let before = state(&mut entries, now);
        for edits in 1..20 {
            entries.begin_undo();
            for step in 0..edits {
                let kind = [22, 15, 16][step % 3];
                let size = [1, 300][step % 2];
                Operation { kind, key, number: step / 2 * 2, size }.run(&mut entries, now);
            }
            entries.rollback(now);
            assert!(state(&mut entries, now) == before, "key {key}, {edits} edits");
        }
    }
}
