//! Decides how a request runs: at once, in the queues of its slots, or as a barrier.

use annulet_commands::{
    DenialContext, Flags, Group, Mode, NodeCommand, Run, Spec, Transaction, with_permissions,
};
use annulet_resp::Error;
use annulet_ring::Slot;

use super::commands::monitor::MonitorFeed;
use super::commands::subscriptions::Subscriber;
use super::commands::tracking::ReadTracker;
use super::commands::transaction::TransactionState;
use super::commands::{
    acl, blocking, client_pause, keyless, local, mode_switch, monitor, node_lease, scripts,
    subscriptions, tracking, transaction,
};
use super::connection::Connection;
use super::connection::request::{BatchFlow, Request};
use super::routing::{chunked, scan, scatter_gather, start};
use crate::exec::call::slots_of;
use crate::exec::run;
use crate::node::Node;

/// Decides how each request of one connection runs, and starts it. It owns the connection's state for MULTI, pub/sub, CLIENT TRACKING
/// and MONITOR, because these features change how a request runs.
#[derive(Default)]
pub(super) struct RequestDispatcher {
    pub(super) transaction: TransactionState,
    pub(super) subscriber: Subscriber,
    pub(super) tracker: ReadTracker,
    monitor_feed: MonitorFeed,
    /// Whether the rest of the current batch [may skip](Self::allows_fast_path) the checks that most requests do not need.
    pub(super) is_fast_path: bool,
}

impl RequestDispatcher {
    /// Returns whether the connection's next requests may skip [`Self::dispatch_slow_path`]. They may if the client is authenticated,
    /// has no ACL restrictions and no subscription, the node serves and has its lease, and CLIENT PAUSE, MONITOR and CLIENT TRACKING are all off.
    #[inline]
    pub(super) fn allows_fast_path(
        &self,
        connection: &Connection,
        node: &Node,
        now_micros: u64,
    ) -> bool {
        let session = &connection.session;
        session.authenticated
            && !session.user.is_restricted()
            && session.tracking.is_none()
            && !self.subscriber.is_active()
            && !node.lifecycle.is_loading()
            && !node.lifecycle.suspension.is_active()
            && !self.monitor_feed.has_seen_request
            && !node.pubsub.broker.has_monitors()
            && !node.clients.pause.is_on(now_micros / 1000)
            && !node_lease::is_awaited(node, now_micros)
    }

    /// Runs the steps that most requests do not need, and then dispatches the request. The steps are the permission check,
    /// the node's lease, the pause for a switch of a database, CLIENT PAUSE, MONITOR, CLIENT TRACKING, and
    /// [whether the command is allowed now](Self::is_allowed_now), in this order.
    #[inline(never)]
    pub(super) fn dispatch_slow_path(
        &mut self,
        connection: &mut Connection,
        node: &Node,
        request: &Request<'_>,
        first_slot: Option<Slot>,
    ) -> BatchFlow {
        let Request { spec, args, .. } = *request;
        let queue = self.transaction.queue();
        let context =
            if queue.is_some() { DenialContext::Transaction } else { DenialContext::TopLevel };
        if let Err(error) = acl::authorize(connection, context, spec, args) {
            self.monitor_feed.has_seen_request = false;
            self.reject(connection, Some(spec), &error);
            return BatchFlow::Continue;
        }
        if node_lease::is_awaited(node, request.now_micros) && !runs_while_cut_off(node, spec) {
            node_lease::hold(connection, spec);
            return BatchFlow::Hold;
        }
        let is_shown_later = self.transaction.includes(spec);
        if mode_switch::holds(connection, queue, node, request)
            || client_pause::holds(connection, queue, node, request)
            || self.monitor_feed.show(connection, node, request, is_shown_later) == BatchFlow::Hold
        {
            return BatchFlow::Hold;
        }
        // A script carries the user's permissions to the node that runs it. A queued script gets them at EXEC.
        let user = &connection.session.user;
        let script = (spec.is_script() && queue.is_none() && user.is_restricted())
            .then(|| with_permissions(args, user));
        let request = &match &script {
            Some(script) => Request { args: script.as_args(), encoded: None, ..*request },
            None => *request,
        };
        let mut deferred = None;
        if self.tracker.before_request(connection, queue, node, request, &mut deferred)
            == BatchFlow::Hold
            || self.is_allowed_now(connection, node, spec)
                && self.dispatch(connection, node, request, first_slot) == BatchFlow::Hold
        {
            return BatchFlow::Hold;
        }
        tracking::reset_caching_flag(
            &mut connection.session,
            self.transaction.is_open(),
            Some(spec),
        );
        self.tracker.after_request(connection, deferred);
        self.monitor_feed.has_seen_request = false;
        BatchFlow::Continue
    }

    /// Returns whether the node and the connection's subscriptions allow a command now. Otherwise rejects the request.
    fn is_allowed_now(
        &mut self,
        connection: &mut Connection,
        node: &Node,
        spec: &'static Spec,
    ) -> bool {
        let session = &mut connection.session;
        session.command = spec.name;
        let checked = not_serving_error(node, spec).map_or(Ok(()), Err).and_then(|()| {
            monitor::check(session, spec).and_then(|()| subscriptions::check(session, spec))
        });
        checked.inspect_err(|error| self.reject(connection, Some(spec), error)).is_ok()
    }

    /// Runs or queues a request that has passed all checks. Returns `BatchFlow::Hold` if the request cannot start yet and must be
    /// dispatched again later. `first_slot` is the slot of the request's first key.
    #[inline(always)]
    pub(super) fn dispatch(
        &mut self,
        connection: &mut Connection,
        node: &Node,
        request: &Request<'_>,
        first_slot: Option<Slot>,
    ) -> BatchFlow {
        let spec = request.spec;
        connection.session.command = spec.name;
        if spec.is_write() {
            connection.shared.has_written.set(true);
            if node.durability.replication.is_enabled() || node.durability.log().is_some() {
                connection.shared.writes.note(node, request, first_slot);
            }
        }
        if let (Some(slot), Run::Keys(_), None) = (first_slot, spec.run, self.transaction.queue())
            && spec.keys.is_single()
        {
            start::run_or_queue(connection, node, request, &[slot]);
            return BatchFlow::Continue;
        }
        let flow = self.dispatch_other(connection, node, *request);
        self.is_fast_path &= !self.subscriber.is_active();
        flow
    }

    /// Dispatches every request that is not a plain command on a single key.
    #[inline(never)]
    fn dispatch_other(
        &mut self,
        connection: &mut Connection,
        node: &Node,
        request: Request<'_>,
    ) -> BatchFlow {
        let Request { spec, args, db, .. } = request;
        let is_idle = connection.shared.is_idle();
        if connection.shared.published.get() > 0
            && subscriptions::waits_for_messages(connection, request)
        {
            return BatchFlow::Hold;
        }
        let timeout = blocking::timeout(spec, args);
        match spec.run {
            Run::Transaction(step) => {
                let is_monitored = self.monitor_feed.has_seen_request;
                return self.transaction.run(connection, node, step, request, is_monitored);
            }
            _ if self.transaction.is_open() && !transaction::runs_at_once(spec) => {
                return self.transaction.admit(connection, request);
            }
            Run::Node(NodeCommand::Monitor, _) if is_idle => {
                monitor::start(connection, &mut self.subscriber, node, request)
            }
            Run::Session(_) | Run::Node(..) => {
                if transaction::runs_at_once(spec) {
                    self.reset(connection);
                }
                return keyless::start(connection, request);
            }
            _ if let Err(error) = &timeout => {
                connection.respond(request, |_, _| Err(error.clone()))
            }
            _ if spec.runs_on_locked_slots(db)
                && (timeout == Ok(None) || spec.keys.first(args).is_none())
                // A cluster client sends DBSIZE and the like to every node, so they must not be forwarded.
                && !(connection.shared.mode == Mode::Cluster && matches!(spec.run, Run::Slots { .. }))
                && !chunked::is_needed(request) =>
            {
                let slots = slots_of(spec, db, args);
                // No slot keeps a script without keys, and so its messages, behind earlier commands.
                if slots.is_empty() && !is_idle {
                    return BatchFlow::Hold;
                }
                // Only the interactive path locks the keys that these do not name, and keeps the messages of a script in order.
                let is_spread = slots.len() > 1
                    && (spec.runs_other_commands() || spec.may_name_other_keys(args));
                let is_remote =
                    is_spread || slots.iter().any(|slot| node.topology.is_remote(*slot));
                if is_remote {
                    let routes = connection.shared.routing.worker.routes.borrow();
                    slots.iter().for_each(|slot| routes.prefetch(*slot));
                } else if matches!(spec.run, Run::Split { .. }) && args.len() > 2 {
                    run::prefetch_keys(node, spec, db, args);
                }
                start::run_or_queue(connection, node, &Request { is_remote, ..request }, &slots);
                // A script that has run on this node is in its cache already.
                if spec.group == Group::Scripting && connection.shared.has_any_queued() {
                    scripts::cache(node, request);
                }
            }
            // All others begin when the earlier requests have ended.
            _ if !is_idle => return BatchFlow::Hold,
            Run::PubSub(command) => return self.subscriber.run(connection, node, command, request),
            Run::Blocking(_)
                if args.len() <= blocking::KEYS_MAX
                    && start::pop_at_once(connection, node, &request) => {}
            Run::Blocking(_) => blocking::spawn(&connection.shared, request),
            Run::Keys(_) | Run::Split { .. } => chunked::spawn(&connection.shared, request),
            Run::Slots { .. } => scatter_gather::spawn(&connection.shared, request),
            Run::Scan => scan::spawn(&connection.shared, request),
        }
        BatchFlow::Continue
    }

    /// Replies with an error instead of running a request. An open transaction then fails.
    #[cold]
    pub(super) fn reject(
        &mut self,
        connection: &mut Connection,
        spec: Option<&Spec>,
        error: &Error,
    ) {
        self.transaction.reject(connection, spec, error);
        tracking::reset_caching_flag(&mut connection.session, self.transaction.is_open(), spec);
    }

    /// Discards the transaction and ends all subscriptions. This happens at RESET, at QUIT, and at the end of the connection.
    pub(super) fn reset(&mut self, connection: &mut Connection) {
        self.transaction.discard(connection);
        self.subscriber.end(connection);
    }

    /// Returns the memory that the connection's state for MULTI, WATCH, pub/sub and CLIENT TRACKING takes, in bytes.
    pub(super) fn memory_bytes(&self, connection: &Connection) -> usize {
        self.subscriber.memory_bytes()
            + self.tracker.memory_bytes()
            + self.transaction.memory_bytes(connection)
    }
}

/// Returns the error for a command that arrives while this node is loading its data (`-LOADING`) or has suspended its service
/// (`-CLUSTERDOWN`). Returns `None` if the command may run anyway.
fn not_serving_error(node: &Node, spec: &Spec) -> Option<Error> {
    if !node.lifecycle.is_loading() && !node.lifecycle.suspension.is_active() {
        return None;
    }
    match node.lifecycle.suspension.reason() {
        Some(reason) if !runs_while_cut_off(node, spec) => Some(Error::ClusterDown { reason }),
        Some(_) | None => (!runs_while_loading(node, spec) && node.lifecycle.is_loading())
            .then(local::loading_error),
    }
}

/// Returns whether a command may run while this node has no lease, or has suspended its service.
#[cold]
fn runs_while_cut_off(node: &Node, spec: &Spec) -> bool {
    // The commands of a transaction may have been queued earlier.
    runs_while_loading(node, spec) && !matches!(spec.run, Run::Transaction(Transaction::Exec))
}

/// Returns whether a command may run while this node is loading its data. Such a command needs neither keys nor the rest of the
/// cluster.
#[cold]
fn runs_while_loading(node: &Node, spec: &Spec) -> bool {
    let needs_cluster = matches!(spec.run, Run::PubSub(_))
        || spec.group == Group::Cluster
        || spec.flags.contains(Flags::NEEDS_CLUSTER);
    // Only the cluster knows whether the client is an administrator.
    let needs_users = spec.flags.contains(Flags::ADMIN) && node.acl.is_provisional();
    spec.flags.contains(Flags::LOADING) && !needs_cluster && !needs_users
}
