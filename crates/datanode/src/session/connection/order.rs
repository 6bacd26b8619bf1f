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

/// At most this many frames of one connection are in flight at once. Further commands are collected in frames that are sent
/// later.
const FRAMES_IN_FLIGHT_MAX: usize = 16;
/// An idle connection keeps the memory for at most this many slot queues.
const KEPT_QUEUES_MAX: usize = 28;

/// A command that waits in the queues of its slots.
pub(crate) struct PendingCommand {
    /// The place of the command's reply. It also determines the command's position in a slot queue.
    pub(crate) reply_index: ReplyIndex,
    pub(crate) head: RequestHead,
    pub(crate) slots: Slots,
    /// The command's request, encoded in RESP.
    pub(crate) request: Vec<u8>,
    /// The time at which the command fails if it has not run, in boot milliseconds.
    pub(crate) deadline: Cell<u64>,
}

/// The outcome of trying the first command of a slot queue.
pub(crate) enum AttemptOutcome<O> {
    /// The command has been answered, and leaves its slot queue.
    Settled,
    /// The command is slow. It has to be started with [`Executor::start`], which runs it on a background thread.
    NeedsOffload,
    /// The command cannot run now for this reason, and is tried again later.
    Stalled(WaitReason),
    /// Another node owns the slot, so the command has to be forwarded by this route.
    NotOwner(Route<O>),
}

/// Runs the commands that have reached the front of their slot queues. `O` identifies the owner of a slot.
pub(crate) trait Executor<O> {
    /// Tries to run a command on this node, and returns the outcome. `last` is the reason why the previous attempt did not run.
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

/// What has happened to a command that was forwarded in a frame.
pub(crate) enum FrameOutcome {
    /// The command has got its final reply.
    Answered,
    /// The command did not run, and can be tried again at once.
    Again,
    /// The command did not run for this reason, and is tried again later.
    Stalled(WaitReason),
}

/// Identifies a frame of one connection. The id is reused once all commands of the frame are settled.
pub(crate) type FrameId = usize;

#[derive(Debug)]
enum SlotQueueState {
    /// No command of the slot is in progress, so the first command in the queue can be tried.
    Ready,
    /// This many commands of the slot are in the frame `id`. The commands in the queue wait until those are settled.
    Frame { id: FrameId, commands: usize },
    /// The first command runs in a task of its own, because it has several slots or is slow.
    Command,
    /// The first command could not run for this reason, and waits for a retry.
    Stalled(WaitReason),
}

/// All slot queues and frames of one connection.
pub(crate) struct CommandOrder<O> {
    slot_queues: HashMap<Slot, SlotQueue, BuildHasherDefault<SlotHasher>>,
    frames: Vec<Option<ForwardFrame<O>>>,
    /// The frames that have not been sent yet and can take more commands, oldest first.
    open: VecDeque<FrameId>,
    in_flight: usize,
    /// The slots whose first queued command can be tried.
    ready: VecDeque<Slot>,
    /// The slots whose first queued command could not run, and waits for a retry.
    stalled: Vec<Slot>,
    /// True if a slot queue has stalled since the last call of [`Self::take_newly_stalled`].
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

    /// Returns whether one of the slots has a command that has not finished.
    pub(crate) fn is_busy(&self, slots: &[Slot]) -> bool {
        !self.slot_queues.is_empty() && slots.iter().any(|slot| self.slot_queues.contains_key(slot))
    }

    /// Adds a command on one slot directly to a frame that is still being filled, if that keeps the order. It does so if no
    /// command waits in the slot queue, and all unfinished commands of the slot are in that same frame. Returns false if the
    /// command has to [wait](Self::wait) instead.
    ///
    /// `route` is called only for a slot without a queue. It returns the slot's owner and the command's deadline.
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

    /// Appends a command to the queues of all its slots. A command without slots is only counted, and the caller has to start
    /// it.
    pub(crate) fn wait(&mut self, command: PendingCommand) -> Rc<PendingCommand> {
        self.len += 1;
        self.bytes += command.request.len();
        let command = Rc::new(command);
        for slot in &command.slots {
            let slot_queue = self.slot_queues.entry(*slot).or_insert_with(|| {
                self.ready.push_back(*slot);
                SlotQueue::held(SlotQueueState::Ready)
            });
            slot_queue.queue.push_back(Rc::clone(&command));
        }
        command
    }

    /// Frees the memory that a large number of slot queues has taken, if no command is waiting.
    pub(crate) fn rest(&mut self) {
        if self.len == 0 && self.slot_queues.capacity() > KEPT_QUEUES_MAX {
            *self = Self::default();
        }
    }

    /// Returns whether at least one slot queue has a first command that can be tried.
    pub(crate) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Tries all commands that are ready. Each of them is run, started as a task, added to a frame, or left for a retry.
    pub(crate) fn advance(&mut self, executor: &mut impl Executor<O>) {
        while let Some(slot) = self.ready.pop_front() {
            while self.try_first(slot, executor) {}
        }
    }

    /// Tries the first command of a slot queue. Returns true if the command was answered, so that the next one can be tried.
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

    /// Returns a frame for this route that has not been sent and has room for the command. It creates a frame if there is none.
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

    /// Moves as many commands as fit from the front of a slot queue into a frame.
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

    /// Marks the oldest unsent frame as sent, and returns it for the caller to send. Returns `None` if there is no such frame,
    /// or if too many frames are in flight.
    pub(crate) fn next_to_send(&mut self) -> Option<FrameId> {
        if self.in_flight >= FRAMES_IN_FLIGHT_MAX {
            return None;
        }
        let id = self.open.pop_front()?;
        self.frames[id].as_mut()?.sent = true;
        self.in_flight += 1;
        Some(id)
    }

    /// Returns the frame with this id, or `None` if all of its commands are settled.
    pub(crate) fn frame(&self, id: FrameId) -> Option<&ForwardFrame<O>> {
        self.frames.get(id)?.as_ref()
    }

    /// Returns the command number `index` of a frame, or `None` if that command is already settled.
    pub(crate) fn unsettled(&self, id: FrameId, index: usize) -> Option<SentCommand> {
        self.frame(id)?.commands.get(index).copied().filter(|sent| !sent.settled)
    }

    /// Returns the commands of a frame that are not settled, each with its index in the frame.
    pub(crate) fn all_unsettled(&self, id: FrameId) -> Vec<(usize, SentCommand)> {
        let commands = self.frame(id).map_or(&[][..], |frame| &frame.commands);
        commands.iter().copied().enumerate().filter(|(_, sent)| !sent.settled).collect()
    }

    /// Returns the unsettled commands of a frame whose response was lost, each with its index and with whether it may simply be
    /// sent again. A read may be sent again, unless the frame has a write on the same slot. That write may have run, and a
    /// repeated read could then see a write that was sent after it.
    pub(crate) fn all_unknown(&self, id: FrameId) -> Vec<(usize, SentCommand, bool)> {
        let unsettled = self.all_unsettled(id);
        let writes = unsettled.iter().filter(|(_, sent)| sent.spec.is_write());
        let written: SmallVec<[Slot; 8]> = writes.map(|(_, sent)| sent.slot).collect();
        let judge =
            |(index, sent): (usize, SentCommand)| (index, sent, !written.contains(&sent.slot));
        unsettled.into_iter().map(judge).collect()
    }

    /// Extends the deadline of a frame whose owner is making progress. The frames that wait to be sent get the same extension.
    pub(crate) fn extend_frame(&mut self, id: FrameId, deadline: u64) {
        for &id in self.open.iter().chain([&id]) {
            let Some(Some(frame)) = self.frames.get_mut(id) else { continue };
            frame.deadline = frame.deadline.max(deadline);
        }
    }

    /// Extends the deadline of a command that was started, and of all commands behind it in its slot queues.
    pub(crate) fn extend(&mut self, command: &PendingCommand, deadline: u64) {
        for slot in &command.slots {
            if let Some(slot_queue) = self.slot_queues.get_mut(slot) {
                slot_queue.extend(deadline);
            }
        }
    }

    /// Settles one command of a frame. A command that did not run goes back into its slot queue. Later calls for the same
    /// command are ignored.
    pub(crate) fn settle(&mut self, id: FrameId, index: usize, settled: FrameOutcome) {
        let Some(frame) = self.frames.get_mut(id).and_then(Option::as_mut) else { return };
        let deadline = frame.deadline;
        let Some(sent) = frame.commands.get_mut(index).filter(|sent| !sent.settled) else { return };
        sent.settled = true;
        frame.unsettled -= 1;
        let sent = *sent;
        let Some(slot_queue) = self.slot_queues.get_mut(&sent.slot) else { return };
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

    /// Lets a slot queue continue, now that none of the slot's commands is in a frame or a task. An empty queue is removed.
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

    /// Removes a command whose task has ended from its slot queues, so that the commands behind it can continue.
    pub(crate) fn release(&mut self, command: &PendingCommand) {
        self.forget(command);
        for slot in &command.slots {
            if let Some(slot_queue) = self.slot_queues.get_mut(slot) {
                slot_queue.queue.pop_front();
            }
            self.hold(*slot, SlotQueueState::Ready);
            self.free(*slot);
        }
    }

    /// Returns why each stalled slot queue cannot continue, with the deadline of its first command.
    pub(crate) fn wait_reasons(&self) -> impl Iterator<Item = (&WaitReason, u64)> {
        self.stalled.iter().filter_map(|slot| {
            let slot_queue = self.slot_queues.get(slot)?;
            let SlotQueueState::Stalled(wait_reason) = &slot_queue.state else { return None };
            Some((wait_reason, slot_queue.queue.front()?.deadline.get()))
        })
    }

    /// Returns whether a slot queue was stalled since the last call.
    pub(crate) fn take_newly_stalled(&mut self) -> bool {
        std::mem::take(&mut self.newly_stalled)
    }

    /// Marks all stalled slot queues as ready, so that their first commands are tried again.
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
