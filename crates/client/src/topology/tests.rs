//! Tests documents in and out of order, and the changes that watchers see.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn receive(known: &Topology, json: &serde_json::Value) -> ApplyResult {
    let message = Message::parse(json.to_string().as_bytes()).expect("a message");
    message.receive(known)
}

#[track_caller]
fn new(known: &Topology, json: &serde_json::Value) -> Topology {
    match receive(known, json) {
        ApplyResult::New(topology) => topology,
        other => panic!("{other:?}"),
    }
}

fn member(id: &str, incarnation: &str, state: &str) -> serde_json::Value {
    serde_json::json!({"id": id, "incarnation": incarnation, "client": format!("{id}:1"),
        "cluster": format!("{id}:2"), "peer": "p", "drain": "d", "state": state, "weight": 100, "pid": 1})
}

fn whole(version: u64, generation: u64) -> serde_json::Value {
    serde_json::json!({"cluster_id": "c", "generation": generation, "version": version,
        "members": [member("a", "1", "active"), member("b", "1", "active")],
        "ranges": [{"slots": "0-99", "owner": "a", "epoch": 1}, {"slots": "100-16383", "owner": "b", "epoch": 2}]})
}

fn change(from: u64, to: u64) -> serde_json::Value {
    serde_json::json!({"from_version": from, "to_version": to,
        "changed_members": [member("b", "2", "active"), member("c", "1", "joining")],
        "changes": [{"slots": "0,50", "owner": "c", "epoch": 7}, {"slots": "60", "owner": null, "epoch": 8}]})
}

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("a slot")
}

fn owner(topology: &Topology, number: u16) -> Option<&str> {
    topology.owner(slot(number)).map(|member| member.id.as_str())
}

#[test]
fn a_change_amends_what_is_known() {
    let known = new(&Topology::unknown(), &whole(4, 1));
    let topology = new(&known, &change(4, 5));
    let owners = [0, 1, 50, 60, 100].map(|number| owner(&topology, number));
    assert_eq!(owners, [Some("c"), Some("a"), Some("c"), None, Some("b")]);
    assert_eq!((topology.version(), topology.generation(), topology.cluster_id()), (5, 1, "c"));
    assert_eq!(topology.slots_of("c").to_string(), "0,50");
}

#[test]
fn what_is_known_already_is_ignored_and_a_gap_is_noticed() {
    let known = new(&Topology::unknown(), &whole(4, 1));
    assert_eq!(receive(&known, &change(3, 4)), ApplyResult::Old);
    assert_eq!(receive(&known, &change(5, 6)), ApplyResult::Gap);
    assert!(matches!(receive(&known, &change(3, 5)), ApplyResult::New(_)), "it overlaps");
    let is_later = |version, generation| new(&known, &whole(version, generation)).is_after(&known);
    assert!(!is_later(4, 1));
    assert!(!is_later(3, 1), "never back");
    assert!(is_later(1, 2), "a later generation");
}

#[test]
fn what_is_no_document_is_no_message() {
    for text in
        ["", "{}", "[]", "{\"version\":1}", "{\"from_version\":1,\"to_version\":2}", "\u{0}"]
    {
        assert!(Message::parse(text.as_bytes()).is_none(), "{text}");
    }
    let mut broken = whole(1, 1);
    broken["ranges"][0]["slots"] = "0-99999".into();
    assert!(Message::parse(broken.to_string().as_bytes()).is_none());
}

#[test]
fn a_requested_document_is_a_topology_and_a_change_alone_is_none() {
    let topology = Topology::from_json(whole(4, 1).to_string().as_bytes()).expect("a topology");
    assert_eq!(topology, new(&Topology::unknown(), &whole(4, 1)));
    assert_eq!(Topology::from_json(change(4, 5).to_string().as_bytes()), None);
    assert_eq!(Topology::from_json(b"{}"), None);
}

#[test]
fn a_state_of_a_later_release_is_unknown_and_no_error() {
    let mut document = whole(1, 1);
    document["members"][0]["state"] = "hibernating".into();
    let topology = new(&Topology::unknown(), &document);
    assert_eq!(topology.members()[0].state, MemberState::Unknown);
}

#[test]
fn the_difference_names_slots_by_their_way_and_members_by_their_fate() {
    let old = new(&Topology::unknown(), &whole(4, 1));
    let change = Change::between(&old, Arc::new(new(&old, &change(4, 5))));
    let moved = change.moved.iter().map(|moved| {
        (
            moved.slots.to_string(),
            moved.from.as_deref().unwrap_or("-"),
            moved.to.as_deref().unwrap_or("-"),
        )
    });
    assert_eq!(
        moved.collect::<Vec<_>>(),
        [("60".to_owned(), "a", "-"), ("0,50".to_owned(), "a", "c")]
    );
    let ids =
        |members: &[Member]| members.iter().map(|member| member.id.clone()).collect::<Vec<_>>();
    assert_eq!(ids(&change.joined), ["b", "c"], "b has started again");
    assert_eq!(ids(&change.left), Vec::<String>::new());
    assert_eq!((change.from_version, change.to_version), (4, 5));
    let back = Change::between(&change.topology, Arc::new(old));
    assert_eq!(ids(&back.left), ["c"]);
}

/// Returns a whole topology. `members` maps ids to incarnations, and each member owns the slot whose number is its id.
fn whole_of(version: u64, members: &BTreeMap<String, u64>, epochs: &[u64]) -> serde_json::Value {
    let range = |(slot, epoch): (usize, &u64)| {
        let id = slot.to_string();
        serde_json::json!({"slots": id, "owner": members.contains_key(&id).then_some(&id), "epoch": epoch})
    };
    let member = |(id, start): (&String, &u64)| member(id, &start.to_string(), "active");
    serde_json::json!({"cluster_id": "c", "generation": 1, "version": version,
        "members": Vec::from_iter(members.iter().map(member)),
        "ranges": Vec::from_iter(epochs.iter().enumerate().map(range))})
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    /// In each version some ids get a new process, and others depart. Ids above 9 sort differently as text and as numbers.
    #[test]
    fn changes_give_the_whole_topology_when_members_leave_and_return(
        versions in proptest::collection::vec(proptest::collection::btree_map(7..13_usize, any::<bool>(), 0..4), 1..12),
    ) {
        let mut members = BTreeMap::new();
        let mut epochs = [0; 13];
        let mut followed = new(&Topology::unknown(), &whole_of(0, &members, &epochs));
        for (version, ids) in (1_u64..).zip(versions) {
            let mut changed = Vec::new();
            let mut departed = Vec::new();
            let mut changes = Vec::new();
            for (slot, is_member) in ids {
                let id = slot.to_string();
                epochs[slot] = version;
                changes.push(serde_json::json!({"slots": id, "owner": is_member.then_some(&id), "epoch": version}));
                if is_member {
                    changed.push(member(&id, &version.to_string(), "active"));
                    members.insert(id, version);
                } else {
                    members.remove(&id);
                    departed.push(id);
                }
            }
            followed = new(&followed, &serde_json::json!({"from_version": version - 1, "to_version": version,
                "changes": changes, "changed_members": changed, "departed_members": departed}));
            let whole = new(&Topology::unknown(), &whole_of(version, &members, &epochs));
            prop_assert_eq!(followed.members(), whole.members());
            prop_assert!(followed == whole, "the slots differ at version {version}");
        }
    }
}
