//! Keys that are set at the beginning and never changed: every scan has to find each of them exactly once.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use annulet_net::sim::{self, Random};
use annulet_ring::Slot;

use super::{RecordingClient, think};
use crate::check::ExcusedLosses;
use crate::history::Outcome;
use crate::raw_client::{RawClient, RawReply};
use crate::world::{KeyListing, SimCluster, node_host, node_name};

/// Prefix of the keys; the rest is their number, which is also their value.
pub(crate) const STABLE_PREFIX: &str = "stay:";
/// Number of keys.
pub(crate) const STABLE_KEYS: u64 = 64;
/// Pause before a failed call is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Returns the name of a key.
pub(crate) fn stable_key(number: u64) -> String {
    format!("{STABLE_PREFIX}{number}")
}

/// Sets the keys, then scans: mostly through client ports, and sometimes the keys of one cluster port.
pub(crate) async fn scan_stable_keys(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    world.boot_client(host);
    let mut random = Random::new(world.seed, u64::from(host));
    if let Ok(mut caller) = RecordingClient::connect(&world, &mut random).await {
        for number in 0..STABLE_KEYS {
            let key = stable_key(number);
            match caller.ask("SET", &key, &[&number.to_string()]).await {
                Some(Outcome::Done(_)) => {
                    world.stable_since.borrow_mut().insert(key, sim::elapsed());
                }
                Some(_) => {}
                None => break,
            }
        }
    }
    while !world.stop.get() {
        scan_keyspace(&world, &mut random).await;
        list(&world, &mut random).await;
        think(&mut random, 100).await;
    }
    Ok(())
}

/// I21: scans the whole keyspace once.
async fn scan_keyspace(world: &SimCluster, random: &mut Random) {
    let began = sim::elapsed();
    let count = (1 + random.below(40)).to_string();
    let everything = random.percent(30);
    let mut seen: BTreeMap<String, u32> = BTreeMap::new();
    let mut cursor = "0".to_owned();
    loop {
        // A cursor is valid on every client port.
        let node = node_name(world.choose_entry_node(random));
        let Ok(mut wire) = RawClient::connect(&format!("{node}:7001")).await else {
            if world.stop.get() {
                return;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        loop {
            if world.stop.get() {
                return;
            }
            let pattern = format!("{STABLE_PREFIX}*");
            let mut call = vec!["SCAN", &cursor, "COUNT", &count];
            if !everything {
                call.extend(["MATCH", &pattern]);
            }
            match wire.call(&call).await {
                Ok(RawReply::Array(page)) => {
                    let Some((next, keys)) = page_of(page) else {
                        return world.report_violation("I21: malformed SCAN reply".to_owned());
                    };
                    for key in keys {
                        *seen.entry(key).or_default() += 1;
                    }
                    cursor = next;
                }
                // The call can be repeated.
                Ok(RawReply::Error(reason)) => {
                    tracing::debug!(%reason, "a scan waits");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                Ok(other) => return world.report_violation(format!("I21: SCAN answers {other:?}")),
                Err(_) => break,
            }
            if cursor == "0" {
                return check(world, began, &seen);
            }
            think(random, 5).await;
        }
    }
}

fn page_of(page: Vec<RawReply>) -> Option<(String, Vec<String>)> {
    let [RawReply::Bulk(cursor), RawReply::Array(keys)] = <[RawReply; 2]>::try_from(page).ok()?
    else {
        return None;
    };
    Some((String::from_utf8(cursor).ok()?, texts(keys)?))
}

fn texts(answers: Vec<RawReply>) -> Option<Vec<String>> {
    let text = |answer| match answer {
        RawReply::Bulk(bytes) => String::from_utf8(bytes).ok(),
        _ => None,
    };
    answers.into_iter().map(text).collect()
}

fn check(world: &SimCluster, began: Duration, seen: &BTreeMap<String, u32>) {
    for (key, since) in world.stable_since.borrow().iter().filter(|(_, since)| **since < began) {
        let times = seen.get(key).copied().unwrap_or(0);
        let slot = Slot::of_key(key.as_bytes());
        if times != 1 && !ExcusedLosses::new(world).covers(slot) {
            world.report_violation(format!(
                "I21: a scan from {began:?} to {:?} shows {key} of slot {slot} {times} times, which is there since {since:?}",
                sim::elapsed()
            ));
        }
    }
}

/// I23: records the keys that the cluster port of one node lists, for the checks at the end.
async fn list(world: &SimCluster, random: &mut Random) {
    let index = world.choose_entry_node(random);
    let Ok(mut wire) = RawClient::connect(&format!("{}:7101", node_name(index))).await else {
        return;
    };
    for _ in 0..8 {
        let invoked = sim::elapsed();
        let Ok(RawReply::Array(keys)) = wire.call(&["KEYS", "*"]).await else { return };
        if let Some(keys) = texts(keys) {
            let host = node_host(index);
            let ended = sim::elapsed();
            world.listings.borrow_mut().push(KeyListing { host, invoked, ended, keys });
        }
        think(random, 10).await;
    }
}
