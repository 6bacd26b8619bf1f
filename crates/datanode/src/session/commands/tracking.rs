//! CLIENT TRACKING, which supports client-side caching: tracks the keys that a connection reads, and sends invalidations when
//! they change.
//!
//! A key is tracked before it is read, so no later change is missed. A change between the tracking and the read ends the
//! tracking. That is safe, because its invalidation follows the reply, and so removes the value from the client's cache.
//!
//! With REDIRECT, replies and invalidations use different connections and have no common order. There a key is tracked only
//! after its reply has been sent, and is then checked against the changes that have happened since the read.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use annulet_commands::{Flags, NodeCommand, Run, Session, Spec, TrackingOptions, Transaction};
use annulet_resp::{Args, Version};

use super::blocking;
use super::transaction_queue::TransactionQueue;
use crate::node::Node;
use crate::session::connection::Connection;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::request::{BatchFlow, Request};
use crate::state::stats::ReadKeys;
use crate::util::encode;

/// CLIENT TRACKING remembers at most this many keys of one command. After a read of more keys, the client's whole cache is invalidated
/// instead.
const KEYS_MAX: usize = 65_536;
/// How long CLIENT TRACKING invalidations may be queued behind an unfinished reply. After this time a copy of them is sent ahead of
/// that reply, so that the client stops using stale cached values.
const DELAY_MAX: Duration = Duration::from_millis(100);
/// A connection with CLIENT TRACKING REDIRECT starts no further request while its [`DeferredReads`] (keys that were read but are not
/// tracked yet) take more than this many bytes.
const DEFERRED_BYTES_MAX: usize = 256 * 1024;

/// The reads of a client with CLIENT TRACKING REDIRECT whose replies have not been sent yet, oldest first. Their keys are tracked only
/// after the reply, so that an invalidation on the other connection cannot overtake it.
#[derive(Default)]
struct DeferredReads {
    reads: VecDeque<DeferredRead>,
    bytes: usize,
}

/// The keys that one request has read under CLIENT TRACKING REDIRECT. They are tracked only after the reply has been sent, so that an
/// invalidation on the other connection cannot overtake the reply.
pub(crate) struct DeferredRead {
    keys: ReadKeys,
    /// The position that this node's log of changed keys had reached just before the read. If a key of the read appears later in that
    /// log, the key is invalidated as soon as its tracking begins.
    position: u64,
    /// The connection's newest unfinished reply just after the read was started, or `None` if all replies were ready. Once that reply
    /// has left the reply queue, the read's own reply has left it too.
    last_missing: Option<ReplyIndex>,
}

/// The CLIENT TRACKING state of one connection. It registers the keys that the client reads, so that the client is told when they
/// change.
#[derive(Default)]
pub(crate) struct ReadTracker {
    /// The reads whose keys will be tracked once their replies have been sent. Only a client with CLIENT TRACKING REDIRECT has any.
    deferred: Option<Box<DeferredReads>>,
}

impl ReadTracker {
    /// Registers the keys that a request will read for CLIENT TRACKING. With REDIRECT it stores them in `deferred` instead, for the
    /// caller to pass to [`Self::after_request`]. Returns `BatchFlow::Hold` if the request must wait for earlier requests.
    /// Calling it again for the same request is harmless.
    pub(crate) fn before_request(
        &self,
        connection: &Connection,
        queue: Option<&TransactionQueue>,
        node: &Node,
        &Request { spec, args, .. }: &Request<'_>,
        deferred: &mut Option<DeferredRead>,
    ) -> BatchFlow {
        if self.memory_bytes() > DEFERRED_BYTES_MAX {
            return BatchFlow::Hold;
        }
        let Some(&TrackingOptions { mode, redirect, .. }) = connection.session.tracking.as_deref()
        else {
            return BatchFlow::Continue;
        };
        let id = connection.session.id;
        let mut has_caching_flag = connection.session.has_caching_flag;
        let mut reports_reads = false;
        let mut is_report_tracked = false;
        let mut visit = |spec: &Spec, args: Args<'_>| {
            has_caching_flag |= spec.node_command() == Some(NodeCommand::Caching)
                && mode.accepts_caching(args.at(2));
            let is_tracked = mode.tracks_read(has_caching_flag);
            let is_read = spec.flags.contains(Flags::READ);
            let may_block = queue.is_none() && matches!(blocking::timeout(spec, args), Ok(Some(_)));
            // The keys of a script are not known yet, and invalidations overtake the reply to a blocking command.
            if spec.is_script() || is_read && may_block {
                reports_reads = true;
                is_report_tracked |= is_tracked;
            } else if is_read && is_tracked {
                match spec.keys.positions(args) {
                    keys if redirect.is_some() => {
                        let read = deferred.get_or_insert_with(|| DeferredRead {
                            keys: ReadKeys::default(),
                            position: node.pubsub.broker.history_position(),
                            last_missing: None,
                        });
                        keys.for_each(|at| read.keys.add(args.at(at)));
                    }
                    keys if keys.len() > KEYS_MAX => node.pubsub.broker.invalidate_all_for(id),
                    keys => keys.for_each(|at| node.pubsub.broker.track(id, args.at(at))),
                }
            }
        };
        match (queue, spec.run) {
            (None, _) => visit(spec, args),
            (Some(queue), Run::Transaction(Transaction::Exec)) => queue.for_each_command(visit),
            (Some(_), _) => {}
        }
        if reports_reads {
            if !connection.shared.is_idle() {
                return BatchFlow::Hold;
            }
            node.pubsub.broker.expect_reads(id, is_report_tracked);
        }
        BatchFlow::Continue
    }

    /// Does the CLIENT TRACKING work after a request has started: keeps the keys in `deferred` until the request's reply has been
    /// sent, and sends the invalidations that have arrived meanwhile.
    pub(crate) fn after_request(
        &mut self,
        connection: &mut Connection,
        deferred: Option<DeferredRead>,
    ) {
        // A read without keys has nothing to track, and would not count towards the limit.
        if let Some(read) = deferred.filter(|it| it.keys.bytes() > 0) {
            let last_missing = connection.shared.replies.borrow().last_missing();
            let all = self.deferred.get_or_insert_default();
            all.bytes += read.keys.bytes();
            all.reads.push_back(DeferredRead { last_missing, ..read });
        }
        // Under CLIENT REPLY OFF or SKIP the caller discards all that was written for the request, which would lose the invalidations.
        if connection.session.wants_every_reply() && has_invalidations(connection) {
            take_invalidations(connection);
        }
    }

    /// Begins to track the keys of those reads whose replies have now been sent. Only CLIENT TRACKING REDIRECT postpones tracking like
    /// this.
    #[inline]
    pub(crate) fn after_write(&mut self, connection: &Connection) {
        if self.deferred.is_some() {
            self.track_deferred(connection);
        }
    }

    #[cold]
    fn track_deferred(&mut self, connection: &Connection) {
        let Some(all) = &mut self.deferred else { return };
        let first_missing = Some(connection.shared.replies.borrow().first_missing());
        while let Some(read) = all.reads.pop_front_if(|it| it.last_missing < first_missing) {
            all.bytes -= read.keys.bytes();
            connection.shared.node.pubsub.broker.track_since(
                connection.session.id,
                read.position,
                read.keys.get().as_deref(),
            );
        }
        self.deferred.take_if(|all| all.reads.is_empty());
    }

    /// Returns the memory of the keys that were read but are not tracked yet because their replies are unsent, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.deferred.as_ref().map_or(0, |it| it.bytes)
    }
}

/// Ends the effect of CLIENT CACHING after a request. As in Redis, the effect outlasts CLIENT commands and covers a whole transaction.
pub(crate) fn reset_caching_flag(
    session: &mut Session,
    is_in_transaction: bool,
    spec: Option<&Spec>,
) {
    session.has_caching_flag = session.has_caching_flag
        && (is_in_transaction || spec.is_some_and(|it| it.flags.contains(Flags::KEEPS_CACHING)));
}

/// Applies the connection's CLIENT TRACKING options: passes them to this node's pub/sub broker, which delivers the invalidations, and
/// to the registry of clients.
pub(crate) fn apply_options(connection: &Connection) {
    let node = &connection.shared.node;
    let id = connection.session.id;
    let options = &connection.session.tracking;
    node.pubsub.broker.add_recipient(id, &connection.record);
    if let Some(target) = options.as_ref().and_then(|it| it.redirect)
        && let Some(client) = node.clients.get(target)
    {
        node.pubsub.broker.add_recipient(target, &client);
        // The target may be closing on another thread. It leaves the registry before it removes itself as a recipient. So either
        // this check finds it gone, or its own removal comes after the line above.
        if node.clients.get(target).is_none() {
            node.pubsub.broker.remove_client(target);
        }
    }
    node.pubsub.broker.set_tracking(id, options.clone());
    connection.record.session().tracking.clone_from(options);
    connection.shared.tracker_id.set(if options.is_some() { id } else { 0 });
}

/// Returns whether CLIENT TRACKING invalidations are waiting for this client, and can be sent now.
#[inline]
pub(crate) fn has_invalidations(connection: &Connection) -> bool {
    // Replies that pile up behind a missing one must not hold them back.
    connection.record.has_invalidations()
        && (connection.has_room_for_replies() || connection.socket.unsent_bytes() == 0)
}

/// Moves the CLIENT TRACKING invalidations that are waiting for this client to the connection's output.
#[cold]
pub(crate) fn take_invalidations(connection: &mut Connection) {
    let inbox = connection.shared.node.pubsub.broker.take_invalidations(connection.session.id);
    let version = connection.session.version;
    // Dropped, as in Redis: RESP2 has pushes only for subscribers.
    if version == Version::Resp2 && !connection.session.is_subscribed() {
        return;
    }
    let pushes = encode::reply(version, |reply| inbox.write(reply));
    if connection.shared.blocking.is_blocked.get() {
        return connection
            .shared
            .replies
            .borrow_mut()
            .pass_with(|out| out.extend_from_slice(&pushes));
    }
    let last_missing = connection.shared.replies.borrow().last_missing();
    connection.reply(|reply| reply.raw(&pushes));
    // A reply may wait for a failover. Meanwhile a multiplexing client goes on reading other keys from its cache.
    if let Some(last_missing) = last_missing.filter(|_| version == Version::Resp3) {
        let shared = Rc::downgrade(&connection.shared);
        tokio::task::spawn_local(async move {
            tokio::time::sleep(DELAY_MAX).await;
            let Some(shared) = shared.upgrade() else { return };
            let mut replies = shared.replies.borrow_mut();
            if replies.first_missing() <= last_missing && !replies.has_partial_reply() {
                replies.pass_with(|out| out.extend_from_slice(&pushes));
                shared.wake.raise();
            }
        });
    }
}
