//! Client-side caching: tracks what a connection reads, and sends it its invalidations.
//!
//! A key is tracked before it is read, so no later change is missed. An earlier change may then end the tracking, but its invalidation
//! follows the reply, and so removes that from the cache. With REDIRECT the two are on different connections, so there a key is
//! tracked after its reply, and checked against the changes in between.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use annulet_commands::{Flags, Run, Spec, TrackingOptions, Transaction};
use annulet_resp::{Args, Reply, Version};
use annulet_ring::Slot;
use bytes::BytesMut;

use super::blocking;
use crate::node::Node;
use crate::session::Connection;
use crate::session::batch::BatchFlow;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::state::Request;
use crate::state::stats::ReadKeys;

/// Most keys of a command that are tracked. After a larger read all keys are invalidated.
const KEYS_MAX: usize = 65_536;
/// Invalidations that wait this long behind a missing reply are also sent ahead of it.
const DELAY_MAX: Duration = Duration::from_millis(100);
/// Memory of [`DeferredReads`] above which the next request waits, in bytes.
const DEFERRED_BYTES_MAX: usize = 256 * 1024;

/// The reads of a tracker with REDIRECT whose replies are not sent yet, oldest first.
#[derive(Default)]
pub(crate) struct DeferredReads {
    reads: VecDeque<DeferredRead>,
    pub(crate) bytes: usize,
}

struct DeferredRead {
    keys: ReadKeys,
    /// The position of the history of changes before the read.
    position: u64,
    /// The last reply up to its own that was not ready.
    last_missing: Option<ReplyIndex>,
}

impl Connection {
    /// Applies the session's tracking options to the node.
    pub(crate) fn apply_tracking(&self) {
        let node = &self.shared.node;
        let id = self.session.id;
        let options = &self.session.tracking;
        node.pubsub.broker.add_recipient(id, &self.record);
        if let Some(target) = options.as_ref().and_then(|it| it.redirect)
            && let Some(client) = node.clients.get(target)
        {
            node.pubsub.broker.add_recipient(target, &client);
            // A connection that ends leaves the registry first. So either that shows here, or it removes the recipient itself.
            if node.clients.get(target).is_none() {
                node.pubsub.broker.remove_client(target);
            }
        }
        node.pubsub.broker.set_tracking(id, self.session.db.kind(), options.clone());
        self.record.session().tracking.clone_from(options);
        self.shared.tracker_id.set(if options.is_some() { id } else { 0 });
    }

    /// Dispatches a request, and tracks its reads if the client has asked for that.
    pub(crate) fn dispatch_tracked(
        &mut self,
        node: &Node,
        request: &Request<'_>,
        first_slot: Option<Slot>,
    ) -> BatchFlow {
        let mut deferred = None;
        if self.deferred_reads.as_ref().is_some_and(|it| it.bytes > DEFERRED_BYTES_MAX)
            || self.track_reads(node, request, &mut deferred) == BatchFlow::Hold
            || self.dispatch(node, request, first_slot) == BatchFlow::Hold
        {
            return BatchFlow::Hold;
        }
        // A read without keys has nothing to track, and would not count towards the limit.
        if let Some(read) = deferred.filter(|it| it.keys.bytes() > 0) {
            let last_missing = self.shared.replies.borrow().last_missing();
            let all = self.deferred_reads.get_or_insert_default();
            all.bytes += read.keys.bytes();
            all.reads.push_back(DeferredRead { last_missing, ..read });
        }
        self.reset_caching_flag(Some(request.spec));
        // What is written for a request whose reply is not wanted is discarded.
        if self.session.wants_every_reply() && self.has_invalidations() {
            self.take_invalidations();
        }
        BatchFlow::Continue
    }

    /// Ends the effect of CLIENT CACHING after a request. As in Redis, it outlasts CLIENT commands and covers a whole transaction.
    pub(crate) fn reset_caching_flag(&mut self, spec: Option<&Spec>) {
        self.session.has_caching_flag = self.session.has_caching_flag
            && (self.queue.is_some() || spec.is_some_and(|it| it.name.starts_with("client|")));
    }

    /// Tracks the keys of a request that is about to run, or adds them to `deferred`. One that is held passes here again.
    fn track_reads(
        &self,
        node: &Node,
        &Request { spec, args, db, .. }: &Request<'_>,
        deferred: &mut Option<DeferredRead>,
    ) -> BatchFlow {
        let Some(&TrackingOptions { mode, redirect, .. }) = self.session.tracking.as_deref() else {
            return BatchFlow::Continue;
        };
        let id = self.session.id;
        let mut has_caching_flag = self.session.has_caching_flag;
        let mut reports_reads = false;
        let mut is_report_tracked = false;
        let mut visit = |spec: &Spec, args: Args<'_>| {
            has_caching_flag |= spec.name == "client|caching" && mode.accepts_caching(args.at(2));
            let is_tracked = mode.tracks_read(has_caching_flag);
            let is_read = spec.flags.contains(Flags::READ);
            let may_block =
                self.queue.is_none() && matches!(blocking::timeout(spec, args), Ok(Some(_)));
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
                    keys => {
                        keys.for_each(|at| node.pubsub.broker.track(id, db.kind(), args.at(at)))
                    }
                }
            }
        };
        match (&self.queue, spec.run) {
            (None, _) => visit(spec, args),
            (Some(queue), Run::Transaction(Transaction::Exec)) => queue.for_each_command(visit),
            (Some(_), _) => {}
        }
        if reports_reads {
            if !self.shared.is_idle() {
                return BatchFlow::Hold;
            }
            node.pubsub.broker.expect_reads(id, is_report_tracked);
        }
        BatchFlow::Continue
    }

    /// Tracks the deferred reads whose replies have left the reply queue.
    #[cold]
    pub(crate) fn track_deferred_reads(&mut self) {
        let Some(all) = &mut self.deferred_reads else { return };
        let first_missing = Some(self.shared.replies.borrow().first_missing());
        while let Some(read) = all.reads.pop_front_if(|it| it.last_missing < first_missing) {
            all.bytes -= read.keys.bytes();
            self.shared.node.pubsub.broker.track_since(
                self.session.id,
                read.position,
                read.keys.get().as_deref(),
            );
        }
        self.deferred_reads.take_if(|all| all.reads.is_empty());
    }

    /// Returns whether [`take_invalidations`](Self::take_invalidations) has work.
    #[inline]
    pub(crate) fn has_invalidations(&self) -> bool {
        // Replies that pile up behind a missing one must not hold them back.
        self.record.has_invalidations()
            && (self.has_room_for_replies() || self.socket.unsent_bytes() == 0)
    }

    /// Appends the pending invalidations to the replies.
    #[cold]
    pub(crate) fn take_invalidations(&mut self) {
        let inbox = self.shared.node.pubsub.broker.take_invalidations(self.session.id);
        let version = self.session.version;
        // Dropped, as in Redis: RESP2 has pushes only for subscribers.
        if version == Version::Resp2 && !self.session.is_subscribed() {
            return;
        }
        let mut pushes = BytesMut::new();
        inbox.write(&mut Reply::new(&mut pushes, version));
        if self.shared.is_blocked.get() {
            return self
                .shared
                .replies
                .borrow_mut()
                .pass_with(|out| out.extend_from_slice(&pushes));
        }
        let last_missing = self.shared.replies.borrow().last_missing();
        self.reply(|reply| reply.raw(&pushes));
        // A reply may wait for a failover. Meanwhile a multiplexing client goes on reading other keys from its cache.
        if let Some(last_missing) = last_missing.filter(|_| version == Version::Resp3) {
            let shared = Rc::downgrade(&self.shared);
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
}
