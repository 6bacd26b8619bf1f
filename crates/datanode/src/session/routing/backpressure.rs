//! Limits the memory of a connection's replies from other nodes, by pausing its forwarded commands.
//!
//! The replies to commands that have already been forwarded come on top of these limits. Their [window](crate::state::clients::reply_room)
//! limits them.

use annulet_net::clock;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use crate::exec::wait_reason::WaitReason;
use crate::session::connection::features::SplitWaits;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::state::ConnectionState;

/// In a long pipeline, at most this many reads of several slots, such as MGET, are forwarded at a time.
const SPLIT_READS_MAX: usize = 32;

/// The commands of a connection that may be forwarded now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SendWindow {
    /// All commands may be forwarded.
    Open,
    /// Only the command with this reply index may be forwarded. Either many replies wait behind it, or a reply is parked at its owner.
    Only(ReplyIndex),
    /// The client has to read its replies first.
    Closed,
}

impl SendWindow {
    #[inline]
    pub(super) fn of(shared: &ConnectionState) -> Self {
        let replies = shared.replies.borrow();
        if !shared.has_room_at(replies.first_missing()) {
            Self::Closed
        } else if replies.ready_bytes() - replies.front_bytes() >= 2 * shared.window.bytes.get()
            || shared.window.parked.get() > 0
        {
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
    let has_resumed = shared.order().resume_stalled(|reply_index, reason| {
        reason == Some(&WaitReason::UnreadReplies) && shared.has_room_at(reply_index)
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

fn split_waits(shared: &ConnectionState) -> &SplitWaits {
    shared.routing.split_waits.get_or_init(|| {
        Box::new(SplitWaits { resumed: Notify::new(), permits: Semaphore::new(SPLIT_READS_MAX) })
    })
}

/// Waits until a reply may have arrived or been sent, or until the connection has ended.
pub(super) async fn wait_for_replies(shared: &ConnectionState) {
    // After a reply and after a write to the socket, the connection's loop looks at this flag.
    shared.routing.is_paused.set(true);
    tokio::select! {
        biased;
        () = shared.abandoned() => {}
        () = split_waits(shared).resumed.notified() => {}
    }
}

/// Waits until a command that runs as a task may be forwarded. The end of a wait counts as progress, and is stored in
/// `progress_ms`. Returns `None` if the connection has ended meanwhile.
pub(super) async fn wait_for_window<'a>(
    shared: &'a ConnectionState,
    command: &PendingCommand,
    progress_ms: &mut u64,
) -> Option<SendPermit<'a>> {
    let reply_index = command.reply_index;
    let is_admitted = || SendWindow::of(shared).admits(reply_index);
    // The permits leave each read of a long pipeline a useful part of the window.
    if is_admitted() && (command.head.spec.is_write() || shared.order().len() <= SPLIT_READS_MAX) {
        return Some(SendPermit { _permit: None });
    }
    while !shared.is_abandoned() {
        if !is_admitted() {
            wait_for_replies(shared).await;
            continue;
        }
        // No task keeps a permit while it waits for the window. So the command that all others wait for always gets one.
        let permit = split_waits(shared).permits.acquire().await.ok();
        if is_admitted() && !shared.is_abandoned() {
            *progress_ms = clock::boot_millis();
            return Some(SendPermit { _permit: permit });
        }
    }
    None
}
