//! Limits the memory of a connection's replies from other nodes, by pausing its forwarded commands.
//!
//! The size of a reply is not known in advance. So the replies to commands that have already been forwarded can exceed these limits.

use std::time::Duration;

use annulet_net::clock;

use crate::session::connection::order::PendingCommand;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::state::ConnectionState;

/// No command is forwarded while the client could read this many bytes of replies.
const OWED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The limit on the replies that have arrived out of order, and wait for an earlier reply.
const OUT_OF_ORDER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How often a paused multi-key command checks whether it may start.
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);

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

/// Waits until a command that runs as a task may be forwarded. The wait does not count towards its timeout. Returns false if the
/// connection has ended meanwhile.
pub(super) async fn wait_for_window(shared: &ConnectionState, command: &PendingCommand) -> bool {
    while !SendWindow::of(shared).admits(command.reply_index) {
        if shared.is_abandoned() {
            return false;
        }
        Box::pin(tokio::time::sleep(RECHECK_INTERVAL)).await;
        let deadline = clock::boot_millis() + shared.node.settings.initial.forward_timeout_ms;
        shared.order().extend(command, deadline);
    }
    true
}
