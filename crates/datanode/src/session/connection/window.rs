//! A connection's side of the [flow control for replies](crate::state::clients::reply_room).

use std::cell::Cell;

use super::replies::ReplyIndex;
use super::state::ConnectionState;
use crate::state::clients::reply_room::{ReplyClass, ReplyPriority, WINDOW_BYTES_MIN};

/// A new connection expects replies of this many bytes.
const FIRST_REPLY_ESTIMATE: usize = 1024;
/// A connection starts no further command while it has this many bytes of unread replies. It still reads requests, so that a
/// client can send a long pipeline before it reads the first reply.
const UNREAD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A connection may always have this many bytes of unread replies.
pub(super) const UNREAD_BYTES_MIN: usize = 16 * 1024;

/// What a connection knows about the replies that it awaits from other nodes.
pub(crate) struct ReplyWindow {
    /// The client's window in bytes when its latest batch began.
    pub(crate) bytes: Cell<usize>,
    /// A moving average of the bytes of one forwarded reply.
    average_reply_bytes: Cell<usize>,
    /// The number of replies that are parked at their owners.
    pub(crate) parked: Cell<usize>,
}

impl Default for ReplyWindow {
    fn default() -> Self {
        Self {
            bytes: Cell::new(WINDOW_BYTES_MIN),
            average_reply_bytes: Cell::new(FIRST_REPLY_ESTIMATE),
            parked: Cell::new(0),
        }
    }
}

impl ConnectionState {
    /// Returns whether the replies to this many queued commands will probably fit into the window, beside the replies that wait for them.
    ///
    /// A connection starts no more requests than that. Otherwise the owners would return the end of a long pipeline again and again.
    #[inline]
    pub(super) fn fits_window(&self, commands: usize) -> bool {
        commands * self.window.average_reply_bytes.get() + self.replies.borrow().ready_bytes()
            < self.window.bytes.get()
    }

    /// Notes that `count` forwarded commands have got replies of `bytes` together.
    #[inline]
    pub(crate) fn note_replies(&self, count: usize, bytes: usize) {
        if let Some(reply_bytes) = bytes.checked_div(count) {
            self.window.average_reply_bytes.update(|average| average.midpoint(reply_bytes));
        }
    }

    /// Returns the window in bytes for one of `frames` frames that are under way together.
    #[inline]
    pub(crate) fn frame_window(&self, frames: usize) -> u32 {
        let unread_bytes = self.output.unsent_bytes.get() + self.replies.borrow().ready_bytes();
        let unused_bytes = self.window.bytes.get().saturating_sub(unread_bytes);
        let bytes = (unused_bytes / frames.max(1)).max(WINDOW_BYTES_MIN);
        #[cfg(annulet_sim)]
        let bytes = crate::sim_hooks::limit_window(self.client_id, bytes);
        bytes as u32
    }

    /// Reads the client's window anew.
    #[inline]
    pub(crate) fn update_window(&self) {
        self.window.bytes.set(self.node.clients.window_bytes().min(UNREAD_BYTES_MAX));
    }

    /// Returns the bytes of unread replies at which the connection starts no further command.
    pub(crate) fn unread_bytes_max(&self) -> usize {
        let clients = &self.node.clients;
        match clients.is_memory_short() {
            true => UNREAD_BYTES_MIN,
            false => (clients.buffer_bytes_max() / 4).clamp(UNREAD_BYTES_MIN, UNREAD_BYTES_MAX),
        }
    }

    #[inline(always)]
    pub(crate) fn reply_class(&self) -> ReplyClass {
        ReplyClass::of(self.has_written.get())
    }

    /// Returns the priority of the command whose reply has this index.
    pub(crate) fn priority(&self, reply_index: ReplyIndex) -> ReplyPriority {
        match self.replies.borrow().is_next(reply_index) {
            true => ReplyPriority::Next(self.reply_class()),
            false => ReplyPriority::Early,
        }
    }
}
