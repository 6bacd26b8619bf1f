//! Holds requests back while the [mode of a database is switched](annulet_cluster::sharding).
//!
//! Each connection first finishes the requests that it has begun, and [confirms](super::client_pause::confirm) that. Its later requests for
//! the database stay in its input until the switch has ended. So no request begins in one mode and ends in the other.
//!
//! The pause only spares clients an error. The owners check the mode of every command anyway.

use std::time::Duration;

use annulet_commands::{Flags, Run};

use super::client_pause;
use crate::node::Node;
use crate::session::barrier;
use crate::session::connection::Connection;
use crate::session::connection::request::Request;
use crate::state::stats::CauseKind;

/// How often a waiting connection checks whether the NameNode is still there.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the number of the database whose requests have to wait, if any. Without the NameNode a pause might never end, so the requests
/// go to their owners then. They run there, or fail after the usual timeout.
fn paused_database(node: &Node) -> Option<u8> {
    node.memory.commands.databases.paused().filter(|_| node.network.has_namenode())
}

/// Returns whether a switch keeps a request from starting now. If so, the connection is woken when it should try again.
pub(crate) fn holds(connection: &Connection, node: &Node, request: &Request<'_>) -> bool {
    // The pause is read before the mode, because a commit changes both at once.
    let paused = paused_database(node);
    if node.memory.commands.databases.current(request.db) != request.db {
        // The next batch has the new mode.
        return true;
    }
    let Some(paused) = paused else { return false };
    // Otherwise an endless pipeline would never confirm the pause.
    if !client_pause::confirm(connection) {
        return true;
    }
    let spec = request.spec;
    let uses_keys = !matches!(spec.run, Run::Session(_) | Run::Node(..) | Run::PubSub(_));
    let may_use_database = request.db.number() == paused
        || spec.flags.intersects(
            Flags::ALL_DATABASES.and(Flags::MOVES_TO_DATABASE).and(Flags::COPIES_TO_DATABASE),
        );
    if !(uses_keys && may_use_database) {
        return false;
    }
    if connection.shared.is_idle() {
        barrier::wait_for(&connection.shared, Some(CauseKind::Migration), async move |shared| {
            let mut changes = shared.node.slots.state_changes();
            while paused_database(&shared.node) == Some(paused) {
                let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
            }
        });
    }
    true
}
