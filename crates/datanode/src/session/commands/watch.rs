//! Runs WATCH, which makes the connection's next transaction fail if one of the watched keys changes.
//!
//! The owner of each key registers a watcher (`annulet_store::WatchToken`), and removes it when the key changes. The connection
//! keeps a copy of each watcher. EXEC sends the copies along, and runs only if the owner still has all of those watchers.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use annulet_commands::{Spec, UNWATCH_KEYS, WATCH_KEYS};
use annulet_net::clock;
use annulet_resp::{Error, OwnedArgs, Reply, Version};
use annulet_store::{Db, WatchToken};

use crate::exec::call::RequestHead;
use crate::node::Node;
use crate::session::barrier;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::session::routing::split::SplitRequest;
use crate::session::routing::{chunked, split};
use crate::state::stats;
use crate::util::time_slice::TimeSlice;

/// The estimated bytes that WATCH takes per key besides the key's name, on this node and on the key's node together.
const OVERHEAD_BYTES: usize = 256;
/// The delay before this node retries a failed request that tells the keys' nodes to stop watching them.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// One key of a WATCH, with the token that identifies this WATCH on the node that owns the key. That node drops the token when the key
/// changes.
#[derive(Clone)]
pub(crate) struct WatchRegistration {
    pub(crate) db: Db,
    pub(crate) key: Vec<u8>,
    pub(crate) watcher: WatchToken,
}

/// Returns a new token that identifies one WATCH in the whole cluster.
pub(crate) fn new_watcher(node: &Node) -> WatchToken {
    WatchToken {
        node: node.topology.me().inc.0 as u64,
        number: node.slots.transactions.next_number(),
    }
}

/// Runs WATCH as a barrier, so the connection's later requests wait until it ends. The keys may be on any node, except that a
/// client of the Redis Cluster port may watch only keys of this node.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        let head = command.head;
        let args = command.args.as_args();
        chunked::check_slot(shared, &SplitRequest { head, args }).await?;
        let mut pause = TimeSlice::new();
        for first in (1..args.len()).step_by(chunked::KEYS_MAX) {
            let keys = (first..args.len()).take(chunked::KEYS_MAX).map(|at| args.at(at));
            watch(shared, head.db, keys.collect()).await?;
            pause.step().await;
        }
        Reply::new(out, head.version).ok();
        Ok(())
    });
}

/// Asks the nodes that own `keys` to watch them for changes, and adds the keys to the connection's watched keys.
async fn watch(
    shared: &Rc<ConnectionState>,
    db: Db,
    mut keys: BTreeSet<&[u8]>,
) -> Result<(), Error> {
    if let Some(watched) = &*shared.watched.borrow() {
        // A second WATCH of a key must not hide a change since the first one.
        keys.retain(|key| !watched.watchers.contains_key(&(db, key.to_vec())));
    }
    let deadline = clock::boot_millis() + shared.node.settings.initial.forward_timeout_ms;
    loop {
        // A new watcher for each try: a request of unknown outcome may still arrive, after the key has changed.
        let watcher = new_watcher(&shared.node);
        let registrations: Vec<_> =
            keys.iter().map(|key| WatchRegistration { db, key: key.to_vec(), watcher }).collect();
        let outcome = send(shared, &WATCH_KEYS, &registrations).await;
        if matches!(outcome, Err(Error::Indeterminate { .. })) && clock::boot_millis() < deadline {
            release(shared, registrations);
            continue;
        }
        if shared.is_abandoned() {
            release(shared, registrations);
            return outcome;
        }
        // The keys are added even after an error. A pipelined EXEC then finds no watcher and aborts, instead of running unguarded.
        let mut watched = shared.watched.borrow_mut();
        stats::adjust(&shared.node.stats.watching_clients, watched.is_some().into(), 1);
        stats::adjust(&shared.node.stats.watched_keys, 0, registrations.len());
        let watched = watched.get_or_insert_default();
        for WatchRegistration { db, key, watcher } in registrations {
            watched.bytes += OVERHEAD_BYTES + 2 * key.len();
            watched.watchers.insert((db, key), watcher);
        }
        return outcome;
    }
}

/// Removes all watched keys from the connection and returns them. The nodes that own the keys still watch them, so the caller must
/// either send them along with EXEC or [release] them.
pub(crate) fn take(shared: &ConnectionState) -> Vec<WatchRegistration> {
    let Some(watched) = shared.watched.take() else { return Vec::new() };
    stats::adjust(&shared.node.stats.watching_clients, 1, 0);
    stats::adjust(&shared.node.stats.watched_keys, watched.watchers.len(), 0);
    watched
        .watchers
        .into_iter()
        .map(|((db, key), watcher)| WatchRegistration { db, key, watcher })
        .collect()
}

/// Tells the nodes that own the keys to stop watching them, in a background task. Later requests need not wait for this task, because
/// every WATCH uses a new token.
pub(crate) fn release(shared: &Rc<ConnectionState>, registrations: Vec<WatchRegistration>) {
    if registrations.is_empty() {
        return;
    }
    let shared = Rc::clone(shared);
    tokio::task::spawn_local(async move {
        let mut pause = TimeSlice::new();
        let databases = registrations.chunk_by(|one, other| one.db == other.db);
        for chunk in databases.flat_map(|database| database.chunks(chunked::KEYS_MAX)) {
            while send(&shared, &UNWATCH_KEYS, chunk).await.is_err()
                && !shared.node.lifecycle.is_stopped()
            {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            pause.step().await;
        }
    });
}

/// Starts or stops watching keys, by running the internal command [`WATCH_KEYS`] or [`UNWATCH_KEYS`] on the nodes that own the keys.
/// All keys must be in the same database.
async fn send(
    shared: &ConnectionState,
    spec: &'static Spec,
    registrations: &[WatchRegistration],
) -> Result<(), Error> {
    let Some(first) = registrations.first() else { return Ok(()) };
    let mut args = OwnedArgs::from_iter([spec.name]);
    for WatchRegistration { key, watcher, .. } in registrations {
        args.push(key);
        args.push(&watcher.encode());
    }
    let db = shared.node.memory.commands.databases.regrouped(first.db);
    let head = RequestHead { spec, db, version: Version::Resp2 };
    let split = SplitRequest { head, args: args.as_args() };
    split::run_parts(shared, &split, &RefCell::default(), u64::MAX).await.map(drop)
}
