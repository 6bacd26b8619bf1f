//! RESTORE takes what Redis and Valkey have dumped, and what it has dumped itself.

use crate::harness::Harness;

/// Payloads of real servers: who wrote it, its bytes in hexadecimal, and a command with its reply.
const PAYLOADS: &str = include_str!("payloads/payloads.txt");

fn bytes_of(hexadecimal: &str) -> Vec<u8> {
    let digits = hexadecimal.as_bytes().chunks(2);
    let byte = |two| u8::from_str_radix(str::from_utf8(two).ok()?, 16).ok();
    digits.map(byte).collect::<Option<_>>().expect("digits")
}

/// Returns the bytes of a bulk string.
fn bulk(reply: &[u8]) -> &[u8] {
    let start = reply.iter().position(|byte| *byte == b'\n').expect("a length") + 1;
    &reply[start..reply.len() - 2]
}

#[test]
fn what_redis_and_valkey_have_dumped_is_restored() {
    for line in PAYLOADS.lines().filter(|line| !line.starts_with('#')) {
        let (payload, test) = line.split_once(": ").unwrap();
        let (server, payload) = payload.split_once(' ').unwrap();
        let (command, expected) = test.split_once(" -> ").unwrap();
        let mut harness = Harness::new();
        let mut payload = bytes_of(payload);
        for round in ["its own", "our"] {
            let restored = harness.run_words([b"RESTORE", &b"k"[..], b"0", &payload, b"REPLACE"]);
            assert_eq!(restored, b"+OK\r\n", "{server}, {round} payload: {command}");
            let reply = harness.text(command).replace("\r\n", " ");
            assert_eq!(reply.trim_end(), expected, "{server}, {round} payload: {command}");
            payload = bulk(&harness.run("DUMP k")).to_vec();
        }
    }
}

/// Makes a payload of a value.
fn payload(value: &[u8]) -> Vec<u8> {
    let summed = [value, &9_u16.to_le_bytes()].concat();
    let sum = crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&summed);
    [summed, sum.to_le_bytes().to_vec()].concat()
}

fn restore(harness: &mut Harness, value: &[u8]) -> String {
    let words = [b"RESTORE", &b"k"[..], b"0", &payload(value), b"REPLACE"];
    String::from_utf8(harness.run_words(words)).expect("text")
}

#[test]
fn a_stream_goes_on_after_its_last_entry_whatever_its_counters_say() {
    let mut harness = Harness::new();
    harness.run("XADD k 5000-7 a b");
    let dumped = bulk(&harness.run("DUMP k")).to_vec();
    // The last id, the first one, the highest deleted one, the number of entries ever added, and no groups.
    let counters = b"\x01\x53\x88\x07\x53\x88\x07\x00\x00\x01\x00";
    let entries = dumped[..dumped.len() - 10].strip_suffix(counters).expect("counters");
    let wrong = b"\x01\x01\x00\x01\x00\x00\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff\x00";
    assert_eq!(restore(&mut harness, &[entries, wrong].concat()), "+OK\r\n");
    assert!(
        harness
            .text("XADD k 10-1 a b")
            .starts_with("-ERR The ID specified in XADD is equal or smaller")
    );
    assert_eq!(harness.text("XADD k 5000-8 a b"), "$6\r\n5000-8\r\n");
}

#[test]
fn deadlines_of_fields_are_never_negative_and_collections_without_elements_are_refused() {
    let mut harness = Harness::new();
    let hash = b"\x18\xfe\xff\xff\xff\xff\xff\xff\xff\x01\x01\x01f\x01v";
    assert_eq!(restore(&mut harness, hash), "+OK\r\n");
    assert_eq!(harness.text("HPEXPIRETIME k FIELDS 1 f"), format!("*1\r\n:{}\r\n", i64::MAX));
    for empty in [b"\x01\x00", b"\x02\x00", b"\x04\x00", b"\x05\x00"] {
        assert_eq!(restore(&mut harness, empty), "-ERR Bad data format\r\n");
    }
    assert_eq!(harness.text("EXISTS k"), ":1\r\n", "what was there stays");
}

#[test]
fn a_compressed_string_that_is_longer_than_any_value_is_refused() {
    // A letter, and then copies of the 264 bytes before.
    const COPIES: usize = 2_100_000;
    let packed = [&b"\x00a"[..], &b"\xe0\xff\x00".repeat(COPIES)].concat();
    let lengths = [packed.len(), 1 + 264 * COPIES].map(|length| (length as u32).to_be_bytes());
    let value = [b"\x00\xc3\x80", &lengths[0][..], b"\x80", &lengths[1], &packed].concat();
    assert_eq!(restore(&mut Harness::new(), &value), "-ERR Bad data format\r\n");
}

#[test]
fn members_that_come_twice_are_refused() {
    let mut harness = Harness::new();
    for value in [
        &b"\x02\x02\x01a\x01a"[..],
        b"\x04\x02\x01f\x01v\x01f\x01w",
        b"\x03\x02\x01a\x011\x01a\x012",
    ] {
        assert_eq!(restore(&mut harness, value), "-ERR Bad data format\r\n");
    }
}

#[test]
fn a_stream_has_the_form_of_redis_7_0_unless_that_would_lose_a_time() {
    let mut harness = Harness::new();
    harness.run("XADD k 1-1 a b");
    harness.run("XGROUP CREATE k g 0");
    for (command, kind) in
        [("XREADGROUP GROUP g c STREAMS k >", 19), ("XGROUP CREATECONSUMER k g d", 21)]
    {
        harness.run(command);
        let before = harness.text("XINFO STREAM k FULL");
        let dumped = bulk(&harness.run("DUMP k")).to_vec();
        assert_eq!(dumped[0], kind);
        assert_eq!(restore(&mut harness, &dumped[..dumped.len() - 10]), "+OK\r\n");
        assert_eq!(harness.text("XINFO STREAM k FULL"), before);
    }
}

/// Makes a listpack of encoded elements, with its length before it.
fn listpack(elements: &[u8]) -> Vec<u8> {
    let length = elements.len() as u32 + 7;
    [&[0x80][..], &length.to_be_bytes(), &length.to_le_bytes(), b"\xff\xff", elements, b"\xff"]
        .concat()
}

/// Encodes an element of a listpack of 16,383 bytes, without the length behind it.
fn long_element() -> Vec<u8> {
    [&[0xf0][..], &16_378_u32.to_le_bytes(), &[b'x'; 16_378]].concat()
}

#[test]
fn both_encodings_of_the_length_16383_are_read() {
    let mut harness = Harness::new();
    for length in [&b"\x7f\xff"[..], b"\x00\xff\xff"] {
        let pack = listpack(&[&long_element(), length, b"\x07\x01"].concat());
        assert_eq!(restore(&mut harness, &[&b"\x12\x01\x02"[..], &pack].concat()), "+OK\r\n");
        assert_eq!(harness.text("LRANGE k 1 -1"), "*1\r\n$1\r\n7\r\n");
    }
}

#[test]
fn a_stream_whose_shared_field_names_expand_too_much_is_refused() {
    // Two counters, the number of names, the names and a zero.
    let names = [&long_element()[..], b"\x7f\xff"].concat().repeat(2);
    let mut elements = [&b"\x00\x01\x00\x01\x02\x01"[..], &names, b"\x00\x01"].concat();
    for entry in 0..5000 {
        // The flag for shared names, the id, two values, and the number of these.
        let numbers = [2, (entry / 100) as u8, (entry % 100) as u8, 7, 7, 5];
        elements.extend(numbers.iter().flat_map(|number| [*number, 1]));
    }
    let value = [&b"\x0f\x01\x10"[..], &[1; 16], &listpack(&elements), &[0; 4]].concat();
    let reply = restore(&mut Harness::new(), &value);
    assert!(reply.starts_with("-OOM the payload expands"), "{reply}");
}
