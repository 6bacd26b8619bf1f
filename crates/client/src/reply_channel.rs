//! The two ends of one request: a [`ReplyFuture`] for the caller, a [`ReplySender`] that travels with the request.
//!
//! They agree, under one lock, on whether the request has been sent. So a caller that cancels knows for certain
//! whether the request was sent, and if not, it never will be.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::{Error, Value};

/// The outcome of a request.
pub(crate) type Outcome = Result<Value, Error>;

#[derive(Debug)]
enum RequestStage {
    /// The command has not been given to a connection.
    Waiting,
    /// The command was given to a connection.
    Sent,
    /// The outcome, until the caller takes it.
    Done(Outcome),
    /// The caller has taken the outcome, or has cancelled.
    Over,
}

#[derive(Debug)]
struct ReplyState {
    stage: RequestStage,
    waker: Option<Waker>,
}

#[derive(Debug)]
struct ReplyCell(Mutex<ReplyState>);

impl ReplyCell {
    /// Locks the state. It is valid even after a panic, since it is changed only by single assignments.
    fn state(&self) -> MutexGuard<'_, ReplyState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The caller's end: a future of the outcome. Dropping it gives the request up.
#[derive(Debug)]
pub(crate) struct ReplyFuture(Arc<ReplyCell>);

/// The client's end of a call, which sets the outcome. Dropped without one, it reports that the client is closed.
#[derive(Debug)]
pub(crate) struct ReplySender(Arc<ReplyCell>);

/// The state of a request when its caller cancels.
#[derive(Debug, PartialEq)]
pub(crate) enum CancelOutcome {
    /// The outcome has just arrived.
    Done(Outcome),
    /// The command was not sent and never will be.
    NeverSent,
    /// The command may have run.
    Sent,
}

pub(crate) fn pair() -> (ReplyFuture, ReplySender) {
    let shared =
        Arc::new(ReplyCell(Mutex::new(ReplyState { stage: RequestStage::Waiting, waker: None })));
    (ReplyFuture(shared.clone()), ReplySender(shared))
}

impl ReplyFuture {
    /// Whether there is an outcome.
    #[cfg(test)]
    pub(crate) fn is_done(&self) -> bool {
        matches!(self.0.state().stage, RequestStage::Done(_))
    }

    /// Gives the request up.
    pub(crate) fn cancel(self) -> CancelOutcome {
        match std::mem::replace(&mut self.0.state().stage, RequestStage::Over) {
            RequestStage::Waiting => CancelOutcome::NeverSent,
            RequestStage::Done(outcome) => CancelOutcome::Done(outcome),
            RequestStage::Sent | RequestStage::Over => CancelOutcome::Sent,
        }
    }
}

impl Future for ReplyFuture {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        let mut state = self.0.state();
        match std::mem::replace(&mut state.stage, RequestStage::Over) {
            RequestStage::Done(outcome) => Poll::Ready(outcome),
            stage => {
                state.stage = stage;
                if !state.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                    state.waker = Some(cx.waker().clone());
                }
                Poll::Pending
            }
        }
    }
}

impl Drop for ReplyFuture {
    fn drop(&mut self) {
        self.0.state().stage = RequestStage::Over;
    }
}

impl ReplySender {
    /// Marks the request as sent; false when its caller has cancelled, and then it must not be sent.
    pub(crate) fn send(&self) -> bool {
        let mut state = self.0.state();
        match state.stage {
            RequestStage::Waiting => {
                state.stage = RequestStage::Sent;
                true
            }
            RequestStage::Sent => true,
            RequestStage::Done(_) | RequestStage::Over => false,
        }
    }

    /// Marks the request as not sent, after it was returned without having run.
    pub(crate) fn mark_unsent(&self) {
        let mut state = self.0.state();
        if matches!(state.stage, RequestStage::Sent) {
            state.stage = RequestStage::Waiting;
        }
    }

    /// Whether the caller has cancelled.
    pub(crate) fn is_over(&self) -> bool {
        matches!(self.0.state().stage, RequestStage::Over)
    }

    pub(crate) fn fulfil(self, outcome: Outcome) {
        self.settle(outcome);
    }

    fn settle(&self, outcome: Outcome) {
        let mut state = self.0.state();
        if matches!(state.stage, RequestStage::Waiting | RequestStage::Sent) {
            state.stage = RequestStage::Done(outcome);
            let waker = state.waker.take();
            drop(state);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

impl Drop for ReplySender {
    fn drop(&mut self) {
        self.settle(Err(Error::Closed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_that_cancels_before_it_was_sent_knows_that_it_never_will_be() {
        let (ticket, reply_sender) = pair();
        assert_eq!(ticket.cancel(), CancelOutcome::NeverSent);
        assert!(!reply_sender.send());
    }

    #[test]
    fn a_caller_that_cancels_afterwards_knows_that_it_may_have_run() {
        let (ticket, reply_sender) = pair();
        assert!(reply_sender.send());
        assert_eq!(ticket.cancel(), CancelOutcome::Sent);
        assert!(reply_sender.is_over());
    }

    #[test]
    fn what_certainly_did_not_run_counts_as_never_sent() {
        let (ticket, reply_sender) = pair();
        assert!(reply_sender.send());
        reply_sender.mark_unsent();
        assert_eq!(ticket.cancel(), CancelOutcome::NeverSent);
    }

    #[test]
    fn an_outcome_that_comes_before_the_caller_cancels_is_not_lost() {
        let (ticket, reply_sender) = pair();
        reply_sender.fulfil(Ok(Value::Integer(1)));
        assert_eq!(ticket.cancel(), CancelOutcome::Done(Ok(Value::Integer(1))));
    }

    #[test]
    fn a_request_that_is_dropped_tells_its_caller() {
        let (ticket, reply_sender) = pair();
        drop(reply_sender);
        assert_eq!(ticket.cancel(), CancelOutcome::Done(Err(Error::Closed)));
    }
}
