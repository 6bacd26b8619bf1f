//! The interface through which a link hands the answers of another node to the code that has asked.

use std::rc::Rc;

use super::large_answer::LargeAnswer;
use super::wire::AnswerFrame;
use super::wire::forward::ForwardResponse;

/// Another node's answer to a request, or the reason why no answer will come.
pub(crate) enum LinkResponse<'a> {
    /// The results of a batch of forwarded commands, and the time of their arrival in milliseconds since boot.
    Results { response: ForwardResponse<'a>, received_ms: u64 },
    /// The answer, or one part of the answer, to a `CALL` request, a blocking command or a batch of pub/sub messages.
    Answer(AnswerFrame<'a>),
    /// The request did not run, because it was never sent completely. The text gives the reason, for the error reply to the client.
    Unsent(&'a str),
    /// The request may or may not have run. The connection broke after the request was sent, no answer came in time, or a replica or
    /// the disk did not acknowledge the write.
    ///
    /// `may_fail_over` is false if the other node stays the owner and has given the write up. A retry would not help then.
    Unknown { reason: &'a str, may_fail_over: bool },
}

/// Receives the answers to requests that this node has sent to another node.
pub(crate) trait ResponseHandler {
    /// Handles an answer to the request that was sent with this `token`. Returns true if the request is finished, and false if more
    /// answers will come.
    fn answered(&self, token: usize, answer: LinkResponse<'_>) -> bool;

    /// Lets the handler decide when a parked answer is fetched. The request has no deadline until then.
    fn parked(self: Rc<Self>, _token: usize, _answer: LargeAnswer) {}

    /// Tells the handler that a partial answer has restarted the timeout of a request. `now_ms` is the time since boot.
    fn note_progress(&self, _token: usize, _now_ms: u64) {}

    /// Tells the handler that one of its requests has been unanswered for 50 ms or longer. The link repeats this call
    /// until the answer comes. The handler must not use the link meanwhile.
    fn note_overdue(&self) {}

    /// Returns whether the request is sent again as soon as the link falls silent. If not, it waits for its answer until its deadline,
    /// or until the link breaks. The handler must not use the link meanwhile.
    fn is_repeatable(&self, _token: usize) -> bool {
        true
    }

    /// Returns whether the request is meant to wait at the other node, so that a late answer does not show a delay.
    fn is_long_poll(&self) -> bool {
        false
    }

    /// Returns whether the handler no longer needs the answer. If so, the other node is told to stop working on the request.
    fn has_left(&self) -> bool {
        false
    }
}
