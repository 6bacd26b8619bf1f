//! The requests of an administrator.

use std::rc::Rc;
use std::time::Duration;

use annulet_net::sim::{self, Random};

use super::think;
use crate::object::{Command, Completion, Object, SWITCHED_DATABASE};
use crate::raw_client::{RawClient, RawReply};
use crate::world::{SimCluster, node_name};

/// Pause before a request that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The longest pause between two switches, in milliseconds.
const SWITCH_PAUSE_MS_MAX: u64 = 300;
const FLUSH_PERCENT: u64 = 20;
/// A run changes the group of the sharded database, and not its mode, in one of these percentages of its switches.
const GROUP_PERCENTS: [u64; 3] = [0, 70, 95];
/// Patterns for all, some or none of the keys of each switched object. Some overlap.
const PATTERNS: [&str; 9] = [
    "Spread:0:0",
    "Spread:0:1",
    "Spread:*",
    "SpreadQueue:0:0",
    "SpreadQueue:*",
    "Spread*",
    "Queue:0",
    "Register:*",
    "Lock:0",
];
/// The error codes that promise that a switch has changed nothing.
const SWITCH_REFUSALS: [&str; 2] = ["ABORTED", "TRYAGAIN"];

/// Asks the NameNode to drain a node, until it has answered.
pub(crate) async fn drain(world: Rc<SimCluster>, host: u32, index: usize) -> turmoil::Result {
    world.boot_client(host);
    let id = format!("{}:7001", node_name(index));
    while !world.stop.get() {
        if let Ok(mut wire) = RawClient::connect(&world.leader().address()).await {
            let answer = wire.call(&["DRAIN", &id]).await;
            tracing::info!(%id, ?answer, "drain");
            if matches!(answer, Ok(RawReply::Simple(_))) {
                break;
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

/// Asks one node after another to change the number of replicas, until one has done it.
pub(crate) async fn set_replicas(
    world: Rc<SimCluster>,
    host: u32,
    replicas: usize,
) -> turmoil::Result {
    world.boot_client(host);
    for node in world.started_nodes().iter().cycle().take_while(|_| !world.stop.get()) {
        if let Ok(mut wire) = RawClient::connect(&format!("{node}:7001")).await {
            let answer = wire.call(&["CONFIG", "SET", "replicas", &replicas.to_string()]).await;
            tracing::info!(replicas, ?answer, "CONFIG SET replicas");
            if matches!(answer, Ok(RawReply::Simple(_))) {
                break;
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

/// Keeps switching the mode and the key group of a database. A switch with a flush enters the history of each object there as one deletion (K2).
pub(crate) async fn switch_modes(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    world.boot_client(host);
    let mut random = Random::new(world.seed, u64::from(host));
    let db = SWITCHED_DATABASE.to_string();
    let mut is_sharded = false;
    let group_percent = GROUP_PERCENTS[(world.seed % GROUP_PERCENTS.len() as u64) as usize];
    while !world.stop.get() {
        think(&mut random, SWITCH_PAUSE_MS_MAX).await;
        let Ok(mut wire) = RawClient::connect(&world.leader().address()).await else { continue };
        if is_sharded && random.percent(group_percent) {
            change_group(&mut wire, &mut random).await;
            continue;
        }
        let mut request = vec![if is_sharded { "UNSHARD" } else { "SHARD" }, &db];
        let mut deletions = Vec::new();
        if random.percent(FLUSH_PERCENT) {
            request.push("FLUSH");
            let mut history = world.objects.borrow_mut();
            let invoke = |object| history.invoke(object, &[Command::FlushBySwitch], sim::elapsed());
            deletions.extend(Object::switched().into_iter().map(invoke));
        }
        let answer = wire.call(&request).await;
        tracing::info!(?request, ?answer, "switch");
        let has_switched = match answer {
            // The reply is -1 if the database had that mode already.
            Ok(RawReply::Integer(keys)) => {
                is_sharded = !is_sharded;
                keys >= 0
            }
            Ok(RawReply::Error(text)) if SWITCH_REFUSALS.iter().any(|it| text.starts_with(it)) => {
                false
            }
            _ => continue,
        };
        let mut history = world.objects.borrow_mut();
        for id in deletions {
            match has_switched {
                true => history.end(id, RawReply::Null, sim::elapsed()),
                false => history.operations[id].completion = Completion::Refused,
            }
        }
    }
    Ok(())
}

/// Removes a random pattern from the group of the switched database, or else adds it together with another one.
async fn change_group(wire: &mut RawClient, random: &mut Random) {
    let db = SWITCHED_DATABASE.to_string();
    let [first, second] = [(); 2].map(|()| PATTERNS[random.below(PATTERNS.len() as u64) as usize]);
    let mut answer = wire.call(&["GROUP", "REMOVE", &db, first]).await;
    if matches!(&answer, Ok(RawReply::Error(text)) if text.contains("has no pattern")) {
        let second = if random.percent(20) { second } else { first };
        answer = wire.call(&["GROUP", "ADD", &db, first, second]).await;
    }
    tracing::info!(first, second, ?answer, "change of the group");
}

/// Keeps asking the NameNode to forget each node that a fault has affected. It refuses unless the node has failed.
pub(crate) async fn forget_failed_nodes(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    world.boot_client(host);
    while !world.stop.get() {
        for node in world.started_nodes().iter().filter(|it| world.hit.borrow().contains(*it)) {
            let Ok(mut wire) = RawClient::connect(&world.leader().address()).await else { break };
            let is_new = world.forgotten.borrow_mut().insert(node.clone());
            match wire.call(&["FORGET", &format!("{node}:7001")]).await {
                Ok(RawReply::Error(_)) if is_new => _ = world.forgotten.borrow_mut().remove(node),
                Ok(RawReply::Error(_)) => {}
                answer => tracing::info!(node, ?answer, "forget"),
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(())
}
