//! Keeps commands of one connection that cannot run at once in order, per slot.
//!
//! A slot with such commands has a *slot queue*. Its commands are in one frame on its way to an owner, or wait in the slot queue
//! behind those. These are the rules of decision 0011 for the sending side:
//!
//! - the commands of a slot are in one frame at a time. A new command may join a frame that is still being filled;
//!   after that it waits in the slot queue, even if this node owns the slot by then;
//! - a command that did not run goes back into its slot queue, in the order of its request. The slot queue continues when none of
//!   its commands is in a frame any more;
//! - a command on several slots starts when it is the first in all of its slot queues, and holds them until it has ended.
//!
//! A command has at least as much time as the one before it on its slot: that one may take long.
//!
//! So the commands of a slot run in the order in which they were sent, however often its owner changes; different slots
//! do not wait for each other.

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

/// The largest number of frames of one connection that are under way. Further commands fill the next ones.
const FRAMES_IN_FLIGHT_MAX: usize = 16;
/// Number of slot queues, the queues of commands on a slot, for which an idle connection keeps memory.
const KEPT_QUEUES_MAX: usize = 28;

/// A command that waits in the slot queues of its slots.
pub(crate) struct PendingCommand {
    /// The place of the command's reply; also the command's rank within a slot queue.
    pub(crate) reply_index: ReplyIndex,
    pub(crate) head: RequestHead,
    pub(crate) slots: Slots,
    /// The encoded request.
    pub(crate) request: Vec<u8>,
    /// The command's deadline in boot milliseconds.
    pub(crate) deadline: Cell<u64>,
}

/// The outcome of trying the first command of a slot queue.
pub(crate) enum AttemptOutcome<O> {
    /// The command has been answered.
    Settled,
    /// The command takes long: it has to be started, as one on several slots.
    NeedsOffload,
    /// The command cannot run now.
    Stalled(WaitReason),
    /// Another node owns the slot.
    NotOwner(Route<O>),
}

/// Runs the commands that are ready.
pub(crate) trait Executor<O> {
    /// Runs a command on this node if possible, or returns its owner. `last` is why it could not run before.
    fn attempt(
        &mut self,
        slot: Slot,
        command: &PendingCommand,
        last: Option<&WaitReason>,
    ) -> AttemptOutcome<O>;

    /// Starts a command on several slots, or one that is offloaded; [`CommandOrder::release`] ends it.
    fn start(&mut self, command: Rc<PendingCommand>);
}

/// The outcome of a command in a frame.
pub(crate) enum FrameOutcome {
    /// The command has been answered.
    Answered,
    /// The command did not run, and can be tried again at once.
    Again,
    /// The command did not run, for this reason.
    Stalled(WaitReason),
}

/// Identifies a frame until it is settled.
pub(crate) type FrameId = usize;

#[derive(Debug)]
enum SlotQueueState {
    /// The slot queue has sent no command: its first one may be tried.
    Ready,
    /// A frame contains the first `commands` of the slot queue.
    Frame { id: FrameId, commands: usize },
    /// A command on several slots, or one that is offloaded.
    Command,
    /// The first command cannot run now, for this reason.
    Stalled(WaitReason),
}

/// All slot queues and frames of one connection.
pub(crate) struct CommandOrder<O> {
    slot_queues: HashMap<Slot, SlotQueue, BuildHasherDefault<SlotHasher>>,
    frames: Vec<Option<ForwardFrame<O>>>,
    /// Frames that are still being filled, oldest first.
    open: VecDeque<FrameId>,
    in_flight: usize,
    /// Lanes whose first command may be tried.
    ready: VecDeque<Slot>,
    /// Lanes whose first command cannot run now.
    stalled: Vec<Slot>,
    /// Whether a slot queue was stalled since the last call of [`Self::take_newly_stalled`].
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
    /// Whether every command has been answered.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The number of unanswered commands.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The bytes of the requests of unanswered commands.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether an earlier command on one of the slots is not finished.
    pub(crate) fn is_busy(&self, slots: &[Slot]) -> bool {
        !self.slot_queues.is_empty() && slots.iter().any(|slot| self.slot_queues.contains_key(slot))
    }

    /// Adds a command on one slot to a frame that is being filled, if that keeps the order: no command waits in the
    /// slot queue, and those under way are in that frame. `route` finds the owner of a slot without a slot queue, and the command's
    /// deadline. False: the command has to wait in its slot queue.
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

    /// Adds a command behind all earlier ones in its slot queues. One without slots has to be started by the caller.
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

    /// Frees the memory that many commands took. Must be called only when there are none.
    pub(crate) fn rest(&mut self) {
        if self.len == 0 && self.slot_queues.capacity() > KEPT_QUEUES_MAX {
            *self = Self::default();
        }
    }

    /// Whether the first command of a slot queue may be tried.
    pub(crate) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Tries all commands that are ready: runs them, starts them, or adds them to a frame.
    pub(crate) fn advance(&mut self, executor: &mut impl Executor<O>) {
        while let Some(slot) = self.ready.pop_front() {
            while self.try_first(slot, executor) {}
        }
    }

    /// Tries the first command of a slot queue. True: it was answered, and the next one may be tried.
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

    /// Returns a frame that is still being filled and can take the command.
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

    /// Moves commands from the front of a slot queue into a frame, as many as fit.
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

    /// Returns the next frame to be sent, if there is one. The caller sends it.
    pub(crate) fn next_to_send(&mut self) -> Option<FrameId> {
        if self.in_flight >= FRAMES_IN_FLIGHT_MAX {
            return None;
        }
        let id = self.open.pop_front()?;
        self.frames[id].as_mut()?.sent = true;
        self.in_flight += 1;
        Some(id)
    }

    /// Returns a frame that is not settled.
    pub(crate) fn frame(&self, id: FrameId) -> Option<&ForwardFrame<O>> {
        self.frames.get(id)?.as_ref()
    }

    /// Returns a command of a frame, if it is not settled.
    pub(crate) fn unsettled(&self, id: FrameId, index: usize) -> Option<SentCommand> {
        self.frame(id)?.commands.get(index).copied().filter(|sent| !sent.settled)
    }

    /// Returns the commands of a frame that are not settled, with their indices.
    pub(crate) fn all_unsettled(&self, id: FrameId) -> Vec<(usize, SentCommand)> {
        let commands = self.frame(id).map_or(&[][..], |frame| &frame.commands);
        commands.iter().copied().enumerate().filter(|(_, sent)| !sent.settled).collect()
    }

    /// Returns the commands of a frame that are not settled, after its answer was lost, and whether each may be sent
    /// again. Reads may run twice, but not on a slot of a write that may have run: a read that was sent before it could
    /// see its value.
    pub(crate) fn all_unknown(&self, id: FrameId) -> Vec<(usize, SentCommand, bool)> {
        let unsettled = self.all_unsettled(id);
        let writes = unsettled.iter().filter(|(_, sent)| sent.spec.is_write());
        let written: SmallVec<[Slot; 8]> = writes.map(|(_, sent)| sent.slot).collect();
        let judge =
            |(index, sent): (usize, SentCommand)| (index, sent, !written.contains(&sent.slot));
        unsettled.into_iter().map(judge).collect()
    }

    /// Gives the commands of a frame, and of the frames that wait to be sent, more time: its owner works on them.
    pub(crate) fn extend_frame(&mut self, id: FrameId, deadline: u64) {
        for &id in self.open.iter().chain([&id]) {
            let Some(Some(frame)) = self.frames.get_mut(id) else { continue };
            frame.deadline = frame.deadline.max(deadline);
        }
    }

    /// Gives a command that was started more time, and those behind it.
    pub(crate) fn extend(&mut self, command: &PendingCommand, deadline: u64) {
        for slot in &command.slots {
            if let Some(slot_queue) = self.slot_queues.get_mut(slot) {
                slot_queue.extend(deadline);
            }
        }
    }

    /// Sets the outcome of one command of a frame. Only the first outcome counts.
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

    /// Lets a slot queue continue, none of whose commands is in a frame any more.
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

    /// Lets a command be tried again that was started and has not run.
    pub(crate) fn put_back(&mut self, command: &PendingCommand) {
        for slot in &command.slots {
            self.hold(*slot, SlotQueueState::Ready);
            self.free(*slot);
        }
    }

    /// Ends a command that was started.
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

    /// Marks all stalled slot queues as ready.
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
