//! Groups the keys of a command by the node that owns them, and checks whether those nodes can be reached.

use std::ops::Range;

use annulet_resp::Error;
use annulet_ring::Slot;

use crate::exec::wait_reason::WaitReason;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::routes::SlotOwner;
use crate::session::connection::state::ConnectionState;

/// Sorts the indices of a command's keys by the owners of their slots, according to the current topology. The keys of one owner keep
/// their order. Returns each owner with the range of `keys` that it owns.
pub(crate) fn sort_by_owner(
    shared: &ConnectionState,
    keys: &mut [usize],
    slot_of: impl Fn(usize) -> Slot,
) -> Vec<(SlotOwner, Range<usize>)> {
    debug_assert!(keys.is_sorted(), "a later key could run before an equal earlier one");
    let mut routes = shared.routing.worker.routes.borrow_mut();
    routes.refresh(&shared.node);
    // Owner and key are packed into one number, which sorts fast. No request has more than 2^31 arguments.
    let pack = |&key: &usize| {
        let owner = routes.owner_index(slot_of(key)).map_or(0, |index| index as u64 + 1);
        owner << 32 | key as u64
    };
    let mut packed: Vec<u64> = keys.iter().map(pack).collect();
    packed.sort_unstable();
    keys.iter_mut().zip(&packed).for_each(|(key, packed)| *key = *packed as u32 as usize);
    let mut owners = Vec::with_capacity(keys.len().min(routes.member_count()));
    let mut start = 0;
    for group in packed.chunk_by(|a, b| a >> 32 == b >> 32) {
        let owner = routes.owner(&shared.node, &shared.worker, slot_of(keys[start]));
        owners.push((owner, start..start + group.len()));
        start += group.len();
    }
    owners
}

/// Sets `progress_ms` back to the beginning of an outage of one of the command's owners. Otherwise the replies of other owners would
/// keep the command waiting.
///
/// # Errors
/// Returns the error for the client if an owner is unreachable and the command has timed out.
pub(super) fn check_outages(
    shared: &ConnectionState,
    command: &PendingCommand,
    progress_ms: &mut u64,
    now_ms: u64,
) -> Result<(), Error> {
    if *progress_ms <= command.arrival_ms && now_ms < shared.deadline(command.arrival_ms) {
        return Ok(());
    }
    let network = &shared.node.network;
    let view = shared.node.topology.view();
    for &slot in &command.slots {
        if let Some(outage) = view.owner(slot).and_then(|it| network.unreachable.outage(it)) {
            *progress_ms = outage.since_ms.min(*progress_ms);
            if now_ms >= shared.deadline(command.waiting_since_ms(*progress_ms)) {
                return Err(WaitReason::Unreachable(outage.reason).error(network, slot));
            }
        }
    }
    Ok(())
}
