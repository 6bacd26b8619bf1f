//! Tests that the frames of the peer link are decoded as they were encoded, and that malformed frames are refused.

use annulet_net::secret::{HandshakeError, Secret};
use annulet_resp::{OwnedArgs, Progress, RequestParser, Version};
use annulet_store::Db;

use super::forward::*;
use super::*;

fn reparsed(bytes: &[u8]) -> OwnedArgs {
    let mut parser = RequestParser::new(LIMITS);
    assert!(
        matches!(parser.parse(bytes), Ok(Progress::Request { length, .. }) if length == bytes.len())
    );
    parser.args(bytes).to_owned()
}

#[test]
fn every_frame_reads_as_it_was_written() {
    let mut out = BytesMut::new();
    let call = CallFrame { id: 3, name: "Scan", body: b"\xff\r\n" };
    call.encode(&mut out);
    assert_eq!(CallFrame::decode(reparsed(&out).as_args()), Some(call));

    let mut out = BytesMut::new();
    let answer = AnswerFrame { id: 1, is_last: false, body: b"x" };
    answer.encode(&mut out);
    assert_eq!(AnswerFrame::decode(reparsed(&out).as_args()), Some(answer));

    let mut out = BytesMut::new();
    let node = NodeRef { id: NodeId::new("a:1").expect("an id"), inc: Incarnation(7) };
    let greeting = PeerGreeting {
        protocol: PROTOCOL_VERSION,
        cluster_id: "c".to_owned(),
        node,
        purpose: LinkPurpose::Migration,
    };
    greeting.encode(&mut out);
    assert_eq!(PeerGreeting::decode(reparsed(&out).as_args()), Some(greeting.clone()));
    let objection = |ours: &str, secret: Option<Secret>| {
        greeting
            .objection(Some(&ours.to_owned()), &ServerHandshake::new(secret))
            .unwrap_or_default()
    };
    assert_eq!(objection("c", None), "");
    assert!(objection("d", None).contains("cluster c"));
    let secret = Secret::new("0123456789abcdef").expect("a secret");
    assert_eq!(objection("c", Some(secret)), HandshakeError::NoProof.to_string());
}

#[test]
fn an_answer_tells_the_end_of_each_request_and_is_followed_by_the_replies() {
    let mut out = BytesMut::from("before");
    let results = ResultWriter::begin(&mut out, 12, 7);
    for (index, reply) in [(0, "+OK\r\n"), (3, "$-1\r\n")] {
        out.extend_from_slice(reply.as_bytes());
        results.set(&mut out, index, ForwardStatus::Reply { length: reply.len() });
    }
    results.set(&mut out, 1, ForwardStatus::NotOwner);
    results.set(&mut out, 4, ForwardStatus::Malformed);
    results.set(&mut out, 5, ForwardStatus::Overloaded);
    results.set(&mut out, 6, ForwardStatus::NeedsCredit(512 << 20));
    let bytes = &out["before".len()..];
    let Decoded::Frame { frame, length } = ForwardResponse::decode(bytes) else {
        panic!("no frame: {bytes:?}")
    };
    assert_eq!((frame.id, length), (12, bytes.len()));
    for cut in 0..length {
        let decoded = ForwardResponse::decode(&bytes[..cut]);
        assert!(
            matches!(decoded, Decoded::Incomplete { missing_bytes } if (1..=length - cut).contains(&missing_bytes))
        );
    }
    assert_eq!(
        frame.results().collect::<Vec<_>>(),
        [
            ForwardResult::Reply { reply: b"+OK\r\n", report: b"" },
            ForwardResult::NotOwner,
            ForwardResult::Deferred,
            ForwardResult::Reply { reply: b"$-1\r\n", report: b"" },
            ForwardResult::Malformed,
            ForwardResult::Overloaded,
            ForwardResult::NeedsCredit(512 << 20),
        ]
    );
}

fn forward_request() -> (ForwardRequest<'static>, BytesMut) {
    let frame = ForwardRequest {
        ids: b"ids",
        tracker_id: 9,
        id: u64::MAX,
        db: Db::new(15).expect("a database"),
        version: Version::Resp3,
        budget_ms: 5,
        reply_credit: 70_000,
        topology: 7,
        count: 1,
        requests: b"*1\r\n$4\r\nPING\r\n",
        duplicates: &[[3, 1]],
    };
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    (frame, out)
}

#[test]
fn forwarded_commands_are_decoded_only_when_their_frame_is_complete() {
    let (frame, mut bytes) = forward_request();
    let length = bytes.len();
    for cut in 0..length {
        let decoded = ForwardRequest::decode(&bytes[..cut]);
        assert!(
            matches!(decoded, Decoded::Incomplete { missing_bytes } if (1..=length - cut).contains(&missing_bytes))
        );
    }
    bytes.extend_from_slice(b"the next frame");
    assert_eq!(ForwardRequest::decode(&bytes), Decoded::Frame { frame, length });
}

#[test]
fn a_frame_with_a_wrong_field_is_refused() {
    // The name, the RESP version, the database, the number of commands and the length of the requests.
    for offset in [2, 3, 4, 6, 12] {
        let (_, mut bytes) = forward_request();
        bytes[offset] = 0xff;
        assert_eq!(ForwardRequest::decode(&bytes), Decoded::Malformed, "{offset}");
    }
    assert_eq!(ForwardRequest::decode(b"GET /"), Decoded::Malformed);
}
