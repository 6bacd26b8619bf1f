//! Fills and chooses the frames that a connection sends next.

use annulet_ring::Slot;
use bytes::BytesMut;

use super::{CommandOrder, FrameId, FrameOutcome, SlotQueueState};
use crate::session::connection::replies::ReplyIndex;

impl<O: PartialEq> CommandOrder<O> {
    /// Moves as many commands as fit from the front of a slot's queue into the batch `id`, which will be forwarded to the slot's
    /// owner.
    pub(super) fn load(&mut self, slot: Slot, id: FrameId) {
        let (Some(slot_queue), Some(frame)) =
            (self.slot_queues.get_mut(&slot), &mut self.frames[id])
        else {
            return;
        };
        let mut commands = 0;
        while let Some(command) = slot_queue
            .pop_if(|next| next.slots.len() == 1 && frame.takes(next.head, next.request.len()))
        {
            let since_ms = command.waiting_since_ms(slot_queue.progress_ms());
            frame.since_ms = frame.since_ms.min(since_ms);
            let write = |out: &mut BytesMut| out.extend_from_slice(&command.request);
            frame.add(slot, (command.reply_index, command.head), command.arrival_ms, write);
            commands += 1;
        }
        slot_queue.state = SlotQueueState::Frame { id, commands };
    }

    /// Returns whether some frame has not been sent yet.
    pub(crate) fn has_unsent_frames(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns the number of frames that have unsettled commands, whether they are sent or not.
    pub(crate) fn frame_count(&self) -> usize {
        self.in_flight + self.open.len()
    }

    /// Marks the oldest unsent frame (a batch of commands to forward) as sent, and returns its id. The caller has to send the frame.
    /// Returns `None` if no frame is unsent, or if `in_flight_max` frames already wait for a response. Further commands are then
    /// collected in frames that are sent later.
    pub(crate) fn next_to_send(&mut self, in_flight_max: usize) -> Option<FrameId> {
        if self.in_flight >= in_flight_max {
            return None;
        }
        let id = self.open.pop_front()?;
        self.frames[id].as_mut()?.sent = true;
        self.in_flight += 1;
        Some(id)
    }

    /// Marks the unsent frame with the command of the reply `first` as sent, and returns its id. All other commands of that frame go back
    /// into their slot queues. Returns `None` if the command is in no unsent frame.
    ///
    /// The command must be the connection's oldest unfinished one, so that it overtakes no other command of its slot.
    pub(crate) fn send_alone(&mut self, first: ReplyIndex) -> Option<FrameId> {
        let (position, index) = self.open.iter().enumerate().find_map(|(position, &id)| {
            Some((
                position,
                self.frame(id)?.commands.iter().position(|it| it.reply_index == first)?,
            ))
        })?;
        self.open.make_contiguous()[..=position].rotate_right(1);
        let id = self.next_to_send(usize::MAX)?;
        for other in (0..self.frame(id)?.commands.len()).filter(|&other| other != index) {
            self.settle(id, other, FrameOutcome::Again);
        }
        self.frame_mut(id)?.keep_only(index);
        Some(id)
    }

    /// Notes that the owner of the frame `id` is making progress.
    #[inline]
    pub(crate) fn note_frame_progress(&mut self, id: FrameId, now_ms: u64) {
        if let Some(frame) = self.frame_mut(id) {
            frame.since_ms = now_ms;
        }
        self.note_window_progress(now_ms);
    }

    /// Notes that the frames in flight have made progress, or that a pause has ended. The unsent frames wait for both.
    pub(crate) fn note_window_progress(&mut self, now_ms: u64) {
        for &id in &self.open {
            if let Some(frame) = &mut self.frames[id] {
                frame.since_ms = now_ms;
            }
        }
    }
}
