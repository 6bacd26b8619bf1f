//! Runs a command that takes long. Later commands of the connection on the same slot wait for it.

use std::rc::Rc;

use annulet_net::clock;
use annulet_resp::{Progress, RequestParser};

use super::order::Command;
use super::shared::ConnectionState;
use crate::exec::offload;
use crate::exec::offload::CommitDeadline;
use crate::exec::run::{KeysCommand, Ran};
use crate::peer::wire::LIMITS;

/// Runs a command that holds its only lane, and sets its reply.
pub(super) fn spawn(shared: &Rc<ConnectionState>, command: Rc<Command>) {
    let shared = Rc::clone(shared);
    tokio::task::spawn_local(async move {
        let has_run = run(&shared, &command).await.is_some();
        // The time for which it has waited and run counts neither for it nor for those behind it.
        let deadline = clock::boot_millis() + shared.node.config.forward_timeout_ms;
        shared.order.borrow_mut().extend(&command, deadline);
        if has_run {
            shared.release(&command);
        } else {
            // The slot was closed, or has moved.
            shared.order.borrow_mut().put_back(&command);
            shared.wake.raise();
        }
    });
}

/// Returns `None` if the command has not run.
async fn run(shared: &ConnectionState, command: &Command) -> Option<()> {
    let head = command.head;
    let mut parser = RequestParser::new(LIMITS);
    let Ok(Progress::Request { .. }) = parser.parse(&command.request) else { return None };
    let keys = KeysCommand::of(head.spec)?;
    let work = async {
        let _turn = shared.turn_for_long().acquire().await;
        // For another thread. Of the commands of a connection only one at a time is copied.
        let args = parser.args(&command.request).to_owned();
        let until = CommitDeadline::ever();
        offload::run(
            &shared.node,
            keys,
            command.slots.clone(),
            args,
            (head.db, head.version),
            &until,
        )
        .await
    };
    let (ran, out) = tokio::select! {
        biased;
        // The client has closed its connection. What it wanted to write is still written.
        () = shared.abandoned(), if !keys.write => return Some(()),
        done = work => done,
    };
    let Ran::Done(lookups) = ran else { return None };
    shared.node.stats.look(lookups);
    shared.answer(command.place, &out);
    Some(())
}
