//! RDB files of real servers are read, and written again. `scripts/rdb --record` makes the files; `scripts/rdb` compares with the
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
