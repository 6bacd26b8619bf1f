//! Tests that this release still reads and writes the recorded JSON of control messages and of stored decisions.
//!
//! A recorded decision must never change, and a message only with the protocol version. Optional fields may be added
//! (docs/internals/namenode.md#versions).

use serde_json::Value;

use crate::coordinator::Decision;
use crate::message::{ToNameNode, ToNode};
use crate::settings::Settings;
use crate::sharding::Sharding;

/// Returns the verb and the body in each line of a recording.
fn messages(recording: &str) -> impl Iterator<Item = (&str, &str)> {
    recording.lines().map(|line| line.split_once(' ').expect("a verb and a body"))
}

/// Returns whether `written` has every field of `recorded`, with the same value.
fn includes(written: &Value, recorded: &Value) -> bool {
    match (written, recorded) {
        (Value::Object(written), Value::Object(recorded)) => recorded
            .iter()
            .all(|(name, recorded)| written.get(name).is_some_and(|it| includes(it, recorded))),
        (Value::Array(written), Value::Array(recorded)) => {
            written.len() == recorded.len()
                && written.iter().zip(recorded).all(|(it, recorded)| includes(it, recorded))
        }
        _ => written == recorded,
    }
}

#[track_caller]
fn assert_includes(written: &str, recorded: &str) {
    let parse = |json| serde_json::from_str(json).expect("JSON");
    assert!(includes(&parse(written), &parse(recorded)), "{recorded}\nhas become\n{written}");
}

#[test]
fn recorded_messages_to_the_namenode_keep_all_their_fields() {
    for (verb, body) in messages(include_str!("recorded_formats/to-namenode-32.txt")) {
        let written = ToNameNode::decode(verb.as_bytes(), body.as_bytes()).expect(body).encode();
        assert_eq!(written.0, verb);
        assert_includes(&written.1, body);
    }
}

#[test]
fn recorded_messages_to_a_datanode_keep_all_their_fields() {
    for (verb, body) in messages(include_str!("recorded_formats/to-datanode-32.txt")) {
        let written = ToNode::decode(verb.as_bytes(), body.as_bytes()).expect(body).encode();
        assert_eq!(written.0, verb);
        assert_includes(&written.1, body);
    }
}

#[test]
fn recorded_decisions_keep_all_their_fields() {
    for recorded in include_str!("recorded_formats/decisions-8.txt").lines() {
        let decision: Decision = serde_json::from_str(recorded).expect(recorded);
        assert_includes(&serde_json::to_string(&decision).expect("JSON"), recorded);
    }
}

#[test]
fn the_recorded_settings_of_a_mode_switch_keep_their_meaning() {
    for phase in ["measuring", "copying", "pausing", "closed"] {
        let recorded = format!(r#"{{"db":3,"attempt":7,"phase":"{phase}","copies":true}}"#);
        let values = [("mode-switch", &*recorded), ("switched-databases", "8")];
        let mut settings = Settings::default();
        settings
            .set(values.map(|(name, value)| (name.into(), value.into())).into(), 1)
            .expect("settings");
        let sharding = Sharding::of(&settings);
        assert_includes(&serde_json::to_string(&sharding.switch).expect("JSON"), &recorded);
        assert_eq!(sharding.switched, 1 << 3);
    }
}
