//! The commands that a client has queued since MULTI, and the single request that EXEC makes of them.

use std::collections::BTreeMap;
use std::rc::Rc;

use annulet_commands::Flags;
use annulet_commands::NodeCommand;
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
use crate::exec::accounting::RequestArgs;
use crate::exec::call::{RequestHead, slots_of};
use crate::node::Node;
use crate::peer::wire::parse_request;
use crate::session::barrier;
use crate::session::barrier::BarrierCommand;
use crate::session::connection::Connection;
use crate::session::connection::request::BatchFlow;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::session::routing::merge::MergedReply;
use crate::session::routing::split::SplitRequest;
use crate::session::routing::start;
use crate::session::routing::{chunked, split};
use crate::state::stats::CallReport;
use crate::state::stats::monitored_calls::MonitoredCall;

/// Memory that the copies of a user's permissions in the scripts of a transaction may take, in bytes.
const PERMISSIONS_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Longest key that is repeated to route commands without keys, in bytes.
const ROUTING_KEY_BYTES_MAX: usize = 256;

/// Bytes that the request of a transaction gets at once. It grows beyond them while the queue is freed.
const FIRST_BYTES_MAX: usize = 4096;

pub(super) static PARTS: Spec = EXEC_PARTS;

/// The commands queued since MULTI.
#[derive(Default)]
pub(crate) struct TransactionQueue {
    pub(super) commands: Vec<QueuedCommand>,
    /// Memory of the commands, in bytes.
    pub(super) bytes: usize,
    /// Whether a command was refused, so that EXEC fails.
    pub(super) is_aborted: bool,
    /// The texts of the scripts that the queued commands add to the cache.
    pub(super) new_scripts: BTreeMap<Sha1, Vec<u8>>,
    /// Whether SCRIPT FLUSH is among the commands.
    flushes_scripts: bool,
    /// Whether a command changes function libraries, which happens after all commands on keys.
    changes_functions: bool,
    /// Whether a scripting command is among the commands.
    pub(super) has_scripts: bool,
    /// Whether the user has changed since the commands were checked.
    pub(super) needs_recheck: bool,
}

pub(super) enum QueuedCommand {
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
    pub(super) fn memory_bytes(&self) -> usize {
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
    pub(super) fn is_keys_only(&self) -> bool {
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
    pub(super) fn queued_script(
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
        let loaded = (spec.node_command() == Some(NodeCommand::ScriptLoad))
            .then(|| ScriptSource::Text(args.at(2)));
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
                // The lookup marks the script as recently used, so that it stays in the cache.
                None => drop(cache.find(sha1)),
            },
            None if spec.node_command() == Some(NodeCommand::ScriptFlush)
                && is_script_flush(args) =>
            {
                self.flushes_scripts = true;
                self.new_scripts.clear();
            }
            None => {}
        }
        queued(request, shared.mode)
    }

    /// Replaces the commands that the session's user may not run any more.
    pub(super) fn recheck(&mut self, node: &Node, session: &Session) {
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
    pub(super) fn add_permissions(&mut self, session: &Session) -> Result<(), Error> {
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
    pub(super) fn take_request(&mut self, node: &Node, watched: &[WatchRegistration]) -> OwnedArgs {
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
pub(super) fn queued(request: Request<'_>, mode: Mode) -> Result<QueuedCommand, Error> {
    let Request { spec, args, db, .. } = request;
    check_in_transaction(spec)?;
    if let Run::Session(_) | Run::Node(..) | Run::Transaction(_) = spec.run {
        if spec.flags.contains(Flags::BEFORE_MULTI) {
            return Err(Error::Other(format!(
                "ERR {} cannot be part of a transaction; send it before MULTI",
                spec.name.replace('|', " ").to_ascii_uppercase()
            )));
        }
        return Ok(QueuedCommand::Session(spec, args.to_owned()));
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
