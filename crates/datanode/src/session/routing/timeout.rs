//! Limits how long a queued command waits for an owner that cannot be reached.
//!
//! A command's deadline is extended whenever its pipeline makes progress or is paused, whichever owner the command is for. Without
//! this limit, the commands of a long pipeline for an unreachable owner would time out one after another.

use annulet_resp::Error;

use crate::session::connection::order::PendingCommand;
use crate::session::connection::state::ConnectionState;
use crate::session::retry::WaitReason;

/// Shortens an extended deadline, so that the command waits for at most one timeout during an outage of one of its owners.
///
/// # Errors
/// Returns the error for the client if an owner is unreachable and the deadline has passed.
pub(super) fn check_outages(
    shared: &ConnectionState,
    command: &PendingCommand,
    now_ms: u64,
) -> Result<(), Error> {
    if command.deadline.get() <= command.first_deadline && now_ms < command.deadline.get() {
        return Ok(());
    }
    let node = &shared.node;
    let view = node.topology.view();
    for &slot in &command.slots {
        let Some(outage) = view.owner(slot).and_then(|it| node.network.unreachable.outage(it))
        else {
            continue;
        };
        let limit =
            command.first_deadline.max(outage.since_ms + node.settings.initial.forward_timeout_ms);
        command.deadline.update(|it| it.min(limit));
        if now_ms >= command.deadline.get() {
            return Err(WaitReason::Unreachable(outage.reason).error(&node.network, slot));
        }
    }
    Ok(())
}
