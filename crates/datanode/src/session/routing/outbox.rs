//! Collects the frames that the connections of a worker forward, and sends them together so that identical reads can be coalesced.
//!
//! An idle worker sends a frame at once. A busy worker first reads the requests that have arrived meanwhile, but never sleeps for more.
//! If an owner is overloaded, frames that have only reads are collected for a few milliseconds. More reads are then coalesced, which
//! relieves the owner.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use annulet_net::clock;

use super::backpressure::SendWindow;
use super::coalesce::{Coalescer, OutgoingFrame, may_coalesce};
use crate::peer::wire::forward::ForwardRequest;
use crate::peer::{LinkResponse, ResponseHandler};
use crate::session::connection::state::ConnectionState;
use crate::state::clients::reply_room::ReplyPriority;
use crate::state::stats;

/// The range of the limit on the frames of one connection that wait for a response at once. The limit is the number of nodes, so that a
/// short pipeline needs only one round trip, but it is kept within this range.
const FRAMES_IN_FLIGHT: RangeInclusive<usize> = 16..=64;
/// A busy worker looks for more requests at most this many times before it sends its frames.
const YIELDS_MAX: usize = 4;
/// A worker that has collected this many frames does not look for more.
const YIELD_FRAMES_MAX: usize = 1024;
/// Reads for an overloaded owner are collected for the queue delay of its link divided by this number.
const DELAY_DIVISOR: u64 = 4;
/// Reads for an overloaded owner are collected for at most this many milliseconds.
const DELAY_MS_MAX: u64 = 25;
/// An empty queue keeps the memory for this many frames.
const SPARE_FRAMES_MAX: usize = 1024;

/// The frames of one worker thread that have not been given to their links yet.
#[derive(Default)]
struct Outbox {
    /// Queue 0 has the frames that are not delayed. Queue `n + 1` has the delayed frames of the link with the index `n`. Each queue that
    /// is not empty has one task, which will send it.
    queues: RefCell<Vec<Vec<OutgoingFrame>>>,
    coalescer: RefCell<Coalescer>,
}

/// Moves the unsent frames of a connection to the outbox of its worker, as far as `window` and the limit on frames in flight allow.
pub(super) fn add_frames(shared: &Rc<ConnectionState>, window: SendWindow) {
    let outbox = shared.worker.local::<Outbox>();
    let nodes = shared.routing.worker.routes.borrow().member_count();
    let in_flight_max = nodes.clamp(*FRAMES_IN_FLIGHT.start(), *FRAMES_IN_FLIGHT.end());
    let now_ms = clock::boot_millis();
    let is_in_doubt = shared.in_doubt.borrow().is_some();
    let mut order = shared.order();
    let mut forwarded = 0;
    while let Some(id) = match window {
        SendWindow::Open => order.next_to_send(in_flight_max),
        SendWindow::Only(reply_index) => order.send_alone(reply_index),
        SendWindow::Closed => None,
    } && let Some(frame) = order.frame_mut(id)
    {
        forwarded += frame.commands.len() as u64;
        // Reads are simply repeated, so a frame without a write needs no ids, unless it repeats a command that is in doubt.
        let needs_ids = is_in_doubt || frame.commands.iter().any(|it| it.spec.is_write());
        frame.retryable_since = needs_ids.then(|| shared.send_time());
        let link = &frame.owner;
        let delay_ms = (link.queue_delay.millis(now_ms) / DELAY_DIVISOR).min(DELAY_MS_MAX);
        let outgoing = OutgoingFrame { connection: Rc::clone(shared), id };
        match delay_ms > 0
            && frame.only_reads
            && !link.is_idle()
            && may_coalesce(shared, frame.since_ms, now_ms + delay_ms)
        {
            true => outbox.push(link.index + 1, delay_ms, outgoing),
            false => outbox.push(0, 0, outgoing),
        }
        let window_bytes = shared.frame_window(order.frame_count());
        if let Some(frame) = order.frame_mut(id) {
            frame.window_bytes = window_bytes;
        }
    }
    stats::add(&shared.node.stats.forwarded, forwarded);
}

impl Outbox {
    /// Adds a frame to a queue. If the queue was empty, this starts the task that sends it after `delay_ms`.
    #[inline]
    fn push(self: &Rc<Self>, queue: usize, delay_ms: u64, frame: OutgoingFrame) {
        let mut queues = self.queues.borrow_mut();
        if queues.len() <= queue {
            queues.resize_with(queue + 1, Vec::new);
        }
        queues[queue].push(frame);
        if queues[queue].len() == 1 {
            let outbox = Rc::clone(self);
            // A new task runs after the tasks that are ready now.
            tokio::task::spawn_local(async move {
                if delay_ms > 0 {
                    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                } else {
                    outbox.yield_while_growing().await;
                }
                outbox.flush(queue);
            });
        }
    }

    /// Lets the worker read its sockets again, for as long as that adds frames to queue 0. Returns at once if the first and the last frame
    /// are from the same connection. The worker then probably has only one active client, and would find nothing.
    async fn yield_while_growing(&self) {
        let mut length = 0;
        for _ in 0..YIELDS_MAX {
            match &self.queues.borrow()[0][..] {
                frames @ [first, .., last]
                    if (length + 1..YIELD_FRAMES_MAX).contains(&frames.len())
                        && !Rc::ptr_eq(&first.connection, &last.connection) =>
                {
                    length = frames.len()
                }
                _ => return,
            }
            tokio::task::yield_now().await;
        }
    }

    /// Gives all frames of a queue to their links.
    fn flush(&self, queue: usize) {
        // The queue may stay borrowed: a frame that a link refuses only wakes its connection, which adds it again later.
        let frames = &mut self.queues.borrow_mut()[queue];
        let now_ms = clock::boot_millis();
        let coalesced = self.coalescer.borrow_mut().coalesce(frames, now_ms);
        // These go first. Otherwise all connections would have to buffer their other replies until the coalesced ones arrive.
        coalesced.into_iter().for_each(|frame| frame.send(now_ms));
        let mut requests = Vec::new();
        frames.drain(..).for_each(|frame| send(&frame, now_ms, &mut requests));
        frames.shrink_to(SPARE_FRAMES_MAX);
    }
}

/// Gives the commands of a frame to its link, except for those that are coalesced. If the link cannot take them, they are queued again
/// for a retry. `buffer` is scratch space.
fn send(&OutgoingFrame { ref connection, id }: &OutgoingFrame, now_ms: u64, buffer: &mut Vec<u8>) {
    let mut order = connection.order();
    let Some(frame) = order.frame_mut(id) else { return };
    let count = frame.commands.len() - frame.coalesced;
    if count == 0 {
        return;
    }
    frame.timed_since_ms = frame.only_reads.then_some(now_ms);
    let requests = if frame.coalesced == 0 {
        &frame.requests[..]
    } else {
        buffer.clear();
        frame.uncoalesced().for_each(|(index, _)| buffer.extend_from_slice(frame.request(index)));
        buffer
    };
    let commands = frame.uncoalesced().map(|(_, it)| it.reply_index);
    let next = connection.replies.borrow().first_missing();
    let priority = match commands.clone().position(|it| it == next) {
        Some(index) => (ReplyPriority::Next(connection.reply_class()), index as u8),
        None => (ReplyPriority::Early, 0),
    };
    let ids = frame.retryable_since.map(|sent| connection.encode_ids(sent, commands.clone()));
    let ids = ids.as_deref().unwrap_or_default();
    connection.debug_assert_retries_have_ids(commands, ids);
    let handler = Rc::clone(connection) as Rc<dyn ResponseHandler>;
    let deadline = connection.deadline(frame.since_ms);
    let sent = frame.owner.ask((handler, id), now_ms, deadline, |id, out| {
        ForwardRequest {
            id,
            db: frame.db,
            version: frame.version,
            budget_ms: deadline.saturating_sub(now_ms),
            window_bytes: frame.window_bytes,
            priority,
            topology: frame.topology,
            count: count as u32,
            requests,
            tracker_id: connection.tracker_id.get(),
            ids,
            step: &[],
            duplicates: &[],
        }
        .encode(out);
    });
    drop(order);
    if let Err(error) = sent {
        connection.answered(id, LinkResponse::Unsent(&error.to_string()));
    }
}
