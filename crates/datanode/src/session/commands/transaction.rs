//! Runs transactions. The commands after MULTI are [queued](super::transaction_queue), and EXEC turns those with keys into one
//! request.
//!
//! That request runs like any other command with keys. If it writes in several slots, it is [committed](crate::session::routing::commit)
//! in steps.
//!
//! The commands without keys run on this node afterwards, and only if the request has run. A transaction that is aborted
//! therefore has no effect.

use std::rc::Rc;

use annulet_commands::{CommandTable, READ_PARTS, is_interactive};
use annulet_commands::{Group, NodeCommand, Run, Spec, Transaction, exec_abort, no_script};
use annulet_resp::{Error, OwnedArgs, Reply, Version};
use bytes::BytesMut;

use super::keyless::Placement;
use super::transaction_memory::MemoryCheck;
use super::transaction_queue::{PARTS, QueuedCommand, TransactionQueue, queued};
use super::watch::WatchRegistration;
use super::{keyless, monitor, watch};
use crate::exec::accounting;
use crate::exec::call::{RequestHead, slots_of};
use crate::node::Node;
use crate::session::barrier;
use crate::session::barrier::BarrierCommand;
use crate::session::connection::Connection;
use crate::session::connection::request::{BatchFlow, Request};
use crate::session::connection::state::{ConnectionState, encode};
use crate::session::routing::merge::MergedReply;
use crate::session::routing::split::SplitRequest;
use crate::session::routing::{chunked, split, start};
use crate::state::stats::{CallReport, SlowCall};

/// The queued commands of a transaction may take at most this many bytes, because they may have to be forwarded to another node in one
/// message.
const BYTES_MAX: usize = 512 * 1024 * 1024;
/// The most bytes of replies that keyless commands, such as INFO, may produce in one transaction. Beyond this limit, the remaining
/// commands still run, but an error replaces each long reply.
const KEYLESS_REPLIES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// A keyless reply is long if it exceeds the size of its request by this many bytes. The reply of a command that changes something is
/// never long, so it is never dropped.
const LONG_REPLY_BYTES: usize = 256;

/// Returns whether a command runs immediately even after MULTI, instead of being queued. This is true of RESET and QUIT.
pub(crate) fn runs_at_once(spec: &Spec) -> bool {
    matches!(spec.node_command(), Some(NodeCommand::Reset | NodeCommand::Quit))
}

/// The transaction state of one connection.
#[derive(Default)]
pub(crate) struct TransactionState {
    /// The commands that were queued since MULTI. It is `None` outside a transaction.
    queue: Option<Box<TransactionQueue>>,
}

impl TransactionState {
    /// Returns the queued commands, or `None` outside a transaction.
    #[inline]
    pub(crate) fn queue(&self) -> Option<&TransactionQueue> {
        self.queue.as_deref()
    }

    /// Returns whether the client has sent MULTI, and has not ended that transaction yet.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns whether a command runs as a part of the open transaction. This is true of a command that gets queued, and of EXEC
    /// unless the transaction has already failed. Returns false outside MULTI.
    pub(crate) fn includes(&self, spec: &Spec) -> bool {
        self.queue.as_ref().is_some_and(|queue| match spec.run {
            Run::Transaction(Transaction::Exec) => !queue.is_aborted,
            Run::Transaction(step) => step == Transaction::Unwatch,
            _ => !runs_at_once(spec),
        })
    }

    /// Runs MULTI, EXEC, DISCARD, WATCH or UNWATCH. `is_monitored` is true if some client was running MONITOR when the request
    /// arrived.
    pub(crate) fn run(
        &mut self,
        connection: &mut Connection,
        node: &Node,
        step: Transaction,
        request: Request<'_>,
        is_monitored: bool,
    ) -> BatchFlow {
        let is_aborted = self.queue.as_ref().is_some_and(|queue| queue.is_aborted);
        if let (Transaction::Exec, Some(queue)) = (step, &mut self.queue)
            && std::mem::take(&mut queue.needs_recheck)
        {
            queue.recheck(node, &connection.session);
        }
        match (step, self.queue.is_some()) {
            (Transaction::Exec, true)
                if !connection.shared.is_idle()
                    && self.is_exec_exclusive(connection, is_monitored) =>
            {
                return BatchFlow::Hold;
            }
            (Transaction::Exec, true) if !is_aborted => {
                self.exec(connection, node, request, is_monitored)
            }
            (Transaction::Watch, false) if !connection.shared.is_idle() => return BatchFlow::Hold,
            (Transaction::Watch, false) => watch::spawn(&connection.shared, request),
            (Transaction::Unwatch, true) => self.enqueue(connection, request),
            state => connection.respond(request, |it, reply| {
                let fail = |text: &str| Err(Error::Other(text.to_owned()));
                match state {
                    (Transaction::Multi, false) => self.queue = Some(Box::default()),
                    (Transaction::Multi, true) => return fail("ERR MULTI calls can not be nested"),
                    (Transaction::Exec, false) => return fail("ERR EXEC without MULTI"),
                    (Transaction::Exec, true) => {
                        self.discard(it);
                        return fail("EXECABORT Transaction discarded because of previous errors.");
                    }
                    (Transaction::Discard, false) => return fail("ERR DISCARD without MULTI"),
                    (Transaction::Watch, _) => {
                        return fail("ERR WATCH inside MULTI is not allowed");
                    }
                    (Transaction::Discard, true) | (Transaction::Unwatch, _) => self.discard(it),
                }
                reply.ok();
                Ok(())
            }),
        }
        BatchFlow::Continue
    }

    /// Discards the queued commands, and stops watching all keys.
    pub(crate) fn discard(&mut self, connection: &Connection) {
        self.queue = None;
        watch::release(&connection.shared, watch::take(&connection.shared));
    }

    /// Frees the queued commands of a connection that runs no more requests.
    pub(crate) fn drop_queue(&mut self) {
        self.queue = None;
    }

    /// Returns the memory that the queued commands take, in bytes.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes)
    }

    /// Returns the memory that the queued commands and the watched keys take, in bytes.
    pub(crate) fn memory_bytes(&self, connection: &Connection) -> usize {
        let watched =
            connection.shared.watched.borrow().as_ref().map_or(0, |watched| watched.bytes);
        self.queued_bytes() + watched
    }

    /// Replies with an error instead of running a request. The open transaction then fails at EXEC. If the request is that EXEC, the
    /// transaction is discarded now.
    #[cold]
    pub(crate) fn reject(
        &mut self,
        connection: &mut Connection,
        spec: Option<&Spec>,
        error: &Error,
    ) {
        if let Some(queue) = &mut self.queue {
            queue.is_aborted = true;
            queue.memory_check = MemoryCheck::default();
        }
        if spec.is_some_and(|spec| matches!(spec.run, Run::Transaction(Transaction::Exec))) {
            self.discard(connection);
            return connection.reply_error(spec, &exec_abort(error));
        }
        connection.reply_error(spec, error);
    }

    /// Prepares an open transaction for the new mode of its database.
    #[cold]
    pub(crate) fn note_mode_switch(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.memory_check = MemoryCheck::default();
        }
    }

    /// Makes EXEC check the queued commands again, because the user's permissions have changed.
    pub(crate) fn recheck_at_exec(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.needs_recheck = true;
        }
    }

    /// Queues a request like [`Self::enqueue`], unless it needs memory and the owner of its key is full.
    pub(crate) fn admit(&mut self, connection: &mut Connection, request: Request<'_>) -> BatchFlow {
        let Some(queue) = &mut self.queue else { return BatchFlow::Continue };
        match queue.memory_check.check(&connection.shared, request) {
            None => return BatchFlow::Hold,
            Some(Err(error)) => self.reject(connection, Some(request.spec), &error),
            Some(Ok(())) => self.enqueue(connection, request),
        }
        BatchFlow::Continue
    }

    /// Adds a request to the open transaction and replies `QUEUED`. A request that cannot be part of a transaction is rejected.
    fn enqueue(&mut self, connection: &mut Connection, request: Request<'_>) {
        let Some(queue) = &mut self.queue else { return };
        let queued = match request.spec.group {
            Group::Scripting if !queue.is_aborted => {
                queue.queued_script(&connection.shared, request)
            }
            _ => queued(request, &connection.shared),
        };
        let queued = match queued {
            Ok(queued) => queued,
            Err(error) => return self.reject(connection, Some(request.spec), &error),
        };
        let bytes = queue.bytes + queued.memory_bytes();
        let bytes_max =
            BYTES_MAX.min(connection.shared.node.memory.budget.request_bytes_max() as usize);
        if bytes > bytes_max {
            let text = format!(
                "ERR the commands of a transaction may take at most {bytes_max} bytes of memory; use smaller transactions"
            );
            return self.reject(connection, Some(request.spec), &Error::Other(text));
        }
        queue.bytes = bytes;
        queue.has_effects |= request.spec.has_effects();
        queue.commands.push(queued);
        connection.reply(|reply| reply.simple("QUEUED"));
    }

    /// Returns whether EXEC has to run alone: after the connection's earlier requests have finished, and before later ones start.
    /// Otherwise it is pipelined like any command with keys.
    fn is_exec_exclusive(&self, connection: &Connection, is_monitored: bool) -> bool {
        // For the monitors, EXEC itself has to be shown after its commands.
        is_monitored
            || connection.shared.watched.borrow().is_some()
            || self.queue.as_ref().is_some_and(|queue| !queue.is_keys_only())
    }

    fn exec(
        &mut self,
        connection: &mut Connection,
        node: &Node,
        request: Request<'_>,
        is_monitored: bool,
    ) {
        let is_exclusive = self.is_exec_exclusive(connection, is_monitored);
        let mut queue = self.queue.take().unwrap_or_default();
        if queue.has_scripts
            && connection.session.user.is_restricted()
            && let Err(error) = queue.add_permissions(&connection.session)
        {
            self.discard(connection);
            return connection.respond(request, |_, _| Err(error));
        }
        let watched = watch::take(&connection.shared);
        let spec = if queue.only_reads() && watched.is_empty() { &READ_PARTS } else { &PARTS };
        let args = queue.take_request(spec, node, &watched);
        if !is_exclusive {
            let args = args.as_args();
            let slots = slots_of(spec, request.db, args);
            // Only the interactive path keeps the messages of scripts in several slots in order.
            let is_remote = request.is_remote
                || slots.len() > 1 && is_interactive(&CommandTable, spec, args, request.db);
            let request = Request { spec, args, encoded: None, is_remote, ..request };
            return start::run_or_queue(connection, node, &request, &slots);
        }
        barrier::spawn(&connection.shared, request, async move |shared, command, out| {
            shared.add_barrier_bytes(queue.bytes);
            let head = RequestHead { spec, ..command.head };
            let outcome = run_at_owners(shared, head, args, &watched, command).await;
            shared.barrier.is_writing.set(false);
            monitor::show_reported(shared, &mut command.report.borrow_mut());
            match outcome {
                Ok(MergedReply::Aborted) => Reply::new(out, head.version).null_array(),
                Ok(merged) => {
                    let replies: Vec<_> =
                        merged.elements().skip(watched.len()).map(<[u8]>::to_vec).collect();
                    drop(merged);
                    finish(*queue, shared, replies.into_iter(), head.version, out).await;
                }
                Err(error) => {
                    // Otherwise the owner has removed the watchers, or `run_at_owners` has.
                    watch::release(shared, watched);
                    return Err(error);
                }
            }
            monitor::show_command(shared, command.head.spec, command.args.as_args());
            Ok(())
        });
        connection.shared.barrier.is_writing.set(true);
    }
}

/// Runs the transaction's commands without keys, and writes the reply to EXEC. `replies` has the replies to its commands with
/// keys, in their order.
async fn finish(
    queue: TransactionQueue,
    shared: &ConnectionState,
    mut replies: impl Iterator<Item = Vec<u8>>,
    version: Version,
    out: &mut BytesMut,
) {
    let reply = &mut Reply::new(out, version);
    reply.array(queue.commands.len());
    let mut keyless_bytes = 0;
    let keyless_bytes_max =
        KEYLESS_REPLIES_BYTES_MAX.min(shared.node.memory.budget.command_bytes_max() as usize);
    for queued in queue.commands {
        match queued {
            QueuedCommand::Keys { .. } => reply.raw(&replies.next().unwrap_or_default()),
            QueuedCommand::Split(split) => split.merge(&mut replies, reply),
            QueuedCommand::Denied(error) => reply.error(&error),
            QueuedCommand::Session(spec, args) => {
                let request_bytes = args.memory_bytes();
                let args = args.as_args();
                let calls = &shared.node.stats.calls;
                monitor::show_command(shared, spec, args);
                let began = calls.start_timer(spec, args);
                let outcome = match spec.run {
                    // UNWATCH has no effect inside a transaction.
                    Run::Transaction(_) => Ok(BytesMut::from("+OK\r\n")),
                    Run::Keys(_) => Err(no_script()),
                    _ => keyless::run(shared, spec, args, version, Placement::InTransaction).await,
                };
                let mut bytes = outcome.unwrap_or_else(|error| encode(&error));
                if keyless_bytes > keyless_bytes_max
                    && bytes.len() > request_bytes + LONG_REPLY_BYTES
                {
                    let text = "ERR this reply was dropped: the replies of the transaction take too much memory. Use smaller transactions";
                    bytes = encode(&Error::Other(text.to_owned()));
                }
                let report = CallReport {
                    timing: calls.stop_timer(spec, args, began),
                    ..CallReport::default()
                };
                shared.record(spec, &report, &bytes);
                if shared.node.stats.slow_log.wants(spec, report.timing) {
                    let call = SlowCall::new(args, report.timing);
                    accounting::log_nested(&shared.node, shared.client_id, call);
                }
                keyless_bytes += bytes.len();
                shared.add_barrier_bytes(bytes.len());
                reply.raw(&bytes);
            }
        }
    }
    if shared.tracker_id.get() != 0 {
        // CLIENT CACHING may have been among the commands.
        shared.on_connection(|connection| connection.session.has_caching_flag = false).await;
    }
    for text in queue.new_scripts.values() {
        // A text that is no script has its error in the reply.
        let _ = shared.node.scripts.cache.insert(text, false);
    }
}

/// Runs a transaction's commands with keys on the nodes that own those keys. `args` packs these commands and the watched keys into one
/// internal request. Returns their replies in order, or `Aborted` if a watched key has changed.
async fn run_at_owners(
    shared: &Rc<ConnectionState>,
    head: RequestHead,
    args: OwnedArgs,
    watched: &[WatchRegistration],
    command: &BarrierCommand,
) -> Result<MergedReply, Error> {
    let args = args.as_args();
    if args.len() == 1 {
        return Ok(MergedReply::Ok);
    }
    if watched.iter().any(|it| it.db == head.db.in_other_mode()) {
        // A switch of the mode counts as a change of every watched key.
        watch::release(shared, watched.to_vec());
        return Ok(MergedReply::Aborted);
    }
    if watched.iter().any(|it| it.db != head.db) {
        let reason = "ERR a watched key is in another database than the one selected now: SELECT the database before WATCH";
        return Err(Error::Other(reason.to_owned()));
    }
    let has_one_slot = slots_of(head.spec, head.db, args).len() == 1;
    let split = SplitRequest { head, args };
    chunked::check_slot(shared, &split).await?;
    let outcome = split::run_for_barrier(shared, &split, command, has_one_slot).await;
    let may_be_trial = || !has_one_slot || is_interactive(&CommandTable, head.spec, args, head.db);
    if !watched.is_empty() && outcome.is_ok() && may_be_trial() {
        // A trial restores the watchers that it has checked.
        watch::release(shared, watched.to_vec());
    }
    outcome
}
