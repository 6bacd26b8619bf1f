//! The commands that a client has queued since MULTI, and the single request that EXEC makes of them.

use std::collections::BTreeMap;

use annulet_commands::{
    CommandTable, DenialContext, EXEC_PARTS, Flags, FunctionChange, Mode, NodeCommand, PubSub, Run,
    ScriptSource, Session, Sha1, Spec, TransactionPart, check_in_transaction,
    check_nested_flushall, exec_abort, is_fcall, is_script_flush, resolve, with_permissions,
};
use annulet_resp::{Args, Error, OwnedArgs, write_request};
use annulet_ring::Slot;
use bytes::BytesMut;

use super::transaction_memory::MemoryCheck;
use super::transaction_split::SplitCommand;
use super::watch::WatchRegistration;
use crate::exec::call::{crosses_hash_slots, slots_of};
use crate::node::Node;
use crate::peer::wire::parse_request;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;

/// The most bytes of ACL rules that may be attached to the scripts of one transaction. Each script carries its own copy of the user's
/// rules, so that the node that runs the script can enforce them.
const PERMISSIONS_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Inside a transaction, a keyless command such as PUBLISH is routed by a copy of the transaction's first key. If that key is longer
/// than this many bytes, a short key in the same slot is used instead, to save memory.
const ROUTING_KEY_BYTES_MAX: usize = 256;

/// EXEC packs the queued commands into one buffer, whose initial capacity is at most this many bytes. The buffer grows while the queue
/// is freed, so that a large transaction is never in memory twice.
const FIRST_BYTES_MAX: usize = 4096;

pub(super) static PARTS: Spec = EXEC_PARTS;

/// The commands that a client has queued since MULTI.
#[derive(Default)]
pub(crate) struct TransactionQueue {
    pub(super) commands: Vec<QueuedCommand>,
    /// The memory that the queued commands take, in bytes.
    pub(super) bytes: usize,
    /// True if a command was refused instead of being queued. EXEC then fails.
    pub(super) is_aborted: bool,
    /// The scripts that the queued commands will add to the script cache, by their SHA1.
    pub(super) new_scripts: BTreeMap<Sha1, Vec<u8>>,
    /// True if SCRIPT FLUSH has been queued.
    flushes_scripts: bool,
    /// True if a queued command changes function libraries. Such a change takes effect only after all commands with keys have
    /// run.
    changes_functions: bool,
    /// True if a scripting command has been queued.
    pub(super) has_scripts: bool,
    /// True if a queued command may change keys or publish a message.
    pub(super) has_effects: bool,
    /// True if the user's permissions have changed since the queued commands were checked.
    pub(super) needs_recheck: bool,
    pub(super) memory_check: MemoryCheck,
}

pub(super) enum QueuedCommand {
    /// A command that runs while the transaction's slots are locked. Its first `key` determines its slot. A command without a key,
    /// such as PUBLISH, runs on the same node as the transaction's first key.
    Keys { key: Option<Vec<u8>>, request: Vec<u8> },
    /// A command such as MGET whose keys are in several slots. It is queued as one smaller command per slot.
    Split(SplitCommand),
    /// A command that the client's own node answers, after the transaction's commands with keys have run. It is a command without
    /// keys, UNWATCH, or an EVALSHA whose script an earlier SCRIPT FLUSH in the transaction removes.
    Session(&'static Spec, OwnedArgs),
    /// A command that an ACL change has forbidden since it was queued. It is answered with this error.
    Denied(Box<Error>),
}

impl QueuedCommand {
    /// Returns the memory that the queued command takes, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let apart = match self {
            Self::Keys { key, request } => key.as_ref().map_or(0, Vec::len) + request.capacity(),
            Self::Split(split) => split.memory_bytes(),
            Self::Session(_, args) => args.memory_bytes(),
            Self::Denied(_) => 0,
        };
        size_of::<Self>() + apart
    }

    /// Calls `visit` for the command, or for each of its parts if it was split by slot.
    fn for_each_part(&self, mut visit: impl FnMut(&'static Spec, Args<'_>)) {
        let mut visit_encoded = |request: &[u8]| {
            if let Some(args) = parse_request(request)
                && let Ok(spec) = resolve(args.as_args())
            {
                visit(spec, args.as_args());
            }
        };
        match self {
            Self::Keys { request, .. } => visit_encoded(request),
            Self::Split(split) => split.requests.iter().for_each(|(_, part)| visit_encoded(part)),
            Self::Session(spec, args) => visit(spec, args.as_args()),
            Self::Denied(_) => {}
        }
    }
}

impl TransactionQueue {
    /// Returns whether the whole transaction runs on the nodes that own its keys. Their reply is then the reply to EXEC, and the
    /// client's own node has nothing to do afterwards.
    pub(super) fn is_keys_only(&self) -> bool {
        !self.commands.is_empty()
            && self.new_scripts.is_empty()
            && self.commands.iter().all(|queued| matches!(queued, QueuedCommand::Keys { .. }))
    }

    /// Returns whether the commands with keys only read, so that they may run again.
    pub(super) fn only_reads(&self) -> bool {
        !self.has_effects && !self.has_scripts
    }

    /// Returns one key of each queued command that has keys.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.commands.iter().filter_map(|queued| match queued {
            QueuedCommand::Keys { key, .. } => key.as_deref(),
            QueuedCommand::Split(split) => split.requests.first().map(|(key, _)| &key[..]),
            QueuedCommand::Session(..) | QueuedCommand::Denied(_) => None,
        })
    }

    /// Calls `visit` for each queued command, in order. If a multi-key command was split by slot, `visit` is called once for each
    /// part.
    pub(crate) fn for_each_command(&self, mut visit: impl FnMut(&Spec, Args<'_>)) {
        self.commands.iter().for_each(|queued| queued.for_each_part(&mut visit));
    }

    /// Returns whether the predicate `holds` is true for at least one queued command.
    pub(crate) fn has_command(&self, holds: impl Fn(&Spec, Args<'_>) -> bool) -> bool {
        let mut is_found = false;
        self.for_each_command(|spec, args| is_found |= holds(spec, args));
        is_found
    }

    /// Prepares a scripting command for the transaction's queue. The script cache does not change before EXEC, so an EVALSHA of a
    /// script that the same transaction loads is rewritten to EVAL.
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
                    return queued(request, shared);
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
        queued(request, shared)
    }

    /// Checks the queued commands against the user's current ACL permissions. A command that is now denied is replaced by its error.
    pub(super) fn recheck(&mut self, node: &Node, session: &Session) {
        for queued in &mut self.commands {
            let mut denial = None;
            queued.for_each_part(|spec, args| {
                denial =
                    denial.take().or_else(|| session.user.check(&CommandTable, spec, args).err());
            });
            if let Some(denial) = denial {
                *queued = QueuedCommand::Denied(Box::new(denial.exec_error()));
                node.acl.log_denial(denial, DenialContext::Transaction, session);
            }
        }
    }

    /// Attaches the user's ACL permissions to each queued script, so that the node that runs the script can enforce them.
    ///
    /// A queued request that cannot be parsed is skipped, here and in [`Self::recheck`]. It cannot run unchecked, because the node
    /// that would run it parses with stricter limits and rejects it too.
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

    /// Packs the watched keys and the queued commands with keys into one internal request, which EXEC sends to the nodes that own the
    /// keys. The encoded commands are moved out of the queue.
    pub(super) fn take_request(
        &mut self,
        spec: &Spec,
        node: &Node,
        watched: &[WatchRegistration],
    ) -> OwnedArgs {
        let first_key = self.keys().chain(watched.iter().map(|it| &it.key[..])).next();
        // Stands for the first key, which may be long and would be repeated.
        let mut anywhere =
            first_key.filter(|key| key.len() <= ROUTING_KEY_BYTES_MAX).map(<[u8]>::to_vec);
        let slot = first_key.map(Slot::of_key);
        let mut args =
            OwnedArgs::with_capacity(1 + 2 * self.commands.len(), self.bytes.min(FIRST_BYTES_MAX));
        args.push(spec.name.as_bytes());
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

/// Returns a short dummy key that hashes to `slot`. A transaction uses it to route keyless commands such as PUBLISH.
///
/// If `slot` is `None`, the key hashes to any slot of this node, or is empty if a short search finds no such key.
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

/// Prepares a request for the transaction's queue, where it stays until EXEC. Fails if the command is not allowed in a transaction.
pub(super) fn queued(
    request: Request<'_>,
    shared: &ConnectionState,
) -> Result<QueuedCommand, Error> {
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
    let mut bytes = BytesMut::with_capacity(request.length());
    request.write(&mut bytes);
    match spec.run {
        Run::PubSub(PubSub::Publish(_)) => {
            return Ok(QueuedCommand::Keys { key: None, request: bytes.into() });
        }
        Run::PubSub(PubSub::Channels(_) | PubSub::Count(_) | PubSub::Patterns) => {
            return Ok(QueuedCommand::Session(spec, args.to_owned()));
        }
        Run::PubSub(_) => {
            return Err(Error::Other("ERR Command not allowed inside a transaction".to_owned()));
        }
        _ => {}
    }
    check_nested_flushall(spec)?;
    let slots = slots_of(spec, db, args);
    // Cluster clients have to send each command to the owner of all its keys.
    if shared.mode == Mode::Cluster && crosses_hash_slots(spec, db, args, &slots) {
        return Err(Error::CrossSlot);
    }
    if slots.len() > 1
        && let Some(split) = SplitCommand::of(request)
    {
        return Ok(QueuedCommand::Split(split));
    }
    let key = spec.keys.first(args).map(|at| args.at(at).to_vec());
    Ok(QueuedCommand::Keys { key, request: bytes.into() })
}
