//! Keeps the commands of one connection in order while they cannot run at once. The order is kept separately for each slot.
//!
//! Each slot with such commands has a *slot queue*. A command is either in a frame on its way to the slot's owner, or it waits
//! in the slot queue. It is *settled* when it has been answered, or when it has come back from its frame without having run. The
//! rules are those of decision 0011:
//!
//! - The commands of one slot are in at most one frame at a time. A new command may join that frame while it is still being
//!   filled. Afterwards it waits in the slot queue, even if this node owns the slot by then.
//! - A command that did not run goes back into its slot queue, at the position of its request. The slot queue continues only
//!   when none of its commands is in a frame any more.
//! - A command on several slots starts when it is first in all of its slot queues. It occupies those queues until it has ended.
//! - A command's deadline is never earlier than that of the command before it on its slot, because that command may take long.
//!
//! The commands of one slot therefore run in the order in which they were sent, however often the slot changes its owner.
//! Commands on different slots do not wait for each other.

mod slot_queue;

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::rc::Rc;

use annulet_ring::Slot;
use bytes::BytesMut;
use smallvec::SmallVec;

use self::slot_queue::{SlotHasher, SlotQueue};
use super::frame::{ForwardFrame, Route, SentCommand};
use super::replies::ReplyIndex;
use crate::exec::call::{RequestHead, Slots};
use crate::session::retry::WaitReason;

/// At most this many frames (batches of forwarded commands) of one connection wait for a response at once. Further commands are
/// collected in frames that are sent later.
const FRAMES_IN_FLIGHT_MAX: usize = 16;
/// An idle connection keeps the memory for at most this many per-slot command queues.
const KEPT_QUEUES_MAX: usize = 28;

/// A client's command that cannot run yet, for example because its slot is migrating. It waits in the connection's queue for each slot
/// that its keys are in.
pub(crate) struct PendingCommand {
    /// The position of the command's reply among the connection's replies. The commands that wait for one slot are sorted by it.
    pub(crate) reply_index: ReplyIndex,
    pub(crate) head: RequestHead,
    pub(crate) slots: Slots,
    /// The command's request, encoded in RESP.
    pub(crate) request: Vec<u8>,
    /// The time at which the command fails if it has not run, in milliseconds since this machine booted.
    pub(crate) deadline: Cell<u64>,
}

/// The outcome of trying to run, on this node, the first of a connection's commands that wait for one slot.
pub(crate) enum AttemptOutcome<O> {
    /// The command has been answered, and is removed from the queue of its slot.
    Settled,
    /// The command is slow. It has to be started with [`Executor::start`], which runs it on a background thread.
    NeedsOffload,
    /// The command cannot run now for this reason, and is tried again later.
    Stalled(WaitReason),
    /// Another node owns the slot, so the command has to be forwarded. The value names that node.
    NotOwner(Route<O>),
}

/// Runs a connection's queued commands, each when the earlier commands on its slots have finished. The type `O` identifies the node
/// that owns a slot.
pub(crate) trait Executor<O> {
    /// Tries to run a command on this node, and returns the outcome. If the command was tried before, `last` says why it did not run.
    fn attempt(
        &mut self,
        slot: Slot,
        command: &PendingCommand,
        last: Option<&WaitReason>,
    ) -> AttemptOutcome<O>;

    /// Starts a task for a command on several slots, or for a slow command. The task calls [`CommandOrder::release`] when the
    /// command has ended.
    fn start(&mut self, command: Rc<PendingCommand>);
}

/// What has happened to one command of a batch that was forwarded to another node.
pub(crate) enum FrameOutcome {
    /// The command has got its final reply.
    Answered,
    /// The command did not run, and can be tried again at once.
    Again,
    /// The command did not run for this reason, and is tried again later.
    Stalled(WaitReason),
}

/// Identifies a frame (a batch of forwarded commands) within one connection. The id is reused once each command of the frame has been
/// answered or queued again.
pub(crate) type FrameId = usize;

#[derive(Debug)]
enum SlotQueueState {
    /// No command of the slot is in progress, so the first command in the queue can be tried.
    Ready,
    /// Some of the slot's commands are being forwarded to its owner: `commands` of them, in the batch `id`. The commands in the queue
    /// wait until each forwarded command has been answered or queued again.
    Frame { id: FrameId, commands: usize },
    /// The first command of the queue runs in a task of its own, because it has several slots or is slow. The other commands wait.
    Command,
    /// The first command of the queue could not run for this reason, and waits for a retry.
    Stalled(WaitReason),
}

/// Keeps the unfinished commands of one connection in order, separately for each slot. It has a queue of waiting commands per slot,
/// and the batches of commands that are forwarded to other nodes.
pub(crate) struct CommandOrder<O> {
    slot_queues: HashMap<Slot, SlotQueue, BuildHasherDefault<SlotHasher>>,
    frames: Vec<Option<ForwardFrame<O>>>,
    /// The batches of commands to forward that have not been sent yet and can take more commands, oldest first.
    open: VecDeque<FrameId>,
    in_flight: usize,
    /// The slots whose first queued command can be tried.
    ready: VecDeque<Slot>,
    /// The slots whose first queued command could not run, and waits for a retry.
    stalled: Vec<Slot>,
    /// True if the queue of some slot has begun to wait for a retry since the last call of [`Self::take_newly_stalled`].
    newly_stalled: bool,
    len: usize,
    bytes: usize,
}

impl<O> Default for CommandOrder<O> {
    fn default() -> Self {
        Self {
            slot_queues: HashMap::default(),
            frames: Vec::new(),
            open: VecDeque::new(),
            in_flight: 0,
            ready: VecDeque::new(),
            stalled: Vec::new(),
            newly_stalled: false,
            len: 0,
            bytes: 0,
        }
    }
}

impl<O: PartialEq> CommandOrder<O> {
    /// Returns whether every command has been answered.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of commands that have not been answered.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the total length of the requests that have not been answered, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether this connection has an unfinished command on any of `slots`.
    pub(crate) fn is_busy(&self, slots: &[Slot]) -> bool {
        !self.slot_queues.is_empty() && slots.iter().any(|slot| self.slot_queues.contains_key(slot))
    }

    /// Adds a single-slot command directly to an unsent batch of commands for the slot's owner. Returns false if the command has to
    /// [wait](Self::wait) in the slot's queue instead. That is so if an earlier command on the slot is unfinished and not in that
    /// batch, if the batch is full, or if `route` returns `None`.
    ///
    /// `route` returns the slot's owner and the command's deadline. It is called only if the slot has no unfinished command.
    pub(crate) fn join(
        &mut self,
        slot: Slot,
        (reply_index, head, length): (ReplyIndex, RequestHead, usize),
        route: impl FnOnce() -> Option<(Route<O>, u64)>,
        write: impl FnOnce(&mut BytesMut),
    ) -> bool {
        let id = match self.slot_queues.get_mut(&slot) {
            None => {
                let Some((route, deadline)) = route() else { return false };
                let id = self.open_frame(route, (head, length), deadline);
                self.slot_queues
                    .insert(slot, SlotQueue::held(SlotQueueState::Frame { id, commands: 1 }));
                id
            }
            Some(SlotQueue { state: SlotQueueState::Frame { id, commands }, queue, .. })
                if queue.is_empty()
                    && self.frames[*id].as_ref().is_some_and(|frame| frame.takes(head, length)) =>
            {
                *commands += 1;
                *id
            }
            Some(_) => return false,
        };
        if let Some(frame) = &mut self.frames[id] {
            self.len += 1;
            self.bytes += frame.add(slot, (reply_index, head), write);
        }
        true
    }

    /// Appends a command to the queue of each of its slots. A command without slots joins no queue: it is only counted as unfinished,
    /// and the caller has to start it.
    pub(crate) fn wait(&mut self, command: PendingCommand) -> Rc<PendingCommand> {
        self.len += 1;
        self.bytes += command.request.len();
        let command = Rc::new(command);
        for slot in &command.slots {
            let slot_queue = self.slot_queues.entry(*slot).or_insert_with(|| {
                self.ready.push_back(*slot);
                SlotQueue::held(SlotQueueState::Ready)
            });
            debug_assert!(
                slot_queue.queue.back().is_none_or(|last| last.reply_index < command.reply_index),
                "a command is queued behind a later command of its slot"
            );
            slot_queue.queue.push_back(Rc::clone(&command));
        }
        command
    }

    /// Frees the table of per-slot queues if it has grown large and all commands have been answered.
    pub(crate) fn rest(&mut self) {
        if self.len == 0 && self.slot_queues.capacity() > KEPT_QUEUES_MAX {
            *self = Self::default();
        }
    }

    /// Returns whether the queue of at least one slot has a first command that can be tried now.
    pub(crate) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Tries the queued commands that no longer wait for an earlier command. Each command is run, started as a task, added to a batch
    /// for forwarding, or left for a retry.
    pub(crate) fn advance(&mut self, executor: &mut impl Executor<O>) {
        while let Some(slot) = self.ready.pop_front() {
            while self.try_first(slot, executor) {}
        }
    }

    /// Tries to run the first command that is queued for `slot`. Returns true if the command was answered, so that the next command
    /// can be tried.
    fn try_first(&mut self, slot: Slot, executor: &mut impl Executor<O>) -> bool {
        let Some(slot_queue) = self.slot_queues.get_mut(&slot) else { return false };
        if !matches!(slot_queue.state, SlotQueueState::Ready) {
            return false;
        }
        let Some(command) = slot_queue.queue.front().cloned() else {
            self.slot_queues.remove(&slot);
            return false;
        };
        if command.slots.len() > 1 {
            if command.slots.iter().all(|&slot| self.is_first(slot, &command)) {
                for slot in &command.slots {
                    self.hold(*slot, SlotQueueState::Command);
                }
                executor.start(command);
            }
            return false;
        }
        let deadline = command.deadline.get();
        match executor.attempt(slot, &command, slot_queue.last.as_ref()) {
            AttemptOutcome::Settled => {
                slot_queue.queue.pop_front();
                slot_queue.last = None;
                self.forget(&command);
                true
            }
            AttemptOutcome::NeedsOffload => {
                slot_queue.state = SlotQueueState::Command;
                executor.start(command);
                false
            }
            AttemptOutcome::Stalled(wait_reason) => {
                if command.deadline.get() > deadline {
                    slot_queue.extend(command.deadline.get());
                }
                slot_queue.state = SlotQueueState::Stalled(wait_reason);
                self.stall(slot);
                false
            }
            AttemptOutcome::NotOwner(route) => {
                let id = self.open_frame(route, (command.head, command.request.len()), deadline);
                self.load(slot, id);
                false
            }
        }
    }

    fn is_first(&self, slot: Slot, command: &Rc<PendingCommand>) -> bool {
        self.slot_queues.get(&slot).is_some_and(|slot_queue| {
            matches!(slot_queue.state, SlotQueueState::Ready)
                && slot_queue.queue.front().is_some_and(|first| Rc::ptr_eq(first, command))
        })
    }

    fn hold(&mut self, slot: Slot, state: SlotQueueState) {
        if let Some(slot_queue) = self.slot_queues.get_mut(&slot) {
            slot_queue.state = state;
        }
    }

    fn forget(&mut self, command: &PendingCommand) {
        self.len -= 1;
        self.bytes -= command.request.len();
    }

    /// Returns the id of an unsent frame (a batch of commands to forward) that goes to the owner in `route` and has room for the
    /// command. Creates such a frame if there is none.
    fn open_frame(
        &mut self,
        route: Route<O>,
        (head, length): (RequestHead, usize),
        deadline: u64,
    ) -> FrameId {
        let frames = &self.frames;
        let fits = |id: &&FrameId| {
            frames[**id]
                .as_ref()
                .is_some_and(|frame| frame.owner == route.owner && frame.takes(head, length))
        };
        if let Some(id) = self.open.iter().rev().find(fits) {
            return *id;
        }
        let id = self.frames.iter().position(Option::is_none).unwrap_or_else(|| {
            self.frames.push(None);
            self.frames.len() - 1
        });
        self.frames[id] = Some(ForwardFrame::new(route, head, deadline));
        self.open.push_back(id);
        id
    }

    /// Moves as many commands as fit from the front of a slot's queue into the batch `id`, which will be forwarded to the slot's
    /// owner.
    fn load(&mut self, slot: Slot, id: FrameId) {
        let (Some(slot_queue), Some(frame)) =
            (self.slot_queues.get_mut(&slot), &mut self.frames[id])
        else {
            return;
        };
        let mut commands = 0;
        while let Some(command) = slot_queue.queue.pop_front_if(|next| {
            next.slots.len() == 1 && frame.takes(next.head, next.request.len())
        }) {
            frame.deadline = frame.deadline.min(command.deadline.get());
            let write = |out: &mut BytesMut| out.extend_from_slice(&command.request);
            frame.add(slot, (command.reply_index, command.head), write);
            commands += 1;
        }
        slot_queue.last = None;
        slot_queue.state = SlotQueueState::Frame { id, commands };
    }

    /// Marks the oldest unsent frame (a batch of commands to forward) as sent, and returns its id. The caller has to send the frame.
    /// Returns `None` if no frame is unsent, or if too many frames already wait for a response.
    pub(crate) fn next_to_send(&mut self) -> Option<FrameId> {
        if self.in_flight >= FRAMES_IN_FLIGHT_MAX {
            return None;
        }
        let id = self.open.pop_front()?;
        self.frames[id].as_mut()?.sent = true;
        self.in_flight += 1;
        Some(id)
    }

    /// Returns the batch of forwarded commands with this id. Returns `None` if each of its commands has been answered or queued again.
    pub(crate) fn frame(&self, id: FrameId) -> Option<&ForwardFrame<O>> {
        self.frames.get(id)?.as_ref()
    }

    /// Returns the command at `index` in the forwarded batch `id`. Returns `None` if that command has already been answered or queued
    /// again.
    pub(crate) fn unsettled(&self, id: FrameId, index: usize) -> Option<SentCommand> {
        self.frame(id)?.commands.get(index).copied().filter(|sent| !sent.settled)
    }

    /// Returns the commands of the forwarded batch `id` that still wait for the owner's response, each with its index in the batch.
    pub(crate) fn all_unsettled(&self, id: FrameId) -> Vec<(usize, SentCommand)> {
        let commands = self.frame(id).map_or(&[][..], |frame| &frame.commands);
        commands.iter().copied().enumerate().filter(|(_, sent)| !sent.settled).collect()
    }

    /// Returns the unanswered commands of a forwarded batch whose response was lost. Each comes with its index in the batch, and with
    /// a flag that is true if the command is safe to send again.
    ///
    /// Only a read is safe, and only if the batch has no unanswered write on the same slot. That write may have run, so a repeated
    /// read could see a write that the client sent after the read.
    pub(crate) fn all_unknown(&self, id: FrameId) -> Vec<(usize, SentCommand, bool)> {
        let unsettled = self.all_unsettled(id);
        let writes = unsettled.iter().filter(|(_, sent)| sent.spec.is_write());
        let written: SmallVec<[Slot; 8]> = writes.map(|(_, sent)| sent.slot).collect();
        let judge =
            |(index, sent): (usize, SentCommand)| (index, sent, !written.contains(&sent.slot));
        unsettled.into_iter().map(judge).collect()
    }

    /// Extends the deadline of the forwarded batch `id`, because the receiving node is making progress. All batches that wait to be
    /// sent get the same extension.
    pub(crate) fn extend_frame(&mut self, id: FrameId, deadline: u64) {
        for &id in self.open.iter().chain([&id]) {
            let Some(Some(frame)) = self.frames.get_mut(id) else { continue };
            frame.deadline = frame.deadline.max(deadline);
        }
    }

    /// Extends the deadline of a command that runs as a task, and of all commands that wait behind it for the same slots.
    pub(crate) fn extend(&mut self, command: &PendingCommand, deadline: u64) {
        for slot in &command.slots {
            if let Some(slot_queue) = self.slot_queues.get_mut(slot) {
                slot_queue.extend(deadline);
            }
        }
    }

    /// Records the outcome of the command at `index` in the forwarded batch `id`. A command that did not run goes back into the queue
    /// of its slot. Later calls for the same command are ignored.
    pub(crate) fn settle(&mut self, id: FrameId, index: usize, settled: FrameOutcome) {
        let Some(frame) = self.frames.get_mut(id).and_then(Option::as_mut) else { return };
        let deadline = frame.deadline;
        let Some(sent) = frame.commands.get_mut(index).filter(|sent| !sent.settled) else { return };
        sent.settled = true;
        frame.unsettled -= 1;
        let sent = *sent;
        let Some(slot_queue) = self.slot_queues.get_mut(&sent.slot) else { return };
        debug_assert!(
            matches!(slot_queue.state, SlotQueueState::Frame { id: awaited, .. } if awaited == id),
            "a slot's queue has gone on while one of its commands was in a frame"
        );
        let SlotQueueState::Frame { commands, .. } = &mut slot_queue.state else { return };
        *commands -= 1;
        let is_free = *commands == 0;
        let wait_reason = match settled {
            FrameOutcome::Answered => {
                self.len -= 1;
                self.bytes -= frame.request(index).len();
                None
            }
            FrameOutcome::Again | FrameOutcome::Stalled(_) => {
                let head = RequestHead { spec: sent.spec, db: frame.db, version: frame.version };
                let reply_index = sent.reply_index;
                let slots = SmallVec::from_slice(&[sent.slot]);
                let request = frame.request(index).to_vec();
                let at = slot_queue.queue.partition_point(|other| other.reply_index < reply_index);
                let deadline = Cell::new(deadline);
                let command = PendingCommand { reply_index, head, slots, request, deadline };
                slot_queue.queue.insert(at, Rc::new(command));
                match settled {
                    FrameOutcome::Stalled(wait_reason) => Some(wait_reason),
                    FrameOutcome::Again | FrameOutcome::Answered => None,
                }
            }
        };
        if wait_reason.is_some() {
            slot_queue.last = wait_reason;
        }
        if is_free {
            slot_queue.extend(deadline);
            self.free(sent.slot);
        }
        if self.frames[id].as_ref().is_some_and(|frame| frame.unsettled == 0) {
            self.frames[id] = None;
            self.in_flight -= 1;
        }
    }

    /// Lets the commands that are queued for `slot` continue, now that no command on that slot is being forwarded or runs as a task.
    /// If the slot's queue is empty, it is removed.
    fn free(&mut self, slot: Slot) {
        let Some(slot_queue) = self.slot_queues.get_mut(&slot) else { return };
        if slot_queue.queue.is_empty() {
            self.slot_queues.remove(&slot);
        } else if let Some(wait_reason) = slot_queue.last.clone() {
            slot_queue.state = SlotQueueState::Stalled(wait_reason);
            self.stall(slot);
        } else {
            slot_queue.state = SlotQueueState::Ready;
            self.ready.push_back(slot);
        }
    }

    fn stall(&mut self, slot: Slot) {
        self.stalled.push(slot);
        self.newly_stalled = true;
    }

    /// Lets a command be tried again after its task has ended without running it.
    pub(crate) fn put_back(&mut self, command: &PendingCommand) {
        for slot in &command.slots {
            self.hold(*slot, SlotQueueState::Ready);
            self.free(*slot);
        }
    }

    /// Removes a command from the queues of its slots after its task has ended, so that the commands behind it can continue.
    pub(crate) fn release(&mut self, command: &PendingCommand) {
        self.forget(command);
        for slot in &command.slots {
            if let Some(slot_queue) = self.slot_queues.get_mut(slot) {
                let first = slot_queue.queue.pop_front();
                debug_assert!(
                    first.is_some_and(|first| first.reply_index == command.reply_index),
                    "a command has run before an earlier command of its slot"
                );
            }
            self.hold(*slot, SlotQueueState::Ready);
            self.free(*slot);
        }
    }

    /// Returns one item for each slot whose first queued command waits for a retry: why that command could not run, and its deadline.
    pub(crate) fn wait_reasons(&self) -> impl Iterator<Item = (&WaitReason, u64)> {
        self.stalled.iter().filter_map(|slot| {
            let slot_queue = self.slot_queues.get(slot)?;
            let SlotQueueState::Stalled(wait_reason) = &slot_queue.state else { return None };
            Some((wait_reason, slot_queue.queue.front()?.deadline.get()))
        })
    }

    /// Returns whether the queue of some slot has begun to wait for a retry since the last call of this function.
    pub(crate) fn take_newly_stalled(&mut self) -> bool {
        std::mem::take(&mut self.newly_stalled)
    }

    /// Marks all per-slot queues that wait for a retry as ready, so that their first commands are tried again.
    pub(crate) fn resume_stalled(&mut self) {
        for slot in std::mem::take(&mut self.stalled) {
            if let Some(slot_queue) = self.slot_queues.get_mut(&slot)
                && let SlotQueueState::Stalled(wait_reason) =
                    std::mem::replace(&mut slot_queue.state, SlotQueueState::Ready)
            {
                slot_queue.last = Some(wait_reason);
                self.ready.push_back(slot);
            }
        }
    }
}

#[cfg(test)]
mod tests;
