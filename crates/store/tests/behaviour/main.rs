//! Tests of the store through its public interface.

#![allow(clippy::unwrap_used, reason = "a test may panic, in its helpers too")]

mod change_records;
mod checkout;
mod chunk_limits;
mod compression;
mod effects;
mod entries;
mod eviction;
mod expiry;
mod field_expiry;
mod hashes;
mod key_counters;
mod migration;
mod migration_hashes;
mod migration_property;
mod migration_streams;
mod sets;
mod slots;
mod spill;
mod threads;
mod undo;

use std::collections::BTreeMap;

use annulet_ring::Slot;
use annulet_store::{Db, Entries, ExportProgress, Keyspace, UnixMillis};

/// A time before every deadline, at which expired entries are still visible.
const DAWN: UnixMillis = UnixMillis(0);

fn keyspace() -> Keyspace<()> {
    Keyspace::new(0xa11e7, |_| ())
}

fn db(number: u8) -> Db {
    Db::new(number).unwrap()
}

/// Returns the slot of all keys that [`key`] makes.
fn slot() -> Slot {
    Slot::of_key(b"{tag}")
}

fn key(number: usize) -> Vec<u8> {
    format!("{{tag}}{number}").into_bytes()
}

/// Returns everything that the target has to receive by now. Starts a copy if there is none.
fn sent(entries: &mut Entries<'_>) -> Vec<u8> {
    if !entries.is_exporting() {
        entries.start_export();
    }
    let mut sent = Vec::new();
    while entries.export_chunk(usize::MAX, &mut sent, &mut Default::default()).unwrap()
        == ExportProgress::More
    {}
    sent
}

type Contents = BTreeMap<(Db, Vec<u8>), (Vec<u8>, Option<UnixMillis>)>;

/// Returns all entries of the slot, and checks the counters.
fn contents(entries: &Entries<'_>) -> Contents {
    let mut contents = Contents::new();
    for db in Db::all() {
        let mut keys = 0;
        let mut expires = 0;
        entries.for_each(DAWN, db, |key, entry| {
            keys += 1;
            expires += usize::from(entry.expires_at().is_some());
            let value = entry.value().as_string().unwrap().to_vec();
            let twice = contents.insert((db, key.to_vec()), (value, entry.expires_at()));
            assert_eq!(twice, None, "a key is there once");
        });
        assert_eq!((entries.len(db), entries.expires(db)), (keys, expires), "counters of {db}");
    }
    assert_eq!(entries.total_len(), contents.len());
    let bytes: usize = contents.iter().map(|((_, key), (value, _))| key.len() + value.len()).sum();
    assert!(entries.used_bytes() >= bytes as u64);
    contents
}
