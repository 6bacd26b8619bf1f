//! Sends one request to another node and waits for its outcome: for the parts of commands that are split by owner.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::BytesMut;
use tokio::sync::oneshot;

use super::client::{LinkResponse, PeerLink, ResponseHandler};
use super::wire::ForwardResult;
use crate::state::stats::Completion;

/// The answer of another node to a request.
#[derive(Debug)]
pub(crate) enum PeerResponse {
    /// The reply to the request that was forwarded.
    Reply(Completion),
    /// The request did not run where it was sent.
    NotOwner,
    /// The slots on which a cluster-wide command ran, and its results there.
    Answer(Vec<Vec<u8>>),
    /// The request did not run.
    Unsent(String),
    /// The request did not run: the receiver has no room for it, or it has expired on its way.
    Overloaded,
    /// The request may have run. It certainly ran where it has results. See [`LinkResponse::Unknown`].
    Unknown { reason: String, may_fail_over: bool, parts: Vec<Vec<u8>> },
}

struct ResponseCollector {
    parts: RefCell<Vec<Vec<u8>>>,
    done: RefCell<Option<oneshot::Sender<PeerResponse>>>,
}

/// A request that is under way.
pub(crate) struct PendingResponse(oneshot::Receiver<PeerResponse>);

impl PendingResponse {
    /// Waits for the outcome, which comes soon after the deadline at the latest.
    pub(crate) async fn response(self) -> PeerResponse {
        match self.0.await {
            Ok(response) => response,
            Err(_) => PeerResponse::Unknown {
                reason: "the link ended".to_owned(),
                may_fail_over: true,
                parts: Vec::new(),
            },
        }
    }
}

/// Sends one request; see [`PeerLink::ask`].
pub(crate) fn exchange(
    link: &PeerLink,
    deadline: u64,
    encode: impl FnOnce(u64, &mut BytesMut),
) -> PendingResponse {
    let (sender, receiver) = oneshot::channel();
    let exchange =
        Rc::new(ResponseCollector { parts: RefCell::default(), done: RefCell::new(Some(sender)) });
    let handler = Rc::clone(&exchange) as Rc<dyn ResponseHandler>;
    if let Err(error) = link.ask((handler, 0), deadline, encode) {
        exchange.answered(0, LinkResponse::Unsent(&error.to_string()));
    }
    PendingResponse(receiver)
}

impl ResponseHandler for ResponseCollector {
    fn has_left(&self) -> bool {
        self.done.borrow().as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    fn answered(&self, _: usize, answer: LinkResponse<'_>) -> bool {
        let parts = || std::mem::take(&mut *self.parts.borrow_mut());
        let response = match answer {
            LinkResponse::Results(table, replies) => match table.results(replies).next() {
                Some(ForwardResult::Reply { reply, report }) => {
                    PeerResponse::Reply(Completion::decode(reply, report))
                }
                Some(ForwardResult::Deferred) => return false,
                Some(ForwardResult::Overloaded) => PeerResponse::Overloaded,
                Some(ForwardResult::NotOwner | ForwardResult::Again | ForwardResult::Malformed)
                | None => PeerResponse::NotOwner,
            },
            LinkResponse::Answer(part) => {
                // An empty part only says that the other node still works on the request.
                if part.is_last || !part.body.is_empty() {
                    self.parts.borrow_mut().push(part.body.to_vec());
                }
                if !part.is_last {
                    return false;
                }
                PeerResponse::Answer(parts())
            }
            LinkResponse::Unsent(reason) => PeerResponse::Unsent(reason.to_owned()),
            LinkResponse::Unknown { reason, may_fail_over } => {
                PeerResponse::Unknown { reason: reason.to_owned(), may_fail_over, parts: parts() }
            }
        };
        if let Some(done) = self.done.borrow_mut().take() {
            // Fails only if the caller has stopped waiting.
            let _ = done.send(response);
        }
        true
    }
}
