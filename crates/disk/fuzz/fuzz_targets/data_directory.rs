//! Loads a data directory whose log or snapshot has the input as its records, with valid checksums or with one byte changed.
//!
//! The first byte chooses the file and whether it is cut, the next three say where and how it is damaged.

#![cfg_attr(not(test), no_main)]

use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Mutex};

use annulet_disk::{
    DataDirectory, LoadProgress, LogEnd, LogWriter, Record, SnapshotWriter, slots_of_snapshot,
};
use annulet_store::{Keyspace, UnixMillis};

static KEYSPACE: LazyLock<Keyspace<()>> = LazyLock::new(|| Keyspace::new(7, |_| ()));

fn fuzz(input: &[u8]) {
    let Some((&[kind, low, high, flipped], records)) = input.split_first_chunk() else { return };
    // In memory, where a sync takes no time.
    let path = PathBuf::from(format!("/dev/shm/annulet-fuzz-{}", std::process::id()));
    let directory = Arc::new(DataDirectory::open(&path).unwrap());
    let mut log = LogWriter::open(Arc::clone(&directory), &LogEnd::default()).unwrap();
    let file = if kind & 1 == 0 {
        log.append(Vec::new(), records);
        log.flush().unwrap();
        log.append_sync_marker();
        log.write().unwrap();
        path.join(format!("{:020}.log", 0))
    } else {
        let mut snapshot = SnapshotWriter::create(&directory, 0, 1).unwrap();
        let mut checkpoints = Vec::new();
        slots_of_snapshot(0)
            .for_each(|slot| Record::Checkpoint { slot, position: 0 }.encode(&mut checkpoints));
        snapshot.write(records).unwrap();
        snapshot.write(&checkpoints).unwrap();
        snapshot.commit().unwrap();
        path.join("00.snapshot")
    };
    let mut bytes = std::fs::read(&file).unwrap();
    let offset = usize::from(u16::from_le_bytes([low, high])) % bytes.len();
    bytes[offset] ^= flipped;
    bytes.truncate(if kind & 2 == 0 { usize::MAX } else { offset });
    std::fs::write(&file, bytes).unwrap();

    let slots = Mutex::new(Vec::new());
    let loaded = directory.load(&LoadProgress::default(), |record| {
        let Record::Changes { slot, effects, .. } = record else { return Ok(()) };
        slots.lock().unwrap().push(slot);
        KEYSPACE.lock(slot).entries().apply(effects, UnixMillis(0)).map(drop)
    });
    std::fs::remove_dir_all(path).unwrap();
    let is_damaged = flipped != 0 || kind & 2 != 0;
    assert!(kind & 1 == 0 || !is_damaged || loaded.is_err(), "a damaged snapshot was loaded");
    for slot in slots.into_inner().unwrap() {
        let mut guard = KEYSPACE.lock(slot);
        guard.entries().export_all(&mut Vec::new(), &mut Default::default());
        drop(guard.detach());
    }
}

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz(input));

#[test]
fn a_truncated_snapshot_passes() {
    fuzz(&[3, 100, 0, 0]);
}
