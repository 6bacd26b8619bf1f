//! Every message is decoded as it was encoded; anything else is refused with a reason.

use std::collections::BTreeMap;

use annulet_ring::{Epoch, FailureDomain, Generation, Incarnation, NodeId, NodeRef, Slot, SlotSet};
use serde_json::Value;

use super::super::{
    AbortCause, Addresses, AttemptId, Load, MemberInfo, MemberState, MemberUpdate, Refusal,
    Registration, SlotsAtEpoch, SlotsConfig,
};
use super::*;
use crate::message::{ImportRoom, MigrationKind, MigrationOrder};
use crate::policy::{ClusterPolicy, ReplicationMode};
use crate::settings::Settings;

fn node(id: &str, inc: u128) -> NodeRef {
    NodeRef { id: NodeId::new(id).expect("a valid id"), inc: Incarnation(inc) }
}

fn addresses() -> Addresses {
    Addresses {
        client: "127.0.0.1:7001".into(),
        cluster: "127.0.0.1:7101".into(),
        peer: "127.0.0.1:7201".into(),
        drain: "[::1]:7301".into(),
        sentinel: "127.0.0.1:26379".into(),
    }
}

fn slots(numbers: &[u16]) -> SlotSet {
    numbers.iter().map(|&number| Slot::new(number).expect("a valid slot")).collect()
}

fn attempt() -> AttemptId {
    AttemptId { generation: Generation(7), number: u64::MAX }
}

fn member() -> MemberInfo {
    MemberInfo {
        is_persistent: false,
        is_out_of_service: false,
        is_restarting: false,
        node: node("a:1", u128::MAX),
        addresses: addresses(),
        state: MemberState::Draining,
        weight: 100,
        has_fixed_weight: false,
        maxmemory: 0,
        domain: FailureDomain { zone: "east".into(), host: "h1".into() },
        pid: 4711,
    }
}

fn config() -> Config {
    Config {
        generation: Generation(7),
        instance: u64::MAX,
        timelines: Default::default(),
        from_version: Some(41),
        version: 42,
        slots: vec![
            SlotsConfig {
                waiting_since: Some(Epoch(1)),
                slots: slots(&[0, 1, 2, 16383]),
                epoch: Epoch(3),
                owner: Some(node("a:1", u128::MAX)),
                attempt: Some(attempt()),
                began: Epoch(2),
                replicas: vec![node("b:2", 5)],
                failover: Epoch(3),
            },
            SlotsConfig {
                slots: slots(&[5]),
                epoch: Epoch(u64::MAX),
                owner: None,
                attempt: None,
                began: Epoch(u64::MAX),
                ..SlotsConfig::default()
            },
        ],
        members: MemberUpdate::Delta { changed: vec![member()], departed: vec![node("b:2", 5).id] },
        settings: settings(),
        replication: ClusterPolicy {
            replicas: 2,
            mode: ReplicationMode::Async,
            node_timeout_ms: 5000,
            rebuild_delay_ms: 60_000,
            load_rebalance_interval_ms: 10_000,
            automatic_groups: false,
        },
    }
}

fn settings() -> Settings {
    let mut settings = Settings::default();
    let values = BTreeMap::from([("maxclients".to_owned(), "\"a\"\r\n".to_owned())]);
    settings.set(values, 42).expect("there is room");
    settings
}

fn all_to_name_node() -> Vec<ToNameNode> {
    let at_epoch = vec![SlotsAtEpoch { slots: slots(&[9, 10]), epoch: Epoch(2) }];
    vec![
        ToNameNode::Register(Registration {
            disk: None,
            large_slots: Vec::new(),
            unix_ms: None,
            protocol: super::super::PROTOCOL_VERSION,
            is_reconnect: false,
            is_suspended: false,
            cluster_id: Some("0".repeat(32)),
            node: node("a:1", 0),
            addresses: addresses(),
            weight: Some(100),
            maxmemory: 0,
            domain: FailureDomain::default(),
            pid: 1,
            release: "0.1.0 \"quoted\" \u{1f980}".into(),
            namenodes: "n1:7000,n2:7000".into(),
            local_ip: String::new(),
            proxied_address: None,
            hash_seed: Some(u64::MAX),
            epoch_max: Epoch(9),
            generation_max: Generation(2),
            instance: 11,
            timelines: Default::default(),
            version: 17,
            known: config().slots,
            members: vec![member()],
            settings: settings(),
        }),
        ToNameNode::Heartbeat {
            sequence: 1,
            version: 2,
            load: Load {
                keys: u64::MAX,
                mode_switch: Some(crate::sharding::SwitchReport {
                    attempt: 7,
                    step: crate::sharding::SwitchStep::Measured(Box::default()),
                }),
                hidden_databases: vec![15],
                ..Load::default()
            },
        },
        ToNameNode::Commit { attempt: attempt(), target: node("b:2", 5), slots: at_epoch.clone() },
        ToNameNode::Abort {
            attempt: attempt(),
            reason: "line\r\nbreak".into(),
            cause: AbortCause::TargetFull,
        },
        ToNameNode::Query { attempt: attempt(), slots: at_epoch },
        ToNameNode::RemoveReplica {
            replica: node("b:2", 5),
            slots: slots(&[9]),
            reason: "it lags".into(),
        },
        ToNameNode::Leave { stay: true },
        ToNameNode::RestoredCopies { slots: SlotSet::from_iter(Slot::all().take(3)) },
        ToNameNode::Change {
            base_version: 3,
            number: u64::MAX,
            settings: BTreeMap::from([("maxclients".into(), "100".into())]),
        },
    ]
}

fn all_to_node() -> Vec<ToNode> {
    vec![
        ToNode::Welcome {
            cluster_id: "f".repeat(32),
            generation: Generation(7),
            hash_seed: u64::MAX,
            heartbeat_ms: 200,
            config: Some(Config {
                from_version: None,
                members: MemberUpdate::All(vec![member()]),
                ..config()
            }),
        },
        ToNode::Refused { refusal: Refusal::IdTaken, reason: "choose another id".into() },
        ToNode::Config(config()),
        ToNode::Config(Config { members: MemberUpdate::UNCHANGED, ..config() }),
        ToNode::Migrate(MigrationOrder {
            attempt: attempt(),
            target: node("b:2", 5),
            slots: slots(&[1, 2, 3]),
            kind: MigrationKind::FullSync,
            room: ImportRoom::Urgent,
            evictable_bytes: 10,
        }),
        ToNode::Grant {
            sequence: 12,
            problem: Some(crate::message::HealthProblem::DiskHung),
            suspects: vec![NodeId::new("b").unwrap()],
            unavailable: vec![NodeId::new("b").unwrap()],
            database_to_shard: Some(1),
            fenced: vec![NodeRef { id: NodeId::new("c").unwrap(), inc: Incarnation(1) }],
        },
        ToNode::Leaving { refused: Some("the last one".into()), stay: false, evicts_bytes: 0 },
        ToNode::Leaving { refused: None, stay: true, evicts_bytes: 7 },
        ToNode::Changed { number: 3, refused: Some("too many".into()) },
        ToNode::Changed { number: u64::MAX, refused: None },
        ToNode::Drained,
        ToNode::ListRestored,
    ]
}

#[test]
fn every_message_to_the_name_node_survives_the_wire() {
    for message in all_to_name_node() {
        let (verb, body) = message.encode();
        assert_eq!(
            ToNameNode::decode(verb.as_bytes(), body.as_bytes()),
            Ok(message),
            "{verb} {body}"
        );
    }
}

#[test]
fn every_message_to_a_node_survives_the_wire() {
    for message in all_to_node() {
        let (verb, body) = message.encode();
        assert_eq!(ToNode::decode(verb.as_bytes(), body.as_bytes()), Ok(message), "{verb} {body}");
    }
}

#[test]
fn a_body_cut_at_any_byte_is_refused() {
    for (verb, body) in all_to_name_node().iter().map(ToNameNode::encode) {
        for end in 0..body.len() {
            let refused = ToNameNode::decode(verb.as_bytes(), &body.as_bytes()[..end]);
            assert_eq!(refused.expect_err("a part is not the whole").verb, verb);
        }
    }
    for (verb, body) in all_to_node().iter().map(ToNode::encode) {
        for end in 0..body.len() {
            let refused = ToNode::decode(verb.as_bytes(), &body.as_bytes()[..end]);
            assert_eq!(refused.expect_err("a part is not the whole").verb, verb);
        }
    }
}

#[test]
fn a_body_with_bytes_behind_it_is_refused() {
    let (verb, body) = ToNode::Drained.encode();
    assert!(ToNode::decode(verb.as_bytes(), format!("{body}{{}}").as_bytes()).is_err());
}

#[test]
fn an_unknown_verb_is_refused_and_shown_cut_to_a_readable_length() {
    let error = ToNameNode::decode(&[b'X'; 500], b"{}").expect_err("no such verb");
    assert_eq!(error.verb, "X".repeat(VERB_SHOWN_CHARS_MAX));
    assert!(ToNode::decode(b"\xff\x00", b"{}").is_err());
    assert!(ToNameNode::decode(b"", b"").is_err());
    assert!(ToNameNode::decode(b"leave", br#"{"stay":true}"#).is_err(), "verbs are upper case");
}

#[test]
fn a_verb_of_the_other_direction_is_refused() {
    for (verb, body) in all_to_node().iter().map(ToNode::encode) {
        assert!(ToNameNode::decode(verb.as_bytes(), body.as_bytes()).is_err(), "{verb}");
    }
    for (verb, body) in all_to_name_node().iter().map(ToNameNode::encode) {
        assert!(ToNode::decode(verb.as_bytes(), body.as_bytes()).is_err(), "{verb}");
    }
}

#[test]
fn values_out_of_range_are_refused() {
    let refused = |verb: &str, body: &str| {
        assert!(ToNameNode::decode(verb.as_bytes(), body.as_bytes()).is_err(), "{verb} {body}");
        assert!(ToNode::decode(verb.as_bytes(), body.as_bytes()).is_err(), "{verb} {body}");
    };
    refused("LEAVE", "{}");
    refused("LEAVE", r#"{"stay":1}"#);
    refused("LEAVE", "\u{0}");
    refused("GRANT", r#"{"sequence":-1}"#);
    refused("GRANT", r#"{"sequence":18446744073709551616}"#);
    refused("REFUSED", r#"{"refusal":7,"reason":""}"#);
    let target = format!(r#"{{"id":"b","inc":"{}"}}"#, "0".repeat(32));
    let start = r#"{"attempt":{"generation":1,"number":1},"target":"#;
    refused("MOVE", &format!(r#"{start}{target},"slots":"16384"}}"#));
    refused("MOVE", &format!(r#"{start}{target},"slots":"5-4"}}"#));
    refused("MOVE", &format!(r#"{start}{{"id":"","inc":"0"}},"slots":"1"}}"#));
    refused("MOVE", &format!(r#"{start}{{"id":"b","inc":"xyz"}},"slots":"1"}}"#));
}

#[test]
fn unknown_fields_are_ignored() {
    let extended = |body: &str| {
        let mut body: Value = serde_json::from_str(body).unwrap();
        body["of_a_later_release"] = true.into();
        body.to_string().into_bytes()
    };
    for message in all_to_name_node() {
        let (verb, body) = message.encode();
        assert_eq!(ToNameNode::decode(verb.as_bytes(), &extended(&body)), Ok(message));
    }
    for message in all_to_node() {
        let (verb, body) = message.encode();
        assert_eq!(ToNode::decode(verb.as_bytes(), &extended(&body)), Ok(message));
    }
}

#[test]
fn a_refusal_of_a_later_release_keeps_its_reason() {
    assert_eq!(
        ToNode::decode(b"REFUSED", br#"{"refusal":"unheard_of","reason":"why"}"#),
        Ok(ToNode::Refused { refusal: Refusal::Invalid, reason: "why".into() })
    );
}
