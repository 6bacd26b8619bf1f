//! A connection's side of the [credit for replies](crate::state::clients::reply_credit).
//!
//! Only the command whose reply the client reads next may reserve credit. So a reservation never waits for another command of its
//! connection, and a connection has at most one.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use annulet_resp::Error;

use super::Connection;
use super::replies::ReplyIndex;
use super::state::ConnectionState;
use crate::state::clients::reply_credit::{CreditReservation, UNLIMITED_CREDIT};
use crate::state::clients::reply_room::LARGE_REPLY_BYTES;

/// While the node has room, every credit has at least this many bytes. So pipelines do not run command by command on a node with very many
/// clients.
const CREDIT_BYTES_MIN: usize = 4 * 1024;

/// The reservation that one command has or awaits. It lasts until the command's reply is in the socket's output buffer.
pub(super) struct CreditRequest {
    reply_index: ReplyIndex,
    bytes: u32,
    state: CreditState,
}

enum CreditState {
    Waiting { reserve: Pin<Box<dyn Future<Output = CreditReservation>>>, has_lacked_room: bool },
    Reserved { _reservation: CreditReservation },
}

impl ConnectionState {
    /// Returns the credit in bytes for replies that may have to wait for an earlier one. The client's share is divided by `shares`, which
    /// is the number of such credits that the connection may use at a time.
    pub(crate) fn shared_credit(&self, shares: usize) -> u32 {
        match self.node.clients.credit_share() as usize {
            #[cfg(annulet_sim)]
            _ if crate::sim_hooks::has_small_credit(self.client_id) => 8,
            0 => 0,
            share => (share / shares.max(1)).max(CREDIT_BYTES_MIN) as u32,
        }
    }

    /// Returns the credit in bytes for the reply with this index, which is normally the [shared credit](Self::shared_credit).
    ///
    /// The reply that the client reads next also gets its reservation, and at least 64 KiB. That minimum does not apply while the node has
    /// no room and the client has 64 KiB unread.
    pub(crate) fn reply_credit(&self, reply_index: ReplyIndex, shares: usize) -> u32 {
        let shared = self.shared_credit(shares);
        if self.is_abandoned() {
            // The reply will be dropped.
            return UNLIMITED_CREDIT;
        }
        if !self.replies.borrow().is_next(reply_index) {
            return shared;
        }
        // A credit between 0 and the floor occurs only in the simulator, and is not raised.
        let has_minimum = shared as usize >= CREDIT_BYTES_MIN
            || shared == 0 && self.owed_bytes() < LARGE_REPLY_BYTES;
        let minimum = if has_minimum { LARGE_REPLY_BYTES as u32 } else { 0 };
        shared.max(minimum).max(self.reserved_credit().unwrap_or(0))
    }

    /// Returns the bytes that are reserved for the connection's first unfinished reply, if there are any.
    #[inline]
    pub(crate) fn reserved_credit(&self) -> Option<u32> {
        let request = self.credit.borrow();
        let CreditRequest { reply_index, bytes, ref state } = **request.as_ref()?;
        let is_reserved = matches!(state, CreditState::Reserved { .. });
        (is_reserved && self.replies.borrow().is_next(reply_index)).then_some(bytes)
    }

    /// Returns whether a declined command has its credit of `bytes` now. If not, this asks for a reservation as soon as the client reads
    /// the command's reply next. The connection's loop runs again when the reservation has been made.
    ///
    /// # Errors
    /// Fails if the client has left during the wait. The command should not run then, because what it pops would be lost.
    pub(crate) fn claim_credit(
        &self,
        reply_index: ReplyIndex,
        mut bytes: u32,
    ) -> Result<bool, Error> {
        match self.credit.borrow().as_deref().filter(|it| it.reply_index == reply_index) {
            None if self.reply_credit(reply_index, usize::MAX) >= bytes => return Ok(true),
            None => {}
            Some(CreditRequest { state: CreditState::Waiting { .. }, .. }) => return Ok(false),
            // Doubling keeps the number of attempts small.
            Some(request) if request.bytes < bytes => {
                bytes = bytes.max(request.bytes.saturating_mul(2))
            }
            Some(_) => return self.check_client().map(|()| true),
        }
        if self.is_read_next(reply_index) {
            let reserve = Box::pin(Arc::clone(&self.node.clients).reserve_credit(bytes));
            let state = CreditState::Waiting { reserve, has_lacked_room: false };
            self.credit.replace(Some(Box::new(CreditRequest { reply_index, bytes, state })));
            self.wake.raise();
        }
        Ok(false)
    }

    /// Fails if the client has closed its sending side while one of its commands waited for credit. It has probably timed out then.
    pub(crate) fn check_client(&self) -> Result<(), Error> {
        if self.closing.has_given_up.get() { Err(client_has_left()) } else { Ok(()) }
    }

    /// Returns whether the connection has or awaits a reservation.
    #[inline]
    pub(crate) fn uses_credit(&self) -> bool {
        self.credit.borrow().is_some()
    }

    /// Gives up the reservation that the connection has or awaits.
    pub(crate) fn release_credit(&self) {
        self.credit.take();
    }
}

impl Connection {
    /// Makes the reservation that a command has asked for, and ends it after the reply. Returns `Ready` when it has just been made.
    #[cold]
    pub(crate) fn poll_credit(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut credit = self.shared.credit.borrow_mut();
        let Some(request) = &mut *credit else { return Poll::Pending };
        if !self.shared.replies.borrow().is_next(request.reply_index) {
            *credit = None;
            return Poll::Pending;
        }
        let CreditState::Waiting { reserve, has_lacked_room } = &mut request.state else {
            return Poll::Pending;
        };
        *has_lacked_room |= !self.shared.node.clients.can_reserve_credit();
        let _reservation = ready!(reserve.as_mut().poll(cx));
        // While memory is short, the connection does not read to the end of a long pipeline.
        if *has_lacked_room && (self.shared.has_hung_up() || self.socket.is_read_closed()) {
            self.shared.closing.has_given_up.set(true);
            self.session.closing = true;
        }
        request.state = CreditState::Reserved { _reservation };
        Poll::Ready(())
    }
}

/// Returns the error for a command whose client has left while the command waited for credit.
pub(crate) fn client_has_left() -> Error {
    let reason = "The client closed its side of the connection while the command waited for memory. Send it again, and read the reply before you close".to_owned();
    Error::TryAgain { reason }
}
