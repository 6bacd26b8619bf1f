//! Measures the [key groups](annulet_cluster::key_groups) whose slots this node has, so that the NameNode can spread one that grows.

use std::time::Duration;

use annulet_cluster::key_groups::{Group, GroupLoad, KeyGroups, PatternSize};
use annulet_net::clock;
use annulet_store::{Db, Relocation};

use crate::exec::mode_switch::lock_when_free;
use crate::memory::capacity::ImportCapacity;
use crate::node::Node;
use crate::util::time_slice::TimeSlice;

/// The shortest pause between two measurements, in milliseconds.
const PAUSE_MS_MIN: u64 = 500;
/// The pause is at least this many times as long as the measurement before it.
const PAUSE_FACTOR: u64 = 10;

/// Runs until the node stops. It waits for slot locks, so it must not run on the control thread.
pub(crate) async fn run(node: &Node) {
    let work = async {
        loop {
            let began_ms = clock::boot_millis();
            let view = node.topology.view();
            let me = node.topology.me();
            let mut loads = Vec::new();
            for (number, group) in KeyGroups::of(view.settings()).0 {
                let Some(db) = Db::select(number, view.settings().sharded_databases()) else {
                    continue;
                };
                let mut holders =
                    view.owner(db.own_slot()).into_iter().chain(view.replicas(db.own_slot()));
                if !db.is_unsharded() && holders.any(|it| *it == me) {
                    loads.extend(measure(node, db, &group).await);
                }
            }
            *node.stats.group_loads.lock() = loads;
            let pause_ms = PAUSE_MS_MIN.max(PAUSE_FACTOR * (clock::boot_millis() - began_ms));
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    };
    node.lifecycle.until_stopped(work).await;
}

/// Walks the slot of one group. Returns `None` if the group has no pattern, or a script keeps its slot busy.
async fn measure(node: &Node, db: Db, group: &Group) -> Option<GroupLoad> {
    let db = db.with_group(group.changes, &group.patterns());
    let matcher = db.group()?;
    let mut patterns = vec![PatternSize::default(); group.members.len()];
    let mut time_slice = TimeSlice::new();
    let mut next = Some(0);
    while let Some(position) = next {
        let mut guard = lock_when_free(node, db.own_slot()).await.ok()?;
        next = guard.entries().measure(
            Relocation { from: db, to: db },
            position,
            |_| true,
            |key, size| {
                if let Some(index) = matcher.position(key) {
                    patterns[index].keys += 1;
                    patterns[index].bytes += size.bytes;
                }
            },
        );
        drop(guard);
        time_slice.step().await;
    }
    let capacity = ImportCapacity::of(&node.memory);
    Some(GroupLoad {
        db: db.number(),
        changes: group.changes,
        patterns,
        limit_bytes: capacity.limit_bytes(),
        unevictable_bytes: capacity.used_bytes(),
    })
}
