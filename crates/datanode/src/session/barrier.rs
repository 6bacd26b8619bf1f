//! Runs a command exclusively: beside the connection's loop, which starts no other request until it has finished.

use std::rc::Rc;

use annulet_commands::Run;
use annulet_net::clock;
use annulet_resp::{Error, OwnedArgs};
use bytes::BytesMut;

use super::frame::RequestHead;
use super::replies::ReplyIndex;
use super::shared::{ConnectionState, Request};

/// A command that runs exclusively on its connection.
pub(super) struct BarrierCommand {
    pub(super) head: RequestHead,
    pub(super) args: OwnedArgs,
    /// The place of the command's reply, which is the next one to be sent.
    pub(super) place: ReplyIndex,
}

/// Runs a command while no other request of the connection is under way. `run` writes the reply, and may send parts of
/// it with [`ConnectionState::send_part`].
pub(super) fn spawn<F>(shared: &Rc<ConnectionState>, request: Request<'_>, run: F)
where
    F: AsyncFnOnce(&Rc<ConnectionState>, &BarrierCommand, &mut BytesMut) -> Result<(), Error>
        + 'static,
{
    let head = RequestHead { spec: request.spec, db: request.db, version: request.version };
    let place = shared.replies.borrow_mut().reserve();
    let command = BarrierCommand { head, args: request.args.to_owned(), place };
    shared.everywhere.set(true);
    shared.set_aside(command.args.held_bytes());
    shared.count();
    let (shared, began) = (Rc::clone(shared), clock::monotonic_nanos());
    tokio::task::spawn_local(async move {
        let mut out = BytesMut::new();
        // A change that is made in several steps would stay half applied.
        let must_complete = match head.spec.run {
            Run::Split { .. } => head.spec.is_write(),
            run => matches!(run, Run::Transaction(_)),
        };
        let ended = tokio::select! {
            biased;
            // The connection has ended: the rest of the reply is not needed.
            () = shared.abandoned(), if !must_complete => return,
            ended = run(&shared, &command, &mut out) => ended,
        };
        // Other commands are counted where their parts run, or have been counted already.
        if matches!(head.spec.run, Run::Slots { .. } | Run::Scan) {
            let nanos = clock::monotonic_nanos().saturating_sub(began);
            shared.node.stats.calls.ran(annulet_commands::number(head.spec), nanos, ended.is_err());
        }
        match ended {
            Ok(()) => shared.replies.borrow_mut().fill(place, &out),
            Err(error) => shared.fail(place, head.version, &error),
        }
        shared.everywhere.set(false);
        shared.set_aside(0);
        shared.count();
        shared.wake.raise();
    });
}
