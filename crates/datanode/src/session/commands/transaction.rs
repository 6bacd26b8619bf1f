//! Transactions of a connection: commands after MULTI are queued, and EXEC makes one request of them.
//!
//! That request runs like any command on keys: see `annulet_commands::transactions`. So it is atomic if one node owns
//! all its slots; on the sharded port each node runs its part atomically. Commands without keys run on this node afterwards,
//! and only if that request has run, so that a transaction that is aborted has no effect.

use std::collections::BTreeMap;
use std::rc::Rc;

use annulet_commands::{
    CommandTable, CrossDbTransfer, DenialContext, EXEC_PARTS, FunctionChange, Group, Mode, PubSub,
    Run, ScriptSource, Session, Sha1, Spec, Transaction, TransactionPart, check_in_transaction,
    check_nested_flushall, cross_database_error, exec_abort, is_fcall, is_script_flush, no_script,
    resolve, with_permissions,
};
use annulet_resp::{Args, Error, OwnedArgs, Reply, Version, write_request};
use annulet_ring::Slot;
use bytes::BytesMut;

use super::transaction_split::SplitCommand;
use super::watch::WatchRegistration;
use super::{info, keyless, scripts, watch};
use crate::exec::accounting::RequestArgs;
use crate::exec::call::{RequestHead, slots_of};
use crate::node::Node;
use crate::peer::wire::parse_request;
use crate::pubsub::monitor;
use crate::session::barrier::BarrierCommand;
use crate::session::batch::BatchFlow;
use crate::session::connection::state::{ConnectionState, Request};
use crate::session::routing::merge::MergedReply;
use crate::session::routing::split::SplitRequest;
use crate::session::routing::{chunked, split};
use crate::session::{Connection, barrier};
use crate::state::stats::CallReport;
use crate::state::stats::monitored_calls::MonitoredCall;

/// Memory that the queue of a transaction may take, in bytes: it has to fit into one frame between nodes. The queue also
/// counts towards `maxmemory-clients`.
const BYTES_MAX: usize = 512 * 1024 * 1024;
/// Memory that the replies to a transaction's commands without keys may take, in bytes.
const KEYLESS_REPLIES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Memory that the copies of a user's permissions in the scripts of a transaction may take, in bytes.
const PERMISSIONS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Longest key that is repeated to route commands without keys, in bytes.
const ROUTING_KEY_BYTES_MAX: usize = 256;
/// Bytes that the request of a transaction gets at once. It grows beyond them while the queue is freed.
const FIRST_BYTES_MAX: usize = 4096;

static PARTS: Spec = EXEC_PARTS;

/// The commands queued since MULTI.
#[derive(Default)]
pub(crate) struct TransactionQueue {
    commands: Vec<QueuedCommand>,
    /// Memory of the commands, in bytes.
    bytes: usize,
    /// Whether a command was refused, so that EXEC fails.
    pub(crate) is_aborted: bool,
    /// The texts of the scripts that the queued commands add to the cache.
    new_scripts: BTreeMap<Sha1, Vec<u8>>,
    /// Whether SCRIPT FLUSH is among the commands.
    flushes_scripts: bool,
    /// Whether a command changes function libraries, which happens after all commands on keys.
    changes_functions: bool,
    /// Whether a scripting command is among the commands.
    has_scripts: bool,
    /// Whether the user has changed since the commands were checked.
    needs_recheck: bool,
}

enum QueuedCommand {
    /// A command that runs under the locks of the transaction. `key` determines its slot; a command without one, such as
    /// PUBLISH, runs at the node of the others.
    Keys { key: Option<Vec<u8>>, request: Vec<u8> },
    /// A command with keys in several slots.
    Split(SplitCommand),
    /// A command that this node answers: one on the connection or the server, UNWATCH, or an EVALSHA of a script that an earlier
    /// command of the transaction removes.
    Session(&'static Spec, OwnedArgs),
    /// A command for which the user has lost the permission, with its reply.
    Denied(Box<Error>),
}

impl QueuedCommand {
    /// Returns the bytes of memory that the queued command takes.
    fn memory_bytes(&self) -> usize {
        let apart = match self {
            Self::Keys { key, request } => key.as_ref().map_or(0, Vec::len) + request.capacity(),
            Self::Split(split) => split.memory_bytes(),
            Self::Session(_, args) => args.memory_bytes(),
            Self::Denied(_) => 0,
        };
        size_of::<Self>() + apart
    }
}

impl TransactionQueue {
    /// Returns whether the reply of the keys' owners is the reply to EXEC, and nothing is left to do on this node.
    fn is_keys_only(&self) -> bool {
        !self.commands.is_empty()
            && self.new_scripts.is_empty()
            && self.commands.iter().all(|queued| matches!(queued, QueuedCommand::Keys { .. }))
    }

    /// Visits the commands in their order, and a split one in its parts.
    pub(crate) fn for_each_command(&self, mut visit: impl FnMut(&Spec, Args<'_>)) {
        let mut visit = |args: Option<OwnedArgs>| {
            if let Some(args) = args
                && let Ok(spec) = resolve(args.as_args())
            {
                visit(spec, args.as_args());
            }
        };
        for queued in &self.commands {
            match queued {
                QueuedCommand::Keys { request, .. } => visit(parse_request(request)),
                QueuedCommand::Split(split) => {
                    split.requests.iter().for_each(|(_, part)| visit(parse_request(part)))
                }
                QueuedCommand::Session(_, args) => visit(Some(args.clone())),
                QueuedCommand::Denied(_) => {}
            }
        }
    }

    /// Returns whether `holds` is true for one of the commands.
    pub(crate) fn has_command(&self, holds: impl Fn(&Spec, Args<'_>) -> bool) -> bool {
        let mut is_found = false;
        self.for_each_command(|spec, args| is_found |= holds(spec, args));
        is_found
    }

    /// Converts a scripting command to its queued form. No script cache changes before the transaction runs, so an EVALSHA
    /// that depends on an earlier command of the transaction is resolved here.
    fn queued_script(
        &mut self,
        shared: &ConnectionState,
        request: Request<'_>,
    ) -> Result<QueuedCommand, Error> {
        let Request { spec, args, .. } = request;
        let cache = &shared.node.scripts.cache;
        self.has_scripts = true;
        self.changes_functions |= FunctionChange::is_made_by(spec);
        if self.changes_functions && is_fcall(spec) {
            let text = "ERR FCALL cannot follow a change of functions in a transaction; send FUNCTION before MULTI";
            return Err(Error::Other(text.to_owned()));
        }
        let loaded = (spec.name == "script|load").then(|| ScriptSource::Text(args.at(2)));
        match ScriptSource::of(spec, args).or(loaded) {
            Some(ScriptSource::Text(text)) => {
                let is_new = self.flushes_scripts || cache.find_text(text).is_none();
                if is_new && self.new_scripts.insert(Sha1::of(text), text.to_vec()).is_none() {
                    self.bytes += text.len();
                }
            }
            Some(ScriptSource::Sha1(sha1)) => match self.new_scripts.get(&sha1) {
                Some(text) => {
                    let name: &[u8] = if spec.is_write() { b"EVAL" } else { b"EVAL_RO" };
                    let eval: OwnedArgs =
                        [name, text].into_iter().chain(args.iter().skip(2)).collect();
                    let request = Request { args: eval.as_args(), encoded: None, ..request };
                    return queued(request, shared.mode);
                }
                None if self.flushes_scripts => {
                    return Ok(QueuedCommand::Session(spec, args.to_owned()));
                }
                None => scripts::cache(&shared.node, request),
            },
            None if spec.name == "script|flush" && is_script_flush(args) => {
                self.flushes_scripts = true;
                self.new_scripts.clear();
            }
            None => {}
        }
        queued(request, shared.mode)
    }

    /// Replaces the commands that the session's user may not run any more.
    fn recheck(&mut self, node: &Node, session: &Session) {
        let denial_of = |request: &[u8]| {
            let args = parse_request(request)?;
            session.user.check(&CommandTable, resolve(args.as_args()).ok()?, args.as_args()).err()
        };
        for queued in &mut self.commands {
            let denial = match queued {
                QueuedCommand::Keys { request, .. } => denial_of(request),
                QueuedCommand::Split(split) => {
                    split.requests.iter().find_map(|(_, it)| denial_of(it))
                }
                QueuedCommand::Session(spec, args) => {
                    session.user.check(&CommandTable, spec, args.as_args()).err()
                }
                QueuedCommand::Denied(_) => None,
            };
            if let Some(denial) = denial {
                *queued = QueuedCommand::Denied(Box::new(denial.exec_error()));
                node.acl.log_denial(denial, DenialContext::Transaction, session);
            }
        }
    }

    /// Adds the permissions of the session's user to the queued scripts. Here and in [`Self::recheck`], a request that does not parse
    /// needs no care: the limits of the node that would run it are lower.
    fn add_permissions(&mut self, session: &Session) -> Result<(), Error> {
        let mut added_bytes = 0;
        for queued in &mut self.commands {
            let QueuedCommand::Keys { request, .. } = queued else { continue };
            let is_script = |args: &OwnedArgs| resolve(args.as_args()).is_ok_and(Spec::is_script);
            let Some(script) = parse_request(request).filter(is_script) else { continue };
            let mut bytes = BytesMut::new();
            write_request(
                &mut bytes,
                with_permissions(script.as_args(), &session.user).as_args().iter(),
            );
            added_bytes += bytes.len().saturating_sub(request.len());
            *request = bytes.to_vec();
            if added_bytes > PERMISSIONS_BYTES_MAX {
                let text = "too many scripts, each of which carries the user's ACL rules; use smaller transactions";
                return Err(exec_abort(&Error::Other(text.to_owned())));
            }
        }
        self.bytes += added_bytes;
        Ok(())
    }

    /// Moves the watchers and the commands on keys into the request that their owners run.
    fn take_request(&mut self, node: &Node, watched: &[WatchRegistration]) -> OwnedArgs {
        let keys = self.commands.iter().filter_map(|queued| match queued {
            QueuedCommand::Keys { key, .. } => key.as_ref(),
            QueuedCommand::Split(split) => split.requests.first().map(|(key, _)| key),
            QueuedCommand::Session(..) | QueuedCommand::Denied(_) => None,
        });
        let first_key = keys.chain(watched.iter().map(|it| &it.key)).next();
        // Stands for the first key, which may be long and would be repeated.
        let mut anywhere = first_key.filter(|key| key.len() <= ROUTING_KEY_BYTES_MAX).cloned();
        let slot = first_key.map(|key| Slot::of_key(key));
        let mut args =
            OwnedArgs::with_capacity(1 + 2 * self.commands.len(), self.bytes.min(FIRST_BYTES_MAX));
        args.push(PARTS.name.as_bytes());
        let mut add = |key: &[u8], part: TransactionPart<'_>| {
            args.push(key);
            args.push(&part.encode());
        };
        watched.iter().for_each(|it| add(&it.key, TransactionPart::Watched(it.watcher)));
        for queued in &mut self.commands {
            match queued {
                QueuedCommand::Keys { key, request } => {
                    let key = match key {
                        Some(key) => key,
                        None => anywhere.get_or_insert_with(|| routing_key(node, slot)),
                    };
                    add(key, TransactionPart::Request(&std::mem::take(request)));
                }
                QueuedCommand::Split(split) => {
                    for (index, (key, part)) in split.requests.drain(..).enumerate() {
                        add(
                            &key,
                            if index == 0 {
                                TransactionPart::Request(&part)
                            } else {
                                TransactionPart::Continuation(&part)
                            },
                        );
                    }
                }
                QueuedCommand::Session(..) | QueuedCommand::Denied(_) => {}
            }
        }
        args
    }

    /// Runs the commands without keys, and writes the reply to EXEC. `replies` are those of the commands on keys.
    async fn finish(
        self,
        shared: &ConnectionState,
        mut replies: impl Iterator<Item = Vec<u8>>,
        version: Version,
        out: &mut BytesMut,
    ) {
        let reply = &mut Reply::new(out, version);
        reply.array(self.commands.len());
        let mut keyless_bytes = 0;
        for queued in self.commands {
            match queued {
                QueuedCommand::Keys { .. } => reply.raw(&replies.next().unwrap_or_default()),
                QueuedCommand::Split(split) => split.replies.merge(&mut replies, reply),
                QueuedCommand::Denied(error) => reply.error(&error),
                QueuedCommand::Session(spec, args) => {
                    let args = args.as_args();
                    let calls = &shared.node.stats.calls;
                    show_to_monitors(shared, spec, args);
                    let began = calls.start_timer(spec, args);
                    let outcome = match spec.run {
                        // UNWATCH has no effect inside a transaction.
                        Run::Transaction(_) => Ok(BytesMut::from("+OK\r\n")),
                        Run::Keys(_) => Err(no_script()),
                        _ if keyless_bytes > KEYLESS_REPLIES_BYTES_MAX => {
                            let text =
                                "ERR not run: the replies of the transaction take too much memory";
                            Err(Error::Other(text.to_owned()))
                        }
                        _ if info::needs_other_nodes(shared.mode, spec, args) => {
                            Ok(info::run(shared, args, version).await)
                        }
                        _ => keyless::run(shared, spec, args).await,
                    };
                    let bytes = outcome
                        .unwrap_or_else(|error| crate::session::connection::state::encode(&error));
                    let report = CallReport {
                        timing: calls.stop_timer(spec, args, began),
                        ..CallReport::default()
                    };
                    shared.record(spec, RequestArgs::Parsed(args), &report, &bytes);
                    keyless_bytes += bytes.len();
                    shared.add_barrier_bytes(bytes.len());
                    reply.raw(&bytes);
                }
            }
        }
        if shared.tracker_id.get() != 0 {
            // CLIENT CACHING may have been among the commands.
            shared.on_connection(|connection| connection.reset_caching_flag(None)).await;
        }
        for text in self.new_scripts.values() {
            // A text that is no script has its error in the reply.
            let _ = shared.node.scripts.cache.insert(text, false);
        }
    }
}

/// Whether a command runs at once also after MULTI.
pub(crate) fn runs_at_once(spec: &Spec) -> bool {
    matches!(spec.name, "reset" | "quit")
}

impl Connection {
    /// Runs MULTI, EXEC, DISCARD, WATCH or UNWATCH.
    pub(crate) fn transaction(
        &mut self,
        node: &Node,
        step: Transaction,
        request: Request<'_>,
    ) -> BatchFlow {
        let is_aborted = self.queue.as_ref().is_some_and(|queue| queue.is_aborted);
        if let (Transaction::Exec, Some(queue)) = (step, &mut self.queue)
            && std::mem::take(&mut queue.needs_recheck)
        {
            queue.recheck(node, &self.session);
        }
        match (step, self.queue.is_some()) {
            (Transaction::Exec, true) if !self.shared.is_idle() && self.is_exec_exclusive() => {
                return BatchFlow::Hold;
            }
            (Transaction::Exec, true) if !is_aborted => self.exec(node, request),
            (Transaction::Watch, false) if !self.shared.is_idle() => return BatchFlow::Hold,
            (Transaction::Watch, false) => watch::spawn(&self.shared, request),
            (Transaction::Unwatch, true) => self.enqueue(request),
            state => self.respond(request, |it, reply| {
                let fail = |text: &str| Err(Error::Other(text.to_owned()));
                match state {
                    (Transaction::Multi, false) => it.queue = Some(Box::default()),
                    (Transaction::Multi, true) => return fail("ERR MULTI calls can not be nested"),
                    (Transaction::Exec, false) => return fail("ERR EXEC without MULTI"),
                    (Transaction::Exec, true) => {
                        it.discard_transaction();
                        return fail("EXECABORT Transaction discarded because of previous errors.");
                    }
                    (Transaction::Discard, false) => return fail("ERR DISCARD without MULTI"),
                    (Transaction::Watch, _) => {
                        return fail("ERR WATCH inside MULTI is not allowed");
                    }
                    (Transaction::Discard, true) | (Transaction::Unwatch, _) => {
                        it.discard_transaction()
                    }
                }
                reply.ok();
                Ok(())
            }),
        }
        BatchFlow::Continue
    }

    /// Drops the queue and the watched keys.
    pub(crate) fn discard_transaction(&mut self) {
        self.queue = None;
        watch::release(&self.shared, watch::take(&self.shared));
    }

    /// Returns the bytes of memory that the queue and the watched keys take.
    pub(crate) fn transaction_bytes(&self) -> usize {
        let watched = self.shared.watched.borrow().as_ref().map_or(0, |watched| watched.bytes);
        self.queue.as_ref().map_or(0, |queue| queue.bytes) + watched
    }

    /// Notes that a request was refused: a transaction that is being queued will not run.
    pub(crate) fn abort_queue(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.is_aborted = true;
        }
    }

    /// Notes that the user's permissions have changed.
    pub(crate) fn recheck_queue_at_exec(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.needs_recheck = true;
        }
    }

    /// Queues a request.
    pub(crate) fn enqueue(&mut self, request: Request<'_>) {
        let Some(queue) = &mut self.queue else { return };
        let queued = match request.spec.group {
            Group::Scripting if !queue.is_aborted => queue.queued_script(&self.shared, request),
            _ => queued(request, self.shared.mode),
        };
        let queued = match queued {
            Ok(queued) => queued,
            Err(error) => return self.reject(Some(request.spec), &error),
        };
        let bytes = queue.bytes + queued.memory_bytes();
        if bytes > BYTES_MAX {
            let text = format!(
                "ERR the commands of a transaction may take at most {BYTES_MAX} bytes of memory"
            );
            return self.reject(Some(request.spec), &Error::Other(text));
        }
        queue.bytes = bytes;
        queue.commands.push(queued);
        self.reply(|reply| reply.simple("QUEUED"));
    }

    /// Returns whether EXEC has to run while no other request of the connection is under way.
    fn is_exec_exclusive(&self) -> bool {
        // For the monitors, EXEC itself has to be shown after its commands.
        self.has_fed_monitors
            || self.shared.watched.borrow().is_some()
            || self.queue.as_ref().is_some_and(|queue| !queue.is_keys_only())
    }

    fn exec(&mut self, node: &Node, request: Request<'_>) {
        let is_exclusive = self.is_exec_exclusive();
        let mut queue = self.queue.take().unwrap_or_default();
        if queue.has_scripts
            && self.session.user.is_restricted()
            && let Err(error) = queue.add_permissions(&self.session)
        {
            self.discard_transaction();
            return self.respond(request, |_, _| Err(error));
        }
        let watched = watch::take(&self.shared);
        let args = queue.take_request(node, &watched);
        if !is_exclusive {
            let request = Request { spec: &PARTS, args: args.as_args(), encoded: None, ..request };
            let slots = slots_of(&PARTS, request.db, request.args);
            return self.keys_command(node, &request, &slots);
        }
        barrier::spawn(&self.shared, request, async move |shared, command, out| {
            shared.add_barrier_bytes(queue.bytes);
            let head = RequestHead { spec: &PARTS, ..command.head };
            let outcome = run_at_owners(shared, head, args, &watched, command).await;
            shared.is_barrier_writing.set(false);
            if let Some(nested) =
                command.report.borrow_mut().nested.as_mut().filter(|it| !it.monitored.is_empty())
            {
                monitor::publish_all(
                    &shared.node.pubsub.broker,
                    &shared.node.clients,
                    shared.client_id,
                    &std::mem::take(&mut nested.monitored),
                );
            }
            match outcome {
                Ok(MergedReply::Aborted) => Reply::new(out, head.version).null_array(),
                Ok(merged) => {
                    let replies = merged.into_values().into_iter().skip(watched.len());
                    queue.finish(shared, replies, head.version, out).await;
                }
                Err(error) => {
                    // Without an error the owner has removed the watchers.
                    watch::release(shared, watched);
                    return Err(error);
                }
            }
            show_to_monitors(shared, command.head.spec, command.args.as_args());
            Ok(())
        });
        self.shared.is_barrier_writing.set(true);
    }
}

/// Shows EXEC, or a command of its transaction that runs on this node, to the monitors.
fn show_to_monitors(shared: &ConnectionState, spec: &Spec, args: Args<'_>) {
    if shared.node.pubsub.broker.has_monitors() {
        monitor::publish_all(
            &shared.node.pubsub.broker,
            &shared.node.clients,
            shared.client_id,
            &MonitoredCall::new(spec, args, false),
        );
    }
}

/// Runs the request of a transaction at the owners of its keys. Returns a reply for each of its parts.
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
    if watched.iter().any(|it| it.db != head.db) {
        let reason = "ERR a watched key is in another database than the one selected now: SELECT the database before WATCH";
        return Err(Error::Other(reason.to_owned()));
    }
    let has_one_slot = slots_of(head.spec, head.db, args).len() == 1;
    if !watched.is_empty() && !has_one_slot {
        return Err(Error::CrossSlot);
    }
    let split = SplitRequest { head, args };
    chunked::check_slot(shared, &split).await?;
    match has_one_slot {
        true => split::run_in_one_slot(shared, &split, command).await,
        false => split::run_parts(shared, &split, 0..split.keys(), &command.report).await,
    }
}

/// Returns a short key by which commands without keys are routed: one in `slot`, or else one that this node owns. It is empty if
/// the node has few slots.
fn routing_key(node: &Node, slot: Option<Slot>) -> Vec<u8> {
    let view = node.topology.view();
    let me = node.topology.me();
    let mut keys = (0..u32::MAX).map(u32::to_le_bytes);
    let key = match slot {
        Some(slot) => keys.find(|key| Slot::of_key(key) == slot),
        None => keys.take(1000).find(|key| view.owner(Slot::of_key(key)) == Some(&me)),
    };
    key.map(Vec::from).unwrap_or_default()
}

/// Converts a request to the form in which it is queued until EXEC.
fn queued(request: Request<'_>, mode: Mode) -> Result<QueuedCommand, Error> {
    let Request { spec, args, db, .. } = request;
    check_in_transaction(spec)?;
    if let Run::Session(_) | Run::Transaction(_) = spec.run {
        return match spec.name {
            "select" | "auth" | "hello" | "client|tracking" => Err(Error::Other(format!(
                "ERR {} cannot be part of a transaction; send it before MULTI",
                spec.name.replace('|', " ").to_ascii_uppercase()
            ))),
            _ => Ok(QueuedCommand::Session(spec, args.to_owned())),
        };
    }
    let mut bytes = BytesMut::new();
    request.write(&mut bytes);
    match spec.run {
        Run::PubSub(PubSub::Publish(_)) => {
            return Ok(QueuedCommand::Keys { key: None, request: bytes.to_vec() });
        }
        Run::PubSub(PubSub::Channels(_) | PubSub::Count(_) | PubSub::Patterns) => {
            return Ok(QueuedCommand::Session(spec, args.to_owned()));
        }
        Run::PubSub(_) => {
            return Err(Error::Other("ERR Command not allowed inside a transaction".to_owned()));
        }
        _ => {}
    }
    check_nested_flushall(spec, db)?;
    if CrossDbTransfer::parse(spec, args, db).is_some() {
        return Err(cross_database_error());
    }
    let slots = slots_of(spec, db, args);
    if slots.len() > 1 {
        // Cluster clients have to send each command to the owner of all its keys.
        let split = if mode == Mode::Cluster { None } else { SplitCommand::of(request) };
        return split.map(QueuedCommand::Split).ok_or(Error::CrossSlot);
    }
    let key = spec.keys.first(args).map(|at| args.at(at).to_vec());
    if key.is_none() && !db.is_unsharded() && spec.group != Group::Scripting {
        return Err(Error::Other(format!(
            "ERR {} covers the keys of all nodes; in a transaction it runs on the unsharded port only (7401 by default)",
            spec.name.to_ascii_uppercase()
        )));
    }
    Ok(QueuedCommand::Keys { key, request: bytes.to_vec() })
}
