//! A connection's side of the [credit for replies](crate::state::clients::reply_credit).
//!
//! Only the command whose reply the client reads next may reserve credit. So a reservation never waits for another command of its
//! connection, and a connection has at most one.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use annulet_commands::Spec;
use annulet_resp::Error;

use super::Connection;
use super::replies::ReplyIndex;
use super::state::ConnectionState;
use crate::state::clients::reply_credit::{
    ALLOWANCE_BYTES_MIN, CreditReservation, ReplyClass, UNLIMITED_CREDIT,
};

/// A new connection expects replies of this many bytes.
const FIRST_REPLY_ESTIMATE: usize = 1024;

/// The credit that one connection holds.
pub(super) struct ConnectionCredit {
    request: RefCell<Option<Box<CreditRequest>>>,
    /// The bytes that count as booked on the node.
    booked_bytes: Cell<usize>,
    /// The part of `booked_bytes` that the connection's tasks still use. Its frames know their own part.
    task_bytes: Cell<usize>,
    /// A moving average of the bytes of one forwarded reply.
    average_reply_bytes: Cell<usize>,
    /// The bytes of replies that the connection could expect credit for when its latest batch began.
    window_bytes: Cell<usize>,
}

impl Default for ConnectionCredit {
    fn default() -> Self {
        Self {
            request: RefCell::default(),
            booked_bytes: Cell::new(0),
            task_bytes: Cell::new(0),
            average_reply_bytes: Cell::new(FIRST_REPLY_ESTIMATE),
            window_bytes: Cell::new(0),
        }
    }
}

/// The reservation that one command has or awaits. It lasts until the command's reply is in the socket's output buffer.
struct CreditRequest {
    reply_index: ReplyIndex,
    bytes: u32,
    state: CreditState,
}

enum CreditState {
    /// The connection's loop has not seen the request yet.
    New,
    Waiting {
        reserve: Pin<Box<dyn Future<Output = CreditReservation>>>,
        has_lacked_room: bool,
    },
    /// A reply that fits into the client's allowance takes no room from the node.
    Reserved {
        _reservation: Option<CreditReservation>,
    },
}

/// The credit of a command that runs as a task. Drop it when the command has its reply.
pub(crate) struct TaskCredit<'a> {
    /// The credit in bytes for each part of the command.
    pub(crate) bytes: u32,
    booked_bytes: usize,
    credit: &'a ConnectionCredit,
}

impl Drop for TaskCredit<'_> {
    fn drop(&mut self) {
        self.credit.task_bytes.update(|bytes| bytes - self.booked_bytes);
    }
}

impl ConnectionState {
    /// Returns whether credit can be expected for the replies to this many queued commands, beside the replies that wait for them.
    ///
    /// A connection starts no more requests than that. Otherwise the end of a long pipeline would take the credit that its beginning needs.
    #[inline]
    pub(super) fn expects_credit_for(&self, commands: usize) -> bool {
        commands * self.credit.average_reply_bytes.get() + self.replies.borrow().ready_bytes()
            < self.credit.window_bytes.get()
    }

    /// Computes anew how much credit [can be expected](Self::expects_credit_for).
    #[inline]
    pub(crate) fn update_credit_window(&self) {
        let clients = &self.node.clients;
        self.credit.window_bytes.set(clients.credit_share() + clients.credit_allowance());
    }

    /// Notes that `count` forwarded commands have got replies of `bytes` together.
    #[inline]
    pub(crate) fn note_replies(&self, count: usize, bytes: usize) {
        if let Some(reply_bytes) = bytes.checked_div(count) {
            self.credit.average_reply_bytes.update(|average| average.midpoint(reply_bytes));
        }
    }

    /// Returns the credit in bytes for a command on this node. Nothing is booked, so the caller must run a write or a script without
    /// a wait. A read gets only the allowance, and looks for more room when it has its reply.
    pub(crate) fn local_credit(&self, spec: &Spec, reply_index: Option<ReplyIndex>) -> u32 {
        let bytes = match is_plain_read(spec) {
            true => self.unused_allowance().max(ALLOWANCE_BYTES_MIN),
            false => self.available_credit(1),
        };
        self.with_reservation(reply_index, bytes)
    }

    /// Returns the credit in bytes for a command that may block.
    pub(crate) fn blocked_credit(&self, reply_index: ReplyIndex) -> u32 {
        let bytes = self.node.clients.blocked_credit().saturating_sub(self.unread_bytes());
        self.with_reservation(Some(reply_index), bytes)
    }

    /// Books the credit for one of `frames` frames in flight. Returns the booked bytes, and the frame's credit in bytes. `only_reply` is set
    /// if the frame has a single command.
    #[inline]
    pub(crate) fn book_for_frame(
        &self,
        frames: usize,
        only_reply: Option<ReplyIndex>,
    ) -> (usize, u32) {
        let bytes = self.book(frames);
        (bytes, self.with_reservation(only_reply, bytes))
    }

    /// Books the credit for a command that runs as a task, in at most this many `parts`.
    pub(crate) fn book_for_task(&self, reply_index: ReplyIndex, parts: usize) -> TaskCredit<'_> {
        let booked_bytes = self.book(self.waiting());
        self.credit.task_bytes.update(|bytes| bytes + booked_bytes);
        let bytes = self.with_reservation(Some(reply_index), booked_bytes / parts.max(1));
        TaskCredit { bytes, booked_bytes, credit: &self.credit }
    }

    /// Books and returns the credit for one of `requests` requests that the connection has under way.
    #[inline]
    fn book(&self, requests: usize) -> usize {
        let bytes = self.available_credit(requests);
        self.set_booked(self.credit.booked_bytes.get() + bytes);
        bytes
    }

    /// Gives back the booked credit of the requests that have ended. Their replies must have been measured.
    #[inline]
    pub(crate) fn return_used_credit(&self) {
        if self.credit.booked_bytes.get() > 0 {
            self.set_booked(self.credit.task_bytes.get() + self.frame_credit_bytes());
        }
    }

    #[inline]
    pub(super) fn set_booked(&self, bytes: usize) {
        self.node.clients.book_credit(self.credit.booked_bytes.replace(bytes), bytes);
    }

    /// Returns a share of the node's free room, and a part of the unused allowance for each of `requests` requests.
    #[inline]
    fn available_credit(&self, requests: usize) -> usize {
        self.node.clients.credit_share() + self.unused_allowance() / requests.max(1)
    }

    #[inline]
    fn unused_allowance(&self) -> usize {
        self.node.clients.credit_allowance().saturating_sub(self.unread_bytes())
    }

    /// Returns the bytes of all replies that are ready and unread, also of those that wait for an earlier reply.
    #[inline]
    fn unread_bytes(&self) -> usize {
        self.output.unsent_bytes.get() + self.replies.borrow().ready_bytes()
    }

    /// Returns a credit of `bytes`, or the reservation for this reply if that is larger.
    #[inline]
    fn with_reservation(&self, reply_index: Option<ReplyIndex>, bytes: usize) -> u32 {
        #[cfg(annulet_sim)]
        let bytes = crate::sim_hooks::limit_credit(self.client_id, bytes);
        let is_next = || reply_index.is_some_and(|index| self.replies.borrow().is_next(index));
        let reserved = self.reserved_credit().filter(|_| is_next());
        u32::try_from(bytes).unwrap_or(UNLIMITED_CREDIT).max(reserved.unwrap_or(0))
    }

    /// Returns the bytes that are reserved for the connection's first unfinished reply, if there are any.
    #[inline]
    pub(crate) fn reserved_credit(&self) -> Option<u32> {
        let request = self.credit.request.borrow();
        let CreditRequest { reply_index, bytes, ref state } = **request.as_ref()?;
        let is_reserved = matches!(state, CreditState::Reserved { .. });
        (is_reserved && self.replies.borrow().is_next(reply_index)).then_some(bytes)
    }

    /// Returns whether the node has so much room again that a declined command of `bytes` needs no reservation.
    pub(crate) fn has_ample_credit(&self, bytes: u32) -> bool {
        let clients = &self.node.clients;
        self.with_reservation(None, clients.credit_share() / 2) >= bytes
            && clients.has_room_for_reply(bytes as usize)
    }

    /// Returns whether a declined command has its reservation of `bytes` now. If not, this asks for one as soon as the client reads the
    /// command's reply next. The connection's loop runs again when the reservation has been made.
    ///
    /// # Errors
    /// Fails if the connection [has given up](Self::has_given_up). The command should not run then, because what it pops would be lost.
    pub(crate) fn claim_credit(
        &self,
        reply_index: ReplyIndex,
        mut bytes: u32,
    ) -> Result<bool, Error> {
        let mut request = self.credit.request.borrow_mut();
        let mut is_waiting = false;
        match request.as_deref().filter(|it| it.reply_index == reply_index) {
            None => {}
            Some(CreditRequest {
                state: CreditState::Reserved { .. }, bytes: reserved, ..
            }) => {
                if *reserved >= bytes {
                    return self.check_client().map(|()| true);
                }
                // Doubling keeps the number of attempts small.
                bytes = bytes.max(reserved.saturating_mul(2));
            }
            Some(awaited) => (bytes, is_waiting) = (awaited.bytes, true),
        }
        if !self.is_read_next(reply_index) {
            return Ok(false);
        }
        // The replies behind this one do not count, because the client cannot read them before it.
        let fits = self.owed_bytes() + bytes as usize <= self.node.clients.credit_allowance();
        let state = match fits {
            true => CreditState::Reserved { _reservation: None },
            false if is_waiting => return Ok(false),
            false => CreditState::New,
        };
        *request = Some(Box::new(CreditRequest { reply_index, bytes, state }));
        self.wake.raise();
        Ok(fits)
    }

    /// Returns whether a wait for credit was given up while a write was unanswered. Either the node is about to stop, or the client
    /// has closed its sending side, probably after a timeout.
    #[inline]
    pub(crate) fn has_given_up(&self) -> bool {
        self.closing.has_given_up.get()
    }

    /// Fails if the connection [has given up](Self::has_given_up).
    pub(crate) fn check_client(&self) -> Result<(), Error> {
        if self.has_given_up() { Err(wait_given_up()) } else { Ok(()) }
    }

    /// Returns whether the connection has or awaits a reservation.
    #[inline]
    pub(crate) fn uses_reservation(&self) -> bool {
        self.credit.request.borrow().is_some()
    }

    /// Gives up the reservation that the connection has or awaits.
    pub(crate) fn release_reservation(&self) {
        self.credit.request.take();
    }
}

impl Connection {
    /// Makes the reservation that a command has asked for, and ends it after the reply. Returns `Ready` when it has just been made.
    #[cold]
    pub(crate) fn poll_reservation(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let clients = &self.shared.node.clients;
        let mut slot = self.shared.credit.request.borrow_mut();
        let Some(request) = &mut *slot else { return Poll::Pending };
        if !self.shared.replies.borrow().is_next(request.reply_index) {
            *slot = None;
            return Poll::Pending;
        }
        let class = if self.has_written { ReplyClass::Protected } else { ReplyClass::Ordinary };
        if let CreditState::New = request.state {
            let reserve = Box::pin(Arc::clone(clients).reserve_credit(class, request.bytes));
            request.state = CreditState::Waiting { reserve, has_lacked_room: false };
        }
        let CreditState::Waiting { reserve, has_lacked_room } = &mut request.state else {
            return Poll::Pending;
        };
        let has_read_all = self.socket.unsent_bytes() == 0;
        let reservation = if has_read_all
            && let Some(small) = clients.reserve_small_credit(class, request.bytes)
        {
            Some(small)
        } else {
            *has_lacked_room |= !clients.can_reserve_credit(class, request.bytes);
            match reserve.as_mut().poll(cx) {
                Poll::Ready(reservation) => Some(reservation),
                Poll::Pending if self.has_written && clients.are_credit_waits_cancelled() => None,
                Poll::Pending => return Poll::Pending,
            }
        };
        // While memory is short, the connection does not read to the end of a long pipeline.
        let has_left = *has_lacked_room
            && self.has_written
            && (self.shared.has_hung_up() || self.socket.is_read_closed());
        if has_left || reservation.is_none() {
            self.shared.closing.has_given_up.set(true);
        }
        request.state = CreditState::Reserved { _reservation: reservation };
        Poll::Ready(())
    }
}

/// Returns whether a command is neither a write, a script nor a transaction.
#[inline]
pub(crate) fn is_plain_read(spec: &Spec) -> bool {
    !spec.is_write() && !spec.runs_other_commands()
}

/// Returns the error for the commands of a connection that has given up a wait for credit.
pub(crate) fn wait_given_up() -> Error {
    let reason = "This command or an earlier one was waiting for memory when the node began to stop, or when the client closed its side of the connection. Send it again, and read the reply before you close".to_owned();
    Error::TryAgain { reason }
}
