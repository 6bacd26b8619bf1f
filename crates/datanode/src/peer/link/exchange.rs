//! Sends one request on a link, and lets an async task wait for its final outcome.

use std::cell::RefCell;
use std::rc::Rc;

use annulet_net::clock;
use bytes::BytesMut;
use tokio::sync::oneshot;

use super::client::PeerLink;
use super::handler::{LinkResponse, ResponseHandler};
use super::large_answer::LargeAnswer;
use super::wire::forward::ForwardResult;
use crate::exec::wait_reason::WaitReason;
use crate::state::stats::Completion;

/// The final outcome of one request to another node.
#[derive(Debug)]
pub(crate) enum PeerResponse {
    /// The forwarded command has run and has this reply. If the request was a `CALL` instead of a command, this is the error that its
    /// handler returned.
    Reply(Completion),
    /// The request did not run. The reason is [`WaitReason::Unreachable`] if and only if it was never sent completely.
    NotRun(WaitReason),
    /// The other node has answered a `CALL`, a blocking command or a batch of pub/sub messages. These are the parts of the answer, in
    /// order.
    Answer(Vec<Vec<u8>>),
    /// The request may or may not have run, for example because the connection broke (see [`LinkResponse::Unknown`]). `parts` has
    /// the partial answers that arrived before the failure.
    Unknown { reason: String, parts: Vec<Vec<u8>> },
}

/// Collects another node's partial answers to one request, and passes the final outcome to the task that made the request.
struct ResponseCollector {
    parts: RefCell<Vec<Vec<u8>>>,
    done: RefCell<Option<oneshot::Sender<PeerResponse>>>,
    /// Set for a long poll. It decides when a parked answer is fetched.
    on_parked: Option<OnParked>,
    is_repeatable: bool,
}

type OnParked = Box<dyn Fn(LargeAnswer)>;

/// A request that was sent to another node. Dropping this value tells that node to stop working on the request.
pub(crate) struct PendingResponse(oneshot::Receiver<PeerResponse>);

impl PendingResponse {
    /// Waits for the outcome of the request. If the other node does not answer, returns a failure shortly after the deadline.
    pub(crate) async fn response(self) -> PeerResponse {
        match self.0.await {
            Ok(response) => response,
            Err(_) => {
                PeerResponse::Unknown { reason: "the link ended".to_owned(), parts: Vec::new() }
            }
        }
    }
}

/// Sends one request to another node, and returns a handle for awaiting the outcome. `encode` gets the id of the request and writes
/// the message. `deadline` is in milliseconds since boot. For `is_repeatable`, see [`ResponseHandler::is_repeatable`].
pub(crate) fn exchange(
    link: &PeerLink,
    deadline: u64,
    is_repeatable: bool,
    encode: impl FnOnce(u64, &mut BytesMut),
) -> PendingResponse {
    send(link, deadline, None, is_repeatable, encode)
}

/// Sends a request like [`exchange`], for a command such as BLPOP that is meant to wait at the other node.
pub(crate) fn long_poll(
    link: &PeerLink,
    deadline: u64,
    is_repeatable: bool,
    on_parked: impl Fn(LargeAnswer) + 'static,
    encode: impl FnOnce(u64, &mut BytesMut),
) -> PendingResponse {
    send(link, deadline, Some(Box::new(on_parked)), is_repeatable, encode)
}

fn send(
    link: &PeerLink,
    deadline: u64,
    on_parked: Option<OnParked>,
    is_repeatable: bool,
    encode: impl FnOnce(u64, &mut BytesMut),
) -> PendingResponse {
    let (sender, receiver) = oneshot::channel();
    let done = RefCell::new(Some(sender));
    let exchange =
        Rc::new(ResponseCollector { parts: RefCell::default(), done, on_parked, is_repeatable });
    let handler = Rc::clone(&exchange) as Rc<dyn ResponseHandler>;
    if let Err(error) = link.ask((handler, 0), clock::boot_millis(), deadline, encode) {
        exchange.answered(0, LinkResponse::Unsent(&error.to_string()));
    }
    PendingResponse(receiver)
}

impl ResponseHandler for ResponseCollector {
    fn is_long_poll(&self) -> bool {
        self.on_parked.is_some()
    }

    fn parked(self: Rc<Self>, _: usize, answer: LargeAnswer) {
        if let Some(on_parked) = &self.on_parked {
            on_parked(answer);
        }
    }

    fn is_repeatable(&self, _: usize) -> bool {
        self.is_repeatable
    }

    fn has_left(&self) -> bool {
        self.done.borrow().as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    fn answered(&self, _: usize, answer: LinkResponse<'_>) -> bool {
        // The link forgets a request after its final outcome, so it ignores anything more that the other node sends.
        debug_assert!(self.done.borrow().is_some(), "a request has got a second final outcome");
        let parts = || std::mem::take(&mut *self.parts.borrow_mut());
        let response = match answer {
            LinkResponse::Results { response, .. } => match response.results().next() {
                Some(ForwardResult::Reply { reply, report }) => {
                    PeerResponse::Reply(Completion::decode(reply, report))
                }
                Some(ForwardResult::Deferred) => return false,
                result => PeerResponse::NotRun(
                    result.map_or(WaitReason::Unavailable, |it| it.wait_reason()),
                ),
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
            LinkResponse::Unsent(reason) => {
                PeerResponse::NotRun(WaitReason::Unreachable(reason.to_owned()))
            }
            LinkResponse::Unknown { reason, .. } => {
                PeerResponse::Unknown { reason: reason.to_owned(), parts: parts() }
            }
        };
        if let Some(done) = self.done.borrow_mut().take() {
            // Fails only if the caller has stopped waiting.
            let _ = done.send(response);
        }
        true
    }
}
