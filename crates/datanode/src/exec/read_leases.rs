//! The owner's side of the [near cache](crate::state::near_cache): grants and renews read leases.

use annulet_cluster::read_lease::{LeasedKey, ReadLeaseId};
use annulet_net::clock;
use annulet_resp::{Attachments, Reply, Version};
use annulet_store::{Db, UnixMillis, Value};
use bytes::BytesMut;

use super::admission::admit;
use super::call::Call;
use super::invocation::Invocation;
use super::locked_slots::LockedSlots;
use crate::gated::Hold;
use crate::node::Node;
use crate::state::near_cache::{CachedReply, REPLY_BYTES_MAX};
use crate::state::slots::SlotLock;

/// One renewal counts at most this many accesses to its key, because the slot is locked meanwhile.
const ACCESSES_MAX: u32 = 1000;

/// Returns whether this node grants and renews leases for the node whose process has the number `holder`.
pub(crate) fn is_granting(node: &Node, holder: u64) -> bool {
    let view = node.topology.view();
    // Each write would wait for the whole lease of a holder that gets no recalls.
    let is_reachable = view.members_in_service().any(|it| {
        it.node.inc.0 as u64 == holder && node.network.unreachable.outage(&it.node).is_none()
    });
    node.network.near_cache.bytes_max() > 0
        && view.settings().has_read_leases()
        && is_reachable
        && !node.slots.read_leases.overdue_holders.lock().contains(&holder)
        && !node.pubsub.key_events.has_misses()
}

/// Runs a read, and grants a lease on its key. Returns `None` if the key or the reply cannot be cached now.
///
/// The reply must not be sent before `hold` is released. The read counts in no statistics, because no client has sent it.
pub(crate) fn grant(
    node: &Node,
    id: ReadLeaseId,
    call: &Call<'_>,
    version: Version,
    hold: &mut Hold,
) -> Option<CachedReply> {
    let name = call.keys().next().filter(|_| call.spec.is_near_cacheable())?;
    let mut invocation = Invocation::new(node);
    let granted = admit(&mut invocation, call, &[call.db.slot_of(name)], |locked| {
        let key = leasable_key(locked, call, name)?;
        let reply = read(locked, call, version)?;
        node.slots.read_leases.grant(id, key, node.network.near_cache.bytes_max()).then_some(reply)
    });
    hold.merge(&invocation.finish());
    granted.ok().flatten()
}

/// Describes a key of the locked slot for its lease. Returns `None` if the key must not be leased now.
fn leasable_key(
    locked: &mut LockedSlots<'_, '_>,
    call: &Call<'_>,
    name: &[u8],
) -> Option<LeasedKey> {
    locked.collect_published_changes();
    let node = locked.invocation.node;
    let guard = &mut locked.guards[0];
    let slot = guard.slot();
    let expires_at = match guard.entries().peek(call.now, call.db, name) {
        Some(entry)
            if matches!(entry.value(), Value::Spilled(_))
                || entry.value().has_field_deadlines() =>
        {
            return None;
        }
        entry => entry.and_then(|it| it.expires_at()).map_or(u64::MAX, |it| it.0),
    };
    let key = LeasedKey {
        slot,
        epoch: guard.companion().epoch(),
        db: call.db.code(),
        name: name.into(),
        expires_at,
    };
    // A slot with a blocked client grants no lease. Otherwise serving that client could wait for a recall, and another client could take
    // its element meanwhile.
    (may_lease(node, guard, &key, call.now) && !node.blocked.has(slot)).then_some(key)
}

fn may_lease(node: &Node, guard: &SlotLock<'_>, key: &LeasedKey, now: UnixMillis) -> bool {
    let has_replica_leases =
        !guard.is_replicated() || node.durability.replication.has_leases(key.slot);
    // A switch waits until all leases of a slot have ended, also those on keys that it has not closed.
    !node.memory.commands.databases.is_paused()
        && node.network.lease.covers(now)
        && key.may_lease(guard.companion(), has_replica_leases, now.0)
}

/// Runs a read on its locked slot. Returns `None` if it fails, is slow, or has a long reply.
fn read(
    locked: &mut LockedSlots<'_, '_>,
    call: &Call<'_>,
    version: Version,
) -> Option<CachedReply> {
    let node = locked.invocation.node;
    if call.spec.is_slow_with(call.args) {
        return None;
    }
    let mut context = locked.context(call);
    context.set_limits(&node.memory.commands);
    context.limit_cost();
    let mut out = BytesMut::new();
    let mut attached = Attachments::default();
    let mut reply = Reply::attaching(&mut out, &mut attached, version);
    reply.limit(REPLY_BYTES_MAX);
    annulet_commands::run(&mut context, call.spec, call.args, &mut reply).ok()?;
    if reply.is_too_long() || out.len() + attached.bytes() > REPLY_BYTES_MAX {
        return None;
    }
    attached.copy_into(&mut out, 0);
    Some(CachedReply { bytes: out[..].into(), lookups: (context.hits(), context.misses()) })
}

/// Extends a lease, and counts the holder's `hits` as accesses to its key. Returns false if the lease cannot be extended.
pub(crate) fn renew(node: &Node, id: ReadLeaseId, hits: u32) -> bool {
    let leases = &node.slots.read_leases;
    let Some(key) = leases.with(|table, _| table.key_of(id).cloned()) else { return false };
    let Some(db) = Db::of_code(key.db) else { return false };
    let mut guard = node.slots.keyspace().lock(key.slot);
    let now = UnixMillis(clock::unix_millis());
    if hits > 0 && !guard.is_checked_out() {
        // Only LFU counts every access. For the other eviction policies, one access is enough.
        let is_lfu = node.slots.keyspace().is_tracking_frequency(db.kind());
        guard.entries().add_accesses(
            now,
            db,
            &key.name,
            if is_lfu { hits.min(ACCESSES_MAX) as u16 } else { 1 },
        );
        node.stats.sample_key(key.slot, db, &key.name, hits.into(), clock::monotonic_nanos());
        let lookups = if guard.entries().contains(now, db, &key.name) { (1, 0) } else { (0, 1) };
        node.memory.analysis.sample_read(db, &key.name, lookups, hits.into());
    }
    // The reply need not pass the gate: the value has passed it with the grant, and has not changed since.
    may_lease(node, &guard, &key, now) && leases.with(|table, now_ms| table.renew(now_ms, id))
}
