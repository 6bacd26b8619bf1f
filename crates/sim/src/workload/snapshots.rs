//! Makes some slots too large for one chunk of a snapshot, and requests snapshots.

use std::rc::Rc;
use std::time::Duration;

use annulet_net::sim::Random;

use super::{APPEND_KEYS, append_key, think};
use crate::plan::PersistencePlan;
use crate::raw_client::RawClient;
use crate::world::SimCluster;

/// Number and bytes of the values in a large slot: three chunks of a snapshot.
const LARGE_SLOT_VALUES: u64 = 30;
const VALUE_BYTES: usize = 10_000;
/// Timeout for sending a request: a long one fills its connection, which a host that has crashed never empties.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// Fills the slots of some keys to which other clients append, and then sends BGSAVE until the run stops.
pub(crate) async fn request_snapshots(
    world: Rc<SimCluster>,
    host: u32,
    plan: PersistencePlan,
) -> turmoil::Result {
    world.boot_client(host);
    let mut random = Random::new(world.seed, u64::from(host));
    for _ in 0..plan.large_slots {
        let tag = append_key(random.below(APPEND_KEYS));
        let mut request = vec!["MSET".to_owned()];
        for number in 0..LARGE_SLOT_VALUES {
            request.extend([format!("filler:{{{tag}}}:{number}"), "x".repeat(VALUE_BYTES)]);
        }
        send(&world, &mut random, request).await;
    }
    while let Some(pause_ms_max) = plan.save_pause_ms_max.filter(|_| !world.stop.get()) {
        send(&world, &mut random, vec!["BGSAVE".to_owned()]).await;
        think(&mut random, pause_ms_max).await;
    }
    Ok(())
}

/// Sends a request to any node, and waits for the reply. No checker depends on its outcome.
async fn send(world: &SimCluster, random: &mut Random, request: Vec<String>) {
    let nodes = world.started_nodes();
    let node = &nodes[random.below(nodes.len() as u64) as usize];
    if !world.stop.get()
        && let Ok(mut wire) = RawClient::connect(&format!("{node}:7001")).await
        && let Ok(Ok(())) = tokio::time::timeout(SEND_TIMEOUT, wire.send(&[request])).await
    {
        let answer = wire.receive().await;
        tracing::debug!(node, ?answer, "a request for snapshots");
    }
}
