//! Tests of the targets of commands, and of their encoding.

use std::time::Duration;

use annulet_ring::Slot;

use super::*;
use crate::router::{Port, Target};

fn command(text: &str) -> Command {
    let mut words = text.split(' ');
    Command::new(words.next().expect("a name")).args(words)
}

#[track_caller]
fn target(text: &str) -> (Target, Access) {
    match command(text).into_requests(None, || true) {
        Ok(CommandRequests::One(target, encoded)) => (target, encoded.access),
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn arguments_of_any_bytes_are_written_with_their_lengths() {
    let command = Command::new("set").arg([0xff, b'\r', b'\n']).arg("").int(-12);
    let encoded = command.encode(Access::Write);
    assert_eq!(&encoded.wire[..], b"*4\r\n$3\r\nset\r\n$3\r\n\xff\r\n\r\n$0\r\n\r\n$3\r\n-12\r\n");
    let many = Command::new("DEL").args((0..1234).map(|number| number.to_string()));
    assert!(many.encode(Access::Write).wire.starts_with(b"*1235\r\n$3\r\nDEL\r\n$1\r\n0\r\n"));
}

#[test]
fn commands_go_to_the_owner_of_their_keys_wherever_these_stand() {
    let of = |key: &str| Target::Slot(Slot::of_key(key.as_bytes()));
    assert_eq!(target("get k"), (of("k"), Access::Read));
    assert_eq!(target("SET k v"), (of("k"), Access::Write));
    assert_eq!(target("Nobody.Knows k v"), (of("k"), Access::Write));
    assert_eq!(target("OBJECT ENCODING k"), (of("k"), Access::Read));
    assert_eq!(target("EVAL script 1 k v"), (of("k"), Access::Write));
    assert_eq!(target("EVAL script 0 v"), (Target::Any(Port::Cluster), Access::Write));
    assert_eq!(target("XREAD COUNT 2 STREAMS k 0"), (of("k"), Access::Read));
    assert_eq!(target("ZUNIONSTORE {k}d 2 {k}a {k}b"), (of("k"), Access::Write));
    assert_eq!(target("MSETNX {k}a 1 {k}b 2"), (of("k"), Access::Write));
    assert_eq!(target("RENAME {k}a {k}b"), (of("k"), Access::Write));
    assert_eq!(target("PING"), (Target::Any(Port::Cluster), Access::Read));
    assert_eq!(target("DBSIZE"), (Target::Any(Port::Client), Access::Read));
    assert_eq!(target("FLUSHALL"), (Target::Any(Port::Client), Access::Write));
    assert_eq!(target("GET"), (Target::Any(Port::Cluster), Access::Read), "the server complains");
}

#[test]
fn a_command_that_says_that_it_only_reads_is_believed() {
    let Ok(CommandRequests::One(_, encoded)) =
        command("NOBODY.KNOWS k").reads_only().into_requests(None, || true)
    else {
        panic!("one request")
    };
    assert_eq!(encoded.access, Access::Read);
}

#[test]
fn commands_that_work_across_slots_go_to_a_client_port() {
    assert_eq!(target("SINTER a b"), (Target::Any(Port::Client), Access::Read));
    assert_eq!(target("MGET a b"), (Target::Any(Port::Client), Access::Read));
    assert_eq!(target("MSET a 1 b 2"), (Target::Any(Port::Client), Access::Write));
    for text in ["COPY a b", "RENAME a b", "MSETNX a 1 b 2", "SMOVE a b m", "EVAL script 2 a b"] {
        assert_eq!(target(text), (Target::Any(Port::Client), Access::Write), "{text}");
    }
    let without_port = command("SINTER a b").into_requests(None, || false);
    assert!(matches!(without_port, Err(Error::CrossSlot { .. })));
}

#[test]
fn what_would_disturb_a_shared_connection_is_refused_with_the_way_out() {
    for text in ["SUBSCRIBE c", "MULTI", "SELECT 1", "CLIENT REPLY OFF", "WAIT 1 0"] {
        let error = command(text).into_requests(None, || true).expect_err(text);
        assert!(error.to_string().contains("a Connection of"), "{text}: {error}");
        assert!(!error.may_have_run());
    }
}

#[test]
fn the_timeout_of_a_blocking_command_is_found_wherever_it_stands() {
    let timeout = |text| match command(text).into_requests(None, || true) {
        Ok(CommandRequests::Blocking(request)) => Some(request.timeout),
        _ => None,
    };
    for text in [
        "BLPOP k 1.5",
        "BLMOVE k k LEFT LEFT 1.5",
        "BZMPOP 1.5 1 k MIN",
        "XREAD COUNT 2 block 1500 STREAMS k 0",
        "XREADGROUP GROUP streams block BLOCK 1500 STREAMS k >",
    ] {
        assert_eq!(timeout(text), Some(Duration::from_millis(1500)), "{text}");
    }
    for text in ["BLPOP k 0", "BLPOP k -1", "BLPOP k nan", "BLPOP k 1e99", "BLPOP", "BLMPOP"] {
        assert_eq!(timeout(text), Some(Duration::MAX), "{text}");
    }
    assert_eq!(timeout("XREAD STREAMS block 0"), None);
}

#[test]
fn the_debug_form_shows_no_keys_and_no_values() {
    assert_eq!(format!("{:?}", command("set secret word")), "Command(SET with 2 arguments)");
}
