//! CLIENT PAUSE: begins and ends a pause, and holds the requests of a connection during a pause.
//!
//! A pause takes effect in two steps. First the node raises the pause's generation, and connections start no further write. Then
//! each connection confirms that generation as soon as its earlier writes have finished. CLIENT PAUSE replies only when all
//! connections have confirmed, so no write completes after that reply.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::settings::CLIENT_PAUSE;
use annulet_commands::{
    ClientPause, Flags, Mode, NodeCommand, Run, ScriptSource, Spec, Transaction, is_fcall,
};
use annulet_net::clock;
use annulet_resp::{Args, Error};

use super::settings;
use super::transaction_queue::TransactionQueue;
use crate::node::Node;
use crate::reconfiguration::settings::ConfigChange;
use crate::session::barrier;
use crate::session::connection::Connection;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::state::clients::BlockKind;
use crate::state::clients::pause::{StoredPause, extended};
use crate::state::stats::CauseKind;

/// During CLIENT PAUSE, a waiting connection checks the time at least this often, in milliseconds. The pause ends at a wall-clock
/// time, and that clock may be adjusted meanwhile.
const SLEEP_MS_MAX: u64 = 1000;
/// How often the writes of a connection that has ended are checked.
const ABANDONED_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Records that this connection has finished all writes that began before the latest CLIENT PAUSE, which replies only when every
/// connection has done so. Returns false and records nothing if such a write is still in progress. While a database is paused for a
/// [switch](super::mode_switch), reads count too.
#[inline]
pub(crate) fn confirm(connection: &Connection) -> bool {
    let shared = &connection.shared;
    let generation = connection.shared.node.clients.pause.generation();
    if connection.record.has_confirmed_pause(generation) {
        return true;
    }
    let delays_switch = shared.node.memory.commands.databases.is_paused()
        && (shared.has_any_queued() || shared.barrier.uses_keys.get());
    let is_finished = !is_writing(connection) && !delays_switch;
    if is_finished {
        connection.record.confirm_pause(generation);
    }
    is_finished
}

/// Makes pauses wait for the writes that go on after this connection has ended. To be called before it leaves the registry of clients.
pub(crate) fn note_end(connection: &Connection) {
    if !is_writing(connection) {
        return;
    }
    let id = connection.session.id;
    let clients = Arc::clone(&connection.shared.node.clients);
    clients.begin_abandoned_writes(id);
    // The reference is weak, because a queued command never runs once no task holds the connection's state.
    let shared = Rc::downgrade(&connection.shared);
    tokio::task::spawn_local(async move {
        while shared.upgrade().is_some_and(|it| it.has_any_queued() || it.barrier.is_writing.get())
        {
            tokio::time::sleep(ABANDONED_CHECK_INTERVAL).await;
        }
        clients.end_abandoned_writes(id);
    });
}

#[inline]
fn is_writing(connection: &Connection) -> bool {
    let shared = &connection.shared;
    shared.has_written.get() && shared.has_any_queued()
        || shared.barrier.is_writing.get() && !shared.blocking.is_blocked.get()
}

/// Returns whether CLIENT PAUSE keeps a request from starting now. If so, it also arranges for the connection to be woken when the
/// pause ends or changes.
pub(crate) fn holds(
    connection: &mut Connection,
    queue: Option<&TransactionQueue>,
    node: &Node,
    request: &Request<'_>,
) -> bool {
    if !node.clients.pause.is_on(request.now_micros / 1000) {
        return false;
    }
    // Even a read waits for earlier writes here. Otherwise an endless pipeline would never confirm the pause.
    if !confirm(connection) {
        return true;
    }
    let pause = *node.clients.pause.current.borrow();
    if !is_delayed_by(queue, pause, node, request) {
        return false;
    }
    // A client that hangs up during a pause has given up, and does not expect its write to run later.
    hold_until(connection, CauseKind::ClientPause, true, async move |node| {
        sleep(node, pause).await
    });
    true
}

/// Holds the next request of a connection until `wait` has finished, or the connection closes. A connection that is not idle tries again
/// by itself. With `ends_at_hang_up`, the request never runs if the client closes its side of the connection first.
pub(super) fn hold_until(
    connection: &mut Connection,
    cause: CauseKind,
    ends_at_hang_up: bool,
    wait: impl AsyncFnOnce(&Node) + 'static,
) {
    let has_given_up = move |shared: &ConnectionState| ends_at_hang_up && shared.has_hung_up();
    if has_given_up(&connection.shared) {
        connection.session.closing = true;
    } else if connection.shared.is_idle() {
        barrier::wait_for(&connection.shared, Some(cause), async move |shared| {
            let paused = shared.node.clients.begin_wait(&shared.client, BlockKind::Pause);
            // These flags are checked after the registration. An earlier close shows here, and a later close cancels the wait.
            if shared.client.is_closing() || has_given_up(shared) || shared.is_abandoned() {
                return;
            }
            tokio::select! {
                biased;
                () = paused.cancellation.cancelled() => {}
                () = wait(&shared.node) => {}
            }
        });
    }
}

fn is_delayed_by(
    queue: Option<&TransactionQueue>,
    pause: ClientPause,
    node: &Node,
    request: &Request<'_>,
) -> bool {
    let Request { spec, args, .. } = *request;
    let may_write = |spec: &Spec, args: Args<'_>| {
        spec.has_effects()
            && !(is_fcall(spec) && node.scripts.cache.functions().declares_no_writes(args.at(1)))
            && !ScriptSource::of(spec, args)
                .is_some_and(|it| it.declares_no_writes(&node.scripts.cache))
    };
    match (spec.run, queue) {
        // A pause survives restarts, so an administrator must be able to log in and end it.
        _ if spec.flags.contains(Flags::NO_AUTH)
            || spec.node_command() == Some(NodeCommand::Unpause) =>
        {
            false
        }
        _ if pause.includes_reads => true,
        (Run::Transaction(Transaction::Exec), Some(queue)) => queue.has_command(may_write),
        _ => may_write(spec, args),
    }
}

/// Waits until this CLIENT PAUSE ends or is replaced by another pause.
async fn sleep(node: &Node, pause: ClientPause) {
    let mut current = node.clients.pause.current.subscribe();
    while let left_ms @ 1.. = pause.until_ms.saturating_sub(clock::unix_millis()) {
        tokio::select! {
            biased;
            _ = current.wait_for(|it| *it != pause) => return,
            () = tokio::time::sleep(Duration::from_millis(left_ms.min(SLEEP_MS_MAX))) => {}
        }
    }
}

/// Runs CLIENT PAUSE and waits for the writes that are in progress, or runs CLIENT UNPAUSE if `new` is `None`. It affects only this
/// node for a client of the Redis Cluster port, and all nodes for other clients.
pub(crate) async fn change(
    shared: &ConnectionState,
    new: Option<ClientPause>,
) -> Result<(), Error> {
    let node = &shared.node;
    if shared.mode == Mode::Cluster {
        return change_node(node, new).await;
    }
    let stored = || {
        let view = node.topology.view();
        StoredPause::decode(view.settings().get(CLIENT_PAUSE).unwrap_or_default(), false)
    };
    let store = |it: StoredPause| settings::change(shared, ConfigChange::of_pause(it.encode()));
    let StoredPause { unpauses, mut pause } = stored();
    let Some(new) = new else {
        return store(StoredPause {
            unpauses: unpauses.wrapping_add(1),
            pause: ClientPause::default(),
        })
        .await
        .map(drop);
    };
    loop {
        store(StoredPause { unpauses, pause: extended(pause, new) }).await?;
        // A shorter pause of another node may have overwritten this one.
        let latest = stored();
        pause = latest.pause;
        if latest.unpauses != unpauses || extended(new, pause) == pause {
            return Ok(());
        }
    }
}

async fn change_node(node: &Node, new: Option<ClientPause>) -> Result<(), Error> {
    node.clients
        .pause
        .change(&node.clients, |old| new.map(|new| extended(old, new)).unwrap_or_default());
    let deadline = clock::boot_millis() + node.settings.initial.forward_timeout_ms;
    while !node.clients.pause.is_confirmed(&node.clients) {
        if clock::boot_millis() >= deadline {
            let reason = "the clients are paused, but an earlier write is still in progress";
            return Err(Error::Indeterminate { reason: reason.to_owned() });
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}
