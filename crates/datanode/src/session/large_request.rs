//! A connection's side of the [admission of large requests](crate::state::clients::admission).
//!
//! A request is large by the bytes that have arrived, whatever its shape. It may be one value, many small arguments, the queue of a
//! transaction, or a pipeline that the client sends before it reads any reply.

use std::task::Context;

use annulet_net::clock;

use super::loop_state::NextRequest;
use super::{ConnectionLoop, READ_AHEAD_BYTES_MAX};
use crate::state::clients::admission::{SMALL_REQUEST_BYTES, Turn, TurnState};
use crate::state::clients::buffers::BufferUsage;

/// The owner of a request is judged by at most this many of its keys.
const KEYS_MAX: usize = 16;

/// The admission of a connection's large request.
#[derive(Default)]
pub(super) struct LargeRequest {
    turn: Option<Box<Turn>>,
    /// Whether the request has lost a turn because the client was too slow.
    has_lost_turn: bool,
    /// Whether the request grew during a turn and then lost that turn. Its bytes then count towards the limit at which clients are closed.
    is_unadmitted: bool,
}

impl LargeRequest {
    /// Returns whether the connection has a turn, awaits one, or has lost one.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.turn.is_some() || self.has_lost_turn
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.turn.as_ref().is_some_and(|turn| turn.is_waiting())
    }
}

impl ConnectionLoop {
    /// Returns the bytes of the requests that have arrived, in part or whole, and have not started.
    fn received_bytes(&self) -> usize {
        self.connection.socket.input.len()
            + self.parser.large_received_bytes()
            + self.dispatcher.transaction.queued_bytes()
    }

    /// Returns whether the connection has requests that are subject to admission. Those of a blocked client are not, because the end of
    /// its connection is seen only behind all of them.
    fn has_large_request(&self) -> bool {
        let shared = &self.connection.shared;
        self.received_bytes().max(shared.running_bytes()) >= SMALL_REQUEST_BYTES
            && self.connection.session.authenticated
            && !shared.blocking.is_blocked.get()
    }

    /// Returns whether a connection that wants to `read` may do so now, and has its task woken when that may have changed.
    #[inline(never)]
    pub(super) fn poll_admission(&mut self, cx: &mut Context<'_>, mut read: bool) -> bool {
        if !self.has_large_request() {
            self.large_request = LargeRequest::default();
            return read;
        }
        let shared = &self.connection.shared;
        let received_bytes = self.received_bytes();
        if shared.node.clients.is_memory_short() {
            // A connection with large running commands waits for them, because their end frees memory and wakes it. It must not wait
            // if replies are unread: those commands may wait for the client, and some clients read only after they have sent everything.
            read &= shared.running_bytes() < SMALL_REQUEST_BYTES
                || !self.connection.has_room_for_replies();
            if read && self.large_request.turn.is_none() && received_bytes >= SMALL_REQUEST_BYTES {
                let first_bytes = (!self.large_request.has_lost_turn).then_some(received_bytes);
                self.large_request.turn =
                    Some(Box::new(Turn::new(self.owner_of_request(), first_bytes)));
            }
            self.connection.socket.shorten_next_read();
        }
        let Some(turn) = &mut self.large_request.turn else { return read };
        if !read {
            turn.pause();
        } else if let TurnState::Expired { was_used } =
            turn.poll(cx, &shared.node.clients, received_bytes, clock::boot_millis())
        {
            // The connection asks again when it is woken, which it is by more bytes from the client.
            let is_unadmitted = self.large_request.is_unadmitted || was_used;
            self.large_request = LargeRequest { turn: None, has_lost_turn: true, is_unadmitted };
        }
        self.measure();
        read && !self.large_request.is_waiting()
    }

    /// Adds the facts about a large request to a measurement of the connection's buffers.
    #[inline(never)]
    pub(super) fn measure_large_request(&self, usage: &mut BufferUsage) {
        if !self.has_large_request() {
            return;
        }
        let connection = &self.connection;
        let received_bytes = self.received_bytes();
        let is_receiving = received_bytes >= SMALL_REQUEST_BYTES
            && self.next != NextRequest::BehindEarlier
            && connection.shared.is_idle();
        usage.progress = received_bytes / SMALL_REQUEST_BYTES;
        // A client that waits for its turn has not stalled, unless it leaves replies to writes unread. The request that has the turn may
        // be a pop that waits for those replies.
        usage.awaits_client = match self.large_request.is_waiting() {
            true => usage.awaits_client && usage.answers_writes,
            false => usage.awaits_client || is_receiving,
        };
        if self.large_request.is_unadmitted {
            return;
        }
        // Behind unread replies the input may hold any number of requests, so the limit for one request does not bound it.
        let input_bytes = match connection.socket.input.capacity() {
            bytes if connection.has_room_for_replies() => bytes,
            bytes if usage.unsent_bytes == 0 => bytes.min(2 * READ_AHEAD_BYTES_MAX),
            _ => 0,
        };
        usage.admitted_bytes = input_bytes
            + self.parser.memory_bytes()
            + self.dispatcher.transaction.queued_bytes()
            + connection.shared.running_request_bytes();
    }

    /// Returns the position among the members of the node that will run the unfinished request or transaction. Returns `None` if the
    /// keys that have arrived have several owners, or if there are no such keys.
    fn owner_of_request(&self) -> Option<usize> {
        let db = self.connection.session.db;
        let args = self.parser.received_args(&self.connection.socket.input);
        let spec = args.get(0).and_then(annulet_commands::find);
        let keys =
            spec.into_iter().flat_map(|spec| spec.keys.positions(args)).map(|at| args.at(at));
        let queued_keys = self.dispatcher.transaction.queue().into_iter().flat_map(|it| it.keys());
        let slots = queued_keys.chain(keys).take(KEYS_MAX).map(|key| db.slot_of(key));
        let view = self.connection.shared.node.topology.view();
        let mut owners = db.slot().into_iter().chain(slots).map(|slot| *view.owner_index(slot));
        let first = owners.next()?;
        first.filter(|_| owners.all(|owner| owner == first)).map(usize::from)
    }
}
