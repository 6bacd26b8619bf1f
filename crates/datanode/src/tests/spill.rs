//! Which commands wait while the spiller is behind.

use super::offload::with_sets_and;
use super::*;

/// Returns a node with two large sets whose memory is 99 % full, and whose spiller makes no progress.
async fn with_stalled_spiller() -> Member {
    let member = with_sets_and(Config {
        spill_dir: Some("unused".into()),
        spill_max: 1 << 30,
        ..Config::default()
    })
    .await;
    let node = &member.node;
    node.memory.set_max(node.keyspace().used_bytes() / 99 * 100, &node.clients);
    member
}

#[tokio::test]
async fn a_large_write_waits_for_the_spiller_while_small_ones_run() {
    let member = with_stalled_spiller().await;
    let (mut large, mut small) = (Wire::to(&member.client).await, Wire::to(&member.client).await);
    large.send(&request(&["SET", "large", &"v".repeat(1000)])).await;
    member.waits(1).await;
    small.send(&[request(&["SET", "small", "v"]), request(&["EXISTS", "large"])].concat()).await;
    small.receives(b"+OK\r\n:0\r\n").await;
    member.node.memory.set_max(0, &member.node.clients);
    member.node.changed();
    large.receives(b"+OK\r\n").await;
}

#[tokio::test]
async fn a_slow_read_of_values_in_memory_does_not_wait_for_the_spiller() {
    let member = with_stalled_spiller().await;
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["SORT_RO", "{b}one", "BY", "{b}*", "LIMIT", "0", "1"])).await;
    assert_eq!(client.line().await, "*1\r\n");
}
