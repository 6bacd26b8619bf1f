//! Typed requests and responses survive serialization, and malformed bytes are refused.

use annulet_commands::{PartialResult, ScanCursor, ScanPage};
use annulet_resp::OwnedArgs;
use annulet_ring::Slot;
use annulet_store::Db;

use super::codec::{decode, encode};
use super::scripts::{GetScripts, ScriptPage, StoreScript};
use super::{Gather, GatherPart, Scan};

const BINARY: &[u8] = b"\x00\xff\r\n";

fn keys() -> Gather {
    let slots = "10923-16383".parse().expect("slots");
    Gather {
        db: Db::default(),
        topology: 4,
        slots,
        key_list_bytes_max: 100,
        command: OwnedArgs::from_iter(["keys", "*"]),
    }
}

#[test]
fn the_example_in_the_protocol_document_is_what_a_node_sends() {
    assert_eq!(encode(&keys()), b"\x00\x04\x0b10923-16383\x64\x15*2\r\n$4\r\nkeys\r\n$1\r\n*\r\n");
    let mut result = PartialResult::new();
    result.push(b"a");
    let part = GatherPart { done: keys().slots, result };
    assert_eq!(encode(&part), b"\x0b10923-16383\x00\x05\x01\x00\x00\x00a");
}

#[test]
fn patterns_and_keys_may_be_any_bytes() {
    let command = OwnedArgs::from_iter([b"KEYS", BINARY]);
    let request = Gather { command: command.clone(), ..keys() };
    assert_eq!(decode::<Gather>(&encode(&request)).expect("a request").command, command);

    // The start of a scan has the cursor 0, and must not be taken for its end.
    for cursor in [None, Some(ScanCursor::START), Some(ScanCursor::at(Slot::LAST))] {
        let mut page = ScanPage::at(cursor);
        page.gather.count = -7;
        page.gather.push(BINARY);
        page.gather.push(b"");
        let decoded: ScanPage = decode(&encode(&page)).expect("a page");
        assert_eq!(
            (decoded.next, decoded.gather.count, decoded.gather.items_len()),
            (cursor, -7, 2)
        );
        assert_eq!(decoded.gather.items().collect::<Vec<_>>(), [BINARY, b""]);
    }
}

#[test]
fn a_body_that_is_too_short_or_too_long_is_refused() {
    let body = encode(&keys());
    assert!((0..body.len()).all(|end| decode::<Gather>(&body[..end]).is_none()));
    assert!(decode::<Gather>(&[&body[..], b"x"].concat()).is_none());
}

#[test]
fn a_field_that_is_out_of_range_is_refused() {
    let scan = |db: u8, last: u16| decode::<Scan>(&encode(&(db, last, "SCAN 0\r\n")));
    assert!(scan(31, 16383).is_some());
    assert!(scan(32, 0).is_none() && scan(0, 16384).is_none());
    assert!(decode::<ScanPage>(&encode(&(Some(u64::MAX), 0_i64, ""))).is_none());
    assert!(decode::<GatherPart>(&encode(&("", 0_i64, "cut"))).is_none());
}

#[test]
fn a_huge_length_is_refused_and_not_allocated() {
    let length = 1_u64 << 50;
    assert!(decode::<GetScripts>(&encode(&length)).is_none());
    assert!(decode::<ScriptPage>(&encode(&length)).is_none());
    assert!(decode::<StoreScript>(&encode(&(true, length))).is_none());
}
