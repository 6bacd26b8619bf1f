//! Follows the [switches](annulet_cluster::sharding) of the databases' modes.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::sharding::{ClosedDatabase, ClosedReport, Sharding};
use annulet_cluster::view::View;
use annulet_ring::{DATABASES, Slot};
use annulet_store::Db;

use crate::exec::mode_switch::{discard_hidden_keys, prepare_switch};
use crate::node::Node;
use crate::util::time_slice::TimeSlice;

/// The pause after a search for hidden keys. Each search locks all slots of this node, and the topology may change often.
const DISCARD_PAUSE: Duration = Duration::from_millis(200);

/// Runs until the node stops. It waits for slot locks, so it must not run on the control thread.
pub(crate) async fn run(node: Arc<Node>) {
    let mut stop = node.lifecycle.stop.subscribe();
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => {}
        () = report_closed_databases(&node) => {}
        () = discard_after_switches(&node) => {}
    }
}

/// Reports each database that the NameNode closes. Any later topology has committed or aborted that switch.
async fn report_closed_databases(node: &Node) {
    loop {
        let view = node.topology.view();
        if let Some(closed) = Sharding::of(view.settings()).closed {
            tokio::select! {
                biased;
                () = next_topology(node, &view) => {}
                () = report(node, &view, closed) => {}
            }
        }
        next_topology(node, &view).await;
        *node.stats.closed_database.lock() = None;
    }
}

/// Counts the keys of a closed database for the heartbeats. If that fails, the NameNode aborts the switch at its timeout.
async fn report(node: &Node, view: &View, ClosedDatabase { db, version }: ClosedDatabase) {
    let Some(old) = Db::select(db, view.settings().sharded_databases()) else { return };
    // Admission got the close before the view did, so no command on the database begins any more.
    let counts = prepare_switch(node, old, owned_slots(node, view)).await;
    if let Ok([old_keys, new_keys]) = counts {
        *node.stats.closed_database.lock() = Some(ClosedReport { version, old_keys, new_keys });
        node.network.heartbeat_requested.notify_one();
    }
}

/// Deletes the keys that switches have hidden. It searches after every change of the topology, because a slot may bring such keys
/// from a replica, a disk or a migration.
async fn discard_after_switches(node: &Node) {
    loop {
        let view = node.topology.view();
        let sharding = Sharding::of(view.settings());
        let switched = (0..DATABASES).filter(|db| sharding.discards_hidden_keys(*db));
        let switched: Vec<Db> =
            switched.filter_map(|db| Db::select(db, sharding.sharded)).collect();
        let mut is_complete = true;
        if !switched.is_empty() {
            let mut time_slice = TimeSlice::new();
            for slot in owned_slots(node, &view) {
                let stats = node.slots.stats(slot);
                // A promoted replica may still apply records before it serves.
                is_complete &= stats.serves;
                for &db in switched.iter().filter(|db| stats.database(db.in_other_mode()).keys > 0)
                {
                    is_complete &= discard_hidden_keys(node, db, slot, &mut time_slice).await;
                }
                time_slice.step().await;
            }
            tokio::time::sleep(DISCARD_PAUSE).await;
        }
        if is_complete {
            next_topology(node, &view).await;
        }
    }
}

fn owned_slots(node: &Node, view: &View) -> impl Iterator<Item = Slot> {
    let me = node.topology.me();
    Slot::all().filter(move |slot| view.owner(*slot) == Some(&me))
}

/// Waits until the node has applied a later topology than `view`.
async fn next_topology(node: &Node, view: &View) {
    let mut changes = node.slots.state_changes();
    while node.topology.view().version() == view.version() && changes.changed().await.is_ok() {}
}
