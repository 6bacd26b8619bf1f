//! Clients whose writes can all be found again, so that every loss is noticed.

mod admin;
mod append;
mod cache;
mod counter;
mod expire;
mod fill;
mod hot_keys;
mod objects;
mod recording_client;
mod snapshots;
mod stable_keys;

use std::rc::Rc;

use annulet_client::{Client, Error, Options, Value};
use annulet_net::sim::Random;

use crate::history::{Outcome, Reply};
use crate::world::SimCluster;

pub(crate) use admin::{drain, forget_failed_nodes, set_replicas, switch_modes};
pub(crate) use append::{by_library, by_pipeline};
pub(crate) use cache::{CACHED_PREFIX, keep_full, use_cache};
pub(crate) use counter::{COUNTERS, REGISTER_PREFIX, by_raw_client, counter_key};
pub(crate) use expire::{EXPIRING_PREFIX, expire, millis_of};
pub(crate) use fill::fill;
pub(crate) use hot_keys::use_hot_keys;
pub(crate) use objects::{read_objects, use_objects, use_switched_objects};
use recording_client::RecordingClient;
pub(crate) use snapshots::request_snapshots;
pub(crate) use stable_keys::{STABLE_PREFIX, scan_stable_keys};

/// Number of keys to which words are appended; with few slots they cover all of them.
pub(crate) const APPEND_KEYS: u64 = 48;

/// Returns a key to which words are appended.
pub(crate) fn append_key(number: u64) -> String {
    format!("append:{number}")
}

/// Whether words are elements of a list in this key. In the others they are parts of a string.
pub(crate) fn is_list(key: &str) -> bool {
    key.starts_with("append:") && key.ends_with(['1', '3', '5', '7', '9'])
}

/// Returns the command that appends words to a key.
fn appending(key: &str) -> &'static str {
    if is_list(key) { "RPUSH" } else { "APPEND" }
}

/// Converts the library's result to the outcome of the request.
fn outcome(result: Result<Value, Error>) -> Outcome {
    match result {
        Ok(Value::Null) => Outcome::Done(Reply::Null),
        Ok(value) => match (value.as_integer(), value.as_bytes()) {
            (Some(number), _) => Outcome::Done(Reply::Integer(number)),
            (None, Some(bytes)) => Outcome::Done(Reply::Bytes(bytes.to_vec())),
            (None, None) => Outcome::Unknown(format!("{value:?}")),
        },
        Err(error) if error.may_have_run() => Outcome::Unknown(error.to_string()),
        Err(error) => Outcome::Refused(error.to_string()),
    }
}

/// Connects a client of the library, however long it takes.
async fn library(world: &Rc<SimCluster>, address: &str) -> Option<Client> {
    while !world.stop.get() {
        let options = Options::new().cluster_secret(crate::world::secret());
        match options.timeout(std::time::Duration::from_secs(6)).connect([address]).await {
            Ok(client) => return Some(client),
            Err(error) => tracing::debug!(%error, "no cluster found"),
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    None
}

/// Waits a moment between two requests.
async fn think(random: &mut Random, millis_max: u64) {
    let micros = random.below(millis_max * 1000 + 1);
    tokio::time::sleep(std::time::Duration::from_micros(micros)).await;
}
