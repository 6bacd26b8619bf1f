//! Limits the memory of a connection's replies from other nodes, by pausing its forwarded commands.
//!
//! The size of a reply is not known in advance. So the replies to commands that have already been forwarded can exceed these limits.

use annulet_net::clock;

use crate::session::connection::order::PendingCommand;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::state::ConnectionState;
use crate::session::retry::WaitReason;

/// Forwarding pauses while this many bytes of replies wait for the client to read them.
const OWED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The limit on the replies that have arrived out of order, and wait for an earlier reply.
const OUT_OF_ORDER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The commands of a connection that may be forwarded now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SendWindow {
    /// All commands may be forwarded.
    Open,
    /// Many replies wait for the reply with this index, so only its command may be forwarded.
    Only(ReplyIndex),
    /// The client has to read its replies first.
    Closed,
}

impl SendWindow {
    #[inline]
    pub(super) fn of(shared: &ConnectionState) -> Self {
        let replies = shared.replies.borrow();
        if shared.owed_bytes() >= OWED_BYTES_MAX {
            Self::Closed
        } else if replies.ready_bytes() - replies.front_bytes() >= OUT_OF_ORDER_BYTES_MAX {
            Self::Only(replies.first_missing())
        } else {
            Self::Open
        }
    }

    fn admits(self, reply_index: ReplyIndex) -> bool {
        self == Self::Open || self == Self::Only(reply_index)
    }
}

/// Lets the paused commands of a connection check the window again. The pause does not count towards their timeouts.
#[cold]
pub(super) fn resume(shared: &ConnectionState) {
    shared.order().extend_unsent_frames(new_deadline(shared));
    if let Some(resumed) = shared.routing.resumed.get() {
        resumed.notify_waiters();
    }
}

/// Lets the commands on this node's own slots continue, if they have waited for room for their replies and have it now.
#[cold]
pub(super) fn resume_local(shared: &ConnectionState) {
    let has_resumed = shared.order().resume_stalled(|reply_index, reason| {
        matches!(reason, Some(WaitReason::UnreadReplies)) && shared.has_room_at(reply_index)
    });
    if has_resumed {
        // The connection's loop has to send the new replies.
        shared.wake.raise();
    }
}

/// Waits until a command that runs as a task may be forwarded. The wait does not count towards its timeout. Returns false if the
/// connection has ended meanwhile.
pub(super) async fn wait_for_window(shared: &ConnectionState, command: &PendingCommand) -> bool {
    let is_admitted = || SendWindow::of(shared).admits(command.reply_index);
    if is_admitted() {
        return true;
    }
    while !is_admitted() {
        // The window opens by a reply or by a write to the socket. After both, the connection's loop looks at this flag.
        shared.routing.is_paused.set(true);
        tokio::select! {
            biased;
            () = shared.abandoned() => return false,
            () = shared.routing.resumed.get_or_init(Box::default).notified() => {}
        }
    }
    shared.order().extend(command, new_deadline(shared));
    true
}

fn new_deadline(shared: &ConnectionState) -> u64 {
    clock::boot_millis() + shared.node.settings.initial.forward_timeout_ms
}
