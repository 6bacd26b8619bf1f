//! Tests a NameNode whose store takes seconds for a write.

#![allow(clippy::unwrap_used)]

mod support;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use annulet_cluster::coordinator::{Decision, DurableState};
use annulet_namenode::{Config, MemoryStore, MetaStore, NameNode, StoreError};

use support::{Client, FakeNode, eventually, patient_config, settled};

const ANY: &str = "127.0.0.1:0";

/// A store that counts the writes of members. The first one is slow, and counts when ticks have queued up behind it.
struct SlowDisk {
    store: MemoryStore,
    writes: Arc<AtomicUsize>,
}

impl MetaStore for SlowDisk {
    fn load(&mut self) -> Result<Option<DurableState>, StoreError> {
        self.store.load()
    }

    fn apply(&mut self, decisions: &[Decision]) -> Result<(), StoreError> {
        if decisions.iter().any(|it| matches!(it, Decision::MemberPut(_))) {
            let is_first = self.writes.load(Ordering::SeqCst) == 0;
            let half = Duration::from_secs(if is_first { 2 } else { 0 });
            std::thread::sleep(half);
            self.writes.fetch_add(1, Ordering::SeqCst);
            std::thread::sleep(half);
        }
        self.store.apply(decisions)
    }
}

/// Returns a NameNode that is in the middle of storing its first node, that node, and the number of writes.
async fn in_slow_write(bootstrap_ms: u64) -> (NameNode, FakeNode, Arc<AtomicUsize>) {
    let writes = Arc::new(AtomicUsize::new(0));
    let store = SlowDisk { store: MemoryStore::default(), writes: Arc::clone(&writes) };
    let config = Config { bootstrap_ms, ..patient_config() };
    let name_node = NameNode::start(config, Box::new(store)).await.unwrap();
    let first = start_node(&name_node, "a").await;
    eventually("the write has begun", async || writes.load(Ordering::SeqCst) == 1).await;
    (name_node, first, writes)
}

async fn start_node(name_node: &NameNode, id: &str) -> FakeNode {
    FakeNode::start(&name_node.local_address().to_string(), id, ANY).await
}

async fn welcomed(node: &FakeNode) {
    eventually("it is welcomed", async || node.seen.lock().unwrap().welcomes > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_register_during_a_slow_write_take_part_in_the_bootstrap() {
    let (name_node, first, _) = in_slow_write(3000).await;
    let _others = [start_node(&name_node, "b").await, start_node(&name_node, "c").await];
    welcomed(&first).await;
    settled(&mut Client::admin(&name_node.local_address().to_string()).await, 3).await;
    assert_eq!(first.seen.lock().unwrap().migrations, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_follows_a_slow_write_shares_the_next_one_with_those_that_waited() {
    let (name_node, first, writes) = in_slow_write(60_000).await;
    let waiting = start_node(&name_node, "b").await;
    welcomed(&first).await;
    let following = start_node(&name_node, "c").await;
    welcomed(&waiting).await;
    welcomed(&following).await;
    assert_eq!(writes.load(Ordering::SeqCst), 2);
}
