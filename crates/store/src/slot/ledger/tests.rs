//! Tests the intents and decisions of a slot, and their recorded encoding.

use annulet_ring::Slot;

use crate::value::{ByteStrings, List, ListEdit};
use crate::{
    CommitAttempt, Db, Effect, Entries, KeyLock, Keyspace, LedgerRecord, TransactionId, UnixMillis,
    WatchToken,
};

const NOW: UnixMillis = UnixMillis(1_000_000);
const DB: Db = Db::new(0).unwrap();
const ID: TransactionId = TransactionId { origin: 1, number: 2 };
const KEY: &[u8] = b"{a}list";
const OTHER: &[u8] = b"{a}other";

fn slot() -> Slot {
    Slot::of_key(KEY)
}

fn push(entries: &mut Entries<'_>, element: &[u8]) {
    entries
        .edit::<List>(NOW, DB, KEY)
        .unwrap()
        .apply(ListEdit::PushBack(ByteStrings::Given(&[element])));
}

fn length(entries: &mut Entries<'_>, now: UnixMillis) -> Option<usize> {
    Some(entries.peek(now, DB, KEY)?.value().view::<List>()?.len())
}

/// Stores an intent that appends one element to the list.
fn prepare(entries: &mut Entries<'_>) {
    entries.begin_trial();
    push(entries, b"new");
    let effects = entries.end_trial(NOW);
    let attempt = CommitAttempt {
        id: ID,
        topology: 3,
        arrival: 4,
        anchor: Slot::FIRST,
        patience_ms: 5,
        is_move: false,
    };
    let locks = [KeyLock::new(Some(KEY), true)].into();
    entries.open_ledger_record(LedgerRecord {
        attempt,
        is_slow: false,
        locks,
        payload: b"note".into(),
        effects,
    });
}

#[test]
fn an_intent_changes_nothing_until_it_is_applied_and_then_counts_as_a_write() {
    let keyspace = Keyspace::new(1, |_| ());
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    let watcher = WatchToken { node: 1, number: 1 };
    push(&mut entries, b"old");
    entries.watch(NOW, DB, KEY, watcher);
    prepare(&mut entries);
    assert_eq!(length(&mut entries, NOW), Some(1));
    assert!(entries.is_unchanged(NOW, DB, KEY, watcher));
    assert_eq!(Vec::from_iter(keyspace.slots_with_ledger()), [slot()]);

    let since = keyspace.stamps().advance();
    assert_eq!(entries.apply_intent(ID, NOW), Some(b"note".into()));
    assert_eq!(entries.apply_intent(ID, NOW), None);
    assert_eq!(length(&mut entries, NOW), Some(2));
    assert!(!entries.is_unchanged(NOW, DB, KEY, watcher));
    assert!(keyspace.stamps().has_changed(since, slot(), Some(KEY)));
    assert_eq!(keyspace.slots_with_ledger().count(), 0);
}

#[test]
fn a_locked_key_does_not_expire_under_its_intent() {
    let keyspace = Keyspace::new(1, |_| ());
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    let later = UnixMillis(NOW.0 + 10);
    push(&mut entries, b"old");
    entries.set_expiry(NOW, DB, KEY, later);
    entries.put(NOW, DB, OTHER, b"value", Some(later));
    prepare(&mut entries);
    assert_eq!(entries.remove_expired(later, usize::MAX).keys, 1);
    assert_eq!(length(&mut entries, later), None);
    entries.apply_intent(ID, later);
    assert_eq!(length(&mut entries, NOW), Some(2), "the edit has made a new list");
    assert_eq!(length(&mut entries, later), None);
}

#[test]
fn locks_conflict_by_key_and_by_mode() {
    let keyspace = Keyspace::new(1, |_| ());
    let mut guard = keyspace.lock(slot());
    prepare(&mut guard.entries());
    guard.entries().join_queue(1, 9, &[KeyLock::new(Some(OTHER), false)]);
    let rivals =
        |key, is_exclusive| Vec::from_iter(guard.rivals(&[KeyLock::new(key, is_exclusive)], None));
    assert_eq!(rivals(Some(KEY), false), [(4, true)]);
    assert_eq!(rivals(Some(OTHER), false), []);
    assert_eq!(rivals(Some(OTHER), true), [(9, false)]);
    assert_eq!(rivals(None, false), [(4, true)]);
    assert_eq!(rivals(None, true), [(4, true), (9, false)]);

    let mut entries = guard.entries();
    assert!(!entries.sweep_queue() && entries.has_queue());
    assert!(entries.sweep_queue() && !entries.has_queue());
}

#[test]
fn a_request_that_is_tried_again_keeps_its_first_arrival() {
    let keyspace = Keyspace::new(1, |_| ());
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    let locks = [KeyLock::new(Some(KEY), true)];
    entries.join_queue(1, 9, &locks);
    entries.join_queue(2, 5, &locks);
    entries.join_queue(2, 12, &locks);
    assert_eq!(Vec::from_iter(entries.next_in_queue()), [5]);
    assert!(entries.leave_queue(2) && !entries.leave_queue(2));
    assert_eq!(Vec::from_iter(entries.next_in_queue()), [9]);
}

/// Data directories of format 5 have these bytes, so they must never change.
#[test]
fn a_recorded_intent_is_read_and_applied_by_another_keyspace() {
    let keyspace = Keyspace::new(1, |_| ());
    let mut exported = Vec::new();
    let mut guard = keyspace.lock(slot());
    prepare(&mut guard.entries());
    guard.entries().export_ledger(&mut exported);
    Effect::Close { id: Some(ID) }.encode(&mut exported);
    Effect::Close { id: None }.encode(&mut exported);
    assert_eq!(
        exported.escape_ascii().to_string(),
        r"\x0c4\x01\x00\x00\x00\x00\x00\x00\x00\x02\x03\x04\x00\x00\x00\x00\x00\x00\x00\x00\x05\x00\x01\xe5grw1_\xc8\xb6\x04note\x10\x13\x00\x07{a}list\x05\x02\x03new\r\x01\x00\x00\x00\x00\x00\x00\x00\x02\x0e"
    );

    let other = Keyspace::new(2, |_| ());
    let mut guard = other.lock(slot());
    assert_eq!(guard.entries().apply(&exported, NOW), Ok(3));
    assert!(!guard.has_ledger());
    assert_eq!(guard.entries().apply(&exported[..exported.len() - 11], NOW), Ok(1));
    assert_eq!(guard.rivals(&[KeyLock::new(Some(KEY), false)], None).count(), 1);
    guard.entries().apply_intent(ID, NOW);
    assert_eq!(length(&mut guard.entries(), NOW), Some(1));
}
