//! Makes room in a crowded table of assignments, without forgetting a client that uses its master.
//!
//! A Sentinel port assigns a master to each address that asks. Only that master knows whether the address has a connection to it.
//! So each master removes its own idle clients, and a full table displaces no assignment.

use std::collections::HashSet;
use std::time::Duration;

use tokio::time::sleep;

use super::assignments::{Assignments, ClientGroup, IncarnationTag};
use super::masters::Masters;
use crate::node::Node;
use crate::reconfiguration::settings::{ConfigChange, change_cluster};

/// The time between two checks. A client is forgotten if it is idle in two checks in a row, so a new one has this long to connect.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Removes idle clients whenever the table is crowded. Never returns.
pub(super) async fn forget_idle_clients(node: &Node) {
    let mut masters = Masters::default();
    let mut idle = HashSet::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        masters = Masters::read(node, &masters);
        let idle_before = std::mem::replace(&mut idle, idle_groups(node, &masters));
        if !idle.is_disjoint(&idle_before) && node.network.has_namenode() {
            let mut table = Assignments::clone(&masters.stored);
            table.retain(|group, _| !(idle.contains(&group) && idle_before.contains(&group)));
            let change = ConfigChange::of_sentinel_clients(table.encode(), masters.stored_version);
            // After a conflict or an error, the next check tries again.
            let _ = change_cluster(node, change).await;
        }
    }
}

/// Returns the groups of a crowded table that have no connection to this node, their master, or whose master does not serve.
fn idle_groups(node: &Node, masters: &Masters) -> HashSet<ClientGroup> {
    if !masters.stored.is_crowded() {
        return HashSet::new();
    }
    let me = IncarnationTag::of(&node.topology.me());
    let connected = node.clients.holdable_addresses();
    let is_idle = |(group, master): &(ClientGroup, IncarnationTag)| match *master == me {
        true => !connected.contains(&group.address),
        false => masters.serving(*master).is_none(),
    };
    masters.stored.iter().filter(is_idle).map(|(group, _)| group).collect()
}
