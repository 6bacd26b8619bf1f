//! Entries that are never changed. They make copies take longer, and every scan has to find all of them.

use std::rc::Rc;
use std::time::Duration;

use annulet_net::sim::Random;
use annulet_ring::SLOT_COUNT;

use crate::raw_client::RawClient;
use crate::world::{SimCluster, node_name};

/// Bytes of one value.
const VALUE_BYTES: u64 = 10_000;
/// Number of requests in a pipeline.
const PIPELINE_REQUESTS_MAX: usize = 20;

/// Writes `slot_bytes` for each slot, spread over all slots.
pub(crate) async fn fill(world: Rc<SimCluster>, host: u32, slot_bytes: u64) -> turmoil::Result {
    world.boot_client(host);
    let mut random = Random::new(world.seed, u64::from(host));
    let count = slot_bytes * SLOT_COUNT as u64 / VALUE_BYTES;
    let node = node_name(world.choose_entry_node(&mut random));
    let Ok(mut wire) = RawClient::connect(&format!("{node}:7001")).await else { return Ok(()) };
    let value = "x".repeat(VALUE_BYTES as usize);
    let keys: Vec<u64> = (0..count).collect();
    for keys in keys.chunks(PIPELINE_REQUESTS_MAX) {
        let request = |key: &u64| vec!["SET".to_owned(), format!("filler:{key}"), value.clone()];
        let requests: Vec<_> = keys.iter().map(request).collect();
        // Missing entries do not matter: no checker expects them.
        if world.stop.get() || wire.send(&requests).await.is_err() {
            break;
        }
        for _ in keys {
            if wire.receive().await.is_err() {
                return Ok(());
            }
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}
