//! Tests of the store in the Kubernetes API, which may be a [real one](crate::kubernetes::testing).

use annulet_cluster::coordinator::{
    Absence, DEPARTED_NODES_MAX, Decision, DepartedNode, DurableState, MEMBERS_MAX, SlotRecord,
};
use annulet_cluster::message::AttemptId;
use annulet_cluster::policy::REPLICAS_MAX;
use annulet_ring::{Epoch, Generation, SLOT_COUNT, Slot, SlotSet};

use super::*;
use crate::MetaStore;
use crate::kubernetes::testing::TestApi;
use crate::store::contract::faults::Faults;
use crate::store::contract::samples::{groups, large_group, largest_settings, member, node, raise};
use crate::store::contract::{self, SharedStoreFixture, StoreFixture, started, take_over};
use crate::store::{LogOptions, LogStore};

#[derive(Clone)]
struct Secrets {
    api: Arc<TestApi>,
    objects: StoreObjects,
}

impl Default for Secrets {
    fn default() -> Self {
        let api = TestApi::new();
        let objects = StoreObjects { api: Arc::clone(&api) as _, name: TestApi::new_store_name() };
        Self { api, objects }
    }
}

impl StoreFixture for Secrets {
    fn open(&self) -> Box<dyn MetaStore> {
        self.open_with(LogOptions::default())
    }

    fn delete(&self) {
        let written =
            std::collections::BTreeSet::from_iter(self.api.writes.lock().unwrap().clone());
        written.iter().chain([&self.objects.lease()]).for_each(|it| self.api.delete(it));
    }
}

impl SharedStoreFixture for Secrets {
    fn open_with(&self, options: LogOptions) -> Box<dyn MetaStore> {
        let writer = format!("leader_{:x}", annulet_net::random::u64());
        self.api.edit(&self.objects.lease(), &json!({ "spec": { "holderIdentity": writer } }));
        Box::new(LogStore::new(KubernetesLog::new(self.objects.clone(), writer), options))
    }

    fn faults(&self) -> &Faults {
        &self.api.faults
    }
}

contract::store_tests!(Secrets);
contract::shared_store_tests!(Secrets);

#[test]
fn a_small_group_is_one_write_and_checkpoints_keep_the_head_small() {
    let (secrets, mut store) = started::<Secrets>();
    secrets.api.writes.lock().unwrap().clear();
    let further = Vec::from_iter((0..60).map(|round| raise(10, round)));
    further.iter().for_each(|group| store.apply(group).unwrap());
    let (head, parts): (Vec<_>, Vec<_>) =
        secrets.api.writes.lock().unwrap().drain(..).partition(|it| *it == secrets.objects.head());
    assert_eq!(head.len(), further.len());
    assert!((2..10).contains(&parts.len()), "{parts:?}");
    assert!(secrets.objects.read_head().unwrap().unwrap().0.groups_bytes <= GROUPS_BYTES_MAX);
    take_over(&secrets, &further);
}

#[test]
fn a_label_that_a_tool_adds_does_not_depose_the_leader() {
    let (secrets, mut store) = started::<Secrets>();
    let further = [raise(1, 0), large_group(1)];
    for (number, group) in further.iter().enumerate() {
        let patch = json!({ "metadata": { "labels": { "backup": number.to_string() } } });
        secrets.api.edit(&secrets.objects.head(), &patch);
        store.apply(group).unwrap();
    }
    take_over(&secrets, &further);
}

#[test]
fn a_store_that_has_lost_one_secret_counts_as_empty() {
    for loses_head in [true, false] {
        let (secrets, mut store) = started::<Secrets>();
        store.apply(&large_group(0)).unwrap();
        let objects = &secrets.objects;
        secrets.api.delete(&if loses_head { objects.head() } else { objects.part(Bank::B, 1) });
        let mut store = secrets.open_with(LogOptions { import: None, had_state: true });
        assert!(store.load().unwrap().is_none() && store.was_emptied());
        store.apply(&groups()[0]).unwrap();
        take_over(&secrets, &[]);
    }
}

#[test]
fn a_damaged_head_and_another_format_are_reported() {
    let annotation = |text| json!({ "metadata": { "annotations": { HEAD_ANNOTATION: text } } });
    for (patch, expected) in [
        (json!({ "data": { LOG_KEY: "" } }), "does not match its annotation"),
        (annotation("other"), "delete secrets,leases -l annulet/store=test-"),
        (annotation(r#"{"format":99}"#), "has format 99"),
    ] {
        let (secrets, mut store) = started::<Secrets>();
        store.apply(&raise(1, 0)).unwrap();
        secrets.api.edit(&secrets.objects.head(), &patch);
        let error = secrets.open().load().map(drop).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn users_and_functions_are_only_in_the_data_of_secrets() {
    let (secrets, mut store) = started::<Secrets>();
    store.apply(&[largest_settings(7)]).unwrap();
    for object in secrets.api.writes.lock().unwrap().iter() {
        assert_eq!(object.kind, ObjectKind::Secret);
        let metadata = secrets.api.get(object, ObjectDetail::Metadata).unwrap().unwrap().json;
        assert!(metadata.to_string().len() < 2000, "{metadata}");
    }
}

/// Returns a state at every limit, in which no two slots have the same record. Its ids are as long as the name of a pod may be.
fn largest_state() -> DurableState {
    let id = |number: usize| format!("{:063}", number % MEMBERS_MAX);
    let mut state = DurableState::default();
    state.apply(&largest_settings(0)).unwrap();
    let epoch = Epoch(u64::MAX);
    for slot in Slot::all() {
        let holder = |offset| node(&id(slot.index() + offset));
        state.ring.insert_token(slot, holder(0).id);
        state.slots[slot] = SlotRecord {
            epoch,
            owner: Some(holder(0)),
            attempt: Some(AttemptId {
                generation: Generation(u64::MAX),
                number: slot.index() as u64,
            }),
            began: epoch,
            replicas: (1..=REPLICAS_MAX).map(holder).collect(),
            failover: epoch,
            waiting_since: Some(epoch),
        };
    }
    for number in 0..MEMBERS_MAX {
        let slots = |step| SlotSet::from_iter(Slot::all().skip(number % step).step_by(step));
        let owned = slots(MEMBERS_MAX);
        let held = slots(MEMBERS_MAX / (REPLICAS_MAX + 1));
        state.absences.insert(node(&id(number)).id, Absence { owned, held, is_restart: true });
        state.apply(&Decision::MemberPut(member(&id(number)))).unwrap();
    }
    let departed = |number| DepartedNode {
        node: node(&id(number)),
        dead: true,
        is_persistent: true,
        is_restarting: true,
    };
    state.departed = (0..DEPARTED_NODES_MAX).map(departed).collect();
    state
}

#[test]
#[ignore = "takes several seconds: scripts/checks/kubernetes store"]
fn the_largest_state_fits() {
    let secrets = Secrets::default();
    let state = largest_state();
    let options = LogOptions { import: Some(Arc::new(state.clone())), had_state: false };
    let mut store = secrets.open_with(options);
    store.load().unwrap();
    store.apply(&[]).unwrap();
    println!("{SLOT_COUNT} different slots: {} bytes", json(&state.to_decisions()).len());
    assert!(secrets.open().load().unwrap() == Some(state));
}

#[test]
fn the_role_of_the_chart_names_all_parts() {
    let role = include_str!("../../../../../config/helm/annulet/templates/rbac.yaml");
    assert!(role.contains(&format!("until {PARTS_MAX} ")));
}

#[test]
fn the_head_of_format_8_is_read_and_written_as_it_was_recorded() {
    let recorded = concat!(
        r#"{"format":8,"writer":"w","commits":1,"state":{"cluster_id":"c","generation":2,"version":3},"#,
        r#""checkpoint":{"id":"i","bank":"a","parts":4},"groups_bytes":5}"#
    );
    let head: SecretHead = serde_json::from_str(recorded).expect("a head");
    assert_eq!(serde_json::to_string(&head).expect("JSON"), recorded);
}
