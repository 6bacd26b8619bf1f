//! Runs a client's slow command on a background thread. The connection's later commands on the same slot wait for it.

use std::rc::Rc;

use annulet_net::clock;
use bytes::BytesMut;

use super::split;
use crate::exec::call::{NotRun, OwnedCall};
use crate::peer::scripts;
use crate::peer::wire::parse_request;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::state::ConnectionState;

/// Starts a task that runs a slow command on a background thread and stores its reply. If the command has a slot, all earlier commands
/// of the connection on that slot must have finished.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, command: Rc<PendingCommand>) {
    let shared = Rc::clone(shared);
    tokio::task::spawn_local(async move {
        let mut outcome = run(&shared, &command).await;
        // No queue retries a script without keys.
        while outcome.is_err_and(|it| it != NotRun::NeedsOtherSlots) && command.slots.is_empty() {
            outcome = run(&shared, &command).await;
        }
        // The time for which it has waited and run counts neither for it nor for those behind it.
        if outcome.is_ok() {
            return shared.release(&command, clock::boot_millis());
        }
        if outcome == Err(NotRun::NeedsOtherSlots) {
            return split::spawn(&shared, command, clock::boot_millis());
        }
        shared.order().put_back(&command, clock::boot_millis());
        shared.wake.raise();
    });
}

/// Runs a slow command on a background thread, and stores its reply. After an error, the command has to be tried again.
async fn run(shared: &ConnectionState, command: &PendingCommand) -> Result<(), NotRun> {
    let spec = command.head.spec;
    let work = async {
        // One at a time, so that one connection neither takes all threads nor doubles all its requests in memory.
        let _permit = shared.routing.offload_permit().acquire().await;
        let args = parse_request(&command.request).ok_or(NotRun::NotOwner)?;
        let mut call = OwnedCall::new(command.head, args);
        call.tracker_id = shared.tracker_id.get();
        // A script without keys can pop nothing.
        let may_pop = !command.slots.is_empty() && spec.may_pop();
        call.priority = shared.priority(command.reply_index);
        // A pop does not begin if its connection has ended, because the data would be lost.
        let deadline = || if may_pop && shared.is_abandoned() { 0 } else { u64::MAX };
        scripts::fetch_and_offload(&shared.node, call, command.slots.clone(), deadline).await
    };
    let done = tokio::select! {
        biased;
        // The client has closed its connection. What it wanted to write is still written.
        () = shared.abandoned(), if !spec.is_write() => return Ok(()),
        done = work => done?,
    };
    shared.record_queued(command, &done.report, &done.reply);
    let reply = if shared.is_abandoned() { BytesMut::new() } else { done.reply };
    shared.replies.borrow_mut().fill_owned(command.reply_index, reply);
    Ok(())
}
