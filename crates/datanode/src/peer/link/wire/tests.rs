//! Tests that the frames of the peer link are decoded as they were encoded, and that malformed frames are refused.

use annulet_net::secret::{HandshakeError, Secret};
use annulet_resp::{OwnedArgs, Progress, RequestParser};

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
    let forward = ForwardRequest {
        ids: b"",
        tracker_id: 9,
        id: u64::MAX,
        db: Db::new(15).expect("a database"),
        version: Version::Resp3,
        budget_ms: 0,
        topology: 7,
        count: 1,
        requests: b"*1\r\n$4\r\nPING\r\n",
    };
    forward.encode(&mut out);
    assert_eq!(ForwardRequest::decode(reparsed(&out).as_args()), Some(forward));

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
    let results = ResultWriter::begin(&mut out, 12, 6);
    for (index, reply) in [(0, "+OK\r\n"), (3, "$-1\r\n")] {
        out.extend_from_slice(reply.as_bytes());
        results.set(&mut out, index, ForwardStatus::Reply { length: reply.len() });
    }
    results.set(&mut out, 1, ForwardStatus::NotOwner);
    results.set(&mut out, 4, ForwardStatus::Malformed);
    results.set(&mut out, 5, ForwardStatus::Overloaded);
    let bytes = &out["before".len()..];
    let mut parser = RequestParser::new(LIMITS);
    let Ok(Progress::Request { length, .. }) = parser.parse(bytes) else {
        panic!("no frame: {bytes:?}")
    };
    let (id, table) = ForwardResponse::decode(parser.args(bytes)).expect("an answer");
    assert_eq!((id, table.replies_bytes()), (12, bytes.len() - length));
    assert_eq!(
        table.results(&bytes[length..]).collect::<Vec<_>>(),
        [
            ForwardResult::Reply { reply: b"+OK\r\n", report: b"" },
            ForwardResult::NotOwner,
            ForwardResult::Deferred,
            ForwardResult::Reply { reply: b"$-1\r\n", report: b"" },
            ForwardResult::Malformed,
            ForwardResult::Overloaded,
        ]
    );
}

#[test]
fn a_frame_with_a_wrong_field_is_refused() {
    let wrong: [&[&[u8]]; 5] = [
        &[b"FWD", b"x", b"0", b"2", b"1", b"1", b"1", b""],
        &[b"FWD", b"1", b"16", b"2", b"1", b"1", b"1", b""],
        &[b"FWD", b"1", b"0", b"4", b"1", b"1", b"1", b""],
        &[b"FWD", b"1", b"0", b"2", b"1", b"1", b"1"],
        &[b"FWD", b"1", b"0", b"2", b"1", b"1", b"9", b"*1\r\n"],
    ];
    for args in wrong {
        let args: OwnedArgs = args.iter().copied().collect();
        assert_eq!(ForwardRequest::decode(args.as_args()), None);
    }
}
