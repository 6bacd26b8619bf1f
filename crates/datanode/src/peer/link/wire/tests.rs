//! Tests that the frames of the peer link are decoded as they were encoded, and that malformed frames are refused.

use annulet_net::secret::{ClientHandshake, HandshakeError, Secret};
use annulet_resp::{OwnedArgs, Progress, RequestParser, Version};
use annulet_store::Db;

use super::blocking::{BlockRequest, decode_outcome, encode_outcome};
use super::dedup::{IdsHeader, decode_id};
use super::forward::*;
use super::*;
use crate::durability::dedup::{LostAttempts, RequestId, SendTime};
use crate::exec::blocking::WaitOutcome;
use crate::state::clients::reply_room::{ReplyClass, ReplyPriority};
use crate::state::stall::Stall;
use crate::state::stats::{CallReport, Completion};
use crate::tests::recorded_frames::assert_recorded;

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
    assert_recorded("CALL", &out);
    assert_eq!(CallFrame::decode(reparsed(&out).as_args()), Some(call));

    for (name, is_last) in [("ANSWER more", false), ("ANSWER last", true)] {
        let mut out = BytesMut::new();
        let answer = AnswerFrame { id: 1, is_last, body: b"x" };
        answer.encode(&mut out);
        assert_recorded(name, &out);
        assert_eq!(AnswerFrame::decode(reparsed(&out).as_args()), Some(answer));
    }

    let mut out = BytesMut::new();
    let cause = Cause { kind: CauseKind::Replica, node: NodeId::new("a:1").expect("an id") };
    let delay = DelayFrame { id: 1, millis: 2, cause };
    delay.encode(&mut out);
    assert_recorded("DELAY", &out);
    assert_eq!(DelayFrame::decode(reparsed(&out).as_args()), Some(delay));

    let mut out = BytesMut::new();
    let node = NodeRef { id: NodeId::new("a:1").expect("an id"), inc: Incarnation(7) };
    let greeting = PeerGreeting {
        protocol: PROTOCOL_VERSION,
        cluster_id: "c".to_owned(),
        node,
        purpose: LinkPurpose::Migration,
    };
    greeting.encode(&mut out);
    assert_recorded("PEER", &out);
    let purposes = {
        use LinkPurpose::{Echo, Lease, Link, Migration, Replication};
        [Link, Migration, Replication, Lease, Echo].map(LinkPurpose::as_bytes)
    };
    assert_recorded("purposes of PEER", &purposes.join(&b' '));
    assert_eq!(PeerGreeting::decode(reparsed(&out).as_args()), Some(greeting.clone()));
    let secret = Secret::new("0123456789abcdef").expect("a secret");
    let mut handshake = ServerHandshake::new(secret.clone());
    let objection = |ours: &str, handshake: &ServerHandshake| {
        greeting.objection(Some(&ours.to_owned()), handshake).unwrap_or_default()
    };
    assert_eq!(objection("c", &handshake), HandshakeError::NoProof.to_string());
    let mut caller = ClientHandshake::new(secret, greeting.identity());
    let mut answer = BytesMut::new();
    handshake.handle_frame(OwnedArgs::from_iter(caller.challenge()).as_args(), &mut answer);
    let proof = caller.prove(&Vec::from_iter(reparsed(&answer).as_args().iter())).expect("a nonce");
    handshake.handle_frame(OwnedArgs::from_iter(proof).as_args(), &mut answer);
    assert_eq!(objection("c", &handshake), "");
    assert!(objection("d", &handshake).contains("cluster c"));
}

#[test]
fn an_answer_tells_the_end_of_each_request_and_is_followed_by_the_replies() {
    let mut out = BytesMut::from("before");
    let results = ResultWriter::begin(&mut out, 12, 9);
    for (index, reply) in [(0, "+OK\r\n"), (3, "$-1\r\n")] {
        out.extend_from_slice(reply.as_bytes());
        results.set_reply(&mut out, index, reply.len(), false);
    }
    results.set(&mut out, 1, ForwardResult::NotOwner);
    results.set(&mut out, 4, ForwardResult::Malformed);
    results.set(&mut out, 5, ForwardResult::Overloaded);
    results.set(&mut out, 6, ForwardResult::Stalled(Stall::ReplyRoom));
    results.set(&mut out, 7, ForwardResult::Again);
    results.set(&mut out, 8, ForwardResult::Stalled(Stall::Busy));
    let bytes = &out["before".len()..];
    assert_recorded("RES", bytes);
    assert_recorded("stalls of RES", Stall::ALL.map(Stall::name).join(" ").as_bytes());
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
            ForwardResult::Stalled(Stall::ReplyRoom),
            ForwardResult::Again,
            ForwardResult::Stalled(Stall::Busy),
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
        window_bytes: 70_000,
        priority: (ReplyPriority::Next(ReplyClass::Protected), 2),
        topology: 7,
        count: 1,
        requests: b"*1\r\n$4\r\nPING\r\n",
        step: &[],
        duplicates: &[[3, 1]],
    };
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    (frame, out)
}

#[test]
fn forwarded_commands_are_decoded_only_when_their_frame_is_complete() {
    let (frame, mut bytes) = forward_request();
    assert_recorded("FWD", &bytes);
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
    for offset in [2, 3, 4, 7, 13] {
        let (_, mut bytes) = forward_request();
        bytes[offset] = 0xff;
        assert_eq!(ForwardRequest::decode(&bytes), Decoded::Malformed, "{offset}");
    }
    assert_eq!(ForwardRequest::decode(b"GET /"), Decoded::Malformed);
}

#[test]
fn the_ids_of_forwarded_commands_tell_retries_from_first_attempts() {
    let sent = SendTime { topology: 3, boot_ms: 4 };
    let lost = Some(LostAttempts { first: SendTime { topology: 7, boot_ms: 8 }, latest_ms: 9 });
    let header = IdsHeader { client: 1, answered_below: 2, sent };
    let ids = header.encode([5, 6].into_iter(), &[None, lost]);
    assert_recorded("ids of FWD", &ids);
    assert_eq!(decode_id(&ids, 9, 0, 2).expect("an id").lost, None);
    let retry = decode_id(&ids, 9, 1, 2).expect("an id");
    assert_eq!(retry.id, RequestId { origin: 9, client: 1, index: 6 });
    assert_eq!((retry.answered_below, retry.sent, retry.lost), (2, sent, lost));
    retry.encode_record(Some(b":1\r\n"), |parts| assert_recorded("annotation", &parts.concat()));
}

#[test]
fn a_blocking_command_and_its_outcomes_read_as_they_were_written() {
    let request = BlockRequest {
        id: 1,
        db: Db::unsharded(2).expect("a database"),
        version: Version::Resp3,
        since: (4, 5),
        has_waited: true,
        only_reports: false,
        budget_ms: 6,
        topology: 7,
        window_bytes: 8,
        request: b"BLPOP q 0\r\n",
        ids: b"ids",
        tracker_id: 9,
    };
    let mut out = BytesMut::new();
    request.encode(&mut out);
    assert_recorded("BLOCK", &out);
    assert_eq!(BlockRequest::decode(reparsed(&out).as_args()), Some(request));

    let report = CallReport { blocked_micros: 9, ..CallReport::default() };
    for (name, outcome) in [
        (
            "BLOCK has run",
            WaitOutcome::Reply(Completion { reply: b":1\r\n"[..].into(), report }.into()),
        ),
        ("BLOCK has not run", WaitOutcome::NotRun),
        ("BLOCK is to be repeated", WaitOutcome::Again(OwnedArgs::from_iter(["BLPOP", "q", "1"]))),
    ] {
        let bytes = encode_outcome(&outcome).concat();
        assert_recorded(name, &bytes);
        assert_eq!(encode_outcome(&decode_outcome(&bytes).expect("an outcome")).concat(), bytes);
        let mut copied = BytesMut::new();
        AnswerFrame { id: 17, is_last: true, body: &bytes }.encode(&mut copied);
        assert_eq!(AnswerFrame::last_with(17, encode_outcome(&outcome)).concat(), copied);
    }
}
