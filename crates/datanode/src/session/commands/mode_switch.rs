//! Holds requests back while [a database is switched](annulet_cluster::sharding).
//!
//! Each connection first finishes the requests that it has begun, and [confirms](super::client_pause::confirm) that. Its later requests for
//! moving keys stay in its input until the switch has ended. So no such request begins before the commit and ends after it.
//!
//! The pause only spares clients an error. The owners check the placement of every command anyway.

use std::time::Duration;

use annulet_commands::{Flags, Run, Spec, Transaction};
use annulet_resp::Args;
use annulet_store::Relocation;

use super::client_pause;
use super::transaction_queue::TransactionQueue;
use crate::exec::call::has_key;
use crate::node::Node;
use crate::session::barrier;
use crate::session::connection::Connection;
use crate::session::connection::request::Request;
use crate::state::stats::CauseKind;

/// How often a waiting connection checks whether the NameNode is still there.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the switch for which requests have to wait, if any. Without the NameNode a pause might never end, so the requests
/// go to their owners then. They run there, or fail after the usual timeout.
fn paused_switch(node: &Node) -> Option<Relocation> {
    node.memory.commands.databases.paused().filter(|_| node.network.has_namenode())
}

/// Returns whether a switch keeps a request from starting now. If so, the connection is woken when it should try again.
pub(crate) fn holds(
    connection: &Connection,
    queue: Option<&TransactionQueue>,
    node: &Node,
    request: &Request<'_>,
) -> bool {
    // The pause is read before the mode, because a commit changes both at once.
    let paused = paused_switch(node);
    if !node.memory.commands.databases.current(request.db).is_identical(request.db) {
        // The next batch has the new mode and the new group.
        return true;
    }
    let Some(paused) = paused else { return false };
    // Otherwise an endless pipeline would never confirm the pause.
    if !client_pause::confirm(connection) {
        return true;
    }
    let is_switched = request.db == paused.from;
    let moves = |key: &[u8]| paused.moves(key);
    let is_affected = |spec: &Spec, args: Args<'_>| {
        let uses_keys = !matches!(spec.run, Run::Session(_) | Run::Node(..) | Run::PubSub(_));
        let names_databases =
            Flags::ALL_DATABASES.and(Flags::MOVES_TO_DATABASE).and(Flags::COPIES_TO_DATABASE);
        uses_keys
            && (spec.flags.intersects(names_databases)
                || is_switched && (paused.changes_mode() || has_key(spec, args, &moves)))
    };
    let watches_moving_key = || {
        let watched = connection.shared.watched.borrow();
        watched
            .iter()
            .flat_map(|it| it.watchers.keys())
            .any(|(db, key)| *db == paused.from && moves(key))
    };
    let is_held = match (request.spec.run, queue) {
        (Run::Transaction(Transaction::Exec), Some(queue))
            if queue.has_command(is_affected) || watches_moving_key() =>
        {
            true
        }
        _ => is_affected(request.spec, request.args),
    };
    if !is_held {
        return false;
    }
    if connection.shared.is_idle() {
        barrier::wait_for(&connection.shared, Some(CauseKind::Migration), async move |shared| {
            let mut changes = shared.node.slots.state_changes();
            while paused_switch(&shared.node).is_some() {
                let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
            }
        });
    }
    true
}
