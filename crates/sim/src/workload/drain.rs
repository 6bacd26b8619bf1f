//! Drains a node.

use std::rc::Rc;
use std::time::Duration;

use crate::raw_client::{RawClient, RawReply};
use crate::world::{NAMENODE, SimCluster, node_name};

/// Asks the NameNode to drain a node, until it has answered.
pub(crate) async fn drain(world: Rc<SimCluster>, host: u32, index: usize) -> turmoil::Result {
    world.boot_client(host);
    let id = format!("{}:7001", node_name(index));
    while !world.stop.get() {
        if let Ok(mut wire) = RawClient::connect(NAMENODE).await {
            let answer = wire.call(&["DRAIN", &id]).await;
            tracing::info!(%id, ?answer, "drain");
            if matches!(answer, Ok(RawReply::Simple(_))) {
                break;
            }
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
