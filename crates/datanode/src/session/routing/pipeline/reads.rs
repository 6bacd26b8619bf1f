//! Runs a batch of reads in one round trip, as if they had run one after the other at its beginning.
//!
//! This node's own reads run, the ticks of the links are taken, and the frames leave, all without an `.await` in between. A read that
//! passes its owner's check has therefore had the same result from before that moment until after it.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use annulet_cluster::mutant::{self, Mutant};
use annulet_net::clock;
use annulet_resp::{Progress, RequestParser};
use annulet_store::UnixMillis;
use bytes::BytesMut;
use smallvec::SmallVec;

use crate::exec::call::Call;
use crate::exec::run;
use crate::exec::step::{Step, StepRefusal};
use crate::gated::{Hold, ReplyState};
use crate::peer::wire::LIMITS;
use crate::peer::wire::forward::{ForwardRequest, ForwardResult};
use crate::peer::{LinkResponse, PeerLink, ResponseHandler};
use crate::session::connection::frame::Route;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::routes::SlotOwner;
use crate::session::connection::state::ConnectionState;
use crate::session::routing::near_cache;
use crate::state::clients::reply_room::ReplyPriority;
use crate::state::stats::{self, CallReport};
use crate::util::notify::Signal;

/// The memory that is reserved for the reply to each read, in bytes.
const REPLY_BYTES: usize = 96;

/// The reads for one other node.
struct ReadFrame {
    route: Route<Rc<PeerLink>>,
    /// The positions of the reads in the batch.
    positions: SmallVec<u16, 32>,
}

/// The replies of one batch. The links to the owners hand their responses to it.
struct ReadBatch {
    frames: Vec<ReadFrame>,
    replies: RefCell<BatchReplies>,
    unanswered_frames: Cell<usize>,
    finished: Signal,
}

struct BatchReplies {
    bytes: BytesMut,
    /// For each read that has passed its check, the range of its reply in `bytes`, and its report.
    reads: Vec<Option<(Range<usize>, CallReport)>>,
}

/// Runs reads, and answers the first of them. Returns how many those are. The others have to run again.
pub(super) async fn run(shared: &ConnectionState, commands: &[PendingCommand]) -> usize {
    let node = &shared.node;
    let mut replies = BatchReplies {
        bytes: BytesMut::with_capacity(commands.len() * REPLY_BYTES),
        reads: std::iter::repeat_with(|| None).take(commands.len()).collect(),
    };
    let mut hold = Hold::default();
    let frames = run_local(shared, commands, &mut replies, &mut hold);
    let batch = Rc::new(ReadBatch {
        unanswered_frames: Cell::new(frames.len()),
        frames,
        replies: RefCell::new(replies),
        finished: Signal::default(),
    });
    send(shared, commands, &batch);
    while batch.unanswered_frames.get() > 0 {
        batch.finished.raised().await;
    }
    if !hold.is_empty() && hold.released(&node.pubsub).await.is_err() {
        return 0;
    }
    let replies = batch.replies.borrow();
    let mut count = 0;
    let mut bytes = 0;
    let may_be_slow = shared.times.may_be_slow(clock::boot_millis());
    for (command, (range, report)) in
        commands.iter().zip(replies.reads.iter().map_while(Option::as_ref))
    {
        let reply = &replies.bytes[range.clone()];
        if may_be_slow || shared.is_abandoned() {
            shared.answer(command, report, reply);
        } else {
            shared.record(command.head.spec, report, reply);
            shared.replies.borrow_mut().fill(command.reply_index, reply);
        }
        (count, bytes) = (count + 1, bytes + range.len());
    }
    shared.note_replies(count, bytes);
    if count < commands.len() {
        stats::add(&node.slots.transactions.repeated_reads, 1);
    }
    count
}

/// Runs the reads that this node can answer, and sorts the others by their owners. Stops at the first read that would have to wait.
fn run_local(
    shared: &ConnectionState,
    commands: &[PendingCommand],
    replies: &mut BatchReplies,
    hold: &mut Hold,
) -> Vec<ReadFrame> {
    let node = &shared.node;
    let mut routes = shared.routing.worker.routes.borrow_mut();
    routes.refresh(node);
    let mut frames = Vec::<ReadFrame>::new();
    let mut parser = RequestParser::new(LIMITS);
    let window_bytes = shared.frame_window(1) as usize;
    // These reads run in their order, so they need no check by stamps.
    let step = Step::Read { since: u64::MAX, reply_bytes_max: window_bytes as u64 };
    let now = UnixMillis(clock::unix_millis());
    for (position, command) in commands.iter().enumerate() {
        let start = replies.bytes.len();
        let report = match routes.owner(node, &shared.worker, command.slots[0]) {
            _ if start > window_bytes => break,
            SlotOwner::Missing => break,
            SlotOwner::Remote(_)
                if near_cache::answer_queued(shared, command, &mut replies.bytes) =>
            {
                CallReport::default()
            }
            SlotOwner::Remote(route) => {
                let index = frames.iter().position(|it| it.route.index == route.index);
                let index = index.unwrap_or_else(|| {
                    frames.push(ReadFrame { route, positions: SmallVec::new() });
                    frames.len() - 1
                });
                frames[index].positions.push(position as u16);
                continue;
            }
            SlotOwner::Local => {
                let Ok(Progress::Request { .. }) = parser.parse(&command.request) else { break };
                let call = Call {
                    step: Some(&step),
                    waits_for_locks: false,
                    tracker_id: shared.tracker_id.get(),
                    priority: ReplyPriority::Early,
                    ..command.head.call_at(now, parser.args(&command.request))
                };
                let out = &mut replies.bytes;
                let Ok(executed) =
                    run::execute_buffered(node, &call, &command.slots, out, command.head.version)
                else {
                    break;
                };
                if let ReplyState::Held(_, held) = executed.reply_state() {
                    hold.merge(held);
                }
                if StepRefusal::is_reply(&out[start..]) {
                    break;
                }
                executed.into_report()
            }
        };
        replies.reads[position] = Some((start..replies.bytes.len(), report));
    }
    frames
}

fn send(shared: &ConnectionState, commands: &[PendingCommand], batch: &Rc<ReadBatch>) {
    let head = commands[0].head;
    let now_ms = clock::boot_millis();
    let window_bytes = shared.frame_window(batch.frames.len());
    let mut requests = Vec::with_capacity(commands.iter().map(|it| it.request.len()).sum());
    for (index, ReadFrame { route, positions }) in batch.frames.iter().enumerate() {
        requests.clear();
        positions
            .iter()
            .for_each(|at| requests.extend_from_slice(&commands[usize::from(*at)].request));
        let since = if mutant::is(Mutant::M103) { u64::MAX } else { route.owner.tick.get() };
        // A reply that exceeds the window is refused, and not parked.
        let step = Step::Read { since, reply_bytes_max: window_bytes.into() }.encode();
        let handler = Rc::clone(batch) as Rc<dyn ResponseHandler>;
        let sent = route.owner.ask((handler, index), now_ms, shared.deadline(now_ms), |id, out| {
            ForwardRequest {
                id,
                db: head.db,
                version: head.version,
                budget_ms: 0,
                window_bytes,
                priority: (ReplyPriority::Early, 0),
                topology: route.topology,
                count: positions.len() as u32,
                requests: &requests,
                ids: &[],
                step: &step,
                tracker_id: shared.tracker_id.get(),
                duplicates: &[],
            }
            .encode(out);
        });
        stats::add(&shared.node.stats.forwarded, positions.len() as u64);
        if let Err(error) = sent {
            batch.answered(index, LinkResponse::Unsent(&error.to_string()));
        }
    }
}

impl ResponseHandler for ReadBatch {
    /// Takes the first response of a frame for its last one. A read that has to wait at its owner runs again by itself.
    fn answered(&self, frame: usize, answer: LinkResponse<'_>) -> bool {
        if let LinkResponse::Results { response, .. } = answer {
            let BatchReplies { bytes, reads } = &mut *self.replies.borrow_mut();
            for (position, result) in self.frames[frame].positions.iter().zip(response.results()) {
                match result {
                    ForwardResult::Reply { reply, report } if !StepRefusal::is_reply(reply) => {
                        let range = bytes.len()..bytes.len() + reply.len();
                        bytes.extend_from_slice(reply);
                        let report = CallReport::decode(report).unwrap_or_default();
                        reads[usize::from(*position)] = Some((range, report));
                    }
                    _ => break,
                }
            }
        }
        self.unanswered_frames.update(|count| count - 1);
        if self.unanswered_frames.get() == 0 {
            self.finished.raise();
        }
        true
    }
}
