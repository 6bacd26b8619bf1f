//! Commands on sorted sets, beyond the transcripts in their docs.

use crate::harness::{Harness, words};

fn shown(server: &mut Harness, line: &str) -> String {
    words::shown(&server.run(line)).replace('\n', " ")
}

#[test]
fn infinite_scores_are_put_together_as_in_redis() {
    let mut server = Harness::new();
    server.run("ZADD {z}one 1 m");
    server.run("ZADD {z}inf inf m");
    for (query, score) in [
        ("ZUNION 2 {z}one {z}inf WEIGHTS 1 0", "1"),
        ("ZUNION 2 {z}inf {z}inf WEIGHTS 1 -1", "0"),
        ("ZINTER 2 {z}inf {z}one WEIGHTS 0 1", "1"),
        ("ZINTER 2 {z}one {z}inf WEIGHTS 1 0", "0"),
        ("ZINTER 2 {z}one {z}inf WEIGHTS 1 0 AGGREGATE MIN", "1"),
        ("ZINTER 2 {z}one {z}inf WEIGHTS 1 0 AGGREGATE MAX", "1"),
    ] {
        let reply = shown(&mut server, &format!("{query} WITHSCORES"));
        assert_eq!(reply, format!("1) \"m\" 2) \"{score}\""), "{query}");
    }
}

#[test]
fn smaller_sets_are_summed_first() {
    let mut server = Harness::new();
    server.run("ZADD {z}large 1 m 0 other");
    server.run("ZADD {z}low -1e16 m");
    server.run("ZADD {z}high 1e16 m");
    let reply = shown(&mut server, "ZUNION 3 {z}low {z}large {z}high WITHSCORES");
    assert!(reply.contains("\"m\" 4) \"1\""), "rounding loses nothing: {reply}");
}

#[test]
fn the_type_of_a_key_is_checked_before_the_options_of_zintercard() {
    let mut server = Harness::new();
    server.run("SET word x");
    let reply = shown(&mut server, "ZINTERCARD 1 word LIMIT -1");
    assert!(reply.starts_with("(error) WRONGTYPE"), "{reply}");
}

#[test]
fn a_scan_from_beyond_the_last_cursor_is_at_its_end() {
    let mut server = Harness::new();
    let members = (0..5000).map(|number| number.to_string());
    server.run_words(["ZADD", "z"].map(str::to_owned).into_iter().chain(members));
    let reply = server.text("ZSCAN z 18446744073709551615");
    assert_eq!(reply, "*2\r\n$1\r\n0\r\n*0\r\n");
}

#[test]
fn a_search_for_places_finds_its_key_once() {
    let mut harness = Harness::new();
    harness.run("GEOADD k 1 2 member");
    for search in [
        "GEOSEARCH k FROMMEMBER member BYRADIUS 1 km",
        "GEORADIUS k 1 2 1 km",
        "GEORADIUSBYMEMBER k member 1 km",
    ] {
        assert_eq!(harness.text(search), "*1\r\n$6\r\nmember\r\n");
        assert_eq!(harness.hits, 1, "{search}");
    }
}

#[test]
fn lexicographic_ranges_work_when_scores_rise_with_the_members() {
    for (len, members_per_score) in [(9, 1), (2000, 1), (2000, 300), (2000, 2000)] {
        let mut server = Harness::new();
        let pairs =
            (0..len).flat_map(|at| [(at / members_per_score).to_string(), format!("{at:04}")]);
        server.run_words(["ZADD", "z"].map(str::to_owned).into_iter().chain(pairs));
        for at in 0..len {
            assert_eq!(server.text(&format!("ZLEXCOUNT z - ({at:04}")), format!(":{at}\r\n"));
            assert_eq!(server.text(&format!("ZLEXCOUNT z (0000 [{at:04}")), format!(":{at}\r\n"));
        }
        assert_eq!(server.text("ZREMRANGEBYLEX z [0003 (0006"), ":3\r\n");
        assert_eq!(shown(&mut server, "ZRANGE z [0006 (0001 BYLEX REV"), "1) \"0006\" 2) \"0002\"");
    }
}

/// The replies are those of Valkey 9.1.
#[test]
fn minus_zero_keeps_its_sign_in_large_sets_and_in_computed_replies() {
    let mut server = Harness::new();
    let members = String::from_iter((1..=200).map(|number| format!(" {number} m{number}")));
    server.run(&format!("ZADD {{z}}large{members}"));
    let long = format!("ZADD {{z}}long -0 {} -0 b", "x".repeat(65));
    for (write, read, expected) in [
        ("ZADD {z}small -0 a", "ZSCORE {z}small a", "0"),
        ("PING", "ZINCRBY {z}small -0 b", "-0"),
        ("PING", "ZSCORE {z}small b", "0"),
        ("PING", "ZINTER 1 {z}small WEIGHTS -1 WITHSCORES", "a -0 b -0"),
        ("ZUNIONSTORE {z}to 1 {z}small WEIGHTS -1", "ZSCORE {z}to a", "0"),
        (&long, "ZSCORE {z}long b", "-0"),
        ("ZADD {z}large -0 b 0 a 0 c -0 d", "ZRANGE {z}large 0 3 WITHSCORES", "a 0 b -0 c 0 d -0"),
        ("ZADD {z}large 0 b -0 a", "ZMSCORE {z}large a b", "0 -0"),
        ("PING", "ZINCRBY {z}large 0 b", "0"),
        ("PING", "ZRANGE {z}large 0 -0 BYSCORE", "a b c d"),
        ("ZRANGESTORE {z}to {z}large 0 3", "ZSCORE {z}to b", "0"),
        ("ZRANGESTORE {z}to {z}large 0 -1", "ZSCORE {z}to b", "-0"),
        ("ZREMRANGEBYRANK {z}large 4 -1", "ZPOPMIN {z}large 2", "a 0 b -0"),
    ] {
        server.run(write);
        let reply = shown(&mut server, read);
        let texts = Vec::from_iter(reply.split('"').skip(1).step_by(2));
        assert_eq!(texts.join(" "), expected, "{write}; {read}");
    }
}
