//! Keeps the commands of one connection in order while they cannot run at once. The order is kept separately for each slot.
//!
//! Each slot with such commands has a *slot queue*. A command is either in a frame on its way to the slot's owner, or it waits
//! in the slot queue. It is *settled* when it has been answered, or when it has come back from its frame without having run. The
//! rules are those of docs/internals/requests.md#the-order-of-commands:
//!
//! - The commands of one slot are in at most one frame at a time. A new command may join that frame while it is still being
//!   filled. Afterwards it waits in the slot queue, even if this node owns the slot by then.
//! - A command that did not run goes back into its slot queue, at the position of its request. The slot queue continues only
//!   when none of its commands is in a frame any more.
//! - A command on several slots starts when it is first in all of its slot queues. It occupies those queues until it has ended.
//! - The progress of a command counts for the commands behind it on its slot, so that they do not time out while it takes long.
//!
//! The commands of one slot therefore run in the order in which they were sent, however often the slot changes its owner.
//! Commands on different slots do not wait for each other here. The [`backlog`] keeps them apart if the connection needs that.

pub(crate) mod backlog;
mod command;
mod sending;
mod slot_queue;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::rc::Rc;

use annulet_ring::Slot;
use bytes::BytesMut;
use smallvec::SmallVec;

use self::backlog::Backlog;
pub(crate) use self::command::{AttemptOutcome, Executor, FrameOutcome, PendingCommand};
use self::slot_queue::{SlotHasher, SlotQueue};
use super::frame::{ForwardFrame, FrameBuffers, Route, SentCommand};
use super::replies::ReplyIndex;
use crate::exec::call::RequestHead;
use crate::exec::wait_reason::WaitReason;

/// A connection keeps at most this many bytes of the buffers of frames that have ended, for its next frames.
const SPARE_BYTES_MAX: usize = 32 * 1024;

/// Identifies a frame (a batch of forwarded commands) within one connection. The id is reused once each command of the frame has been
/// answered or queued again.
pub(crate) type FrameId = usize;

#[derive(Debug)]
enum SlotQueueState {
    /// No command of the slot is in progress, so the first command in the queue can be tried.
    Ready,
    /// Some of the slot's commands are being forwarded to its owner: `commands` of them, in the batch `id`. The commands in the queue
    /// wait until each forwarded command has been answered or queued again.
    Frame { id: FrameId, commands: u16 },
    /// A command runs in a task of its own, because it has several slots or is slow. It has left the queue, and the other commands wait.
    Command,
    /// The first command of the queue could not run, and waits for a retry.
    Stalled,
}

/// Keeps the unfinished commands of one connection in order, separately for each slot. It has a queue of waiting commands per slot,
/// and the batches of commands that are forwarded to other nodes.
pub(crate) struct CommandOrder<O> {
    slot_queues: HashMap<Slot, SlotQueue, BuildHasherDefault<SlotHasher>>,
    /// A command that runs as a task and is the connection's only unfinished command. Its slots are not in `slot_queues` until another
    /// command arrives, which saves a lone MGET two accesses to that table for each key.
    lone: Option<Rc<PendingCommand>>,
    frames: Vec<Option<ForwardFrame<O>>>,
    /// The ids in `frames` that are not in use, each with the buffers of its last frame.
    spare: Vec<(FrameId, FrameBuffers)>,
    /// The memory of the buffers in `spare`, in bytes.
    spare_bytes: usize,
    /// The latest frame that was opened for each [owner](Route::index). An entry is only a hint, which is checked before its use.
    latest_frames: Vec<FrameId>,
    /// The batches of commands to forward that have not been sent yet and can take more commands, oldest first.
    open: VecDeque<FrameId>,
    in_flight: usize,
    /// The slots whose first queued command can be tried.
    ready: VecDeque<Slot>,
    /// The slots whose first queued command could not run, and waits for a retry.
    stalled: Vec<Slot>,
    /// True if the queue of some slot has begun to wait for a retry since the last call of [`Self::take_newly_stalled`].
    newly_stalled: bool,
    pub(crate) backlog: Backlog,
    /// The number of unfinished commands outside the backlog.
    len: usize,
    bytes: usize,
}

impl<O> Default for CommandOrder<O> {
    fn default() -> Self {
        Self {
            slot_queues: HashMap::default(),
            lone: None,
            frames: Vec::new(),
            spare: Vec::new(),
            spare_bytes: 0,
            latest_frames: Vec::new(),
            open: VecDeque::new(),
            in_flight: 0,
            ready: VecDeque::new(),
            stalled: Vec::new(),
            newly_stalled: false,
            backlog: Backlog::default(),
            len: 0,
            bytes: 0,
        }
    }
}

impl<O: PartialEq> CommandOrder<O> {
    /// Returns whether every command has been answered.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of commands that have not been answered.
    pub(crate) fn len(&self) -> usize {
        self.len + self.backlog.len()
    }

    /// Returns the total length of the requests that have not been answered, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.backlog.bytes()
    }

    /// Returns whether this connection has an unfinished command on any of `slots`.
    pub(crate) fn is_busy(&self, slots: &[Slot]) -> bool {
        match &self.lone {
            Some(lone) => slots.iter().any(|slot| lone.slots.binary_search(slot).is_ok()),
            None if self.slot_queues.is_empty() => false,
            None => slots.iter().any(|slot| self.slot_queues.contains_key(slot)),
        }
    }

    /// Enters the slots of the [lone](Self::lone) command into the table, if there is such a command.
    #[inline]
    fn end_lone(&mut self) {
        if let Some(lone) = self.lone.take() {
            self.occupy(&lone);
        }
    }

    /// Marks the free slots of a command as occupied by its task.
    fn occupy(&mut self, command: &PendingCommand) {
        let occupied = |slot: &Slot| (*slot, SlotQueue::new(SlotQueueState::Command));
        self.slot_queues.extend(command.slots.iter().map(occupied));
    }

    /// Adds a single-slot command directly to an unsent batch of commands for the slot's owner. Returns false if the command has to
    /// [wait](Self::wait) in the slot's queue instead. That is so if an earlier command on the slot is unfinished and not in that
    /// batch, if the batch is full, or if `route` returns `None`.
    ///
    /// `route` returns the slot's owner. It is called only if the slot has no unfinished command.
    pub(crate) fn join(
        &mut self,
        slot: Slot,
        (reply_index, head, length): (ReplyIndex, RequestHead, usize),
        arrival_ms: u64,
        route: impl FnOnce() -> Option<Route<O>>,
        write: impl FnOnce(&mut BytesMut),
    ) -> bool {
        self.end_lone();
        let id = match self.slot_queues.get_mut(&slot) {
            None => {
                let Some(route) = route() else { return false };
                let id = self.open_frame(route, (head, length), arrival_ms);
                self.slot_queues
                    .insert(slot, SlotQueue::new(SlotQueueState::Frame { id, commands: 1 }));
                id
            }
            Some(slot_queue) if slot_queue.first().is_some() => return false,
            Some(SlotQueue { state: SlotQueueState::Frame { id, commands }, .. })
                if self.frames[*id].as_ref().is_some_and(|frame| frame.takes(head, length)) =>
            {
                *commands += 1;
                *id
            }
            Some(_) => return false,
        };
        if let Some(frame) = &mut self.frames[id] {
            self.len += 1;
            self.bytes += frame.add(slot, (reply_index, head), arrival_ms, write);
        }
        true
    }

    /// Adds a command that cannot [join](Self::join) a frame. Usually it is appended to the queue of each of its slots.
    ///
    /// A command that needs a task of its own, because it has several slots or none, is returned instead if it need not wait for an
    /// earlier command. It then occupies its slots, and the caller has to start it.
    #[must_use]
    pub(crate) fn wait(&mut self, command: PendingCommand) -> Option<Rc<PendingCommand>> {
        self.end_lone();
        self.len += 1;
        self.bytes += command.request.len();
        let command = Rc::new(command);
        if command.slots.len() != 1 && !self.is_busy(&command.slots) {
            match self.len {
                1 => self.lone = Some(Rc::clone(&command)),
                _ => self.occupy(&command),
            }
            return Some(command);
        }
        for slot in &command.slots {
            let slot_queue = self.slot_queues.entry(*slot).or_insert_with(|| {
                self.ready.push_back(*slot);
                SlotQueue::new(SlotQueueState::Ready)
            });
            slot_queue.insert(Rc::clone(&command));
        }
        None
    }

    /// Prepares this value for use by another connection, after all commands have been answered. Returns its memory in bytes.
    pub(crate) fn recycle(&mut self) -> usize {
        debug_assert!(self.is_empty() && self.slot_queues.is_empty() && self.in_flight == 0);
        self.ready.clear();
        self.stalled.clear();
        self.newly_stalled = false;
        size_of::<Self>()
            + self.spare_bytes
            + self.backlog.memory_bytes()
            + self.slot_queues.capacity() * size_of::<(Slot, SlotQueue)>()
            + self.frames.capacity() * (size_of::<ForwardFrame<O>>() + size_of::<FrameBuffers>())
            + self.latest_frames.capacity() * size_of::<FrameId>()
    }

    /// Returns whether some frame or batch waits for its response, and the connection's loop has nothing to start or to send.
    pub(crate) fn only_awaits_responses(&self) -> bool {
        (self.in_flight > 0 || self.backlog.is_running())
            && self.open.is_empty()
            && self.ready.is_empty()
            && !self.newly_stalled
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
        let Some(command) = slot_queue.first().cloned() else {
            self.slot_queues.remove(&slot);
            return false;
        };
        if command.slots.len() > 1 {
            if command.slots.iter().all(|&slot| self.is_first(slot, &command)) {
                self.start(command, executor);
            }
            return false;
        }
        let mut progress_ms = slot_queue.progress_ms();
        let outcome = executor.attempt(slot, &command, slot_queue.wait_reason(), &mut progress_ms);
        slot_queue.set_progress_ms(progress_ms);
        match outcome {
            AttemptOutcome::Settled => {
                slot_queue.pop_if(|_| true);
                self.forget(&command);
                true
            }
            AttemptOutcome::NeedsTask => {
                self.start(command, executor);
                false
            }
            AttemptOutcome::Stalled(wait_reason) => {
                slot_queue.state = SlotQueueState::Stalled;
                slot_queue.set_wait_reason(wait_reason);
                self.stall(slot);
                false
            }
            AttemptOutcome::NotOwner(route) => {
                let since_ms = command.waiting_since_ms(progress_ms);
                let id = self.open_frame(route, (command.head, command.request.len()), since_ms);
                self.load(slot, id);
                false
            }
        }
    }

    fn is_first(&self, slot: Slot, command: &Rc<PendingCommand>) -> bool {
        self.slot_queues.get(&slot).is_some_and(|slot_queue| {
            matches!(slot_queue.state, SlotQueueState::Ready)
                && slot_queue.first().is_some_and(|first| Rc::ptr_eq(first, command))
        })
    }

    /// Starts the task of a command that is first in the queues of all its slots. The command leaves those queues, and occupies the slots.
    fn start(&mut self, command: Rc<PendingCommand>, executor: &mut impl Executor<O>) {
        let mut progress_ms = 0;
        for slot in &command.slots {
            if let Some(slot_queue) = self.slot_queues.get_mut(slot) {
                progress_ms = progress_ms.max(slot_queue.progress_ms());
                let first = slot_queue.pop_if(|first| first.reply_index == command.reply_index);
                debug_assert!(
                    first.is_some(),
                    "a command starts before an earlier one of its slot"
                );
                slot_queue.state = SlotQueueState::Command;
            }
        }
        executor.start(command, progress_ms);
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
        since_ms: u64,
    ) -> FrameId {
        if self.latest_frames.len() <= route.index {
            self.latest_frames.resize(route.index + 1, 0);
        }
        let latest = &self.latest_frames[route.index];
        let open_to_owner = |id: FrameId| {
            self.frames.get(id)?.as_ref().filter(|frame| frame.owner == route.owner && !frame.sent)
        };
        let takes = |id: &FrameId| open_to_owner(*id).is_some_and(|it| it.takes(head, length));
        if takes(latest) {
            return *latest;
        }
        // An older frame may fit, for example in a pipeline that alternates between databases.
        if open_to_owner(*latest).is_some()
            && let Some(id) = self.open.iter().copied().rfind(takes)
        {
            return id;
        }
        let (id, buffers) = self.spare.pop().unwrap_or_else(|| {
            self.frames.push(None);
            (self.frames.len() - 1, FrameBuffers::default())
        });
        self.spare_bytes -= buffers.memory_bytes();
        self.latest_frames[route.index] = id;
        self.frames[id] = Some(ForwardFrame::new(route, head, since_ms, buffers));
        self.open.push_back(id);
        id
    }

    /// Returns the batch of forwarded commands with this id. Returns `None` if each of its commands has been answered or queued again.
    pub(crate) fn frame(&self, id: FrameId) -> Option<&ForwardFrame<O>> {
        self.frames.get(id)?.as_ref()
    }

    /// Returns the batch of forwarded commands with this id, mutably.
    pub(crate) fn frame_mut(&mut self, id: FrameId) -> Option<&mut ForwardFrame<O>> {
        self.frames.get_mut(id)?.as_mut()
    }

    /// Returns how many unsettled commands on `slot` are in a frame.
    pub(crate) fn forwarded_on(&self, slot: Slot) -> usize {
        match self.slot_queues.get(&slot).map(|it| &it.state) {
            Some(SlotQueueState::Frame { commands, .. }) => usize::from(*commands),
            Some(_) | None => 0,
        }
    }

    /// Returns the command at `index` in the forwarded batch `id`. Returns `None` if that command has already been answered or queued
    /// again.
    pub(crate) fn unsettled(&self, id: FrameId, index: usize) -> Option<SentCommand> {
        self.frame(id)?.commands.get(index).copied().filter(|sent| !sent.settled)
    }

    /// Returns the commands of the forwarded batch `id` that still wait for the owner's response, each with its index in the batch.
    /// Coalesced commands are left out, because they wait for the response to another message.
    pub(crate) fn all_unsettled(&self, id: FrameId) -> Vec<(usize, SentCommand)> {
        let commands = self.frame(id).into_iter().flat_map(ForwardFrame::uncoalesced);
        commands.filter(|(_, sent)| !sent.settled).map(|(index, sent)| (index, *sent)).collect()
    }

    /// Returns the unanswered commands of a forwarded batch whose response was lost. Each comes with its index in the batch, and with
    /// a flag that is true if the command is safe to send again.
    ///
    /// Only a read is safe, and only if the batch has no unanswered write on the same slot. That write may have run, so a repeated
    /// read could see a write that the client sent after the read.
    pub(crate) fn all_unknown(&self, id: FrameId) -> Vec<(usize, SentCommand, bool)> {
        let unsettled = self.all_unsettled(id);
        let writes = unsettled.iter().filter(|(_, sent)| sent.spec.is_write());
        let written: SmallVec<Slot, 8> = writes.map(|(_, sent)| sent.slot).collect();
        let judge =
            |(index, sent): (usize, SentCommand)| (index, sent, !written.contains(&sent.slot));
        unsettled.into_iter().map(judge).collect()
    }

    /// Records the outcome of the command at `index` in the forwarded batch `id`. A command that did not run goes back into the queue
    /// of its slot. Later calls for the same command are ignored.
    pub(crate) fn settle(&mut self, id: FrameId, index: usize, settled: FrameOutcome) {
        let Some(frame) = self.frames.get_mut(id).and_then(Option::as_mut) else { return };
        let since_ms = frame.since_ms;
        let Some(sent) = frame.commands.get_mut(index).filter(|sent| !sent.settled) else { return };
        sent.settled = true;
        frame.unsettled -= 1;
        let sent = *sent;
        let Entry::Occupied(mut entry) = self.slot_queues.entry(sent.slot) else { return };
        let slot_queue = entry.get_mut();
        debug_assert!(
            matches!(slot_queue.state, SlotQueueState::Frame { id: awaited, .. } if awaited == id),
            "a slot's queue has gone on while one of its commands was in a frame"
        );
        let SlotQueueState::Frame { commands, .. } = &mut slot_queue.state else { return };
        *commands -= 1;
        let is_free = *commands == 0;
        match settled {
            FrameOutcome::Answered => {
                self.len -= 1;
                self.bytes -= frame.request(index).len();
            }
            FrameOutcome::Again | FrameOutcome::NeedsOtherSlots | FrameOutcome::Stalled(_) => {
                slot_queue.insert(Rc::new(PendingCommand {
                    reply_index: sent.reply_index,
                    head: RequestHead { spec: sent.spec, db: frame.db, version: frame.version },
                    slots: SmallVec::from(&[sent.slot]),
                    request: frame.request(index).to_vec(),
                    arrival_ms: sent.arrival_ms,
                    needs_other_slots: matches!(settled, FrameOutcome::NeedsOtherSlots).into(),
                }));
                if let FrameOutcome::Stalled(wait_reason) = settled {
                    slot_queue.set_wait_reason(wait_reason);
                }
            }
        }
        let has_ended = frame.unsettled == 0;
        if is_free && slot_queue.first().is_none() {
            entry.remove();
        } else if is_free {
            self.free(sent.slot, since_ms);
        }
        if has_ended {
            self.end_frame(id);
        }
    }

    /// Removes a frame whose commands are all settled, and keeps its buffers if they are small.
    fn end_frame(&mut self, id: FrameId) {
        let frame = self.frames[id].take();
        let buffers = frame.map(ForwardFrame::into_buffers);
        let buffers = buffers.filter(|it| self.spare_bytes + it.memory_bytes() <= SPARE_BYTES_MAX);
        let buffers = buffers.unwrap_or_default();
        self.spare_bytes += buffers.memory_bytes();
        self.spare.push((id, buffers));
        self.in_flight -= 1;
    }

    /// Lets the commands that are queued for `slot` continue, now that no command on that slot is being forwarded or runs as a task.
    /// If the slot's queue is empty, it is removed. `progress_ms` is when the commands before them last made progress.
    fn free(&mut self, slot: Slot, progress_ms: u64) {
        let Entry::Occupied(mut entry) = self.slot_queues.entry(slot) else { return };
        let slot_queue = entry.get_mut();
        slot_queue.set_progress_ms(slot_queue.progress_ms().max(progress_ms));
        if slot_queue.first().is_none() {
            entry.remove();
        } else if slot_queue.wait_reason().is_some() {
            slot_queue.state = SlotQueueState::Stalled;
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
    /// `progress_ms` is when the task last made progress.
    pub(crate) fn put_back(&mut self, command: &Rc<PendingCommand>, progress_ms: u64) {
        self.end_lone();
        for slot in &command.slots {
            if let Some(slot_queue) = self.slot_queues.get_mut(slot) {
                slot_queue.insert(Rc::clone(command));
            }
            self.free(*slot, progress_ms);
        }
    }

    /// Frees the slots of a command after its task has ended, so that the commands behind it can continue. `progress_ms` is when the task
    /// last made progress.
    pub(crate) fn release(&mut self, command: &PendingCommand, progress_ms: u64) {
        self.forget(command);
        if self.lone.take().is_some() {
            return;
        }
        for slot in &command.slots {
            self.free(*slot, progress_ms);
        }
    }

    /// Returns one item for each slot whose first queued command waits for a retry: why that command could not run, and
    /// [since when](PendingCommand::waiting_since_ms) it has waited.
    pub(crate) fn wait_reasons(&self) -> impl Iterator<Item = (&WaitReason, u64)> {
        self.stalled.iter().filter_map(|slot| {
            let slot_queue = self.slot_queues.get(slot)?;
            let SlotQueueState::Stalled = slot_queue.state else { return None };
            Some((
                slot_queue.wait_reason()?,
                slot_queue.first()?.waiting_since_ms(slot_queue.progress_ms()),
            ))
        })
    }

    /// Returns whether the queue of some slot has begun to wait for a retry since the last call of this function.
    pub(crate) fn take_newly_stalled(&mut self) -> bool {
        std::mem::take(&mut self.newly_stalled)
    }

    /// Marks slot queues that wait for a retry as ready, so that their first commands are tried again. `is_chosen` gets the reply
    /// index of such a command, and why it waits. Returns whether any queue was chosen.
    pub(crate) fn resume_stalled(
        &mut self,
        is_chosen: impl Fn(ReplyIndex, Option<&WaitReason>) -> bool,
    ) -> bool {
        let ready_before = self.ready.len();
        self.stalled.retain(|slot| {
            let slot_queue = self.slot_queues.get_mut(slot);
            let Some(slot_queue) =
                slot_queue.filter(|it| matches!(it.state, SlotQueueState::Stalled))
            else {
                return false;
            };
            let stays = slot_queue
                .first()
                .is_some_and(|it| !is_chosen(it.reply_index, slot_queue.wait_reason()));
            if !stays {
                slot_queue.state = SlotQueueState::Ready;
                self.ready.push_back(*slot);
            }
            stays
        });
        self.ready.len() > ready_before
    }
}

#[cfg(test)]
mod tests;
