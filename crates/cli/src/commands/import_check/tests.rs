//! Tests of `annulet import --check`, from the lines of MONITOR to the report.

use super::classifier::TRANSACTIONS_MAX;
use super::monitor::{ARG_BYTES_MAX, COMMAND_BYTES_MAX};
use super::report::{EXAMPLES_MAX, Problem};
use super::*;

/// Classifies commands that are separated by commas. Each may begin with its database and client, as in `0 lua> GET a`.
fn report(commands: &str) -> TrafficReport {
    let mut report = TrafficReport::default();
    let mut classifier = TrafficClassifier::default();
    for command in commands.split(", ") {
        let (origin, words) = command.split_once("> ").unwrap_or(("0 app:1", command));
        let line = format!("+1.5 [{origin}] \"{}\"\r\n", words.replace(' ', "\" \""));
        let parsed = MonitorParser::default().next_line(&mut line.as_bytes());
        let Some(MonitorLine::Command(command)) = parsed else { panic!("{line}") };
        classifier.add(&command, report.database(command.db.into()));
    }
    report
}

/// Returns each occurrence of a problem in database 0.
fn problems(commands: &str) -> Vec<Problem> {
    let mut report = report(commands);
    let findings = report.database(0).findings.iter();
    findings.flat_map(|(problem, finding)| vec![*problem; finding.count as usize]).collect()
}

#[test]
fn a_line_is_decoded_wherever_it_is_split() {
    let line = [br#"+1.5 [12 [::1]:5] "set" "a \"\\\xfe\n\r\t\a\b" """#, &b"\r\n"[..]].concat();
    for at in 0..line.len() {
        let mut parser = MonitorParser::default();
        assert!(parser.next_line(&mut &line[..at]).is_none());
        let Some(MonitorLine::Command(it)) = parser.next_line(&mut &line[at..]) else { panic!() };
        assert_eq!((it.db, it.client.as_str()), (12, "[::1]:5"));
        assert_eq!(it.args, [&b"set"[..], b"a \"\\\xfe\n\r\t\x07\x08", b""].into_iter().collect());
    }
    for line in ["\n", "+1.5 [0 a] \n", "+1.5 [0 a] \"get\n", "+1.5 [x a] \"get\"\n"] {
        let parsed = MonitorParser::default().next_line(&mut line.as_bytes());
        assert!(matches!(parsed, Some(MonitorLine::Malformed)), "{line}");
    }
}

#[test]
fn traffic_that_runs_sharded_has_no_problem() {
    for commands in [
        "MSET a 1 b 2, DEL a b, RENAME a {a}b, SCAN 0, KEYS *, FLUSHALL, CLIENT CAPA redirect",
        "SORT a BY nosort GET # GET {a}*",
        "EVAL s 1 a b, 0 lua> GET {a}undeclared, 0 lua> PUBLISH b text",
        "WATCH a, GET b, MULTI, 0 other:1> GET b, INCR a, EXEC, MULTI, INCR b, EXEC",
        "WATCH a b, UNWATCH, MULTI, INCR b, EXEC",
        "WATCH a, MULTI, DISCARD, MULTI, INCR b, EXEC",
        "WATCH a, RESET, MULTI, INCR b, EXEC",
        "WATCH a, MULTI, INCR b, DEL a c, EXEC",
    ] {
        assert_eq!(problems(commands), [], "{commands}");
    }
}

#[test]
fn each_problem_is_found_once() {
    for (commands, problem) in [
        ("BRPOP a b 1", Problem::CrossSlot),
        ("BRPOP a 1", Problem::JobQueue),
        ("SORT a by weight*", Problem::CrossSlot),
        ("SORT a GET {b}*", Problem::CrossSlot),
        ("EVALSHA s 2 a b, 0 lua> GET c", Problem::CrossSlot),
        ("FCALL f 1 a, 0 lua> MGET a b, 0 lua> GET c", Problem::UndeclaredKey),
        ("EVAL s 1 a, EVAL s 0, 0 lua> GET a", Problem::UndeclaredKey),
        ("EVAL s 0, 0 lua> SCAN 0", Problem::NeedsAllSlots),
        ("MULTI, KEYS *, EXEC", Problem::NeedsAllSlots),
        ("JSON.GET a", Problem::Unsupported),
        ("MULTI, SELECT 0, EXEC", Problem::UnsupportedWhenNested),
        ("EVAL s 0, 0 lua> FLUSHALL", Problem::UnsupportedWhenNested),
        ("0 unix:/s> MULTI, 0 unix:/s> EXEC", Problem::UnixSocket),
        ("EVAL s 1 a, PING, 0 lua> GET a", Problem::UnknownCaller),
    ] {
        assert_eq!(problems(commands), [problem], "{commands}");
    }
}

#[test]
fn a_read_across_slots_runs_only_alone() {
    assert_eq!(problems("SINTER a b"), []);
    assert!(problems("MULTI, SINTER a b, EXEC").contains(&Problem::CrossSlot));
    assert_eq!(problems("EVAL s 1 a, 0 lua> SINTER a b"), [Problem::UndeclaredKey]);
}

#[test]
fn what_exceeds_a_memory_limit_is_reported_as_not_checked() {
    let long = "x".repeat(ARG_BYTES_MAX + 1);
    assert_eq!(problems(&format!("MSETNX a {long} b 1")), [Problem::CrossSlot]);
    assert_eq!(problems(&format!("RENAME {long}a {long}b")), [Problem::TooLarge]);
    let values = format!(" {long}").repeat(COMMAND_BYTES_MAX / ARG_BYTES_MAX + 1);
    assert_eq!(problems(&format!("EVAL s 0{values}")), [Problem::TooLarge]);
    let open = Vec::from_iter((0..=TRANSACTIONS_MAX).map(|it| format!("0 app:{it}> MULTI")));
    assert_eq!(problems(&open.join(", ")), [Problem::TooManyTransactions]);
    let mut report = report("A, B, C, D, E, F, G");
    assert_eq!(report.database(0).findings[&Problem::Unsupported].examples.len(), EXAMPLES_MAX);
}

#[test]
fn only_databases_whose_traffic_runs_unchanged_are_recommended() {
    let mut report = report(
        "GET a, 1 w:1> EVAL s 0, 1 lua> SET \\x1b secret, 2 c:1> MULTI, 2 c:1> DEL a b, 2 c:1> EXEC, \
         3 c:2> DBSIZE, 4 c:3> PING, 5 c:4> GET a, 5 c:4> JSON.GET a, 17 c:5> GET a",
    );
    report.database(3).keys = 7;
    let text = report.render(&Default::default(), 60);
    for part in [
        "database 0: would run sharded (0 keys, 1 command)\n",
        "database 1: must be unsharded",
        "    SET \"\\x1b\" from w:1\n",
        "database 3: unknown, because it had no traffic (7 keys, 0 commands)\ndatabase 5: unknown",
        "--db 17:1",
        "Recommended: --sharded-databases 0,2\n",
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    let text = report.render(&"1:0,17:4".parse().unwrap(), 60);
    assert!(text.ends_with("--sharded-databases 4\n") && !text.contains("database 2"), "{text}");
}

#[test]
fn a_switch_is_proposed_only_for_a_database_whose_mode_does_not_suit_its_traffic() {
    let mut report = report(
        "0 c:1> GET a, 1 c:2> RENAME a b, 2 c:3> MULTI, 2 c:3> INCR a, 2 c:3> INCR b, 2 c:3> EXEC, \
         3 c:4> BRPOP a 1, 17 c:5> RENAME a b",
    );
    report.database(4).keys = 7;
    let proposed = |databases: &str, sharded: &str| {
        let text = report.proposal(&databases.parse().unwrap(), sharded.parse().unwrap())?;
        let commands = text.lines().filter_map(|line| line.split_once('#'));
        Some(Vec::from_iter(commands.map(|it| it.0.replace("annulet", "").trim().to_owned())))
    };
    let all = "0,1,2,3,4,5";
    assert_eq!(proposed(all, "all").unwrap(), ["unshard 1", "unshard 3", "unshard 4"]);
    assert_eq!(proposed(all, "none").unwrap(), ["shard 0", "shard 2"]);
    assert_eq!(proposed("0:5,17:0", "0").unwrap(), ["shard 5", "unshard 0"]);
    assert_eq!(proposed("0,1", "0"), None);
}
