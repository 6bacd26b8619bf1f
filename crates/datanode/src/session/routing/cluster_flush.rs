//! Keeps FLUSHDB and FLUSHALL on the cluster port from missing the keys of migrating slots, or of a switch.
//!
//! A cluster client flushes the nodes one after another. A slot may move meanwhile from a node that the client has yet to flush, to
//! one that it has flushed or does not know. The former owner must not delete those keys, because an operator may have meant only that
//! node, for example after its drain. So it refuses the flush.

use std::sync::atomic::Ordering::SeqCst;

use annulet_commands::Flags;
use annulet_net::clock;
use annulet_resp::{Error, OwnedArgs};
use annulet_ring::{DATABASES, Slot, SlotSet};
use annulet_store::Db;

use crate::exec::call::RequestHead;
use crate::peer::requests::Gather;
use crate::session::connection::state::ConnectionState;

/// How long a cluster client may take to flush all nodes, in milliseconds.
const FLUSH_PERIOD_MS: u64 = 5000;

/// Returns the slots that a flush on the cluster port has to empty: those that this node owns now.
///
/// # Errors
/// When a slot that has just left this node may have keys. The error is no `-TRYAGAIN`, because a library would then repeat the flush
/// on this node alone, and report success.
pub(super) async fn slots_to_flush(
    shared: &ConnectionState,
    flush: &RequestHead,
) -> Result<SlotSet, Error> {
    let node = &shared.node;
    // The view changes after the slots, so a slot that it lacks has been noted as migrated.
    let view = node.topology.view();
    let me = node.topology.me();
    let now_ms = clock::boot_millis();
    let is_owned = |slot: &Slot| view.owner(*slot) == Some(&me);
    let has_left = |slot: &Slot| {
        node.migration.recently_migrated.has_left_within(*slot, FLUSH_PERIOD_MS, now_ms)
    };
    let is_flushed = |db: &Db| *db == flush.db || flush.spec.flags.contains(Flags::ALL_DATABASES);
    for db in (0..DATABASES)
        .filter_map(Db::new)
        .map(|db| node.memory.commands.databases.current(db))
        .filter(is_flushed)
    {
        // A switch may have moved keys to any slot.
        let committed_ms =
            node.migration.mode_switch.committed_ms[usize::from(db.number())].load(SeqCst);
        let has_switched = committed_ms > 0 && now_ms < committed_ms + FLUSH_PERIOD_MS;
        let slots = Slot::all().filter(|slot| db.slot().is_none_or(|it| it == *slot));
        let slots =
            slots.filter(|slot| (has_switched || has_left(slot)) && !is_owned(slot)).collect();
        if may_have_keys(shared, db, slots).await {
            return Err(Error::Other(format!(
                "ERR nothing was deleted on this node, because keys have just moved from it to another node. Flush all nodes again in a few seconds, or flush the whole cluster at {}",
                node.settings.resolved.announce.client
            )));
        }
    }
    Ok(Slot::all().filter(is_owned).collect())
}

/// Returns false if the owners of all these slots confirm that they have no keys of a database.
async fn may_have_keys(shared: &ConnectionState, db: Db, mut slots: SlotSet) -> bool {
    if slots.is_empty() {
        return false;
    }
    let peers = shared.peers();
    let topology = shared.node.topology.view().version();
    let command = OwnedArgs::from_iter(["DBSIZE"]);
    let count =
        |slots| Gather { db, topology, slots, key_list_bytes_max: 0, command: command.clone() };
    let parts = peers.ask_owners(&slots, peers.usual_deadline(), count).await;
    for part in parts.iter().flatten().filter(|part| part.result.count == 0) {
        slots.difference_with(&part.done);
    }
    !slots.is_empty()
}
