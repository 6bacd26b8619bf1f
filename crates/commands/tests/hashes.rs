//! Hash commands, beyond the transcripts in their docs.

use std::collections::BTreeMap;

use crate::harness::{Harness, both_versions};
use proptest::prelude::*;

#[test]
fn replies_have_the_types_of_each_protocol_version() {
    let [mut resp2, mut resp3] = both_versions();
    let replies = [
        ("HSET h a 1 b 2", ":2\r\n", ":2\r\n"),
        ("HGET h c", "$-1\r\n", "_\r\n"),
        (
            "HGETALL h",
            "*4\r\n$1\r\na\r\n$1\r\n1\r\n$1\r\nb\r\n$1\r\n2\r\n",
            "%2\r\n$1\r\na\r\n$1\r\n1\r\n$1\r\nb\r\n$1\r\n2\r\n",
        ),
        ("HGETALL nobody", "*0\r\n", "%0\r\n"),
        ("HKEYS h", "*2\r\n$1\r\na\r\n$1\r\nb\r\n", "*2\r\n$1\r\na\r\n$1\r\nb\r\n"),
        ("HINCRBYFLOAT h a 0.5", "$3\r\n1.5\r\n", "$3\r\n1.5\r\n"),
        ("HDEL h b", ":1\r\n", ":1\r\n"),
        (
            "HRANDFIELD h 1 WITHVALUES",
            "*2\r\n$1\r\na\r\n$3\r\n1.5\r\n",
            "*1\r\n*2\r\n$1\r\na\r\n$3\r\n1.5\r\n",
        ),
    ];
    for (line, in_resp2, in_resp3) in replies {
        assert_eq!(resp2.text(line), in_resp2, "{line}");
        assert_eq!(resp3.text(line), in_resp3, "{line}");
    }
}

#[test]
fn random_fields_are_different_unless_the_count_is_negative() {
    let mut server = Harness::new();
    let names: Vec<String> = (0..5000).map(|number| format!("f{number}")).collect();
    let fields = names.iter().flat_map(|name| [name.as_str(), "v"]);
    server.run_words(["HSET", "h"].into_iter().chain(fields));
    for count in [1, 7, 100, 4999, 5000, 6000] {
        let mut chosen = elements(&server.text(&format!("HRANDFIELD h {count}")));
        assert_eq!(chosen.len(), count.min(5000));
        chosen.sort_unstable();
        chosen.dedup();
        assert_eq!(chosen.len(), count.min(5000), "{count} fields are different");
        assert!(chosen.iter().all(|name| names.contains(name)));
        let repeated = elements(&server.text(&format!("HRANDFIELD h -{count}")));
        assert_eq!(repeated.len(), count);
    }
    let tenth = elements(&server.text("HRANDFIELD h -10000"));
    let first_half = tenth.iter().filter(|name| names[..2500].contains(name)).count();
    assert!((4500..5500).contains(&first_half), "{first_half} of 10,000 are in the first half");
    let refused = server.text("HRANDFIELD h -1000000000");
    assert_eq!(refused, format!("-{}\r\n", annulet_resp::reply_too_large()));
}

#[test]
fn a_scan_shows_every_field_that_stays_while_others_come_and_go() {
    let mut server = Harness::new();
    for number in 0..3000 {
        server.run(&format!("HSET h stays{number} 1 goes{number} 1"));
    }
    let mut cursor = "0".to_owned();
    let mut shown = Vec::new();
    let mut calls = 0;
    loop {
        let reply = elements(&server.text(&format!("HSCAN h {cursor} MATCH stays* NOVALUES")));
        cursor.clone_from(&reply[0]);
        shown.extend(reply[1..].iter().cloned());
        if cursor == "0" {
            break;
        }
        server.run(&format!("HDEL h goes{calls}"));
        (0..20).for_each(|new| _ = server.run(&format!("HSET h new{calls}:{new} 1")));
        calls += 1;
    }
    shown.sort_unstable();
    shown.dedup();
    assert_eq!(shown.len(), 3000);
    assert!(calls > 100, "{calls} calls");
}

/// Returns the strings in a reply, in order.
fn elements(reply: &str) -> Vec<String> {
    let lines = reply.split("\r\n").filter(|line| !line.starts_with(['*', '$']));
    lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Set(u8, i64),
    SetIfMissing(u8, i64),
    Add(u8, i64),
    Remove(u8, u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (any::<u8>(), any::<i64>()).prop_map(|(field, value)| Step::Set(field, value)),
        (any::<u8>(), any::<i64>()).prop_map(|(field, value)| Step::SetIfMissing(field, value)),
        (any::<u8>(), any::<i64>()).prop_map(|(field, value)| Step::Add(field, value)),
        (any::<u8>(), any::<u8>()).prop_map(|(field, other)| Step::Remove(field, other)),
    ]
}

proptest! {
    #[test]
    fn a_hash_is_a_map(steps in prop::collection::vec(step(), 1..400)) {
        let mut server = Harness::new();
        let mut model = BTreeMap::<u8, i64>::new();
        for step in steps {
            let (line, expected) = match step {
                Step::Set(field, value) => {
                    let is_new = model.insert(field, value).is_none();
                    (format!("HSET h {field} {value}"), i64::from(is_new))
                }
                Step::SetIfMissing(field, value) => {
                    let is_new = !model.contains_key(&field);
                    model.entry(field).or_insert(value);
                    (format!("HSETNX h {field} {value}"), i64::from(is_new))
                }
                Step::Add(field, amount) => {
                    let old = model.get(&field).copied().unwrap_or(0);
                    let Some(sum) = old.checked_add(amount) else { continue };
                    model.insert(field, sum);
                    (format!("HINCRBY h {field} {amount}"), sum)
                }
                Step::Remove(field, other) => {
                    let removed = [field, other].map(|field| model.remove(&field).is_some());
                    let removed = removed.into_iter().map(i64::from).sum();
                    (format!("HDEL h {field} {other}"), removed)
                }
            };
            prop_assert_eq!(server.text(&line), format!(":{expected}\r\n"), "{}", line);
            prop_assert_eq!(server.text("HLEN h"), format!(":{}\r\n", model.len()));
            prop_assert_eq!(server.text("EXISTS h"), format!(":{}\r\n", usize::from(!model.is_empty())));
        }
        let mut all = elements(&server.text("HGETALL h"));
        let mut expected: Vec<String> =
            model.iter().flat_map(|(field, value)| [field.to_string(), value.to_string()]).collect();
        all.sort_unstable();
        expected.sort_unstable();
        prop_assert_eq!(all, expected);
    }
}

#[test]
fn an_expired_field_is_a_missing_one_to_every_command() {
    let mut server = Harness::new();
    server.run("HSET h a 1 b 2 c 3");
    server.run("HPEXPIRE h 100 FIELDS 2 a b");
    server.now += 99;
    assert_eq!(server.text("HMGET h a c"), "*2\r\n$1\r\n1\r\n$1\r\n3\r\n");
    server.now += 1;
    let replies = [
        ("HLEN h", ":1\r\n"),
        ("HEXISTS h a", ":0\r\n"),
        ("HKEYS h", "*1\r\n$1\r\nc\r\n"),
        ("HDEL h b", ":0\r\n"),
        ("HINCRBY h a 5", ":5\r\n"),
        ("HTTL h FIELDS 2 a b", "*2\r\n:-1\r\n:-2\r\n"),
        ("HSETNX h b 5", ":1\r\n"),
        ("HPEXPIRE h 100 FIELDS 3 a b c", "*3\r\n:1\r\n:1\r\n:1\r\n"),
        ("HINCRBY h a 1", ":6\r\n"),
        ("HSET h b 1", ":0\r\n"),
    ];
    for (line, reply) in replies {
        assert_eq!(server.text(line), reply, "{line}");
    }
    server.now += 100;
    assert_eq!(server.text("HGETALL h"), "*2\r\n$1\r\nb\r\n$1\r\n1\r\n", "HSET ends its deadline");
    server.run("HPEXPIRE h 100 FIELDS 1 b");
    server.now += 100;
    assert_eq!(server.text("TYPE h"), "+none\r\n");
}

#[test]
fn many_fields_that_expire_at_once_are_missing_though_they_go_one_after_the_other() {
    let mut server = Harness::new();
    let fields =
        |word| (0..3000).flat_map(move |number| [format!("f{number}"), String::from(word)]);
    let request = ["HSETEX", "h", "PX", "100", "FIELDS", "3000"].map(String::from);
    server.run_words(request.into_iter().chain(fields("old")));
    server.run("HSET h stays 1");
    server.now += 100;
    assert_eq!(server.text("HLEN h"), ":1\r\n");
    assert_eq!(server.text("HGETALL h"), "*2\r\n$5\r\nstays\r\n$1\r\n1\r\n");
    assert_eq!(server.text("HRANDFIELD h 9"), "*1\r\n$5\r\nstays\r\n");
    assert_eq!(server.text("HRANDFIELD h"), "$5\r\nstays\r\n");
    assert_eq!(server.text("HSETEX h FXX FIELDS 1 f2999 new"), ":0\r\n");
    let request = ["HSET", "h"].map(String::from);
    assert_eq!(server.run_words(request.into_iter().chain(fields("new"))), b":3000\r\n");
    assert_eq!(server.text("HLEN h"), ":3001\r\n");
}
