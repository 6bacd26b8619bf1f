//! Client-side caching: tracks what a connection reads, and sends it its invalidations.
//!
//! A key is tracked before it is read, so no later change is missed. An earlier change may then end the tracking, but its invalidation
//! follows the reply, and so removes that from the cache.

use std::rc::Rc;
use std::time::Duration;

use annulet_commands::{Flags, Run, Spec, Transaction};
use annulet_resp::{Args, Reply, Version};
use annulet_ring::Slot;
use bytes::BytesMut;

use super::batch::BatchFlow;
use super::connection_state::Request;
use super::{Connection, blocking};
use crate::state::node::Node;

/// Most keys of a command that are tracked. A flush follows the reply to a larger read.
const KEYS_MAX: usize = 65_536;
/// Invalidations that wait this long behind a missing reply are also sent ahead of it.
const DELAY_MAX: Duration = Duration::from_millis(100);

impl Connection {
    /// Applies the session's tracking options to the node.
    pub(super) fn apply_tracking(&self) {
        let (node, id, options) = (&self.shared.node, self.session.id, &self.session.tracking);
        node.channels.add_recipient(id, &self.record);
        if let Some(target) = options.as_ref().and_then(|it| it.redirect)
            && let Some(client) = node.clients.get(target)
        {
            node.channels.add_recipient(target, &client);
            // A connection that ends leaves the registry first. So either that shows here, or it removes the recipient itself.
            if node.clients.get(target).is_none() {
                node.channels.remove_client(target);
            }
        }
        node.channels.set_tracking(id, self.session.db.kind(), options.clone());
        self.record.session().tracking.clone_from(options);
        self.shared.tracker.set(if options.is_some() { id } else { 0 });
    }

    /// Dispatches a request, and tracks its reads if the client has asked for that.
    pub(super) fn dispatch_tracked(
        &mut self,
        node: &Node,
        request: &Request<'_>,
        first_slot: Option<Slot>,
    ) -> BatchFlow {
        if self.track_reads(node, request) == BatchFlow::Hold
            || self.dispatch(node, request, first_slot) == BatchFlow::Hold
        {
            return BatchFlow::Hold;
        }
        self.end_caching(Some(request.spec));
        // What is written for a request whose reply is not wanted is discarded.
        if self.session.wants_every_reply() && self.has_invalidations() {
            self.take_invalidations();
        }
        BatchFlow::Continue
    }

    /// Ends the effect of CLIENT CACHING after a request. As in Redis, it outlasts CLIENT commands and covers a whole transaction.
    pub(super) fn end_caching(&mut self, spec: Option<&Spec>) {
        self.session.follows_caching = self.session.follows_caching
            && (self.queue.is_some() || spec.is_some_and(|it| it.name.starts_with("client|")));
    }

    /// Tracks the keys of a request that is about to run. One that is held passes here again.
    fn track_reads(&self, node: &Node, &Request { spec, args, db, .. }: &Request<'_>) -> BatchFlow {
        let Some(mode) = self.session.tracking.as_ref().map(|it| it.mode) else {
            return BatchFlow::Continue;
        };
        let (id, mut follows_caching) = (self.session.id, self.session.follows_caching);
        let (mut reports_reads, mut is_report_tracked) = (false, false);
        let mut visit = |spec: &Spec, args: Args<'_>| {
            follows_caching |= spec.name == "client|caching" && mode.accepts_caching(args.at(2));
            let (is_tracked, is_read) =
                (mode.tracks_read(follows_caching), spec.flags.contains(Flags::READ));
            let may_block =
                self.queue.is_none() && matches!(blocking::timeout(spec, args), Ok(Some(_)));
            // The keys of a script are not known yet, and invalidations overtake the reply to a blocking command.
            if spec.is_script() || is_read && may_block {
                reports_reads = true;
                is_report_tracked |= is_tracked;
            } else if is_read && is_tracked {
                match spec.keys.positions(args) {
                    keys if keys.len() > KEYS_MAX => node.channels.flush_tracker(id),
                    keys => keys.for_each(|at| node.channels.track(id, db.kind(), args.at(at))),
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
            node.channels.expect_reads(id, is_report_tracked);
        }
        BatchFlow::Continue
    }

    /// Returns whether [`take_invalidations`](Self::take_invalidations) has work.
    #[inline]
    pub(super) fn has_invalidations(&self) -> bool {
        self.record.has_invalidations() && self.has_room_for_replies()
    }

    /// Appends the pending invalidations to the replies.
    #[cold]
    pub(super) fn take_invalidations(&mut self) {
        let inbox = self.shared.node.channels.take_invalidations(self.session.id);
        let version = self.session.version;
        // As in Redis: this client would take them for replies.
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
