//! A frame collects commands of one connection that are forwarded to the same owner, so that they travel in one message.
//! Only reads that are coalesced with identical reads travel separately.

use annulet_commands::Spec;
use annulet_resp::Version;
use annulet_ring::Slot;
use annulet_store::Db;
use bytes::BytesMut;

use super::replies::ReplyIndex;
use crate::durability::dedup::SendTime;
use crate::exec::call::RequestHead;
use crate::peer::wire::forward::FRAME_COMMANDS_MAX;

/// The requests in a frame (a batch of forwarded commands) may have this many bytes together. A larger request gets a frame of its
/// own.
const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Where to forward a command: the node that owns the command's slot, according to this node's copy of the cluster topology.
pub(crate) struct Route<O> {
    pub(crate) owner: O,
    /// A small number that identifies `owner` among the owners that are in use.
    pub(crate) index: usize,
    /// The version of the topology in which the owner was looked up.
    pub(crate) topology: u64,
}

/// One command in a batch that is forwarded to another node. The batch keeps all requests in one buffer, and this command's request
/// ends there at the offset `end`.
#[derive(Clone, Copy)]
pub(crate) struct SentCommand {
    pub(crate) reply_index: ReplyIndex,
    pub(crate) spec: &'static Spec,
    pub(crate) slot: Slot,
    pub(crate) end: usize,
    /// When the command arrived, in milliseconds since this machine booted.
    pub(crate) arrival_ms: u64,
    /// True once the command has been answered, or has been queued again for a retry.
    pub(crate) settled: bool,
    /// True if the command is sent in a coalesced frame, together with identical reads. It is then left out of its own frame's message.
    pub(crate) is_coalesced: bool,
}

/// A batch of one connection's commands that are forwarded to another node together. They all have the same slot owner, database
/// and RESP version. The batch keeps the requests after sending, because a command that did not run has to be sent again.
pub(crate) struct ForwardFrame<O> {
    pub(crate) owner: O,
    pub(crate) db: Db,
    pub(crate) version: Version,
    /// The earliest time [from which a timeout counts](super::order::PendingCommand::waiting_since_ms) among the commands of this batch.
    pub(crate) since_ms: u64,
    /// The version of the cluster topology that was used to find the receiving node for the first command of this batch. Later
    /// commands may have used a newer version.
    pub(crate) topology: u64,
    /// The encoded requests of all commands, one after another.
    pub(crate) requests: BytesMut,
    pub(crate) commands: Vec<SentCommand>,
    /// The number of commands in this batch that have been neither answered nor queued again for a retry.
    pub(crate) unsettled: usize,
    /// True once this batch of commands has been handed out for sending. No command is added after that.
    pub(crate) sent: bool,
    /// The time at which this batch of commands was sent. It is `None` if the batch is unsent, or needs no ids because it only
    /// reads.
    pub(crate) retryable_since: Option<SendTime>,
    /// True if every command of this batch is a read that [may be coalesced](Spec::is_coalescable).
    pub(crate) only_reads: bool,
    /// The window for the frame's replies in bytes. It is set when the frame is sent.
    pub(crate) window_bytes: u32,
    /// The time at which a batch of reads was given to its link, in milliseconds since boot. It is cleared at the first response,
    /// so that the round trip is measured once.
    pub(crate) timed_since_ms: Option<u64>,
    /// The number of commands that [are coalesced](SentCommand::is_coalesced).
    pub(crate) coalesced: usize,
    /// The length of the replies that the coalesced commands have got so far, in bytes.
    pub(crate) coalesced_reply_bytes: usize,
}

/// The empty buffers of a frame that has ended, for use by a later frame.
#[derive(Default)]
pub(crate) struct FrameBuffers {
    requests: BytesMut,
    commands: Vec<SentCommand>,
}

impl FrameBuffers {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.requests.capacity() + self.commands.capacity() * size_of::<SentCommand>()
    }
}

impl<O> ForwardFrame<O> {
    pub(crate) fn new(
        route: Route<O>,
        head: RequestHead,
        since_ms: u64,
        FrameBuffers { requests, commands }: FrameBuffers,
    ) -> Self {
        Self {
            owner: route.owner,
            db: head.db,
            version: head.version,
            since_ms,
            topology: route.topology,
            requests,
            commands,
            unsettled: 0,
            sent: false,
            retryable_since: None,
            only_reads: true,
            window_bytes: 0,
            timed_since_ms: None,
            coalesced: 0,
            coalesced_reply_bytes: 0,
        }
    }

    /// Ends this frame, and returns its emptied buffers.
    pub(crate) fn into_buffers(mut self) -> FrameBuffers {
        self.requests.clear();
        self.commands.clear();
        FrameBuffers { requests: self.requests, commands: self.commands }
    }

    /// Returns whether a command whose request has `length` bytes can be added to this batch. The batch must be unsent, have room, and
    /// use the same database and RESP version. An empty batch takes a request of any length.
    pub(crate) fn takes(&self, head: RequestHead, length: usize) -> bool {
        !self.sent
            && self.db.is_identical(head.db)
            && self.version == head.version
            && self.commands.len() < FRAME_COMMANDS_MAX
            && (self.commands.is_empty() || self.requests.len() + length <= FRAME_BYTES_MAX)
    }

    /// Adds a command to this batch. The function `write` appends the encoded request. Returns the length of that request in bytes.
    pub(crate) fn add(
        &mut self,
        slot: Slot,
        (reply_index, head): (ReplyIndex, RequestHead),
        arrival_ms: u64,
        write: impl FnOnce(&mut BytesMut),
    ) -> usize {
        let start = self.requests.len();
        write(&mut self.requests);
        let end = self.requests.len();
        self.commands.push(SentCommand {
            reply_index,
            spec: head.spec,
            slot,
            end,
            arrival_ms,
            settled: false,
            is_coalesced: false,
        });
        self.unsettled += 1;
        self.only_reads &= head.spec.is_coalescable();
        end - start
    }

    /// Removes all commands but the one at `index`. The others must be settled, and the frame must not have been given to its link.
    pub(crate) fn keep_only(&mut self, index: usize) {
        debug_assert!(self.unsettled == 1 && !self.commands[index].settled && self.coalesced == 0);
        self.requests = BytesMut::from(self.request(index));
        self.commands[0] = SentCommand { end: self.requests.len(), ..self.commands[index] };
        self.commands.truncate(1);
    }

    /// Returns the commands that are sent in this frame's own message, each with its index. These are all that are not coalesced.
    pub(crate) fn uncoalesced(&self) -> impl Iterator<Item = (usize, &SentCommand)> + Clone {
        self.commands.iter().enumerate().filter(|(_, command)| !command.is_coalesced)
    }

    /// Returns the encoded request of the command at `index` in this batch.
    pub(crate) fn request(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.commands[before].end);
        &self.requests[start..self.commands[index].end]
    }
}
