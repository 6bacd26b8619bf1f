//! Tests that a subscriber which follows the rules of docs/internals/protocol.md ends with the whole topology, however it lags.

use std::collections::{BTreeMap, BTreeSet};

use annulet_cluster::message::{Config, MemberInfo, MemberUpdate, SlotsConfig};
use annulet_cluster::view::View;
use annulet_ring::{Epoch, Generation, NodeId, SlotSet};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::publisher::WATCHER_CHANGES_MAX;

/// The number of ids, and of slots with an owner.
const IDS: u16 = 4;

#[derive(Debug, Clone)]
enum Step {
    /// Publishes a version in which a new process has this id, and owns the slot with that number.
    Start(u16),
    /// Publishes a version without the member with this id.
    Depart(u16),
    /// Publishes so many versions that the subscriber misses some.
    Burst,
    /// Publishes a complete configuration without the member with this id, as after a rebuild of the store.
    Rebuild(u16),
    Read,
    Reconnect,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..IDS).prop_map(Step::Start),
        6 => (0..IDS).prop_map(Step::Depart),
        1 => Just(Step::Burst),
        2 => (0..IDS).prop_map(Step::Rebuild),
        6 => Just(Step::Read),
        1 => Just(Step::Reconnect),
    ]
}

/// The topology as a subscriber knows it.
#[derive(Debug, Default, PartialEq)]
struct Followed {
    generation: Value,
    version: Value,
    members: BTreeMap<String, Value>,
    /// The owner and the epoch of the first slots.
    slots: BTreeMap<u16, [Value; 2]>,
}

impl Followed {
    fn of(document: &[u8]) -> Self {
        let mut followed = Self::default();
        followed.apply(document);
        followed
    }

    fn apply(&mut self, message: &[u8]) {
        let message: Value = serde_json::from_slice(message).unwrap();
        let list = |name: &str| message[name].as_array().into_iter().flatten();
        if let Some(version) = message.get("version") {
            let generation = message["generation"].clone();
            *self = Self { generation, version: version.clone(), ..Self::default() };
        } else {
            assert_eq!(message["from_version"], self.version, "a gap: {message}");
            self.version = message["to_version"].clone();
        }
        for member in list("members").chain(list("changed_members")) {
            self.members.insert(member["id"].as_str().unwrap().to_owned(), member.clone());
        }
        for id in list("departed_members") {
            self.members.remove(id.as_str().unwrap());
        }
        for range in list("ranges").chain(list("changes")) {
            let slots: SlotSet = range["slots"].as_str().unwrap().parse().unwrap();
            for slot in slots.iter().take_while(|slot| slot.get() < IDS) {
                self.slots.insert(slot.get(), [range["owner"].clone(), range["epoch"].clone()]);
            }
        }
    }
}

fn member(id: u16, start: u64) -> MemberInfo {
    let member = json!({"id": id.to_string(), "inc": format!("{start:032x}"), "client": "a:1", "cluster": "",
        "peer": "a:2", "drain": "", "state": "active", "weight": 100, "pid": start});
    serde_json::from_value(member).unwrap()
}

/// Returns the delta after `view` in which the member with this id is a new process, or has departed.
fn delta(view: &View, id: u16, is_member: bool) -> Config {
    let version = view.version() + 1;
    let changed = Vec::from_iter(is_member.then(|| member(id, version)));
    let departed = Vec::from_iter((!is_member).then(|| NodeId::new(&id.to_string()).unwrap()));
    let slots = SlotsConfig {
        slots: id.to_string().parse().unwrap(),
        epoch: Epoch(version),
        owner: changed.first().map(|it| it.node.clone()),
        ..SlotsConfig::default()
    };
    Config {
        generation: view.generation(),
        instance: 0,
        from_version: Some(view.version()),
        version,
        slots: vec![slots],
        members: MemberUpdate::Delta { changed, departed },
        settings: Default::default(),
        replication: Default::default(),
        timelines: Default::default(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_subscriber_ends_with_the_whole_topology(steps in proptest::collection::vec(step(), 1..24)) {
        let mut view = View::default();
        let publisher = Arc::new(TopologyPublisher::new("c".to_owned(), &view.to_config()));
        let publish = |view: &mut View, config: Config| {
            *view = view.apply(&config).unwrap();
            publisher.publish(&config, 0);
        };
        let (mut watcher, document) = TopologyWatcher::new(Arc::clone(&publisher));
        let mut followed = Followed::of(&document);
        let mut ids = BTreeSet::new();
        for step in steps.into_iter().chain([Step::Read]) {
            match step {
                Step::Start(id) => {
                    ids.insert(id.to_string());
                    let config = delta(&view, id, true);
                    publish(&mut view, config);
                }
                Step::Depart(id) => {
                    ids.remove(&id.to_string());
                    let config = delta(&view, id, false);
                    publish(&mut view, config);
                }
                Step::Burst => for _ in 0..=WATCHER_CHANGES_MAX {
                    let config = delta(&view, IDS, false);
                    publish(&mut view, config);
                },
                Step::Rebuild(id) => {
                    ids.remove(&id.to_string());
                    let whole = view.apply(&delta(&view, id, false)).unwrap().to_config();
                    let generation = Generation(whole.generation.0 + 1);
                    publish(&mut view, Config { generation, ..whole });
                }
                Step::Read => {
                    while let Some(message) = watcher.next_ready() {
                        followed.apply(&message);
                    }
                    prop_assert_eq!(&followed, &Followed::of(&publisher.document().1));
                    prop_assert!(followed.members.keys().eq(&ids));
                }
                Step::Reconnect => {
                    let document;
                    (watcher, document) = TopologyWatcher::new(Arc::clone(&publisher));
                    followed.apply(&document);
                }
            }
        }
    }
}
