//! Fetches the replies that are [parked](crate::state::clients::reply_room) at their owners.

use std::rc::Rc;

use super::backpressure::wait_for_replies;
use crate::peer::LargeAnswer;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::state::ConnectionState;
use crate::state::clients::reply_room::ReplyCharge;

/// Starts a task that fetches a parked reply as soon as [`take_room`] allows it. The reply will be copied for this many `readers`.
pub(crate) fn fetch(
    shared: &Rc<ConnectionState>,
    reply_index: ReplyIndex,
    readers: usize,
    mut answer: LargeAnswer,
) {
    let shared = Rc::clone(shared);
    tokio::task::spawn_local(async move {
        answer.room = take_room(&shared, reply_index, readers * answer.bytes).await;
        drop(answer);
    });
}

/// Waits until the client reads the reply at `reply_index` next, and the node has room for its `bytes`. Returns `None` if that reply is
/// no longer needed. The connection forwards no later command meanwhile.
pub(super) async fn take_room(
    shared: &ConnectionState,
    reply_index: ReplyIndex,
    bytes: usize,
) -> Option<ReplyCharge> {
    let room = async {
        // If the link breaks, a retry may answer the command meanwhile.
        while shared.replies.borrow().first_missing() < reply_index {
            wait_for_replies(shared).await;
        }
        shared.node.clients.take_room(shared.reply_class(), bytes).await
    };
    // This future is dropped early only if the connection has ended, so the count needs no guard.
    shared.window.parked.update(|count| count + 1);
    let room = tokio::select! {
        biased;
        () = shared.abandoned() => None,
        room = room => Some(room),
    };
    shared.window.parked.update(|count| count - 1);
    shared.wake.raise();
    room
}
