//! Commands on streams, beyond the transcripts in their docs.

use annulet_resp::Version;

use crate::harness::{Harness, words};

fn shown(server: &mut Harness, line: &str) -> String {
    words::shown(&server.run(line)).replace('\n', " ")
}

/// Returns a server with a stream of entries 1-0 to 5-0 and a group that reads it from the start.
fn server() -> Harness {
    let mut server = Harness::new();
    for ms in 1..=5 {
        server.run(&format!("XADD s {ms} n {ms}"));
    }
    server.run("XGROUP CREATE s g 0");
    server
}

#[test]
fn a_new_id_is_the_time_or_follows_the_last() {
    let mut server = Harness::new();
    let now = server.now;
    assert_eq!(shown(&mut server, "XADD s * n 1"), format!("\"{now}-0\""));
    assert_eq!(shown(&mut server, "XADD s * n 1"), format!("\"{now}-1\""));
    server.now -= 1000;
    assert_eq!(shown(&mut server, "XADD s * n 1"), format!("\"{now}-2\""), "clocks may go back");
    assert_eq!(shown(&mut server, "XADD t 0-* n 1"), "\"0-1\"");
    let last = "18446744073709551615-18446744073709551615";
    assert_eq!(shown(&mut server, &format!("XADD s {last} n 1")), format!("\"{last}\""));
    let exhausted = shown(&mut server, "XADD s * n 1");
    assert!(exhausted.starts_with("(error) ERR The stream has exhausted"), "{exhausted}");
}

#[test]
fn a_refused_entry_makes_no_stream() {
    let mut server = Harness::new();
    for wrong in ["XADD s 0-0 n 1", "XADD s x n 1", "XADD s MAXLEN 1 LIMIT 5 1 n 1", "XADD s 1 n"] {
        let reply = shown(&mut server, wrong);
        assert!(reply.starts_with("(error) ERR"), "{wrong}: {reply}");
    }
    assert_eq!(shown(&mut server, "EXISTS s"), "(integer) 0");
}

#[test]
fn what_is_delivered_is_pending_with_one_consumer_until_it_is_acknowledged() {
    let mut server = server();
    let read = |name: &str, id: &str| format!("XREADGROUP GROUP g {name} COUNT 2 STREAMS s {id}");
    let ids = |server: &mut Harness, line: &str| {
        let reply = String::from_utf8(server.run(line)).unwrap();
        let ids = reply.lines().filter(|line| line.ends_with("-0"));
        ids.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(ids(&mut server, &read("ann", ">")), "1-0 2-0");
    assert_eq!(ids(&mut server, &read("bob", ">")), "3-0 4-0");
    assert_eq!(ids(&mut server, &read("ann", "0")), "1-0 2-0");
    assert_eq!(ids(&mut server, &read("ann", "1")), "2-0");
    assert_eq!(shown(&mut server, "XACK s g 1 1 3 9"), "(integer) 2");
    server.run("XDEL s 2");
    assert_eq!(
        shown(&mut server, &read("ann", "0")),
        "1) 1) \"s\"    2) 1) 1) \"2-0\"          2) (nil)"
    );
    server.now += 500;
    assert_eq!(ids(&mut server, "XAUTOCLAIM s g eve 501 -"), "0-0 2-0", "deleted ones go at once");
    assert_eq!(ids(&mut server, "XAUTOCLAIM s g eve 500 -"), "0-0 4-0");
    assert_eq!(
        shown(&mut server, "XPENDING s g - + 9"),
        "1) 1) \"4-0\"    2) \"eve\"    3) (integer) 0    4) (integer) 2"
    );
}

#[test]
fn a_group_knows_how_far_behind_it_is_unless_entries_were_deleted_there() {
    let mut server = server();
    let lag = |server: &mut Harness| {
        let groups = words::value(&server.run("XINFO GROUPS s"));
        (groups.at(0).at(9).to_string(), groups.at(0).at(11).to_string())
    };
    let numbers = |read: &str, lag: &str| (read.to_owned(), lag.to_owned());
    assert_eq!(lag(&mut server), numbers("null", "5"));
    server.run("XREADGROUP GROUP g ann COUNT 2 STREAMS s >");
    assert_eq!(lag(&mut server), numbers("2", "3"));
    server.run("XDEL s 4");
    assert_eq!(lag(&mut server), numbers("2", "null"));
    server.run("XREADGROUP GROUP g ann STREAMS s >");
    assert_eq!(lag(&mut server), numbers("5", "0"));
}

#[test]
fn a_group_that_begins_before_the_first_entry_counts_from_there() {
    let mut server = server();
    server.run("XTRIM s MAXLEN 3");
    server.run("XGROUP SETID s g 0 ENTRIESREAD 0");
    server.run("XREADGROUP GROUP g ann COUNT 1 STREAMS s >");
    let groups = words::value(&server.run("XINFO GROUPS s"));
    assert_eq!(groups.at(0).at(9).to_string(), "3", "entries that were trimmed count as read");
}

#[test]
fn streams_are_read_as_a_map_in_resp3() {
    let mut server = server();
    server.session.version = Version::Resp3;
    let reply = server.run("XREAD COUNT 1 STREAMS s nobody 4 0");
    assert_eq!(
        reply.escape_ascii().to_string().replace("\\r\\n", " "),
        "%1 $1 s *1 *2 $3 5-0 *2 $1 n $1 5 "
    );
}

#[test]
fn plus_reads_the_last_entry_that_is_left() {
    let mut server = server();
    server.run("XDEL s 5");
    assert_eq!(
        server.text("XREAD COUNT 9 STREAMS {s}none s + +"),
        server.text("XREAD STREAMS s 3")
    );
    server.run("XTRIM s MAXLEN 0");
    assert_eq!(server.text("XREAD STREAMS s +"), "*-1\r\n");
    assert!(server.text("XREADGROUP GROUP g c STREAMS s +").starts_with("-ERR The + ID"));
}

#[test]
fn a_deletion_treats_other_groups_by_its_policy() {
    for (policy, result, len, pending) in
        [("KEEPREF", 1, 4, 1), ("DELREF", 1, 4, 0), ("ACKED", 2, 5, 1)]
    {
        let mut server = server();
        server.run("XGROUP CREATE s other 0");
        server.run("XREADGROUP GROUP g c STREAMS s >");
        server.run("XREADGROUP GROUP other c STREAMS s >");
        assert!(server.text("XACKDEL s g IDS 2 1 x").starts_with("-ERR Invalid stream ID"));
        let reply = server.text(&format!("XACKDEL s g {policy} IDS 2 1 1"));
        assert_eq!(reply, format!("*2\r\n:{result}\r\n:-1\r\n"), "{policy}");
        assert_eq!(server.text("XLEN s"), format!(":{len}\r\n"), "{policy}");
        assert_eq!(server.text("XACK s g 1"), ":0\r\n", "{policy}");
        assert_eq!(server.text("XACK s other 1"), format!(":{pending}\r\n"), "{policy}");
    }
}

#[test]
fn trimming_takes_keepref_and_unsupported_options_are_refused_with_a_reason() {
    let mut server = server();
    server.run("XREADGROUP GROUP g c STREAMS s >");
    for line in [
        "XTRIM s MAXLEN 0 ACKED",
        "XADD s delref MAXLEN 0 * a b",
        "XREADGROUP GROUP g c CLAIM 0 STREAMS s >",
    ] {
        assert!(server.text(line).contains("is not supported. "), "{line}");
    }
    assert_eq!(server.text("XADD s KEEPREF MAXLEN 4 9 a b"), "$3\r\n9-0\r\n");
    assert_eq!(server.text("XTRIM s MAXLEN 1 KEEPREF"), ":3\r\n");
    assert_eq!(server.text("XACK s g 1 3"), ":2\r\n");
}
