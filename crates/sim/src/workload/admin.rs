//! The requests of an administrator.

use std::rc::Rc;
use std::time::Duration;

use crate::raw_client::{RawClient, RawReply};
use crate::world::{SimCluster, node_name};

/// Pause before a request that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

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
