//! Tests of NameNodes in this process that share a Kubernetes API, which may be a [real one](crate::kubernetes::testing).

use std::sync::atomic::Ordering;

use annulet_net::secret::Secret;

use super::*;
use crate::NameNode;
use crate::kubernetes::ObjectRef;
use crate::kubernetes::testing::TestApi;

/// A test that waits for something for this long is taken to hang.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);
const SECRET: &str = "the secret of this cluster";

struct Member {
    namenode: NameNode,
    api: Arc<TestApi>,
}

impl Member {
    /// Returns the cluster and the generation; `None` on a stand-by.
    fn leads(&self) -> Option<(String, u64)> {
        let publisher = self.namenode.observer().0.upgrade()?.leader()?.publisher;
        Some((publisher.cluster_id(), publisher.summary().generation.0))
    }

    fn knows_leader(&self, leader: &Self) -> bool {
        self.namenode.observer().namenodes().first()
            == Some(&leader.namenode.local_address().to_string())
    }
}

struct Store {
    api: Arc<TestApi>,
    objects: StoreObjects,
}

impl Store {
    fn new() -> Self {
        let api = TestApi::new();
        Self {
            objects: StoreObjects { api: Arc::clone(&api) as _, name: TestApi::new_store_name() },
            api,
        }
    }

    fn start(&self, lease_s: u64, secret: &str) -> Member {
        let config = Config {
            listen: "127.0.0.1:0".to_owned(),
            data_dir: "/nonexistent".into(),
            kubernetes_lease_s: lease_s,
            secret: Some(Secret::new(secret).unwrap()),
            ..Config::default()
        };
        let api = self.api.another();
        let namenode =
            NameNode::start_on_kubernetes(&config, Arc::clone(&api) as _, &self.objects.name);
        Member { namenode: namenode.unwrap(), api }
    }

    /// Starts a leader and a stand-by.
    async fn start_pair(&self, lease_s: u64) -> (Member, Member) {
        let leader = self.start(lease_s, SECRET);
        until("the first leads", || leader.leads().is_some()).await;
        let standby = self.start(lease_s, SECRET);
        until("the second knows its leader", || standby.knows_leader(&leader)).await;
        (leader, standby)
    }
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(HANG_TIMEOUT, wait)
        .await
        .unwrap_or_else(|_| panic!("timed out until {what}"));
}

#[tokio::test]
async fn a_standby_takes_over_from_a_leader_that_is_cut_off_and_that_leader_steps_down() {
    let (first, second) = Store::new().start_pair(4).await;
    let (cluster, generation) = first.leads().unwrap();
    first.api.is_cut_off.store(true, Ordering::Relaxed);
    until("the second leads", || second.leads().is_some()).await;
    assert_eq!(second.leads(), Some((cluster, generation + 1)));
    until("the first steps down", || first.leads().is_none()).await;
    first.api.is_cut_off.store(false, Ordering::Relaxed);
    until("the first is a stand-by", || first.knows_leader(&second)).await;
}

#[tokio::test]
async fn the_leader_lists_a_standby_for_as_long_as_that_could_take_over() {
    let (leader, standby) = Store::new().start_pair(4).await;
    let addresses = [&leader, &standby].map(|it| it.namenode.local_address().to_string());
    let listed = || leader.namenode.observer().namenodes();
    until("both are listed", || listed() == addresses).await;
    standby.api.is_cut_off.store(true, Ordering::Relaxed);
    until("only the leader is listed", || listed() == addresses[..1]).await;
}

#[tokio::test]
async fn a_leader_that_stops_frees_the_lease() {
    let (first, second) = Store::new().start_pair(600).await;
    first.namenode.stop().await.unwrap();
    until("the second leads", || second.leads().is_some()).await;
}

#[tokio::test]
async fn idle_namenodes_write_only_the_renewals_of_the_leader() {
    let store = Store::new();
    let (leader, standby) = store.start_pair(4).await;
    leader.api.writes.lock().unwrap().clear();
    until("the leader has outlasted its first lease", || {
        leader.api.writes.lock().unwrap().len() >= 5
    })
    .await;
    assert!(leader.api.writes.lock().unwrap().iter().all(|it| *it == store.objects.lease()));
    assert_eq!(*standby.api.writes.lock().unwrap(), []);
}

#[tokio::test]
async fn a_namenode_with_another_secret_ends_until_the_fingerprint_is_deleted() {
    let store = Store::new();
    let first = store.start(4, SECRET);
    until("the first leads", || first.leads().is_some()).await;
    let (cluster, _) = first.leads().unwrap();
    first.namenode.stop().await.unwrap();
    let error = store.start(4, "the secret of another cluster").namenode.ended().await.unwrap_err();
    let command = format!("delete secret {}-fingerprint", store.objects.name);
    assert!(error.to_string().contains(&command), "{error}");
    store.api.delete(&store.objects.fingerprint());
    let second = store.start(4, "the secret of another cluster");
    until("the second leads", || second.leads().is_some()).await;
    assert_eq!(second.leads(), Some((cluster, 2)));
}

#[tokio::test]
async fn an_idle_leader_notices_that_its_lease_or_its_store_was_deleted() {
    let store = Store::new();
    let member = store.start(4, SECRET);
    until("it leads", || member.leads().is_some()).await;
    let (cluster, _) = member.leads().unwrap();
    store.api.delete(&store.objects.lease());
    until("it leads again", || member.leads().is_some_and(|it| it.0 == cluster && it.1 > 1)).await;
    let head = store.objects.head();
    let first_part = ObjectRef { name: format!("{}-a0", head.name), ..head.clone() };
    for secret in [first_part, head] {
        let (cluster, _) = member.leads().unwrap();
        let writes = &member.api.writes;
        writes.lock().unwrap().clear();
        until("it has seen its name in the head", || writes.lock().unwrap().len() >= 2).await;
        store.api.delete(&secret);
        until("it leads on an empty store", || member.leads().is_some_and(|it| it.0 != cluster))
            .await;
    }
}
