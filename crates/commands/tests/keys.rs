//! Commands on keys of any type: deadlines, patterns, whole databases.

use annulet_ring::Slot;
use annulet_store::{Db, Effect, ExportProgress};

use crate::harness::{Harness, words};

fn check(server: &mut Harness, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        assert_eq!(server.text(line), *expected, "{line}");
    }
}

#[test]
fn a_key_is_gone_from_its_deadline_on() {
    let mut server = Harness::new();
    check(&mut server, &[("SET k v PX 1000", "+OK\r\n")]);
    server.now += 999;
    check(&mut server, &[("GET k", "$1\r\nv\r\n"), ("PTTL k", ":1\r\n"), ("TTL k", ":0\r\n")]);
    server.now += 1;
    check(&mut server, &[("GET k", "$-1\r\n"), ("TTL k", ":-2\r\n"), ("EXPIRE k 10", ":0\r\n")]);
    check(
        &mut server,
        &[("DEL k", ":0\r\n"), ("SET k v KEEPTTL", "+OK\r\n"), ("TTL k", ":-1\r\n")],
    );
}

#[test]
fn a_remaining_time_is_rounded_to_the_next_second() {
    let mut server = Harness::new();
    for (millis, seconds) in [(1499, 1), (1500, 2), (1501, 2), (499, 0), (500, 1)] {
        server.run(&format!("SET k v PX {millis}"));
        assert_eq!(server.text("TTL k"), format!(":{seconds}\r\n"), "{millis}");
    }
}

#[test]
fn conditions_of_expire_compare_the_old_deadline() {
    check(
        &mut Harness::new(),
        &[
            ("SET k v", "+OK\r\n"),
            ("EXPIRE k 100 XX", ":0\r\n"),
            ("EXPIRE k 100 GT", ":0\r\n"),
            ("EXPIRE k 100 LT", ":1\r\n"),
            ("EXPIRE k 50 NX", ":0\r\n"),
            ("EXPIRE k 100 GT", ":0\r\n"),
            ("EXPIRE k 100 LT", ":0\r\n"),
            ("EXPIRE k 101 xx gt", ":1\r\n"),
            ("EXPIRE k 99 XX LT", ":1\r\n"),
            ("PEXPIREAT k 1700000001123 LT", ":1\r\n"),
            ("PTTL k", ":1000\r\n"),
            ("EXPIRE nobody 10 NX", ":0\r\n"),
        ],
    );
}

#[test]
fn expire_judges_its_options_then_the_number_then_its_range() {
    let invalid = |command: &str| format!("-ERR invalid expire time in '{command}' command\r\n");
    let together = "-ERR NX and XX, GT or LT options at the same time are not compatible\r\n";
    check(
        &mut Harness::new(),
        &[
            ("EXPIRE k x FOO", "-ERR Unsupported option FOO\r\n"),
            ("EXPIRE k x NX XX", together),
            ("EXPIRE k x NX LT GT", together),
            ("EXPIRE k x GT LT", "-ERR GT and LT options at the same time are not compatible\r\n"),
            ("EXPIRE k x", "-ERR value is not an integer or out of range\r\n"),
            ("EXPIRE k 9223372036854775807", &invalid("expire")),
            ("EXPIRE k -9223372036854775807", &invalid("expire")),
            ("PEXPIRE k 9223372036854775807", &invalid("pexpire")),
            ("EXPIREAT k 9223372036854776", &invalid("expireat")),
            ("PEXPIREAT k 9223372036854775807", ":0\r\n"),
        ],
    );
}

/// Returns the bytes that a node which copies the slot would get by now.
fn copy(server: &Harness, slot: Slot) -> Vec<u8> {
    let mut guard = server.keyspace.lock(slot);
    let mut entries = guard.entries();
    let mut stream = Vec::new();
    if !entries.is_exporting() {
        entries.start_export();
    }
    while entries.export_chunk(usize::MAX, &mut stream, &mut Default::default())
        == Ok(ExportProgress::More)
    {}
    stream
}

#[test]
fn a_deadline_in_the_past_is_logged_as_a_removal() {
    let mut server = Harness::new();
    let slot = Slot::of_key(b"k");
    for line in ["EXPIRE k 0", "PEXPIREAT k -5", "SET k new EXAT 1"] {
        server.run("SET k v");
        copy(&server, slot);
        server.run(line);
        let log = copy(&server, slot);
        let effects: Vec<_> =
            Effect::decode(&log).map(|effect| effect.expect("an effect")).collect();
        assert_eq!(effects, [Effect::Delete { db: Db::default(), key: b"k" }], "{line}");
        server.keyspace.lock(slot).entries().stop_export();
        assert_eq!(server.text("EXISTS k"), ":0\r\n");
    }
}

#[test]
fn a_list_of_one_element_that_moves_within_itself_keeps_its_deadline() {
    let mut server = Harness::new();
    server.run("RPUSH k element");
    server.run("PEXPIREAT k 99999999999999");
    for line in ["RPOPLPUSH k k", "LMOVE k k LEFT RIGHT", "LMOVE k k LEFT LEFT"] {
        assert_eq!(server.text(line), "$7\r\nelement\r\n");
        assert_eq!(server.text("PEXPIRETIME k"), ":99999999999999\r\n", "{line}");
        assert_eq!(server.text("LLEN k"), ":1\r\n", "{line}");
    }
}

#[test]
fn keys_that_are_named_twice_count_twice_unless_they_are_gone() {
    check(
        &mut Harness::new(),
        &[
            ("MSET a 1 b 2", "+OK\r\n"),
            ("EXISTS a b a c", ":3\r\n"),
            ("TOUCH a a", ":2\r\n"),
            ("DEL a a", ":1\r\n"),
            ("UNLINK b b", ":1\r\n"),
        ],
    );
}

#[test]
fn dbsize_counts_each_key_once_if_a_sweep_ends_in_the_middle_of_a_slot() {
    let mut server = Harness::new();
    for number in 0..3000 {
        server.run(&format!("SET {{tag}}{number} v"));
    }
    server.ends_sweep = true;
    assert_eq!(server.text("DBSIZE"), ":3000\r\n");
}

#[test]
fn databases_are_apart_and_flushed_apart() {
    check(
        &mut Harness::new(),
        &[
            ("SET k zero", "+OK\r\n"),
            ("SELECT 3", "+OK\r\n"),
            ("GET k", "$-1\r\n"),
            ("MSET k three l three", "+OK\r\n"),
            ("DBSIZE", ":2\r\n"),
            ("FLUSHDB ASYNC", "+OK\r\n"),
            ("DBSIZE", ":0\r\n"),
            ("SET k three", "+OK\r\n"),
            ("SELECT 0", "+OK\r\n"),
            ("DBSIZE", ":1\r\n"),
            ("KEYS *", "*1\r\n$1\r\nk\r\n"),
            ("FLUSHALL sync", "+OK\r\n"),
            ("SELECT 3", "+OK\r\n"),
            ("DBSIZE", ":0\r\n"),
            ("FLUSHALL now", "-ERR syntax error\r\n"),
            ("FLUSHALL sync sync", "-ERR syntax error\r\n"),
        ],
    );
}

#[test]
fn keys_lists_every_live_match_once() {
    let mut server = Harness::new();
    for number in 0..1000 {
        server.run(&format!("SET user:{number} v"));
    }
    server.run("SET user:short v PX 1");
    server.now += 1;
    let reply = server.text("KEYS user:*");
    assert!(reply.starts_with("*1000\r\n"), "{}", &reply[..20]);
    let mut keys: Vec<_> = reply.split("\r\n").filter(|line| line.starts_with("user:")).collect();
    keys.sort_unstable();
    keys.dedup();
    assert_eq!(keys.len(), 1000);
    assert_eq!(server.text("KEYS user:99[5-9]").lines().next(), Some("*5"));
}

#[test]
fn a_key_renamed_onto_itself_stays() {
    check(
        &mut Harness::new(),
        &[
            ("RENAME k k", "-ERR no such key\r\n"),
            ("RENAMENX k k", "-ERR no such key\r\n"),
            ("SET k v EX 100", "+OK\r\n"),
            ("RENAME k k", "+OK\r\n"),
            ("RENAMENX k k", ":0\r\n"),
            ("TTL k", ":100\r\n"),
            ("SET {k}2 old", "+OK\r\n"),
            ("RENAME k {k}2", "+OK\r\n"),
            ("TTL {k}2", ":100\r\n"),
            ("EXISTS k", ":0\r\n"),
        ],
    );
}

#[test]
fn a_list_whose_only_element_is_moved_within_it_keeps_its_deadline() {
    let mut server = Harness::new();
    check(&mut server, &[("RPUSH k one", ":1\r\n"), ("EXPIRE k 100", ":1\r\n")]);
    for line in ["RPOPLPUSH k k", "LMOVE k k LEFT RIGHT", "LMOVE k k LEFT LEFT"] {
        check(&mut server, &[(line, "$3\r\none\r\n"), ("LLEN k", ":1\r\n"), ("TTL k", ":100\r\n")]);
    }
}

#[test]
fn a_copy_or_a_move_to_another_database_takes_the_deadline_along() {
    let same = "-ERR source and destination objects are the same\r\n";
    let range = "-ERR DB index is out of range\r\n";
    let bits = "-ERR value is out of range, value must between -2147483648 and 2147483647\r\n";
    check(
        &mut Harness::new(),
        &[
            ("SET k v EX 100", "+OK\r\n"),
            ("COPY k k", same),
            ("COPY k k DB 0 REPLACE", same),
            ("COPY nobody nobody", same),
            ("COPY nobody nobody DB 1", ":0\r\n"),
            ("COPY k k DB 16", range),
            ("COPY k k DB -1 FOO", range),
            ("COPY k k DB x", "-ERR value is not an integer or out of range\r\n"),
            ("COPY k k DB 9999999999", bits),
            ("COPY k k DB", "-ERR syntax error\r\n"),
            ("COPY k k DB 1 DB 2", ":1\r\n"),
            ("COPY k k DB 2", ":0\r\n"),
            ("COPY k k REPLACE DB 2", ":1\r\n"),
            ("MOVE k 2", ":0\r\n"),
            ("MOVE k 0", same),
            ("MOVE k 99999999999", bits),
            ("MOVE k 3", ":1\r\n"),
            ("EXISTS k", ":0\r\n"),
            ("SELECT 3", "+OK\r\n"),
            ("TTL k", ":100\r\n"),
            ("SELECT 2", "+OK\r\n"),
            ("TTL k", ":100\r\n"),
            ("SELECT 1", "+OK\r\n"),
            ("EXISTS k", ":0\r\n"),
        ],
    );
}

#[test]
fn a_move_is_logged_as_what_it_did_to_both_databases() {
    let mut server = Harness::new();
    let slot = Slot::of_key(b"k");
    server.run("SET k v");
    copy(&server, slot);
    server.run("MOVE k 5");
    let log = copy(&server, slot);
    let effects: Vec<_> = Effect::decode(&log).map(|effect| effect.expect("an effect")).collect();
    let target = Db::new(5).expect("a database");
    let put = Effect::Put { db: target, key: b"k", value: b"v", expires_at: None };
    assert_eq!(effects, [put, Effect::Delete { db: Db::default(), key: b"k" }]);
}

#[test]
fn a_deadline_is_told_to_the_nearest_second() {
    check(
        &mut Harness::new(),
        &[
            ("SET k v PXAT 33177117420499", "+OK\r\n"),
            ("EXPIRETIME k", ":33177117420\r\n"),
            ("PEXPIREAT k 33177117420500", ":1\r\n"),
            ("EXPIRETIME k", ":33177117421\r\n"),
            ("PEXPIRETIME k", ":33177117420500\r\n"),
            ("PEXPIRETIME nobody", ":-2\r\n"),
        ],
    );
}

#[test]
fn the_encoding_is_that_of_redis_for_a_value_set_at_once() {
    let mut server = Harness::new();
    for (value, encoding) in [
        ("0", "int"),
        ("-9223372036854775808", "int"),
        ("9223372036854775808", "embstr"),
        ("01", "embstr"),
        ("\"\"", "embstr"),
        (&"x".repeat(44), "embstr"),
        (&"x".repeat(45), "raw"),
    ] {
        server.run(&format!("SET k {value}"));
        let expected = format!("${}\r\n{encoding}\r\n", encoding.len());
        assert_eq!(server.text("OBJECT ENCODING k"), expected, "{value}");
    }
    assert_eq!(server.text("OBJECT"), "-ERR wrong number of arguments for 'object' command\r\n");
}

#[test]
fn sort_compares_numbers_bytes_or_the_values_of_other_keys() {
    let mut server = Harness::new();
    let mut sorted = |line: &str| words::shown(&server.run(line)).replace('\n', " ");
    sorted("RPUSH {s}l 10 9 1e1 2");
    sorted("SADD {s}set b a c");
    sorted("ZADD {s}z 1 y 2 x");
    sorted("MSET {s}w10 1 {s}w9 2 {s}w2 x");
    sorted("HSET {s}h10 f 3");
    for (request, expected) in [
        ("SORT {s}l", r#"1) "2" 2) "9" 3) "10" 4) "1e1""#),
        ("SORT {s}l ALPHA DESC", r#"1) "9" 2) "2" 3) "1e1" 4) "10""#),
        ("SORT {s}l LIMIT 1 2", r#"1) "9" 2) "10""#),
        ("SORT {s}l LIMIT -1 0", "(empty array)"),
        ("SORT {s}l BY nosort GET {s}h*->f LIMIT 0 2", r#"1) "3" 2) (nil)"#),
        ("SORT {s}l BY {s}w* ALPHA", r#"1) "1e1" 2) "10" 3) "9" 4) "2""#),
        ("SORT {s}l BY {s}w*", "(error) ERR One or more scores can't be converted into double"),
        ("SORT {s}l BY nosort DESC LIMIT 0 1", r#"1) "2""#),
        ("SORT {s}set BY nosort DESC", r#"1) "c" 2) "b" 3) "a""#),
        ("SORT {s}z BY nosort DESC", r#"1) "x" 2) "y""#),
        ("SORT {s}z ALPHA STORE {s}stored", "(integer) 2"),
        ("LRANGE {s}stored 0 -1", r#"1) "x" 2) "y""#),
        ("SORT {s}nobody STORE {s}stored", "(integer) 0"),
        ("EXISTS {s}stored", "(integer) 0"),
        ("SORT {s}w9", "(error) WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("SORT_RO {s}l STORE {s}stored", "(error) ERR syntax error"),
        ("SORT {s}l BY w*", "(error) ERR the command has to run as a transaction across slots"),
        ("SORT {s}l GET {*}s", "(error) ERR the command has to run as a transaction across slots"),
    ] {
        assert_eq!(sorted(request), expected, "{request}");
    }
}

/// An import relies on the rows. If one lacked its rule, a key could expire here before it does at the source.
#[test]
fn every_command_that_sets_a_deadline_names_the_argument_in_its_row() {
    let shapes = [
        "k 4000000000000",
        "k 4000000000000 v",
        "k PXAT 4000000000000",
        "k v PXAT 4000000000000",
        "1 k v PXAT 4000000000000",
        "h 4000000000 FIELDS 1 f",
        "h 4000000000000 FIELDS 1 f",
        "h PXAT 4000000000000 FIELDS 1 f",
        "h PXAT 4000000000000 FIELDS 1 f v",
    ];
    let mut server = Harness::new();
    let mut found = 0;
    let writes = annulet_commands::TABLE.iter().filter(|it| {
        it.flags.contains(annulet_commands::Flags::WRITE)
            && matches!(it.run, annulet_commands::Run::Keys(_))
    });
    for (spec, shape) in writes.flat_map(|spec| shapes.map(|shape| (spec, shape))) {
        for line in ["DEL k", "DEL h", "SET k v", "HSET h f v"] {
            server.run(line);
        }
        let line = format!("{} {shape}", spec.name);
        server.run(&line);
        let deadlines = server.text("PEXPIRETIME k") + &server.text("HPEXPIRETIME h FIELDS 1 f");
        if deadlines.split(':').any(|reply| reply.starts_with(|it: char| it.is_ascii_digit())) {
            let words: Vec<_> = line.split(' ').map(|word| word.as_bytes().into()).collect();
            let argument = spec.deadline_argument(&words).unwrap_or_else(|| panic!("{line}"));
            assert!(words[argument.position].starts_with(b"4000"), "{line}");
            found += 1;
        }
    }
    assert!(found >= 15, "only {found} requests have set a deadline");
}
