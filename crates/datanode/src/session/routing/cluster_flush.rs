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
    let owned = node.topology.view().slots_of(&node.topology.me());
    let now_ms = clock::boot_millis();
    let migrated = &node.migration.recently_migrated;
    let left: SlotSet =
        Slot::all().filter(|it| migrated.has_left_within(*it, FLUSH_PERIOD_MS, now_ms)).collect();
    let is_flushed = |db: &Db| *db == flush.db || flush.spec.flags.contains(Flags::ALL_DATABASES);
    let current = |db| node.memory.commands.databases.current(db);
    for db in (0..DATABASES).filter_map(Db::new).map(current).filter(is_flushed) {
        // A switch may have moved keys to any slot.
        let committed_ms =
            node.migration.mode_switch.committed_ms[usize::from(db.number())].load(SeqCst);
        let has_switched = committed_ms > 0 && now_ms < committed_ms + FLUSH_PERIOD_MS;
        let mut slots = if has_switched { SlotSet::all() } else { left.clone() };
        slots.intersect_with(&slots_of_database(db));
        slots.difference_with(&owned);
        if may_have_keys(shared, db, slots).await {
            return Err(Error::Other(format!(
                "ERR nothing was deleted on this node, because keys have just moved between the nodes. Flush all nodes again in a few seconds, or flush the whole cluster at {}",
                node.settings.resolved.announce.client
            )));
        }
    }
    Ok(owned)
}

/// Returns the slots in which a database may have keys.
pub(super) fn slots_of_database(db: Db) -> SlotSet {
    db.slot().map_or_else(SlotSet::all, |slot| SlotSet::from_iter([slot]))
}

/// Returns false if the owners of all these slots confirm that they have no keys of a database.
async fn may_have_keys(shared: &ConnectionState, db: Db, mut slots: SlotSet) -> bool {
    if slots.is_empty() {
        return false;
    }
    let peers = shared.peers();
    let topology = shared.node.topology.view().version();
    let command = OwnedArgs::from_iter(["DBSIZE"]);
    let count = |slots| Gather {
        db,
        topology,
        slots,
        hash_slots: None,
        key_list_bytes_max: 0,
        command: command.clone(),
    };
    let parts = peers.ask_owners(&slots, peers.usual_deadline(), count).await;
    for part in parts.iter().flatten().filter(|part| part.result.count == 0) {
        slots.difference_with(&part.done);
    }
    !slots.is_empty()
}
