//! Ends the requests of a link that get no answer, because their deadline has passed or because the link is silent or broken.

use annulet_net::clock;
use annulet_resp::write_request;

use super::{InFlightRequest, LinkState, PeerLink, SWEEP_INTERVAL};
use crate::node::Node;
use crate::peer::link::error::LinkError;
use crate::peer::link::handler::LinkResponse;
use crate::peer::link::in_flight::InFlightRequests;
use crate::util::socket::Socket;

/// Sets when to send a health check (`PROBE`) to a node that has unanswered requests: after a silence of `peer_timeout_ms` divided by
/// this number.
const PROBE_AFTER_SHARE: u64 = 6;

impl PeerLink {
    /// Tells the handlers of all requests that have been unanswered for [`SWEEP_INTERVAL`].
    fn report_overdue(&self, now_ms: u64) {
        let interval_ms = SWEEP_INTERVAL.as_millis() as u64;
        for request in self.state.borrow().pending.iter() {
            // The timeout counts from when the request was queued, or from its latest partial answer.
            let heard_ms = request.deadline.saturating_sub(request.timeout_ms);
            if heard_ms + interval_ms <= now_ms {
                request.handler.note_overdue();
                self.is_overdue.update(|it| it || !request.handler.is_long_poll());
            }
        }
    }

    /// Reports overdue requests while the connection is being opened.
    pub(super) async fn report_overdue_forever<T>(&self) -> T {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.report_overdue(clock::boot_millis());
        }
    }

    /// Ends the requests whose deadline has passed, and the requests whose handler no longer needs an answer.
    pub(super) fn sweep(&self) {
        let now = clock::boot_millis();
        self.report_overdue(now);
        let left = self.state.borrow().pending.ids(|in_flight| in_flight.handler.has_left());
        for id in left {
            let mut state = self.state.borrow_mut();
            state.pending.remove(id);
            if !state.output.cancel(id) {
                state.output.drop_request(id);
            }
            self.wake.raise();
        }
        if now < self.state.borrow().receiving_until_ms {
            return;
        }
        let late = self.state.borrow().pending.ids(|it| it.deadline <= now && !it.is_parked);
        for id in late {
            let (in_flight, unsent) = {
                let mut state = self.state.borrow_mut();
                state.is_suspect = state.probed;
                (state.pending.remove(id), state.output.cancel(id))
            };
            if let Some(in_flight) = in_flight {
                self.note_delay(&in_flight);
                let reason = format!("{} does not answer", self.to.id);
                // The other node runs only complete frames, so a request whose frame was cancelled did not run.
                let answer = if unsent {
                    LinkResponse::Unsent(&reason)
                } else {
                    LinkResponse::Unknown { reason: &reason, may_fail_over: true }
                };
                in_flight.handler.answered(in_flight.token, answer);
            }
        }
    }

    /// Sends a health check (`PROBE`) if the other node has been silent for a while, and gives the link up if the silence lasts too long.
    ///
    /// A slow answer alone is no failure, because a command may be waiting for its slot. But a healthy node answers a `PROBE` at once.
    /// `heard` says whether bytes have arrived since the last check.
    pub(super) fn check_silence(&self, node: &Node, socket: &mut Socket, heard: bool) {
        let mut state = self.state.borrow_mut();
        let now_ms = clock::boot_millis();
        if heard {
            state.heard(now_ms);
        }
        let silent_ms = now_ms.saturating_sub(state.heard_ms);
        if silent_ms >= self.timeout_ms && state.broken.is_none() {
            drop(state);
            let error = LinkError::Silent { ms: silent_ms };
            // The other node may only be paused. The socket stays open for the answers that no retry on a new link could get.
            self.retiring.set(true);
            let reason = format!("the connection to {} broke: {error}", self.to.id);
            return self.fail(&reason, |it| !it.handler.is_repeatable(it.token));
        }
        if !state.pending.is_empty() {
            let LinkState { clock, output, .. } = &mut *state;
            clock.renew_lease(now_ms, output);
        }
        if state.probed {
            // The network may be at fault, or a worker may be busy.
            node.network.unreachable.note_stall(&self.to, now_ms);
        } else if silent_ms >= self.timeout_ms / PROBE_AFTER_SHARE {
            state.probed = true;
            write_request(&mut socket.output, [b"PROBE".as_slice()]);
        }
    }

    /// Marks the connection as broken, and fails all its unanswered requests. A request that was already moved to the socket is
    /// reported as "may have run", and any other request as "not sent".
    ///
    /// A request that may have run stays pending if `keeps_waiting` returns true for it.
    pub(super) fn fail(&self, reason: &str, keeps_waiting: impl Fn(&InFlightRequest) -> bool) {
        let (ids, unsent, mut output) = {
            let mut state = self.state.borrow_mut();
            // Set before any handler runs, so that no handler can add a request which would never get an outcome.
            state.broken = Some(reason.to_owned());
            let output = std::mem::take(&mut state.output);
            (
                state.pending.ids(|_| true),
                InFlightRequests::<InFlightRequest>::first_id(state.given),
                output,
            )
        };
        for id in ids {
            let is_unsent = id >= unsent || output.cancel(id);
            if !is_unsent
                && self.state.borrow_mut().pending.get_mut(id).is_some_and(|it| keeps_waiting(it))
            {
                continue;
            }
            let in_flight = self.state.borrow_mut().pending.remove(id);
            if let Some(in_flight) = in_flight {
                self.note_delay(&in_flight);
                let answer = match is_unsent {
                    true => LinkResponse::Unsent(reason),
                    false => LinkResponse::Unknown { reason, may_fail_over: true },
                };
                in_flight.handler.answered(in_flight.token, answer);
            }
        }
    }
}
