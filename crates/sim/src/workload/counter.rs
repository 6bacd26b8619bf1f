//! INCR on a few keys, and unique SETs and GETs on others: numbers must be unique, and registers linearizable.

use std::rc::Rc;
use std::time::Duration;

use annulet_net::sim::Random;

use super::{RecordingClient, think};
use crate::history::Outcome;
use crate::world::SimCluster;

/// Number of counters.
pub(crate) const COUNTERS: u64 = 24;
/// Number of registers. They are few, so that several clients use each.
const REGISTERS: u64 = 24;
/// Prefix of the keys of registers.
pub(crate) const REGISTER_PREFIX: &str = "register:";
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Returns the name of a counter.
pub(crate) fn counter_key(number: u64) -> String {
    format!("count:{number}")
}

/// Sends requests without pipelining, alternating between the client ports of two nodes.
pub(crate) async fn by_raw_client(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    world.boot_client(host);
    let mut client = Client { random: Random::new(world.seed, u64::from(host)), host, count: 0 };
    while !world.stop.get() {
        let one = RecordingClient::connect(&world, &mut client.random).await;
        let other = RecordingClient::connect(&world, &mut client.random).await;
        if let (Ok(mut one), Ok(mut other)) = (one, other)
            && let Ok(mut twin) = other.connect_again().await
        {
            for _ in 0..10 + client.random.below(60) {
                if world.stop.get() || client.round(&mut one, &mut other, &mut twin).await.is_none()
                {
                    break;
                }
                think(&mut client.random, 8).await;
            }
        }
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
    Ok(())
}

struct Client {
    random: Random,
    host: u32,
    count: u64,
}

impl Client {
    /// Increments a counter, or sets a value and reads it at once through another node, which must return it or a later
    /// one. `twin` reads through the same node as `other`, so that both reads may be coalesced. `None`: a connection is unusable.
    async fn round(
        &mut self,
        one: &mut RecordingClient<'_>,
        other: &mut RecordingClient<'_>,
        twin: &mut RecordingClient<'_>,
    ) -> Option<Outcome> {
        let register = format!("{REGISTER_PREFIX}{}", self.random.below(REGISTERS));
        let counter = counter_key(self.random.below(COUNTERS));
        match self.random.below(4) {
            0 => one.ask("INCR", &counter, &[]).await,
            1 => other.ask("GET", &register, &[]).await,
            _ => {
                self.count += 1;
                one.ask("SET", &register, &[&format!("{}.{};", self.host, self.count)]).await?;
                let (first, second) =
                    tokio::join!(other.ask("GET", &register, &[]), twin.ask("GET", &register, &[]));
                first.and(second)
            }
        }
    }
}
