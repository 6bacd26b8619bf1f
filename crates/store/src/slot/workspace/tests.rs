//! Tests that commands in a workspace see what they would see in the slot itself, and that the slot sees nothing before the commit.

use annulet_ring::Slot;

use super::LOCKS_MAX;
use crate::value::{ByteStrings, List, ListEdit};
use crate::{
    CommitAttempt, Db, Entries, KeyLock, KeyLocks, Keyspace, TransactionId, UnixMillis, Workspace,
};

const NOW: UnixMillis = UnixMillis(1_000_000);
const DB: Db = Db::new(0).unwrap();
const ID: TransactionId = TransactionId { origin: 1, number: 2 };
const KEY: &[u8] = b"list";

fn workspace() -> Workspace {
    Workspace::new(
        CommitAttempt {
            id: ID,
            topology: 3,
            arrival: 4,
            anchor: Slot::FIRST,
            patience_ms: 5,
            is_move: false,
        },
        NOW,
    )
}

fn push(entries: &mut Entries<'_>, element: &[u8]) {
    entries
        .edit::<List>(NOW, DB, KEY)
        .unwrap()
        .apply(ListEdit::PushBack(ByteStrings::Given(&[element])));
}

fn length(entries: &mut Entries<'_>) -> usize {
    entries.peek(NOW, DB, KEY).map_or(0, |it| it.value().view::<List>().unwrap().len())
}

/// Runs one command in a workspace, and returns the length of the list after it.
fn execute(
    entries: &mut Entries<'_>,
    workspace: &mut Workspace,
    (lends, is_kept): (bool, bool),
    command: impl FnOnce(&mut Entries<'_>),
) -> usize {
    entries.begin_trial();
    workspace.install(entries, DB, KEY, lends);
    command(entries);
    let length = length(entries);
    workspace.save(entries, is_kept.then_some(0));
    entries.end_trial(NOW);
    length
}

#[test]
fn writes_are_seen_in_their_workspace_at_once_and_in_the_slot_after_the_commit() {
    // Few small writes are replayed, and the others are kept as an entry.
    for (element_bytes, lends) in [(1, false), (1, true), (300, false), (300, true)] {
        let keyspace = Keyspace::new(1, |_| ());
        let mut guard = keyspace.lock(Slot::of_key(KEY));
        let entries = &mut guard.entries();
        let element = &vec![b'x'; element_bytes];
        (0..1000).for_each(|_| push(entries, element));
        let mut workspace = workspace();
        for count in 1001..1200 {
            assert_eq!(
                execute(entries, &mut workspace, (lends, true), |it| push(it, element)),
                count
            );
            assert_eq!(
                execute(entries, &mut workspace, (false, false), |it| push(it, b"probe")),
                count + 1
            );
            assert_eq!(execute(entries, &mut workspace, (lends, true), |_| ()), count);
            assert_eq!(length(entries), 1000);
        }
        entries.put_workspace(workspace);
        assert!(entries.apply_intent(ID, NOW).is_some());
        assert_eq!(length(entries), 1199);
        assert_eq!(keyspace.slots_with_ledger().count(), 0);
    }
}

#[test]
fn a_read_sees_its_workspace_in_a_slot_that_is_frozen_for_a_migration() {
    let keyspace = Keyspace::new(1, |_| ());
    let mut guard = keyspace.lock(Slot::of_key(KEY));
    let entries = &mut guard.entries();
    let mut workspace = workspace();
    execute(entries, &mut workspace, (true, true), |it| push(it, b"new"));
    entries.start_export();
    entries.complete_export();
    assert_eq!(execute(entries, &mut workspace, (false, false), |_| ()), 1);
    assert_eq!(length(entries), 0);
}

#[test]
fn a_workspace_that_is_dropped_leaves_nothing() {
    let keyspace = Keyspace::new(1, |_| ());
    let mut guard = keyspace.lock(Slot::of_key(KEY));
    let entries = &mut guard.entries();
    let mut workspace = workspace();
    assert_eq!(execute(entries, &mut workspace, (true, true), |it| push(it, &[0; 1000])), 1);
    entries.put_workspace(workspace);
    assert!(entries.drop_workspaces(|_| true));
    assert_eq!(entries.apply_intent(ID, NOW), None);
    assert_eq!(length(entries), 0);
    assert_eq!(keyspace.slots_with_ledger().count(), 0);
}

#[test]
fn a_workspace_with_many_locks_asks_for_the_whole_slot() {
    let lock = |number: usize| KeyLocks::from([KeyLock::new(Some(&number.to_be_bytes()), true)]);
    let mut workspace = workspace();
    for number in 0..LOCKS_MAX * 3 {
        let mut wanted = lock(number);
        workspace.retain_missing(&mut wanted);
        assert_eq!(wanted.is_empty(), number > LOCKS_MAX + 1);
        workspace.add_locks(wanted);
    }
}
