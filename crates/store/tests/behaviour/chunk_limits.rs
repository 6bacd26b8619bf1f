//! The limit of a chunk holds for every combination of effects in it.

use annulet_store::value::{Set, SetEdit};
use annulet_store::{Entries, ExportProgress, UnixMillis};

use crate::{DAWN, db, key, keyspace, slot};

/// Copies the slot in chunks of at most `bytes_max`, which no single effect exceeds.
fn check(entries: &mut Entries<'_>, bytes_max: usize) {
    loop {
        let mut chunk = Vec::new();
        let progress =
            entries.export_chunk(bytes_max, &mut chunk, &mut Default::default()).unwrap();
        assert!(chunk.len() <= bytes_max, "{} of {bytes_max} bytes", chunk.len());
        if progress == ExportProgress::UpToDate {
            break;
        }
    }
}

#[test]
fn the_first_segment_of_a_large_value_fits_with_its_announcement() {
    let keyspace = keyspace();
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    entries.start_export();
    check(&mut entries, 1);
    for bytes_max in 65_600..65_700 {
        entries.put(DAWN, db(0), &key(1), b"a small one goes before it", None);
        entries.put(DAWN, db(0), &key(2), &[0; 100_000], None);
        check(&mut entries, bytes_max);
    }
}

#[test]
fn small_sets_with_deadlines_fit() {
    let keyspace = keyspace();
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    for number in 0..1_000 {
        entries.edit::<Set>(DAWN, db(0), &key(number)).unwrap().apply(SetEdit::Add(b"member"));
        assert!(entries.set_expiry(DAWN, db(0), &key(number), UnixMillis(1_000)));
    }
    for bytes_max in [1_000, 30_000, 40_000, 50_000, 60_000, 70_000] {
        entries.start_export();
        check(&mut entries, bytes_max);
    }
}
