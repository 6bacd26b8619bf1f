//! Runs a client's slow command on a background thread. The connection's later commands on the same slot wait for it.

use std::rc::Rc;

use annulet_net::clock;
use bytes::BytesMut;

use crate::exec::accounting::RequestArgs;
use crate::exec::call::OwnedCall;
use crate::peer::scripts;
use crate::peer::wire::parse_request;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::state::ConnectionState;

/// Starts a task that runs a slow command on a background thread and stores its reply. If the command has a slot, all earlier commands
/// of the connection on that slot must have finished.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, command: Rc<PendingCommand>) {
    let shared = Rc::clone(shared);
    tokio::task::spawn_local(async move {
        let mut has_run = run(&shared, &command).await;
        // No queue retries a script without keys.
        while !has_run && command.slots.is_empty() {
            has_run = run(&shared, &command).await;
        }
        // The time for which it has waited and run counts neither for it nor for those behind it.
        if has_run {
            shared.release(&command, clock::boot_millis());
        } else {
            shared.order().put_back(&command, clock::boot_millis());
            shared.wake.raise();
        }
    });
}

/// Runs a slow command on a background thread, and stores its reply. Returns false if the command has not run and has to be tried
/// again.
async fn run(shared: &ConnectionState, command: &PendingCommand) -> bool {
    let work = async {
        // One at a time, so that one connection neither takes all threads nor doubles all its requests in memory.
        let _permit = shared.routing.offload_permit().acquire().await;
        let call = OwnedCall::new(command.head, parse_request(&command.request)?);
        let call = OwnedCall { tracker_id: shared.tracker_id.get(), ..call };
        scripts::fetch_and_offload(&shared.node, call, command.slots.clone(), || u64::MAX)
            .await
            .ok()
    };
    let done = tokio::select! {
        biased;
        // The client has closed its connection. What it wanted to write is still written.
        () = shared.abandoned(), if !command.head.spec.is_write() => return true,
        done = work => done,
    };
    let Some(done) = done else { return false };
    shared.record(
        command.head.spec,
        RequestArgs::Encoded(&command.request),
        &done.report,
        &done.reply,
    );
    let reply = if shared.is_abandoned() { BytesMut::new() } else { done.reply };
    shared.replies.borrow_mut().fill_owned(command.reply_index, reply);
    true
}
