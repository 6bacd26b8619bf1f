//! The states by which a connection's loop steers.

use std::time::Duration;

/// Where a connection is in its life. A client that only has closed its sending side is still [`Open`](Self::Open).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Replies can reach the client.
    Open,
    /// The client has reset the TCP connection. Its writes still run, but no reply can reach it.
    Reset,
    /// The loop ends in order to [park](super::parking) the connection, which stays open.
    Parking,
}

/// What a connection's loop does after it has run the requests that it could.
pub(super) enum LoopStep {
    /// Lets the other connections of the thread run, and then goes on.
    Yield,
    /// Sleeps, because the client has sent a wrong password.
    Delay,
    /// [Waits](super::ConnectionLoop::wait) with these arguments. The connection ends if that takes longer than `limit`.
    Wait { read: bool, delay: Option<Duration>, limit: Option<Duration> },
    /// Closes the connection, which has sent its last reply.
    Finish,
    /// Closes the connection, whose buffers take too much memory.
    Evict,
    /// Ends without a further reply.
    Drop,
}

/// The state of a connection's first request that has not started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NextRequest {
    /// The request has not arrived whole, or the connection starts no request for now.
    Missing,
    /// The request may have arrived, and could start.
    Ready,
    /// The request could start, but the other connections of the thread get their turn first.
    AfterOthers,
    /// The request has to wait for earlier requests of its connection.
    BehindEarlier,
    /// The connection has too many unfinished commands or unsent replies.
    WithoutRoom,
}

impl NextRequest {
    pub(super) fn can_start(self) -> bool {
        matches!(self, Self::Ready | Self::AfterOthers)
    }
}
