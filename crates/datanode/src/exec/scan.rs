//! Runs a part of a scan on the slots of this node.

use annulet_cluster::slot::Access;
use annulet_commands::{ScanArgs, ScanPage, SlotContext};
use annulet_net::clock;
use annulet_ring::Slot;
use annulet_store::{Db, UnixMillis};

use crate::state::node::Node;
use crate::util::time_slice::TimeSlice;

/// Bytes of keys that are compared with a pattern in one step.
const COMPARED_BYTES_MAX: usize = 64 * 1024;

/// Continues a scan, with pauses for other work, until it has examined enough entries, has finished slot `last`, or
/// reaches a slot on which this node may not run it now. Returns the reason in the last case.
pub(crate) async fn scan_local(
    node: &Node,
    db: Db,
    scan: &ScanArgs<'_>,
    last: Slot,
    scanned: &mut ScanPage,
) -> Access {
    let now = UnixMillis(clock::unix_millis());
    let mut stretch = TimeSlice::new();
    while let Some(cursor) = scanned.next
        && cursor.slot() <= last
        && !scan.is_done(scanned)
    {
        {
            let Some(mut guard) = node.lock(cursor.slot()) else { return Access::Wait };
            let access = guard.companion().access(false);
            if access != Access::Run {
                return access;
            }
            let entries = guard.entries();
            scan.step(&SlotContext { now, db, random: 0, position: 0, entries }, scanned);
        }
        while !scan.compare(scanned, COMPARED_BYTES_MAX) {
            stretch.step().await;
        }
        stretch.step().await;
    }
    Access::Run
}
