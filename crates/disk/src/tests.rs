//! Tests of writing and loading a directory, also a damaged one.

#![allow(clippy::unwrap_used, reason = "a test may panic, in its helpers too")]

#[path = "../fuzz/fuzz_targets/data_directory.rs"]
mod fuzz_target;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use annulet_ring::{NodeId, Slot};
use tempfile::TempDir;

use super::*;

/// A directory with a log. Each change of [`SLOT`] is one number.
struct Fixture {
    directory: Arc<DataDirectory>,
    log: LogWriter,
    changes: Vec<u64>,
    folder: TempDir,
}

const SLOT: Slot = Slot::LAST;

fn change(sequence: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    Record::Changes { slot: SLOT, sequence, effects: b"effects" }.encode(&mut bytes);
    bytes
}

impl Fixture {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let directory = Arc::new(DataDirectory::open(folder.path()).unwrap());
        let log = LogWriter::open(Arc::clone(&directory), &LogEnd::default()).unwrap();
        let cluster = Some(ClusterIdentity { id: "c".to_owned(), hash_seed: 7 });
        directory
            .save_identity(&Identity {
                node_id: NodeId::new("a").unwrap(),
                cluster,
                incarnations: Vec::new(),
            })
            .unwrap();
        Self { directory, log, changes: Vec::new(), folder }
    }

    /// Writes `count` changes, each in a block of its own.
    fn write(&mut self, count: usize) {
        for _ in 0..count {
            self.changes.push(self.changes.len() as u64);
            self.log.append(Vec::new(), &change(self.changes.len() as u64 - 1));
        }
        self.log.write().unwrap();
    }

    fn sync(&mut self) {
        self.log.flush().unwrap();
        self.log.append_sync_marker();
        self.log.write().unwrap();
    }

    /// Starts a new log file, and replaces the snapshot files from `first_index` on.
    fn snapshot(&mut self, first_index: usize) -> u64 {
        self.log.flush().unwrap();
        let start = self.log.rotate().unwrap();
        self.write(1);
        self.sync();
        for index in first_index..SNAPSHOT_FILES {
            let mut file = SnapshotWriter::create(&self.directory, index, 1).unwrap();
            let mut records = Vec::new();
            for slot in slots_of_snapshot(index) {
                records.extend(
                    self.changes.iter().filter(|_| slot == SLOT).flat_map(|&it| change(it)),
                );
                Record::Checkpoint { slot, position: self.log.position() }.encode(&mut records);
            }
            file.write(&records).unwrap();
            file.commit().unwrap();
        }
        start
    }

    fn close(self) -> (TempDir, Vec<u64>) {
        (self.folder, self.changes)
    }
}

fn load(path: &Path) -> Result<(Vec<u64>, LogEnd), DiskError> {
    let changes = Mutex::new(Vec::new());
    let end = DataDirectory::open(path)?.load(&LoadProgress::default(), |record| {
        if let Record::Changes { sequence, .. } = record {
            changes.lock().unwrap().push(sequence);
        }
        Ok::<_, std::convert::Infallible>(())
    })?;
    Ok((changes.into_inner().unwrap(), end))
}

fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(path).unwrap().map(|it| it.unwrap().path());
    paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

fn newest_log(path: &Path) -> (PathBuf, Vec<u8>) {
    files(path)
        .into_iter()
        .rfind(|(path, _)| path.extension().is_some_and(|it| it == "log"))
        .unwrap()
}

#[test]
fn each_change_is_loaded_once_however_far_a_compaction_has_come() {
    for (first_index, removes_logs) in
        [(SNAPSHOT_FILES, false), (SNAPSHOT_FILES - 1, false), (0, false), (0, true)]
    {
        let mut fixture = Fixture::new();
        fixture.write(3);
        let start = fixture.snapshot(first_index);
        if removes_logs {
            fixture.directory.remove_logs_before(start).unwrap();
        }
        fixture.write(2);
        let (folder, changes) = fixture.close();
        assert_eq!(load(folder.path()).unwrap().0, changes);
    }
}

#[test]
fn a_log_that_is_cut_at_any_byte_keeps_its_whole_blocks_and_goes_on() {
    let mut fixture = Fixture::new();
    fixture.write(3);
    let (folder, changes) = fixture.close();
    let (path, bytes) = newest_log(folder.path());
    for cut in 0..=bytes.len() {
        std::fs::write(&path, &bytes[..cut]).unwrap();
        let whole = cut / (bytes.len() / 3);
        let (loaded, end) = load(folder.path()).unwrap();
        assert_eq!(
            (&loaded[..], end.torn_tail.is_some()),
            (&changes[..whole], cut % (bytes.len() / 3) > 0),
            "{cut}"
        );

        let mut log =
            LogWriter::open(Arc::new(DataDirectory::open(folder.path()).unwrap()), &end).unwrap();
        log.append(vec![Arc::new(change(8))], &change(9));
        log.write().unwrap();
        drop(log);
        let (loaded, end) = load(folder.path()).unwrap();
        assert_eq!((loaded, end.torn_tail), ([&changes[..whole], &[8, 9]].concat(), None));
    }
}

#[test]
fn a_hole_in_blocks_that_were_not_synced_ends_the_log() {
    let mut fixture = Fixture::new();
    fixture.write(2);
    fixture.sync();
    let synced_bytes = newest_log(fixture.folder.path()).1.len();
    fixture.write(3);
    let (folder, changes) = fixture.close();
    let (path, mut bytes) = newest_log(folder.path());
    bytes[synced_bytes..][..8].fill(0);
    std::fs::write(path, bytes).unwrap();
    assert_eq!(load(folder.path()).unwrap().0, changes[..2]);
}

#[test]
fn damage_to_anything_that_was_durable_names_its_file_and_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.write(2);
    let start = fixture.snapshot(0);
    fixture.directory.remove_logs_before(start).unwrap();
    fixture.write(1);
    fixture.snapshot(SNAPSHOT_FILES - 1);
    let (folder, _) = fixture.close();
    let original = files(folder.path());
    let newest = newest_log(folder.path()).0;
    let assert_refused = |path: &Path, what: &str| {
        let before = files(folder.path());
        let error = load(folder.path()).expect_err(what).to_string();
        let is_named =
            error.contains(path.to_str().unwrap()) || what == "missing" && error.contains("log");
        assert!(is_named, "{what}: {error}");
        assert_eq!(files(folder.path()), before);
    };
    for (path, bytes) in &original {
        // The last block of the log only says that those before it are durable.
        let durable_bytes = bytes.len() - if *path == newest { block::HEADER_BYTES } else { 1 };
        for offset in (0..durable_bytes).step_by(bytes.len() / 40 + 1) {
            let mut flipped = bytes.clone();
            flipped[offset] ^= 0x10;
            std::fs::write(path, flipped).unwrap();
            assert_refused(path, "a flipped bit");
        }
        std::fs::write(path, &bytes[..bytes.len() / 3]).unwrap();
        assert_refused(path, "truncated");
        std::fs::remove_file(path).unwrap();
        assert_refused(path, "missing");
        std::fs::write(path, bytes).unwrap();
    }
    assert!(load(folder.path()).is_ok());
}

#[test]
fn a_file_of_another_directory_is_refused() {
    let [(ours, _), (theirs, _)] = [(); 2].map(|()| {
        let mut fixture = Fixture::new();
        fixture.snapshot(0);
        fixture.close()
    });
    std::fs::copy(theirs.path().join("03.snapshot"), ours.path().join("03.snapshot")).unwrap();
    assert!(matches!(load(ours.path()), Err(DiskError::Damaged { .. })));
}

#[test]
fn after_a_failed_sync_everything_unsynced_is_written_again() {
    let mut fixture = Fixture::new();
    fixture.write(1);
    fixture.sync();
    fixture.write(2);
    let (path, bytes) = newest_log(fixture.folder.path());
    let sync = fixture.log.begin_sync();
    // The kernel has dropped the pages.
    std::fs::write(&path, &bytes[..bytes.len() - 60]).unwrap();
    assert!(fixture.log.finish_sync(&sync, Err(DiskError::damaged(&path, "EIO"))).is_err());
    fixture.log.flush().unwrap();
    let (folder, changes) = fixture.close();
    assert_eq!(load(folder.path()).unwrap().0, changes);
}

#[test]
fn a_directory_in_use_or_of_another_format_is_refused() {
    let fixture = Fixture::new();
    assert!(matches!(load(fixture.folder.path()), Err(DiskError::InUse { .. })));
    let (folder, _) = fixture.close();
    std::fs::write(folder.path().join("identity"), "annulet data directory, format 99\nanything")
        .unwrap();
    assert!(matches!(load(folder.path()), Err(DiskError::UnknownFormat { found: 99, .. })));
    std::fs::write(folder.path().join("identity"), "annulet data directory, format 3\n").unwrap();
    assert!(load(folder.path()).unwrap_err().to_string().contains("annulet backup"));
}

#[test]
fn each_slot_is_in_one_snapshot_file_and_each_database_in_another_one() {
    let mut slots = Vec::new();
    for index in 0..SNAPSHOT_FILES {
        assert!(slots_of_snapshot(index).all(|slot| snapshot::snapshot_of_slot(slot) == index));
        assert!(slots_of_snapshot(index).filter_map(Slot::database).eq([index as u8]));
        slots.extend(slots_of_snapshot(index));
    }
    slots.sort_unstable();
    assert!(Slot::all().eq(slots));
}

#[test]
fn the_unfinished_snapshot_files_of_a_crash_are_removed() {
    let mut fixture = Fixture::new();
    fixture.snapshot(0);
    let before = files(fixture.folder.path());
    let _writers =
        [1, 2].map(|index| SnapshotWriter::create(&fixture.directory, index, 2).unwrap());
    assert_eq!(files(fixture.folder.path()).len(), before.len() + 2);
    fixture.directory.remove_unfinished_snapshots().unwrap();
    assert_eq!(files(fixture.folder.path()), before);
}

#[test]
fn a_long_log_is_applied_in_the_order_of_each_slot_and_a_refusal_names_its_block() {
    let mut fixture = Fixture::new();
    let mut written = BTreeMap::<Slot, Vec<u64>>::new();
    let mut offsets = vec![0];
    for sequence in 0..600 {
        let slot = Slot::of_database((sequence % 5) as u8).unwrap();
        let effects = &vec![0; if sequence == 300 { 3 << 20 } else { 10_000 }];
        let mut bytes = Vec::new();
        Record::Changes { slot, sequence, effects }.encode(&mut bytes);
        fixture.log.append(Vec::new(), &bytes);
        written.entry(slot).or_default().push(sequence);
        offsets.push(offsets[sequence as usize] + block::HEADER_BYTES + bytes.len());
    }
    fixture.log.write().unwrap();
    let load_except = |refused| {
        let loaded = Mutex::new(BTreeMap::<Slot, Vec<u64>>::new());
        let end = fixture.directory.load(&LoadProgress::default(), |record| match record {
            Record::Changes { slot, sequence, .. } if Some(sequence) != refused => {
                loaded.lock().unwrap().entry(slot).or_default().push(sequence);
                Ok(())
            }
            _ => Err("refused"),
        });
        end.map(|_| loaded.into_inner().unwrap())
    };
    assert_eq!(load_except(None).unwrap(), written);
    for refused in [7, 300, 599] {
        let error = load_except(Some(refused)).unwrap_err().to_string();
        assert!(
            error.contains(&format!("refused at byte {};", offsets[refused as usize])),
            "{error}"
        );
    }
}

#[test]
fn a_sync_marker_that_was_not_synced_itself_is_written_again_at_the_start() {
    let mut fixture = Fixture::new();
    fixture.write(1);
    fixture.log.flush().unwrap();
    let marker_offset = newest_log(fixture.folder.path()).1.len() as u64;
    fixture.log.append_sync_marker();
    fixture.write(1);
    let (folder, _) = fixture.close();
    assert_eq!(load(folder.path()).unwrap().1.synced_offset, marker_offset);
}
