//! Limits the memory of a connection's replies from other nodes, by pausing its forwarded commands.
//!
//! The replies to commands that have already been forwarded come on top of these limits. Their [credit](crate::session::connection::credit)
//! limits them.

use std::time::Duration;

use annulet_net::clock;
use annulet_resp::Error;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use crate::session::connection::credit::wait_given_up;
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
/// How often a command that waits for its client checks whether memory is still short.
const SHORTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The commands of a connection that may be forwarded now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SendWindow {
    /// All commands may be forwarded.
    Open,
    /// Only the command with this reply index may be forwarded. Either many replies wait behind it, or it has reserved credit that no
    /// other command may use.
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
        } else if replies.ready_bytes() - replies.front_bytes() >= OUT_OF_ORDER_BYTES_MAX
            || shared.reserved_credit().is_some()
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
    let has_resumed = shared.order().resume_stalled(|reply_index, reason| match reason {
        Some(WaitReason::UnreadReplies) => shared.has_room_at(reply_index),
        Some(WaitReason::NeedsCredit(bytes)) => {
            has_credit(shared, reply_index, *bytes) != Ok(false)
        }
        _ => false,
    });
    if has_resumed {
        // The connection's loop has to send the new replies.
        shared.wake.raise();
    }
}

/// Returns whether a queued command that needs a credit of `bytes` may be tried again.
///
/// # Errors
/// Fails if the connection [has given up](ConnectionState::has_given_up).
pub(super) fn has_credit(
    shared: &ConnectionState,
    reply_index: ReplyIndex,
    bytes: u32,
) -> Result<bool, Error> {
    Ok(shared.has_ample_credit(bytes) || shared.claim_credit(reply_index, bytes)?)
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
async fn wait_for_replies(shared: &ConnectionState) {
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
    // The permits leave each read of a long pipeline a useful part of the credit.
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

/// Waits until a declined command that runs as a task has its [credit](ConnectionState::claim_credit) of `bytes`, or until it `is_urgent`.
///
/// # Errors
/// Fails if the connection has ended or [has given up](ConnectionState::has_given_up).
pub(crate) async fn wait_for_credit(
    shared: &ConnectionState,
    reply_index: ReplyIndex,
    bytes: u32,
    is_urgent: impl Fn() -> bool,
) -> Result<(), Error> {
    while !shared.is_abandoned() {
        if is_urgent() || shared.claim_credit(reply_index, bytes)? {
            return Ok(());
        }
        // Nothing wakes this task when a shortage of memory ends.
        let _ = tokio::time::timeout(SHORTAGE_CHECK_INTERVAL, wait_for_replies(shared)).await;
    }
    Err(wait_given_up())
}
