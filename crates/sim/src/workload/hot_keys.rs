//! Registers that are read often and written seldom, so that near caches keep them.

use std::rc::Rc;

use annulet_net::sim::Random;

use super::{REGISTER_PREFIX, RecordingClient, think};
use crate::world::SimCluster;

const HOT_KEYS: u64 = 3;
/// The number of clients of each key. A client has one key, so that it never waits for the owner of another key.
const CLIENTS_PER_KEY: u64 = 4;
const WRITE_PERCENT: u64 = 2;

/// Runs the clients until the run stops them.
pub(crate) async fn use_hot_keys(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    world.boot_client(host);
    let spawn = |number| tokio::task::spawn_local(client(Rc::clone(&world), host, number));
    for client in (0..HOT_KEYS * CLIENTS_PER_KEY).map(spawn).collect::<Vec<_>>() {
        client.await?;
    }
    Ok(())
}

async fn client(world: Rc<SimCluster>, host: u32, number: u64) {
    let mut random = Random::new(world.seed, number << 32 | u64::from(host));
    let key = format!("{REGISTER_PREFIX}hot:{}:{}", world.seed, number % HOT_KEYS);
    let mut writes = 0;
    while !world.stop.get() {
        think(&mut random, 100).await;
        let nodes = world.started_nodes();
        let node = &nodes[random.below(nodes.len() as u64) as usize];
        let Ok(mut client) = RecordingClient::connect_to(&world, node).await else { continue };
        for _ in 0..50 + random.below(200) {
            let outcome = if random.percent(WRITE_PERCENT) {
                writes += 1;
                client.ask("SET", &key, &[&format!("{host}.{number}.{writes};")]).await
            } else {
                client.ask("GET", &key, &[]).await
            };
            if outcome.is_none() || world.stop.get() {
                break;
            }
            think(&mut random, 20).await;
        }
    }
}
