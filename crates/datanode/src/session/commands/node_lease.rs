//! Holds requests back while this node has no [lease](annulet_cluster::node_lease).
//!
//! Such a node may have been declared dead, and the cluster may have got other users since. So it forwards nothing, although the owners
//! check their own leases. A request waits in its connection's input, and is authorized again when the node is back in touch.

use annulet_net::clock;
use annulet_store::UnixMillis;

use crate::node::Node;
use crate::session::barrier;
use crate::session::connection::Connection;

/// Returns whether requests have to wait at the wall time `now_micros`. A node that is loading or suspended refuses them instead.
#[inline(always)]
pub(crate) fn is_awaited(node: &Node, now_micros: u64) -> bool {
    !node.network.lease.covers(UnixMillis(now_micros / 1000))
        && !node.lifecycle.suspension.is_active()
        && !node.lifecycle.is_loading()
}

/// Wakes the connection when its requests need not wait any more. A connection that is not idle tries again by itself.
pub(crate) fn wake_later(connection: &Connection) {
    if connection.shared.is_idle() {
        barrier::wait_for(&connection.shared, None, async |shared| {
            let node = &shared.node;
            node.slots.wait_while(|| is_awaited(node, clock::unix_micros())).await
        });
    }
}
