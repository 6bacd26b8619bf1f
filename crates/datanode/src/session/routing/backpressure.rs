//! Limits the memory of a connection's replies from other nodes, by pausing its forwarded commands.
//!
//! The size of a reply is not known in advance. So the replies to commands that have already been forwarded can exceed these limits.

use annulet_net::clock;
use tokio::sync::{MutexGuard, Notify, Semaphore, SemaphorePermit};

use crate::session::connection::features::SplitWaits;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::state::ConnectionState;
use crate::session::retry::WaitReason;

/// Forwarding pauses while this many bytes of replies wait for the client to read them.
const OWED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The limit on the replies that have arrived out of order, and wait for an earlier reply.
const OUT_OF_ORDER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// In a long pipeline, at most this many reads of several slots, such as MGET, are forwarded at a time.
const SPLIT_READS_MAX: usize = 32;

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
    shared.order().note_window_progress(clock::boot_millis());
    if let Some(waits) = shared.routing.split_waits.get() {
        waits.resumed.notify_waiters();
    }
}

/// Lets the commands continue that have waited for the client to read earlier replies, if it has done so.
#[cold]
pub(super) fn resume_local(shared: &ConnectionState) {
    let has_resumed = shared.order().resume_stalled(|reply_index, reason| match reason {
        Some(WaitReason::UnreadReplies) => shared.has_room_at(reply_index),
        Some(WaitReason::NoRoomForReply) => shared.replies.borrow().is_next(reply_index),
        _ => false,
    });
    if has_resumed {
        // The connection's loop has to send the new replies.
        shared.wake.raise();
    }
}

/// The right of a command's task to forward its parts. The task keeps it until the command has its reply.
pub(super) struct SendPermit<'a> {
    _permit: Option<SemaphorePermit<'a>>,
}

/// Waits until a command that runs as a task may be forwarded. The end of a wait counts as progress, and is stored in
/// `progress_ms`. Returns `None` if the connection has ended meanwhile.
pub(super) async fn wait_for_window<'a>(
    shared: &'a ConnectionState,
    command: &PendingCommand,
    progress_ms: &mut u64,
) -> Option<SendPermit<'a>> {
    let is_admitted = || SendWindow::of(shared).admits(command.reply_index);
    // The replies to writes are small, and a short pipeline limits itself.
    if is_admitted() && (command.head.spec.is_write() || shared.order().len() <= SPLIT_READS_MAX) {
        return Some(SendPermit { _permit: None });
    }
    let waits = shared.routing.split_waits.get_or_init(|| {
        Box::new(SplitWaits { resumed: Notify::new(), permits: Semaphore::new(SPLIT_READS_MAX) })
    });
    while !shared.is_abandoned() {
        if !is_admitted() {
            // The window opens by a reply or by a write to the socket. After both, the connection's loop looks at this flag.
            shared.routing.is_paused.set(true);
            tokio::select! {
                biased;
                () = shared.abandoned() => {}
                () = waits.resumed.notified() => {}
            }
            continue;
        }
        // No task keeps a permit while it waits for the window. So the command that all others wait for always gets one.
        let permit = waits.permits.acquire().await.ok();
        if is_admitted() && !shared.is_abandoned() {
            *progress_ms = clock::boot_millis();
            return Some(SendPermit { _permit: permit });
        }
    }
    None
}

/// Waits until the node has room for the large reply to a read, and returns the right to ask for it.
pub(super) async fn wait_for_reply_room(shared: &ConnectionState) -> MutexGuard<'_, ()> {
    let turn = shared.node.clients.admission.repeated_reads.lock().await;
    if !shared.is_abandoned() {
        shared.node.clients.wait_for_reply_room().await;
    }
    turn
}
