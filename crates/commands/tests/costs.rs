//! Slow commands ask for an offload thread before they change anything, and none is refused for its size.

use annulet_resp::Error;

use crate::harness::Harness;

/// More members than a worker handles in any command.
const MEMBERS: usize = 51_000;

/// Runs `command` with each number below `count` as `repeats` more arguments.
fn fill(server: &mut Harness, command: &str, count: usize, repeats: usize) {
    let numbers = (0..count * repeats).map(|at| (at / repeats).to_string());
    server.run_words(command.split(' ').map(str::to_owned).chain(numbers));
}

/// Asserts that the `slow` commands are offloaded and leave the key `k` as it is, and that the `fast` ones run. Commands are
/// separated by semicolons.
fn check(server: &mut Harness, slow: &str, fast: &str) {
    let before = server.run("DUMP k");
    server.limits_cost = true;
    for line in slow.split(';').map(str::trim) {
        assert!(server.run(line) == format!("-{}\r\n", Error::NeedsOffload).as_bytes(), "{line}");
    }
    server.limits_cost = false;
    assert!(server.run("DUMP k") == before);
    server.limits_cost = true;
    for line in fast.split(';').map(str::trim) {
        assert!(!server.run(line).starts_with(b"-"), "{line}");
    }
}

#[test]
fn commands_on_many_members_are_offloaded() {
    for (command, repeats, slow, fast) in [
        (
            "RPUSH k",
            1,
            "LRANGE k 0 -1; LPOS k x; LTRIM k 0 0; LPOP k 99999; BLMPOP 0 1 k LEFT COUNT 99999; SORT k STORE k; SORT_RO k BY {k}*",
            "LRANGE k -9 -1; LPOS k x MAXLEN 9; LTRIM k 9 -1; LPOP k 9; LPOP none 99999",
        ),
        (
            "SADD k",
            1,
            "SMEMBERS k; SPOP k 9999; SRANDMEMBER k 99999; SRANDMEMBER k -99999; SINTER k k; SDIFFSTORE k k k",
            "SPOP k 9; SRANDMEMBER k -9; SINTER k none",
        ),
        ("HSET k", 2, "HGETALL k; HKEYS k; HVALS k; HRANDFIELD k -99999", "HRANDFIELD k 9"),
        (
            "ZADD k",
            2,
            "ZRANGE k 0 -1; ZRANGESTORE k k 1 -1; ZRANDMEMBER k -99999; BZMPOP 0 1 k MIN COUNT 99999; ZREMRANGEBYRANK k 1 -1; ZUNION 1 k",
            "ZRANGEBYSCORE k -inf +inf LIMIT 0 9; ZPOPMIN k 9; ZINTER 2 k none",
        ),
    ] {
        let mut server = Harness::new();
        fill(&mut server, command, MEMBERS, repeats);
        check(&mut server, slow, fast);
    }
}

#[test]
fn commands_on_many_stream_entries_are_offloaded() {
    let mut server = Harness::new();
    for _ in 0..MEMBERS {
        server.run_words(["XADD", "k", "*", "f", "v"]);
    }
    for line in [
        "XGROUP CREATE k new 0",
        "XGROUP CREATE k old 0",
        "XREADGROUP GROUP old c STREAMS k >",
        "XGROUP CREATE empty new 0 MKSTREAM",
    ] {
        server.run(line);
    }
    let slow = "XRANGE k - +; XREVRANGE k + -; XREAD STREAMS k 0; XREADGROUP GROUP new c STREAMS k >;
        XREADGROUP GROUP new c COUNT 3000 STREAMS k k > >; XREADGROUP GROUP old c STREAMS k 0; XTRIM k MAXLEN 0;
        XTRIM k MINID ~ 9999999999999 LIMIT 0; XADD k MAXLEN 1 * f v; XPENDING k old - + 99999; XPENDING k old IDLE 9 - + 1;
        XAUTOCLAIM k old d 0 0 COUNT 9999; XGROUP DELCONSUMER k old c; XGROUP DESTROY k old; XINFO STREAM k FULL COUNT 0";
    let fast = "XRANGE k - + COUNT 9; XREAD STREAMS k $; XREADGROUP GROUP old c STREAMS k >; XPENDING k old; XINFO STREAM k FULL;
        XADD k MAXLEN 50990 * f v; XTRIM k MAXLEN ~ 0; XRANGE empty - +; XREADGROUP GROUP new c STREAMS empty >; XTRIM empty MINID 1";
    check(&mut server, slow, fast);
}

#[test]
fn commands_on_few_but_long_values_are_offloaded() {
    let mut server = Harness::new();
    server.run("SETRANGE {k}a 1000000 x");
    server.run("RPUSH k a a a a a a a a a");
    server.run_words(["SADD", "s", &"x".repeat(1_000_000)]);
    server.run("SET short text");
    let slow =
        "SORT k ALPHA GET {k}* STORE k; SRANDMEMBER s -9; SUNION s s s s s s s s s; LCS {k}a short";
    check(&mut server, slow, "SORT k BY {k}* ALPHA; SMEMBERS s; LCS short short");
}

#[test]
fn the_digest_of_a_long_string_is_offloaded() {
    let mut server = Harness::new();
    server.run("SETRANGE k 9000000 x");
    let slow = "DIGEST k; SET k v GET IFDNE 0123456789abcdef; DELEX k IFDNE 0123456789abcdef";
    check(&mut server, slow, "SET k v IFEQ short; DELIFEQ k short; DELEX k");
}

#[test]
fn sort_takes_any_number_of_members_and_stores_no_more_than_maxmemory() {
    let mut server = Harness::new();
    fill(&mut server, "RPUSH k", MEMBERS, 1);
    assert_eq!(server.text("SORT k DESC LIMIT 0 1"), "*1\r\n$5\r\n50999\r\n");
    server.maxmemory = 1 << 20;
    server.run("SETRANGE {k}0 600000 x");
    assert!(server.text("SORT k BY nosort GET {k}* GET {k}* STORE k").starts_with("-OOM"));
    assert_eq!(server.text("LLEN k"), format!(":{MEMBERS}\r\n"));
}
