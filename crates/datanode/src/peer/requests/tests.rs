//! Typed requests and responses survive serialization, and malformed bytes are refused.

use annulet_commands::{PartialResult, ScanCursor, ScanPage};
use annulet_resp::OwnedArgs;
use annulet_ring::Slot;
use annulet_store::Db;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::{decode, encode};
use super::scripts::{
    FlushScripts, GetScripts, KillScripts, ListScripts, LongestFunction, ScriptPage, StoreScript,
};
use super::*;
use crate::tests::recorded_frames::assert_recorded;

const BINARY: &[u8] = b"\x00\xff\r\n";

fn keys() -> Gather {
    let slots = "10923-16383".parse().expect("slots");
    Gather {
        db: Db::default(),
        topology: 4,
        slots,
        hash_slots: None,
        key_list_bytes_max: 100,
        command: OwnedArgs::from_iter(["keys", "*"]),
    }
}

#[test]
fn the_example_in_the_protocol_document_is_what_a_node_sends() {
    assert_eq!(
        encode(&keys()),
        b"\x00\x04\x0b10923-16383\x00\x64\x15*2\r\n$4\r\nkeys\r\n$1\r\n*\r\n"
    );
    let mut result = PartialResult::new();
    result.push(b"a");
    let part = GatherPart { done: keys().slots, result };
    assert_eq!(encode(&part), b"\x0b10923-16383\x00\x05\x01\x00\x00\x00a");
}

/// Checks that a body of protocol 32 has its recorded meaning, and is written in the same way. The recording shows the fields as JSON.
#[track_caller]
fn check_body<T: Serialize + DeserializeOwned>(name: &str, body: &[u8]) {
    let value: T = decode(body).expect(name);
    assert_eq!(encode(&value), body, "{name}");
    let fields = serde_json::to_string(&value).expect("JSON").replace('"', "");
    assert_recorded(&format!("{name} {}", body.escape_ascii()), fields.as_bytes());
}

#[track_caller]
fn check_call<R: PeerRequest>(request: &[u8], response: &[u8]) {
    check_body::<R>(&format!("CALL {}", R::NAME), request);
    check_body::<R::Response>(&format!("ANSWER {}", R::NAME), response);
}

#[test]
fn the_requests_and_responses_of_protocol_32_keep_their_meaning() {
    let result = b"\x04\x05\x01\0\0\0k";
    check_call::<Gather>(
        b"\x11\x04\x031-2\x01\x013\x64\x0b*1\r\n$1\r\nx\r\n",
        &[b"\x011", &result[..]].concat(),
    );
    check_call::<Scan>(b"\x01\x02\x0b*1\r\n$1\r\nx\r\n", &[b"\x01\x03", &result[..]].concat());
    check_call::<super::sentinel::AnnounceSwitch>(b"\x01\0\x0a\0\0\x01\x07\x01", b"");
    check_call::<ApplyCopy>(b"\x01\x01e\x01\x01k\x02\x03", b"");
    check_call::<CountDatabases>(b"", &[&b"\x01\x03\x02"[..], &[0; 31]].concat());
    check_call::<CountReplicas>(b"\x031-2\x03\x64", b"\x02\x01");
    check_call::<AcquireLeases>(b"\x09\x01\x02\x03\x01\x01r", b"\x02\x01\x01r\x03\x04\0");
    check_call::<RenewLeases>(b"\x09\x01\x02\x03", b"\x01\x02");
    check_call::<RecallLeases>(b"\x02\x03\x04", b"");
    check_call::<super::RenewWorkspaces>(b"\x02\x03\x01", b"");
    check_call::<AppliedVersion>(b"\x01", b"\x2a");
    check_call::<CheckSettings>(b"\x01\x09maxmemory\x031gb", b"");
    check_call::<DiskRequest>(b"\0", b"\x01\x04\x03\x02\x05");
    check_call::<DiskRequest>(b"\x01", b"\0");
    check_call::<DiskRequest>(b"\x02", b"\0");
    check_call::<StoreScript>(b"\x01\x01s", b"");
    check_call::<FlushScripts>(b"", b"");
    for (scope, outcome) in [(0, 0), (1, 1), (2, 2), (2, 3)] {
        check_call::<KillScripts>(&[scope, 100], &[outcome]);
    }
    check_call::<LongestFunction>(b"", b"\x01\x0b*1\r\n$1\r\nx\r\n\x04");
    check_call::<GetScripts>(&[&b"\x01\x28"[..], &[b'a'; 40]].concat(), b"\x01\0\x01s");
    check_call::<ListScripts>(b"\x02", b"\x01\x01\x01s\x01\x03");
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
