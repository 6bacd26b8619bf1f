//! Collects the replies to the parts of a command whose keys have several owners.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use annulet_resp::Error;

use crate::exec::wait_reason::WaitReason;
use crate::peer::wire::forward::ForwardResult;
use crate::peer::{LargeAnswer, LinkResponse, ResponseHandler};
use crate::session::connection::routes::SlotOwner;
use crate::session::routing::merge::MergedReply;
use crate::state::stats::CallReport;
use crate::util::notify::Signal;

/// The parts of one multi-key command, with the replies that have arrived. The links to the owners hand their responses to it, and it
/// merges each reply straight from the link's buffer.
pub(super) struct SplitParts {
    pub(super) state: RefCell<PartsState>,
    /// Raised when each part of the current attempt has an outcome, and when the reply to a part is parked.
    finished: Signal,
    /// True once `run_at_owners` has returned, or was cancelled because the client has gone.
    has_left: Cell<bool>,
    /// Whether the parts of the current attempt are sent again as soon as their link falls silent.
    pub(super) is_repeatable: Cell<bool>,
    /// When an owner has last said that it still works on a part, in milliseconds since boot.
    pub(super) progress_ms: Cell<u64>,
}

pub(super) struct PartsState {
    pub(super) merged: MergedReply,
    /// The statistics of the parts that have run in the current attempt.
    pub(super) report: CallReport,
    /// The indices of the keys of the current attempt, sorted by owner. The index 0 stands for the command's first key.
    pub(super) keys: Vec<usize>,
    /// The parts of the current attempt: each owner with its range of `keys`. A part is identified by its position here.
    pub(super) owners: Vec<(SlotOwner, Range<usize>)>,
    /// The number of parts that have no outcome yet.
    pub(super) unfinished: usize,
    pub(super) failures: Vec<(usize, PartFailure)>,
    parked: Vec<LargeAnswer>,
}

/// Why one part of a multi-key command has no reply that can be merged.
pub(super) enum PartFailure {
    /// The part has not run, and can be tried again.
    NotRun(WaitReason),
    /// The owner has answered with an error.
    Refused(Error),
    /// The response was lost, so the part may have run. See [`LinkResponse::Unknown`].
    Unknown { reason: String, may_fail_over: bool },
}

/// When this value is dropped, the links learn that the responses to the parts are no longer needed.
pub(super) struct Interest<'a>(pub(super) &'a SplitParts);

impl Drop for Interest<'_> {
    fn drop(&mut self) {
        self.0.has_left.set(true);
    }
}

impl SplitParts {
    pub(super) fn new(merged: MergedReply) -> Self {
        let state = PartsState {
            merged,
            report: CallReport::default(),
            keys: Vec::new(),
            owners: Vec::new(),
            unfinished: 0,
            failures: Vec::new(),
            parked: Vec::new(),
        };
        Self {
            state: RefCell::new(state),
            finished: Signal::default(),
            has_left: Cell::new(false),
            is_repeatable: Cell::new(true),
            progress_ms: Cell::new(0),
        }
    }

    /// Waits until the reply to a part is parked, and returns it. Returns `None` when each part has an outcome.
    pub(super) async fn next_parked(&self) -> Option<LargeAnswer> {
        loop {
            let parked = self.state.borrow_mut().parked.pop();
            if parked.is_some() || self.state.borrow().unfinished == 0 {
                return parked;
            }
            self.finished.raised().await;
        }
    }

    /// Merges the reply of a part that has run.
    pub(super) fn add_reply(&self, part: usize, reply: &[u8], report: CallReport) {
        let mut state = self.state.borrow_mut();
        let PartsState { merged, keys, owners, failures, .. } = &mut *state;
        if let Err(error) = merged.add(&keys[owners[part].1.clone()], reply) {
            failures.push((part, PartFailure::Refused(error)));
        }
        state.report.merge(report);
        self.finish_part(&mut state);
    }

    pub(super) fn add_failure(&self, part: usize, failure: PartFailure) {
        let mut state = self.state.borrow_mut();
        state.failures.push((part, failure));
        self.finish_part(&mut state);
    }

    fn finish_part(&self, state: &mut PartsState) {
        state.unfinished -= 1;
        if state.unfinished == 0 {
            self.finished.raise();
        }
    }
}

impl ResponseHandler for SplitParts {
    fn has_left(&self) -> bool {
        self.has_left.get()
    }

    fn is_repeatable(&self, _: usize) -> bool {
        self.is_repeatable.get()
    }

    fn parked(self: Rc<Self>, _: usize, answer: LargeAnswer) {
        self.state.borrow_mut().parked.push(answer);
        self.finished.raise();
    }

    fn note_progress(&self, _: usize, now_ms: u64) {
        self.progress_ms.set(now_ms);
    }

    fn answered(&self, part: usize, answer: LinkResponse<'_>) -> bool {
        let unknown = |reason: &str, may_fail_over| PartFailure::Unknown {
            reason: reason.to_owned(),
            may_fail_over,
        };
        let failure = match answer {
            LinkResponse::Results { response, .. } => match response.results().next() {
                Some(ForwardResult::Reply { reply, report }) => {
                    self.add_reply(part, reply, CallReport::decode(report).unwrap_or_default());
                    return true;
                }
                Some(ForwardResult::Deferred) => return false,
                result => PartFailure::NotRun(
                    result.map_or(WaitReason::Unavailable, |it| it.wait_reason()),
                ),
            },
            LinkResponse::Unsent(reason) => {
                PartFailure::NotRun(WaitReason::Unreachable(reason.to_owned()))
            }
            LinkResponse::Unknown { reason, may_fail_over } => unknown(reason, may_fail_over),
            LinkResponse::Answer(_) => unknown("unexpected response", true),
        };
        self.add_failure(part, failure);
        true
    }
}
