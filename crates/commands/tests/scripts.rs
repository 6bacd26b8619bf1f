//! Lua scripts.

use crate::harness::Harness;

#[test]
fn only_the_caller_ends_a_long_script() {
    let mut server = Harness::new();
    // About a second, in which the caller is asked 110,000 times.
    let script = r#"EVAL "for i = 1, 1.1e8 do end return 1" 0"#;
    assert_eq!(server.text(script), ":1\r\n");
}

/// Runs a script whose only key is `a`. Returns its reply, and whether `a` exists afterwards.
fn eval(script: &str) -> (String, bool) {
    let mut server = Harness::new();
    let reply = server.run_words(["EVAL", script, "1", "a"]);
    (String::from_utf8_lossy(&reply).into_owned(), server.text("EXISTS a") == ":1\r\n")
}

const WRITE: &str = "redis.call('SET', 'a', 'x')";

#[test]
fn a_script_that_needs_other_slots_changes_nothing_in_its_own() {
    for command in [
        "'SET', 'b', 1",
        "'MGET', 'a', 'b'",
        "'SORT_RO', 'a', 'BY', 'w*'",
        "'KEYS', '*'",
        "'SCAN', 0",
        "'DBSIZE'",
    ] {
        for script in [
            format!("{WRITE} redis.call({command})"),
            format!("pcall(redis.call, {command}) {WRITE} return 1"),
        ] {
            let (reply, has_written) = eval(&script);
            assert!(
                reply.contains("as a transaction across slots") && !has_written,
                "{script}: {reply}"
            );
        }
    }
}

#[test]
fn an_error_that_a_single_redis_would_not_raise_leaves_no_script_half_applied() {
    for (command, error) in [
        ("'SELECT', 1", "-ERR SELECT cannot"),
        ("'LASTSAVE'", "-ERR LASTSAVE cannot"),
        ("'SWAPDB', 0, 1", "-ERR SWAPDB is not supported"),
    ] {
        for script in [
            format!("{WRITE} redis.call({command})"),
            format!("{WRITE} redis.pcall({command}) return 1"),
            format!("{WRITE} pcall(redis.call, {command}) return 1"),
            format!("redis.pcall({command}) pcall(function() {WRITE} end) return 1"),
            format!("redis.call('PUBLISH', 'c', 'm') redis.pcall({command}) return 1"),
        ] {
            let (reply, has_written) = eval(&script);
            assert!(reply.starts_with(error) && !has_written, "{script}: {reply}");
        }
        let only_reads = format!("redis.pcall({command}) return redis.call('EXISTS', 'a')");
        assert_eq!(eval(&only_reads).0, ":0\r\n", "{command}");
    }
    assert!(!eval(&format!("{WRITE} redis.pcall('XTRIM', 'a', 'MAXLEN', 1, 'DELREF')")).1);
    let (reply, has_written) = eval(&format!("{WRITE} redis.call('REPLICAOF', 'NO', 'ONE')"));
    assert!(has_written && reply.starts_with("-ERR REPLICAOF is not supported"), "{reply}");
}

#[test]
fn a_script_that_catches_a_limit_of_lua_is_rolled_back() {
    for action in [
        "assert(loadstring('return [[ [[ ]]'))",
        "table.insert({}, -2000, 1)",
        "('a'):find(('a*'):rep(2000))",
        "local function f() ('a'):gsub('a', f) end f()",
    ] {
        let (reply, has_written) = eval(&format!("{WRITE} pcall(function() {action} end)"));
        assert!(reply.contains("rolled back") && !has_written, "{action}: {reply}");
    }
}

#[test]
fn writes_stay_after_an_error_that_redis_raises_too() {
    for command in ["'INCR', 'a'", "'NOTHING'", "'GET'", "'MULTI'", "'CLUSTER', 'INFO'"] {
        let (reply, has_written) = eval(&format!("{WRITE} redis.call({command})"));
        assert!(reply.starts_with("-ERR") && has_written, "{command}: {reply}");
    }
    let slot = eval(&format!("{WRITE} return redis.call('CLUSTER', 'KEYSLOT', 'a')"));
    assert_eq!(slot, (":15495\r\n".to_owned(), true));
}
