//! RDB files of real servers are read, and written again. `scripts/checks/rdb --record` makes the files; `scripts/checks/rdb` compares with the
//! servers themselves.

use annulet_commands::{
    RdbDialect, RdbEncoder, RdbError, RdbKey, RdbReader, RdbRecord, RestorePlan, has_idempotent_ids,
};
use annulet_store::value::{AnyCollection, Collection, Hash, HashEdit};
use annulet_store::{UnixMillis, Value};

use crate::harness::Harness;

const FILES: [&[u8]; 3] = [
    include_bytes!("rdb_files/redis7.rdb"),
    include_bytes!("rdb_files/redis.rdb"),
    include_bytes!("rdb_files/valkey.rdb"),
];

fn records(file: &[u8]) -> Result<Vec<RdbRecord>, RdbError> {
    let mut reader = RdbReader::new(file)?;
    std::iter::from_fn(|| reader.next_record().transpose()).collect()
}

/// Restores a file, and returns the server with the descriptions of what is not supported.
fn restored(file: &[u8]) -> (Harness, Vec<String>) {
    let mut server = Harness::new();
    let mut unsupported = Vec::new();
    for record in records(file).expect("a valid file") {
        match record {
            RdbRecord::Key(RdbKey { db, key, expires_at, payload }) => {
                assert_eq!(db, 1);
                for words in RestorePlan::new(payload).expect("a value").commands(&key, expires_at)
                {
                    assert_ne!(server.run_words(words)[0], b'-', "{}", key.escape_ascii());
                }
            }
            RdbRecord::Unsupported { description, .. } => unsupported.push(description),
            RdbRecord::Library(code) => drop(server.run_words([&b"FUNCTION"[..], b"LOAD", &code])),
            RdbRecord::Auxiliary { .. } => {}
        }
    }
    (server, unsupported)
}

#[test]
fn the_files_of_all_servers_give_the_same_values() {
    let [(mut first, _), others @ ..] = FILES.map(restored);
    assert_eq!(first.text("PEXPIRETIME list:long"), ":4102444800000\r\n");
    for (mut server, unsupported) in others {
        assert_eq!(unsupported, [""; 0]);
        assert_eq!(server.text("FCALL f 0"), "$-1\r\n");
        for shape in ["small", "int16", "int32", "int64", "long", "large"] {
            for command in [
                "LRANGE list:? 0 -1",
                "SORT set:? ALPHA",
                "ZRANGE zset:? 0 -1 WITHSCORES",
                "HLEN hash:?",
                "HMGET hash:? 1 -1 a",
                "XRANGE stream:? - +",
                "XPENDING stream:? workers",
            ] {
                let command = command.replace('?', shape);
                assert_eq!(server.run(&command), first.run(&command), "{command}");
            }
        }
        for key in ["fields:small", "fields:long"] {
            let deadlines = server.text(&format!("HPEXPIRETIME {key} FIELDS 2 a 0"));
            assert_eq!(deadlines, "*2\r\n:-1\r\n:4102444800001\r\n");
        }
    }
}

#[test]
fn a_file_that_is_cut_or_changed_is_refused() {
    for file in FILES {
        for at in (0..file.len()).step_by(97) {
            assert!(records(&file[..at]).is_err(), "cut at {at}");
            let mut changed = file.to_vec();
            changed[at] ^= 0x81;
            assert!(records(&changed).is_err(), "changed at {at}");
        }
    }
}

#[test]
fn a_file_has_the_lowest_version_that_holds_its_values() {
    let mut hash = Hash::default();
    hash.apply(HashEdit::Set { field: b"f", value: b"v", keeps_deadline: false });
    hash.apply(HashEdit::SetDeadline { field: b"f", deadline: Some(UnixMillis(1 << 45)) });
    let hash = AnyCollection::from(hash);
    for (dialect, header) in [(RdbDialect::Redis, "REDIS0012"), (RdbDialect::Valkey, "VALKEY080")] {
        let mut encoder = RdbEncoder::new(dialect);
        let string = encoder.key(1, b"s", None, Value::String(b"text")).unwrap();
        assert_eq!(encoder.header(), "REDIS0009");
        let hash = encoder.key(1, b"h", None, Value::Large(&hash)).unwrap();
        assert_eq!(encoder.header(), header);
        let mut file = [header.as_bytes(), &string, &hash, &[RdbEncoder::END]].concat();
        file.extend(RdbEncoder::checksum(&file[..]).unwrap());
        let deadline = restored(&file).0.text("HPEXPIRETIME h FIELDS 1 f");
        assert_eq!(deadline, format!("*1\r\n:{}\r\n", 1_u64 << 45));
    }
    assert!(RdbEncoder::new(RdbDialect::Redis7).key(0, b"h", None, Value::Large(&hash)).is_err());
}

#[test]
fn expiry_is_resumed_for_more_fields_than_one_step_takes() {
    let mut server = Harness::new();
    let fields = 0..40_000;
    for field in fields.clone() {
        server.run(&format!("HSETEX h PXAT 64102444800000 FIELDS 1 {field} v"));
    }
    assert_eq!(server.text("RESUMEEXPIRY"), format!(":{}\r\n", fields.len()));
    assert_eq!(server.text("HPEXPIRETIME h FIELDS 1 7"), "*1\r\n:4102444800000\r\n");
}

#[test]
fn a_suspended_deadline_is_not_written() {
    let mut hash = Hash::default();
    let deadline = Some(UnixMillis(64_102_444_800_000));
    hash.apply(HashEdit::Set { field: b"f", value: b"v", keeps_deadline: false });
    hash.apply(HashEdit::SetDeadline { field: b"f", deadline });
    let hash = AnyCollection::from(hash);
    for (deadline, value) in [(deadline, Value::String(b"text")), (None, Value::Large(&hash))] {
        let records = RdbEncoder::new(RdbDialect::Redis).key(0, b"k", deadline, value);
        assert!(records.unwrap_err().to_string().contains("RESUMEEXPIRY"));
    }
}

#[test]
fn a_stream_with_idempotent_ids_is_recognized() {
    // A stream of Redis 8.6 without entries and groups, and its producers.
    let payload = |producers: &[u8]| [&[26][..], &[0; 12], producers, &[0; 12]].concat();
    assert!(has_idempotent_ids(&payload(b"\x01\x08producer\x01\x07request\x01\x01")));
    assert!(!has_idempotent_ids(&payload(b"\x01\x08producer\x00")));
    assert!(!has_idempotent_ids(&payload(b"\x00")));
}

#[test]
fn a_damaged_length_does_not_read_the_rest_of_the_file() {
    let file = [&b"REDIS0009\x00\x01k\x80\xff\xff\xff\xff"[..], &[0; 1000]].concat();
    let error = records(&file).expect_err("a damaged file");
    assert!(error.offset < 20 && error.reason.contains("damaged"), "{error}");
}

/// Returns a file without a checksum, with these records in database 1.
fn file(header: &str, records: &[u8]) -> Vec<u8> {
    [header.as_bytes(), b"\xfe\x01", records, b"\xff", &[0; 8]].concat()
}

/// Returns the record of the key `h` whose value is one string.
fn packed(kind: u8, pack: &[u8]) -> Vec<u8> {
    [&[kind, 1, b'h', 0x80][..], &(pack.len() as u32).to_be_bytes(), pack].concat()
}

#[test]
fn a_zipmap_may_have_long_values_and_unused_bytes() {
    let pack = [&b"\x02\x01a\x01\x02x--\x01b\xfe\x2c\x01\x00\x00\x00"[..], &[b'y'; 300], b"\xff"];
    let (mut server, _) = restored(&file("REDIS0006", &packed(9, &pack.concat())));
    assert_eq!(server.text("HGET h a"), "$1\r\nx\r\n");
    assert_eq!(server.text("HSTRLEN h b"), ":300\r\n");
}

#[test]
fn the_types_22_and_23_are_read_as_the_server_of_the_file_means_them() {
    let deadline = 1_u64 << 45;
    let [big, little] = [deadline.to_be_bytes(), deadline.to_le_bytes()];
    let redis = [&b"\x16\x01h\x02\x00\x01a\x01x\x81"[..], &big, b"\x01b\x01y"].concat();
    let valkey = [&b"\x16\x01h\x02\x01a\x01x"[..], &[0xff; 8], b"\x01b\x01y", &little].concat();
    let fields = b"\x1f\0\0\0\x06\0\x81a\x02\x81x\x02\x00\x01\x81b\x02\x81y\x02\xf4";
    let listpack = packed(23, &[&fields[..], &little, b"\x09\xff"].concat());
    for (header, key) in [("REDIS0012", &redis), ("REDIS0012", &listpack), ("VALKEY080", &valkey)] {
        let (mut server, _) = restored(&file(header, key));
        let deadlines = server.text("HPEXPIRETIME h FIELDS 2 a b");
        assert_eq!(deadlines, format!("*2\r\n:-1\r\n:{deadline}\r\n"));
    }
    assert!(records(&file("VALKEY080", &listpack)).is_err());
}

#[test]
fn a_collection_without_elements_is_empty_and_not_damaged() {
    let counted = [1, 2, 3, 4, 5, 14, 18, 22].map(|kind| vec![kind, 1, b'h', 0]);
    let listpacks = [16, 17, 20, 23].map(|kind| packed(kind, b"\x07\0\0\0\0\0\xff"));
    let ziplists = [10, 12, 13].map(|kind| packed(kind, b"\x0b\0\0\0\x0a\0\0\0\0\0\xff"));
    for key in [&counted[..], &listpacks, &ziplists].concat() {
        let Some(RdbRecord::Key(key)) = records(&file("REDIS0012", &key)).unwrap().pop() else {
            panic!("no key in {key:?}");
        };
        assert!(RestorePlan::new(key.payload).unwrap().check_is_empty().unwrap());
    }
}

#[test]
fn the_metadata_of_a_module_is_listed_and_its_key_keeps_the_deadline() {
    let deadline = 1_u64 << 45;
    let key = [&b"\xfc"[..], &deadline.to_le_bytes(), b"\xf3\x01name\x02\x05\x00\x00\x01k\x01v"];
    let (mut server, unsupported) = restored(&file("REDIS0013", &key.concat()));
    assert_eq!(unsupported.len(), 1);
    assert_eq!(server.text("PEXPIRETIME k"), format!(":{deadline}\r\n"));
}

#[test]
fn the_keys_of_an_unfinished_slot_migration_are_listed() {
    // The slots 0 to 4000 are being imported. The key `b` has slot 3300, and `a` has slot 15495.
    let import = [&b"\xf3\x28"[..], &[b'0'; 40], b"\x01\x00\x4f\xa0\x00\x01a\x01v\x00\x01b\x01v"];
    let (mut server, unsupported) = restored(&file("VALKEY080", &import.concat()));
    assert!(matches!(&unsupported[..], [only] if only.contains("'b'")), "{unsupported:?}");
    assert_eq!(server.text("EXISTS a"), ":1\r\n");
}
