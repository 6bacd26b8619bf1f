//! Decides how one request runs: at once, in the queue of its slots, or as a barrier.

use annulet_commands::{CrossDbTransfer, Flags, Group, Mode, Run, Spec, Transaction, exec_abort};
use annulet_resp::{Error, Reply, reply_too_large};
use annulet_ring::Slot;
use annulet_store::UnixMillis;
use smallvec::SmallVec;

use super::Connection;
use super::batch::BatchFlow;
use super::commands::{
    blocking, cross_db_move, info, persistence, scan, scatter_gather, scripts, transaction, wait,
};
use super::connection::state::Request;
use super::routing::chunked;
use crate::exec::accounting::{RequestArgs, record};
use crate::exec::call::{Call, slots_of};
use crate::exec::run;
use crate::gated::Hold;
use crate::node::Node;
use crate::state::slots::fence::NOT_FORWARDED;
use crate::state::stats::CallReport;

impl Connection {
    /// Runs or queues a request that the client may send. `first_slot` is the slot of its first key.
    #[inline(always)]
    pub(super) fn dispatch(
        &mut self,
        node: &Node,
        request: &Request<'_>,
        first_slot: Option<Slot>,
    ) -> BatchFlow {
        let spec = request.spec;
        self.session.command = spec.name;
        if (node.lifecycle.is_loading() || node.lifecycle.suspension.is_active())
            && let Some(error) = not_serving_error(node, spec)
        {
            self.reject(Some(spec), &error);
            return BatchFlow::Continue;
        }
        if spec.is_write() {
            self.has_written = true;
            if node.durability.replication.is_enabled() || node.durability.log().is_some() {
                self.shared.note_write(request, first_slot);
            }
        }
        if self.subscriptions.is_some()
            && let Err(error) = self.check_subscribed(spec)
        {
            self.reject(Some(spec), &error);
            return BatchFlow::Continue;
        }
        if let (Some(slot), Run::Keys(_), None) = (first_slot, spec.run, &self.queue)
            && spec.keys.is_single()
            && !is_transfer(request)
        {
            self.keys_command(node, request, &[slot]);
            return BatchFlow::Continue;
        }
        self.dispatch_other(node, *request)
    }

    /// Runs or queues a request that is not a plain command on one key.
    #[inline(never)]
    fn dispatch_other(&mut self, node: &Node, request: Request<'_>) -> BatchFlow {
        let Request { spec, args, db, .. } = request;
        let is_idle = self.shared.is_idle();
        if self.shared.published.get() > 0 && self.waits_for_messages(request) {
            return BatchFlow::Hold;
        }
        let timeout = blocking::timeout(spec, args);
        match spec.run {
            Run::Transaction(step) => return self.transaction(node, step, request),
            _ if self.queue.is_some() && !transaction::runs_at_once(spec) => self.enqueue(request),
            Run::Session(_) if spec.name == "wait" && node.durability.replication.is_enabled() => {
                match is_idle {
                    true => wait::spawn(&self.shared, request),
                    false => return BatchFlow::Hold,
                }
            }
            Run::Session(_) if spec.name == "waitaof" && node.durability.log().is_some() => {
                match is_idle {
                    true => wait::spawn_waitaof(&self.shared, request),
                    false => return BatchFlow::Hold,
                }
            }
            Run::Session(_) if spec.name == "monitor" => match is_idle {
                true => self.start_monitor(node, request),
                false => return BatchFlow::Hold,
            },
            // The requests before it are not paused, and are tracked as before.
            Run::Session(_)
                if !is_idle && matches!(spec.name, "client|pause" | "client|tracking") =>
            {
                return BatchFlow::Hold;
            }
            // The writes before it are answered, and are part of the snapshot.
            Run::Session(_)
                if !is_idle && (persistence::is_save_command(spec) || spec.name == "shutdown") =>
            {
                return BatchFlow::Hold;
            }
            // SCRIPT FLUSH must not overtake the requests before it, which may need the scripts.
            Run::Session(_)
                if !info::needs_other_nodes(self.shared.mode, spec, args)
                    && (is_idle || spec.group != Group::Scripting) =>
            {
                self.session_command(request);
            }
            _ if let Err(error) = &timeout => self.respond(request, |_, _| Err(error.clone())),
            _ if spec.runs_on_locked_slots(db)
                && (timeout == Ok(None) || spec.keys.first(args).is_none())
                && !is_transfer(&request)
                && !chunked::is_needed(request) =>
            {
                let slots = slots_of(spec, db, args);
                // No slot keeps a script without keys, and so its messages, behind earlier commands.
                if slots.is_empty() && !is_idle {
                    return BatchFlow::Hold;
                }
                if spec.group == Group::Scripting {
                    scripts::cache(node, request);
                }
                self.keys_command(node, &request, &slots);
            }
            // All others begin when the earlier requests have ended.
            _ if !is_idle => return BatchFlow::Hold,
            Run::PubSub(command) => return self.pub_sub(node, command, request),
            Run::Blocking(_) => blocking::spawn(&self.shared, request),
            Run::Split { .. } => chunked::spawn(&self.shared, request),
            Run::Keys(_) => cross_db_move::spawn(&self.shared, request),
            Run::Slots { .. } => scatter_gather::spawn(&self.shared, request),
            Run::Scan => scan::spawn(&self.shared, request),
            Run::Session(_) => info::spawn(&self.shared, request),
        }
        BatchFlow::Continue
    }

    /// Runs a command on keys at once if possible, else queues it for its slots.
    #[inline(always)]
    pub(super) fn keys_command(&mut self, node: &Node, request: &Request<'_>, slots: &[Slot]) {
        let Request { spec, args, db, version, .. } = *request;
        if slots.len() > 1
            && (!matches!(spec.run, Run::Split { .. }) || self.shared.mode == Mode::Cluster)
        {
            return self.reject(Some(spec), &Error::CrossSlot);
        }
        if !request.is_remote && !self.shared.has_queued(slots) {
            let call = Call {
                spec,
                args,
                db,
                now: UnixMillis(request.now_micros / 1000),
                is_blocked: false,
                dedup: None,
                tracker_id: self.shared.tracker_id.get(),
                routed_by: NOT_FORWARDED,
            };
            if !self.shared.replies.borrow().is_empty() {
                if self.run_behind_replies(node, &call, slots) {
                    return;
                }
            } else {
                let mut reply = self.socket.reply(version);
                let start = reply.position();
                if let Ok(executed) = &run::execute(node, &call, slots, &mut reply) {
                    let (report, hold) = self.shared.report_and_hold(executed);
                    record(
                        node,
                        self.session.id,
                        spec,
                        RequestArgs::Parsed(args),
                        report,
                        reply.since(start),
                    );
                    if let Some(hold) = hold {
                        self.hold_output(spec, hold, start);
                    }
                    return;
                }
            }
        }
        self.shared.queue(slots, request);
    }

    /// Runs a command whose reply has to wait for earlier ones. Returns false if it has not run.
    #[inline(never)]
    fn run_behind_replies(&self, node: &Node, call: &Call<'_>, slots: &[Slot]) -> bool {
        let mut held: Option<(Hold, SmallVec<[u8; 64]>)> = None;
        let has_run = self.shared.replies.borrow_mut().push_with(|out| {
            let start = out.len();
            let Ok(executed) = run::execute_buffered(node, call, slots, out, self.session.version)
            else {
                return false;
            };
            let (report, hold) = self.shared.report_and_hold(&executed);
            self.shared.record(call.spec, RequestArgs::Parsed(call.args), report, &out[start..]);
            if let Some(hold) = hold {
                held = Some((hold.clone(), SmallVec::from_slice(&out[start..])));
                out.truncate(start);
            }
            true
        });
        if let Some((hold, reply)) = &held {
            let reply_index = self.shared.replies.borrow_mut().reserve();
            self.shared.hold(reply_index, call.spec, hold, reply);
        }
        has_run
    }

    /// Takes the reply that begins at `start` out of the output, and holds it until replicas have acknowledged its command.
    #[inline(never)]
    fn hold_output(&mut self, spec: &Spec, hold: &Hold, start: usize) {
        // A write has checked the size of its reply before it changed anything.
        let bytes_max = if spec.is_write() {
            usize::MAX
        } else {
            self.shared.node.memory.read_reply_bytes_max()
        };
        if !self.socket.copy_attachments(start, bytes_max) {
            self.socket.truncate_output(start);
            self.socket.reply(self.session.version).error(&reply_too_large());
        }
        let reply_index = self.shared.replies.borrow_mut().reserve();
        self.shared.hold(reply_index, spec, hold, &self.socket.output[start..]);
        self.socket.truncate_output(start);
    }

    /// Runs a command that needs no slot and does not wait, and records it.
    pub(super) fn respond(
        &mut self,
        request: Request<'_>,
        run: impl FnOnce(&mut Self, &mut Reply<'_>) -> Result<(), Error>,
    ) {
        let Request { spec, args, version, .. } = request;
        let began = self.shared.node.stats.calls.start_timer(spec, args);
        let mut out = bytes::BytesMut::new();
        if let Err(error) = run(self, &mut Reply::new(&mut out, version)) {
            out.clear();
            Reply::new(&mut out, version).error(&error);
        }
        let timing = self.shared.node.stats.calls.stop_timer(spec, args, began);
        self.shared.record(
            spec,
            RequestArgs::Parsed(args),
            &CallReport { timing, ..CallReport::default() },
            &out,
        );
        self.reply(|reply| reply.raw(&out));
    }

    /// Replies with an error instead of running a request. A transaction that it would join or run is discarded.
    #[cold]
    pub(super) fn reject(&mut self, spec: Option<&Spec>, error: &Error) {
        self.abort_queue();
        let mut error = error.clone();
        if spec.is_some_and(|spec| matches!(spec.run, Run::Transaction(Transaction::Exec))) {
            self.discard_transaction();
            error = exec_abort(&error);
        }
        self.reset_caching_flag(spec);
        let out = super::connection::state::encode(&error);
        match spec {
            Some(spec) => {
                self.shared.record(spec, RequestArgs::Encoded(&[]), &CallReport::rejected(), &out)
            }
            None => self.shared.node.stats.errors.add(&error.code(), 1),
        }
        self.reply(|reply| reply.raw(&out));
    }

    /// Appends a reply behind all earlier ones.
    pub(super) fn reply(&mut self, write: impl FnOnce(&mut Reply<'_>)) {
        let mut replies = self.shared.replies.borrow_mut();
        let version = self.session.version;
        if replies.is_empty() {
            write(&mut Reply::new(&mut self.socket.output, version));
        } else {
            replies.push_with(|out| write(&mut Reply::new(out, version)));
        }
    }
}

/// Returns the reply of a node that is suspended or loading, unless the command runs all the same.
#[cold]
fn not_serving_error(node: &Node, spec: &Spec) -> Option<Error> {
    let runs = runs_while_loading(node, spec);
    match node.lifecycle.suspension.reason() {
        // The commands of a transaction may have been queued before the suspension.
        Some(reason) if !runs || matches!(spec.run, Run::Transaction(Transaction::Exec)) => {
            Some(Error::ClusterDown { reason })
        }
        Some(_) | None => (!runs && node.lifecycle.is_loading()).then(loading_error),
    }
}

/// Returns the reply of a node that is loading its data directory.
pub(super) fn loading_error() -> Error {
    Error::Other("LOADING Redis is loading the dataset in memory".to_owned())
}

/// Returns whether a command needs neither the node's data nor its cluster.
#[cold]
fn runs_while_loading(node: &Node, spec: &Spec) -> bool {
    let needs_cluster = matches!(spec.run, Run::PubSub(_))
        || spec.group == Group::Cluster
        || matches!(
            spec.name,
            "watch" | "lastsave" | "monitor" | "client|pause" | "client|unpause"
        );
    // Only the cluster knows whether the client is an administrator.
    let needs_users = spec.flags.contains(Flags::ADMIN) && node.acl.is_provisional();
    spec.flags.contains(Flags::LOADING) && !needs_cluster && !needs_users
}

/// Returns whether a request moves or copies a key to another unsharded database.
#[inline]
pub(super) fn is_transfer(&Request { spec, args, db, .. }: &Request<'_>) -> bool {
    db.is_unsharded()
        && spec.group == Group::Generic
        && CrossDbTransfer::parse(spec, args, db).is_some()
}
