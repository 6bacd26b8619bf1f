//! Keys that may be evicted. Large ones keep the nodes full, and small ones are checked.

use std::rc::Rc;
use std::time::Duration;

use annulet_net::sim::Random;

use super::{RecordingClient, think};
use crate::raw_client::RawClient;
use crate::world::{SimCluster, node_name};

/// Prefix of the keys that are checked.
pub(crate) const CACHED_PREFIX: &str = "cached:";
/// Number of keys that are checked.
const KEYS: u64 = 150;
/// The time to live of all keys in seconds. No clock is wrong by that much, so the keys are only evicted.
const TIME_TO_LIVE: &str = "1000000";
/// Bytes of a large value, and the number of them in a pipeline.
const LARGE_BYTES: usize = 10_000;
const PIPELINE_REQUESTS: u64 = 8;
/// The number of large values that are written without a pause, which is more than the first nodes hold.
const FIRST_VALUES: u64 = 900;
/// The pause between two later pipelines, and before a new connection.
const PAUSE: Duration = Duration::from_millis(100);

/// Fills the nodes with large values, and then keeps writing more of them.
pub(crate) async fn keep_full(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    world.boot_client(host);
    let mut random = Random::new(world.seed, u64::from(host));
    let value = "x".repeat(LARGE_BYTES);
    let mut count = 0;
    while !world.stop.get() {
        let node = node_name(world.choose_entry_node(&mut random));
        if let Ok(mut wire) = RawClient::connect(&format!("{node}:7001")).await {
            'connection: while !world.stop.get() {
                let set = |number| {
                    let key = format!("large:{number}");
                    ["SET", &key, &value, "EX", TIME_TO_LIVE].map(str::to_owned).to_vec()
                };
                let requests: Vec<_> = (count..count + PIPELINE_REQUESTS).map(set).collect();
                count += PIPELINE_REQUESTS;
                let is_sent = wire.send(&requests).await.is_ok();
                for _ in &requests {
                    if !is_sent || wire.receive().await.is_err() {
                        break 'connection;
                    }
                }
                if count > FIRST_VALUES {
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// Sets small keys to unique values, and reads them.
pub(crate) async fn use_cache(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    world.boot_client(host);
    let mut random = Random::new(world.seed, u64::from(host));
    let mut count = 0;
    while !world.stop.get() {
        if let Ok(mut client) = RecordingClient::connect(&world, &mut random).await {
            for _ in 0..10 + random.below(60) {
                count += 1;
                let key = format!("{CACHED_PREFIX}{}", random.below(KEYS));
                let word = format!("{host}.{count};");
                let outcome = match random.percent(30) {
                    true => client.ask("SET", &key, &[&word, "EX", TIME_TO_LIVE]).await,
                    false => client.ask("GET", &key, &[]).await,
                };
                if outcome.is_none() || world.stop.get() {
                    break;
                }
                think(&mut random, 4).await;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}
