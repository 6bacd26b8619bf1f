//! Reads the input as an RDB file, as `annulet restore` does. Each key must take no more bytes than the file has for it.

#![cfg_attr(not(test), no_main)]

use annulet_commands::{RdbReader, RdbRecord, RestorePlan};

fn fuzz(input: &[u8]) {
    let Ok(mut reader) = RdbReader::new(input) else { return };
    let mut before = reader.position();
    while let Ok(Some(record)) = reader.next_record() {
        let length = reader.position() - std::mem::replace(&mut before, reader.position());
        let RdbRecord::Key(key) = record else { continue };
        // A payload has ten bytes of version and checksum, and no key.
        assert!((key.payload.len() as u64) < length + 10);
        if let Ok(plan) = RestorePlan::new(key.payload)
            && plan.check_is_empty().is_ok()
        {
            plan.field_deadlines().for_each(drop);
            assert!(plan.commands(&key.key, key.expires_at).all(|words| words[1] == key.key));
        }
    }
}

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz(input));

#[test]
fn a_file_of_valkey_passes() {
    fuzz(include_bytes!("../../tests/rdb_files/valkey.rdb"));
}
