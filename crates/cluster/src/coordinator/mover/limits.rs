//! The limits on the size and the number of batches.

use annulet_ring::{NodeId, SLOT_COUNT};

use crate::coordinator::state::{Leader, Member};
use crate::message::Load;

/// The largest number of slots in a batch; this many are in doubt when the NameNode fails in the middle of a commit.
/// 128, and in a simulation with few slots [`SLOTS_PER_BUSY_BATCH_MAX`].
pub const SLOTS_PER_BATCH_MAX: usize = match SLOT_COUNT / 128 {
    few if few < SLOTS_PER_BUSY_BATCH_MAX => SLOTS_PER_BUSY_BATCH_MAX,
    enough => enough,
};
/// The largest number of slots in a batch while its source is busy: writes to them wait while they change hands, so
/// that smaller batches affect fewer clients.
pub const SLOTS_PER_BUSY_BATCH_MAX: usize = 32;
/// The largest number of slots in a batch of a handover, which copies no entries and has only a few seconds.
pub const SLOTS_PER_HANDOVER_BATCH_MAX: usize = 4 * SLOTS_PER_BATCH_MAX;
/// Commands per second above which a source is busy.
pub const BUSY_COMMANDS_PER_SECOND: u64 = 1000;
/// Target for the bytes of a batch, estimated from the average slot of its source: less has to be repeated after a
/// failure.
pub const BATCH_BYTES: u64 = 16 * 1024 * 1024;
/// The largest number of batches that one source sends at a time: one is committed, one waits for its turn, one is
/// copied. More would cost memory for logs, and clients would wait longer for frozen slots.
pub const BATCHES_IN_FLIGHT_PER_SOURCE: usize = 3;
/// The largest number of batches that one target receives at a time, from all sources together. Each needs a connection
/// and reserved memory. Never below [`BATCHES_IN_FLIGHT_PER_SOURCE`].
pub const BATCHES_IN_FLIGHT_PER_TARGET: usize = 8;
const _: () = assert!(BATCHES_IN_FLIGHT_PER_TARGET >= BATCHES_IN_FLIGHT_PER_SOURCE);
/// A migration that takes longer is logged.
pub const MIGRATION_OVERDUE_MS: u64 = 120_000;

/// Returns whether a node may be the source of a further batch.
pub(super) fn may_send_batch(leader: &Leader<'_>, id: &NodeId) -> bool {
    let leaving = leader.migrations.under_way.values().filter(|batch| batch.source.id == *id);
    leader.cluster.members.get(id).is_some_and(Member::is_reachable)
        && leaving.count() < BATCHES_IN_FLIGHT_PER_SOURCE
}

/// Returns whether a node may be the target of a further batch.
pub(super) fn may_receive_batch(leader: &Leader<'_>, id: &NodeId) -> bool {
    let arriving = leader.migrations.under_way.values().filter(|batch| batch.target.id == *id);
    leader.cluster.members.get(id).is_some_and(Member::is_reachable)
        && arriving.count() < BATCHES_IN_FLIGHT_PER_TARGET
}

/// Returns the number of slots in a batch for a source with this load and number of slots: as many as have
/// [`BATCH_BYTES`], and few while it is busy.
pub(super) fn slots_per_batch(load: &Load, owned: usize) -> usize {
    let slots_max = match load.commands_per_second > BUSY_COMMANDS_PER_SECOND {
        true => SLOTS_PER_BUSY_BATCH_MAX,
        false => SLOTS_PER_BATCH_MAX,
    };
    let slot_bytes = (load.used_bytes / owned.max(1) as u64).max(1);
    (BATCH_BYTES / slot_bytes).clamp(1, slots_max as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_slots_go_by_the_dozen_and_heavy_ones_alone() {
        let of = |used_bytes, commands_per_second, owned| {
            let load = Load { used_bytes, commands_per_second, ..Load::default() };
            slots_per_batch(&load, owned)
        };
        assert_eq!(of(0, 0, 16384), SLOTS_PER_BATCH_MAX, "nothing to copy");
        assert_eq!(of(112_000_000, 0, 16384), SLOTS_PER_BATCH_MAX);
        assert_eq!(of(112_000_000, BUSY_COMMANDS_PER_SECOND + 1, 16384), SLOTS_PER_BUSY_BATCH_MAX);
        assert_eq!(of(16384 * BATCH_BYTES / 10, 0, 16384), 10);
        assert_eq!(of(16384 * BATCH_BYTES / 10, u64::MAX, 16384), 10);
        assert_eq!(of(u64::MAX, 0, 16384), 1);
        assert_eq!(of(1000, 0, 0), SLOTS_PER_BATCH_MAX, "it has not said what it has");
    }
}
