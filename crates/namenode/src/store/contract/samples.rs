//! Decisions for the tests of the stores.

use annulet_cluster::coordinator::{
    Absence, Decision, DepartedNode, SlotRecord, StoreState, StoredMember, TopologyRank,
};
use annulet_cluster::message::{Addresses, AttemptId, MemberInfo, MemberState};
use annulet_cluster::settings::{
    ACL, FUNCTIONS, FUNCTIONS_BYTES_MAX, SETTINGS_BYTES_MAX, Settings,
};
use annulet_ring::{Epoch, Generation, Incarnation, NodeId, NodeRef, Ring, Slot, SlotSet};

pub(crate) fn node(id: &str) -> NodeRef {
    NodeRef { id: NodeId::new(id).unwrap(), inc: Incarnation(u128::MAX) }
}

pub(crate) fn member(id: &str) -> StoredMember {
    let address = format!("{id}:1");
    let [client, cluster, peer, drain] = std::array::from_fn(|_| address.clone());
    let addresses = Addresses { client, cluster, peer, drain, sentinel: String::new() };
    let info = MemberInfo {
        is_persistent: false,
        is_out_of_service: false,
        is_restarting: false,
        domain: Default::default(),
        node: node(id),
        addresses,
        state: MemberState::Draining,
        weight: 3,
        has_fixed_weight: true,
        maxmemory: 1 << 30,
        pid: 9,
    };
    StoredMember { stay: true, synced_position: 7, ..StoredMember::new(info) }
}

pub(crate) fn slots(text: &str, expected: u64, epoch: u64, owner: Option<&str>) -> Decision {
    let attempt = Some(AttemptId { generation: Generation(1), number: epoch });
    let record = SlotRecord {
        replicas: Vec::new(),
        failover: Epoch(0),
        waiting_since: owner.is_none().then_some(Epoch(1)),
        epoch: Epoch(epoch),
        owner: owner.map(node),
        attempt,
        began: Epoch(1),
    };
    Decision::Slots { slots: text.parse().unwrap(), expected: Epoch(expected), record }
}

fn settings() -> Settings {
    let mut settings = Settings::default();
    settings.set([("maxclients".into(), "5".into())].into(), 2).unwrap();
    settings
}

/// Returns groups that have every kind of decision between them.
pub(crate) fn groups() -> Vec<Vec<Decision>> {
    let mut ring = Ring::new();
    ring.insert_token(Slot::new(77).unwrap(), NodeId::new("a").unwrap());
    let owned = "5".parse().unwrap();
    let held = "5,7-9".parse().unwrap();
    let absence = Absence { owned, held, is_restart: true };
    vec![
        vec![
            Decision::Identity { cluster_id: "c".repeat(32), hash_seed: u64::MAX },
            Decision::Generation(Generation(1)),
        ],
        vec![
            Decision::MemberPut(member("a")),
            Decision::MemberPut(member("b")),
            slots("0-16383", 0, 1, Some("a")),
            Decision::Ring(ring),
            Decision::Version(1),
        ],
        vec![slots("5,7-9", 1, 2, Some("b")), slots("7", 2, 3, None), Decision::Version(2)],
        vec![
            Decision::MemberGone(NodeId::new("b").unwrap()),
            Decision::Departed(DepartedNode {
                is_restarting: false,
                node: node("b"),
                dead: true,
                is_persistent: true,
            }),
            Decision::EpochFloor(Epoch(40)),
            Decision::MembersRank(TopologyRank { epoch: Epoch(3), version: 7 }),
            Decision::Timelines(
                serde_json::from_str(r#"[{"epoch":40,"version":2,"instance":7}]"#).unwrap(),
            ),
            Decision::Established(true),
            Decision::StoreState(StoreState::Stale),
            Decision::Settings(settings()),
            Decision::Absences([(NodeId::new("b").unwrap(), absence)].into()),
            Decision::Generation(Generation(2)),
        ],
    ]
}

/// Returns one decision for each of the first `count` slots, which raises its epoch from `from`. Each gets another record.
pub(crate) fn raise(count: usize, from: u64) -> Vec<Decision> {
    let decision = |slot: Slot| Decision::Slots {
        slots: SlotSet::from_iter([slot]),
        expected: Epoch(from),
        record: SlotRecord {
            epoch: Epoch(from + 1),
            began: Epoch(slot.index() as u64),
            ..SlotRecord::default()
        },
    };
    Slot::all().take(count).map(decision).collect()
}

/// Returns a decision with about the largest users and functions. Their texts differ by `round`.
pub(crate) fn largest_settings(round: u64) -> Decision {
    let text = |bytes| (round % 10).to_string().repeat(bytes);
    let values = [
        (FUNCTIONS.into(), text(FUNCTIONS_BYTES_MAX)),
        (ACL.into(), text(SETTINGS_BYTES_MAX - (17 << 10))),
    ];
    let mut settings = Settings::default();
    settings.set(values.into(), round + 1).unwrap();
    Decision::Settings(settings)
}

/// Returns a group that raises the epoch of slot 0 from `from`, and takes several requests to write.
pub(crate) fn large_group(from: u64) -> Vec<Decision> {
    [raise(1, from), vec![largest_settings(from)]].concat()
}
