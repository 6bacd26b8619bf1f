//! Commands of one connection that are sent to one owner together.

use std::cell::Cell;

use annulet_commands::Spec;
use annulet_resp::Version;
use annulet_ring::Slot;
use annulet_store::Db;
use bytes::BytesMut;

use super::replies::ReplyIndex;
use crate::durability::dedup::SendTime;
use crate::exec::call::RequestHead;
use crate::peer::wire::FRAME_COMMANDS_MAX;

/// Bytes after which a frame takes no more commands.
const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Initial capacity of a frame, which is enough for a short pipeline.
const FIRST_BYTES: usize = 2048;
const FIRST_COMMANDS: usize = 16;

/// The owner of a slot, as far as this node knows.
pub(crate) struct Route<O> {
    pub(crate) owner: O,
    /// The topology version in which the owner has the slot.
    pub(crate) topology: u64,
}

/// A command in a frame; its request ends at offset `end`.
#[derive(Clone, Copy)]
pub(crate) struct SentCommand {
    pub(crate) reply_index: ReplyIndex,
    pub(crate) spec: &'static Spec,
    pub(crate) slot: Slot,
    pub(crate) end: usize,
    /// The command is answered, or back in its slot queue.
    pub(crate) settled: bool,
}

/// Commands with the same owner, database and protocol version. Their requests are kept until all are settled, since
/// those that do not run are sent again.
pub(crate) struct ForwardFrame<O> {
    pub(crate) owner: O,
    pub(crate) db: Db,
    pub(crate) version: Version,
    /// Deadline of the first command, in boot milliseconds.
    pub(crate) deadline: u64,
    /// The topology version by which the owner was chosen; some commands may have used a later one.
    pub(crate) topology: u64,
    /// The concatenated requests.
    pub(crate) requests: BytesMut,
    pub(crate) commands: Vec<SentCommand>,
    /// Number of commands that are not settled.
    pub(crate) unsettled: usize,
    /// The frame is sent or about to be: no command is added.
    pub(crate) sent: bool,
    /// When it was sent, if its commands can be retried after a failover.
    pub(crate) retryable_since: Cell<Option<SendTime>>,
}

impl<O> ForwardFrame<O> {
    pub(crate) fn new(route: Route<O>, head: RequestHead, deadline: u64) -> Self {
        Self {
            owner: route.owner,
            db: head.db,
            version: head.version,
            deadline,
            topology: route.topology,
            requests: BytesMut::with_capacity(FIRST_BYTES),
            commands: Vec::with_capacity(FIRST_COMMANDS),
            unsettled: 0,
            sent: false,
            retryable_since: Cell::new(None),
        }
    }

    /// Whether a command with a request of `length` bytes may be added. Any fits into an empty frame.
    pub(crate) fn takes(&self, head: RequestHead, length: usize) -> bool {
        !self.sent
            && self.db == head.db
            && self.version == head.version
            && self.commands.len() < FRAME_COMMANDS_MAX
            && (self.commands.is_empty() || self.requests.len() + length <= FRAME_BYTES_MAX)
    }

    /// Adds the command whose request `write` appends. Returns its length in bytes.
    pub(crate) fn add(
        &mut self,
        slot: Slot,
        (reply_index, head): (ReplyIndex, RequestHead),
        write: impl FnOnce(&mut BytesMut),
    ) -> usize {
        let start = self.requests.len();
        write(&mut self.requests);
        let end = self.requests.len();
        self.commands.push(SentCommand { reply_index, spec: head.spec, slot, end, settled: false });
        self.unsettled += 1;
        end - start
    }

    /// Returns the request of a command.
    pub(crate) fn request(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.commands[before].end);
        &self.requests[start..self.commands[index].end]
    }
}
