//! Holds requests back while this node has no [lease](annulet_cluster::node_lease).
//!
//! Such a node may have been declared dead, and the cluster may have got other users since. So it forwards no new request, although the
//! owners check their own leases. A request waits in its connection's input, and is authorized again when the node is back in touch.

use annulet_commands::{Flags, Spec};
use annulet_net::clock;
use annulet_store::UnixMillis;

use super::client_pause;
use crate::node::Node;
use crate::session::connection::Connection;
use crate::state::stall::Stall;
use crate::state::stats::{self, CauseKind};

/// Returns whether requests have to wait at the wall time `now_micros`. A node that is loading or suspended refuses them instead.
#[inline(always)]
pub(crate) fn is_awaited(node: &Node, now_micros: u64) -> bool {
    !node.network.lease.covers(UnixMillis(now_micros / 1000))
        && !node.lifecycle.suspension.is_active()
        && !node.lifecycle.is_loading()
}

/// Keeps the requests of a connection from starting until they need not wait any more. `next` is the first of them.
///
/// As with a paused Redis, the requests still run if their client closes the connection meanwhile. Only a blocking command such as
/// BLPOP ends then, as it would while it waits for an element.
pub(crate) fn hold(connection: &mut Connection, next: &Spec) {
    let blocks = next.flags.contains(Flags::BLOCKING);
    client_pause::hold_until(connection, CauseKind::Failover, blocks, async |node| {
        stats::add(&node.stats.stalls[Stall::NoLease as usize], 1);
        node.slots.wait_while(|| is_awaited(node, clock::unix_micros())).await
    });
}
