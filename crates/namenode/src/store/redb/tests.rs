//! Tests of the embedded store.

use super::*;
use crate::store::contract::samples::{groups, slots};
use crate::store::contract::{self, StoreFixture};

struct Directory(tempfile::TempDir);

impl Default for Directory {
    fn default() -> Self {
        Self(tempfile::tempdir().unwrap())
    }
}

impl StoreFixture for Directory {
    fn open(&self) -> Box<dyn MetaStore> {
        Box::new(RedbStore::open(self.0.path()).unwrap())
    }

    fn delete(&self) {
        fs::remove_file(self.0.path().join(FILE_NAME)).unwrap();
    }
}

contract::store_tests!(Directory);

/// The file is that of a NameNode with three DataNodes, which was killed, so that redb has to repair it.
#[test]
fn a_store_of_release_0_1_0_opens_whole() {
    let directory = tempfile::tempdir().unwrap();
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/store/redb/0.1.0.redb.zst");
    let file = zstd::decode_all(File::open(recorded).unwrap()).unwrap();
    fs::write(directory.path().join(FILE_NAME), file).unwrap();
    let mut store = RedbStore::open(directory.path()).unwrap();
    let mut state = store.load().unwrap().unwrap();
    assert_eq!(state.members.len(), 3);
    assert!(annulet_ring::Slot::all().all(|slot| state.slots[slot].owner.is_some()));

    state.version += 1;
    store.apply(&[Decision::Version(state.version)]).unwrap();
    drop(store);
    assert_eq!(RedbStore::open(directory.path()).unwrap().load().unwrap(), Some(state));
}

#[test]
fn the_directory_is_made_on_demand() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = RedbStore::open(&directory.path().join("made/on/demand")).unwrap();
    assert_eq!(store.load().unwrap(), None);
}

#[test]
fn other_users_cannot_read_the_store() {
    use std::os::unix::fs::MetadataExt;
    let directory = tempfile::tempdir().unwrap();
    let store = RedbStore::open(directory.path()).unwrap();
    assert_eq!(store.path().metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn a_group_may_be_applied_again_when_it_is_not_known_whether_it_was() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = RedbStore::open(directory.path()).unwrap();
    for group in &groups()[..2] {
        store.apply(group).unwrap();
    }
    let group = [slots("5", 1, 2, Some("b")), Decision::Version(2)];
    store.apply(&group).unwrap();
    let before = store.load().unwrap();
    store.apply(&group).unwrap();
    assert_eq!(store.load().unwrap(), before);
}

#[test]
fn a_second_process_is_told_that_the_store_is_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let _first = RedbStore::open(directory.path()).unwrap();
    let error = RedbStore::open(directory.path()).unwrap_err();
    assert!(matches!(error, StoreError::InUse { .. }));
    assert!(error.to_string().contains("is a NameNode running already?"), "{error}");
}

#[test]
fn a_file_that_is_no_store_is_refused_and_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(FILE_NAME);
    fs::write(&path, b"not a database").unwrap();
    assert!(RedbStore::open(directory.path()).is_err());
    assert_eq!(fs::read(&path).unwrap(), b"not a database");
}

#[test]
fn a_store_of_another_format_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = RedbStore::open(directory.path()).unwrap();
    store.apply(&groups()[0]).unwrap();
    let transaction = store.database().unwrap().begin_write().unwrap();
    put(directory.path(), &mut transaction.open_table(META).unwrap(), "format", &99).unwrap();
    transaction.delete_table(SLOTS).unwrap();
    transaction.commit().unwrap();
    assert!(matches!(store.load(), Err(StoreError::UnknownFormat { found: 99, .. })));
}
