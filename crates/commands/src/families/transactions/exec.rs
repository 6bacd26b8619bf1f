//! *exec, from node to node: the parts of a transaction whose keys are on one node.

use std::sync::Arc;

use annulet_resp::{Limits, OwnedArgs, Progress, RequestParser};
use annulet_scripting::{Script, Sha1};
use annulet_store::Db;

use crate::api::acl::script_user::{command_name, resolve_checked};
use crate::api::context::{CallMode, OwnerCalls, Supervisor};
use crate::api::prelude::*;
use crate::api::script_cache::ScriptCache;
use crate::api::transaction::{TransactionPart, exec_abort};
use crate::families::scripting::{ScriptSource, eval, fcall};

/// Runs all parts and returns a reply for each. Runs none and returns null if a watched key has changed, or `-EXECABORT` if the
/// node is full and a part needs memory, or if replicas are lacking and a part writes.
pub const EXEC_PARTS: Spec = Spec {
    name: "*exec",
    summary: "Runs the parts of a transaction on one node.",
    since: "7.2.0",
    group: Group::Transactions,
    arity: Arity::Pairs(1),
    keys: Keys::Every { first: 1, step: 2 },
    flags: Flags::WRITE.and(Flags::TRANSACTION_PARTS),
    run: Run::Split { run, merge: MergePolicy::Values },
    extras: &Extras::NONE,
};

/// Runs the parts of a transaction that only reads and watches no key. Unlike [`EXEC_PARTS`], it may be repeated.
pub static READ_PARTS: Spec =
    Spec { name: "*read", flags: Flags::READ.and(Flags::TRANSACTION_PARTS), ..EXEC_PARTS };

/// Stands for the steps of a commit that have no commands, such as APPLY. The DataNode runs those steps itself. The DECIDE of an
/// interactive transaction has its messages as an argument.
pub static COMMIT_STEP: Spec = Spec {
    name: "*step",
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: Flags::WRITE,
    run: Run::Keys(|_, _, _| Err(malformed())),
    ..EXEC_PARTS
};

fn malformed() -> Error {
    Error::other("ERR malformed transaction from another node")
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let table = cx.nested()?.dispatcher;
    let pairs = || (1..args.len()).step_by(2).map(|at| (args.at(at), args.at(at + 1)));
    cx.budget(Cost::Commands(args.len() / 2))?;
    // Held until the end, so that the cache does not evict them.
    let mut scripts = Vec::new();
    let mut is_unchanged = true;
    let mut remote_watchers = OwnerCalls::new(cx, CallMode::Probe);
    for (key, part) in pairs() {
        match TransactionPart::decode(part).ok_or_else(malformed)? {
            TransactionPart::Request(request) | TransactionPart::Continuation(request) => {
                scripts.extend(admit(cx, request)?)
            }
            TransactionPart::Watched(_) if !cx.holds(key) => remote_watchers.add_part(key, part),
            TransactionPart::Watched(watcher) => is_unchanged &= cx.is_unchanged(key, watcher),
        }
    }
    is_unchanged &= remote_watchers.len() == cx.call_owners(remote_watchers)?.len();
    // A rollback restores the watchers, so a transaction that runs again checks them again.
    for (key, part) in pairs() {
        if let Some(TransactionPart::Watched(watcher)) = TransactionPart::decode(part)
            && cx.holds(key)
        {
            cx.unwatch(key, watcher);
        }
    }
    if !is_unchanged {
        reply.null_array();
        return Ok(());
    }
    reply.array(args.len() / 2);
    let mut parser = RequestParser::new(Limits::default());
    for (key, part) in pairs() {
        let (request, is_recorded) = match TransactionPart::decode(part) {
            Some(TransactionPart::Request(request)) => (request, true),
            Some(TransactionPart::Continuation(request)) => (request, false),
            Some(TransactionPart::Watched(_)) | None => {
                reply.ok();
                continue;
            }
        };
        let Ok(Progress::Request { .. }) = parser.parse(request) else { return Err(malformed()) };
        let args = parser.args(request);
        cx.enter_part(key)?;
        table.call(cx, resolve_checked(table, args)?, args, is_recorded, reply)?;
    }
    Ok(())
}

/// Checks one request before the transaction begins, and changes nothing. Returns the cached script that it names by SHA1.
///
/// # Errors
/// When it needs memory on a full node, when it writes while writes are refused, or when the transaction has to be offloaded.
fn admit(cx: &mut Context<'_>, request: &[u8]) -> Result<Option<Arc<Script>>, Error> {
    let nested = cx.nested()?;
    if !nested.is_out_of_memory() && nested.write_refusal.is_none() && !names_script(request) {
        return Ok(None);
    }
    let args = parse(request);
    let Ok(spec) = resolve_checked(cx.nested()?.dispatcher, args.as_args()) else {
        return Ok(None);
    };
    let source = ScriptSource::of(spec, args.as_args());
    let script = find_script(cx.nested()?.supervisor, spec, args.as_args());
    let grows = grows(spec, script.as_deref(), cx.nested()?.supervisor.refused_when_full());
    if grows && cx.nested()?.is_out_of_memory() {
        return Err(exec_abort(&Error::OutOfMemory));
    }
    if let Some(refusal) = &cx.nested()?.write_refusal
        && (spec.flags.contains(Flags::WRITE)
            || script.as_deref().is_some_and(eval::declares_writes))
    {
        return Err(exec_abort(refusal));
    }
    if script.as_deref().map_or(source.is_some(), Script::may_take_long) {
        cx.budget(Cost::Unknown)?;
    }
    Ok(script.filter(|_| matches!(source, Some(ScriptSource::Sha1(_)))))
}

/// Returns whether a full node refuses a transaction that contains this request. A script that `scripts` lacks does not count.
pub fn needs_memory(scripts: &ScriptCache, spec: &Spec, args: Args<'_>) -> bool {
    grows(spec, find_script(scripts, spec, args).as_deref(), Flags::DENY_OOM)
}

fn grows(spec: &Spec, script: Option<&Script>, refused: Flags) -> bool {
    spec.flags.intersects(refused) || script.is_some_and(eval::needs_memory)
}

/// Returns the script or the function that a request runs, if the node has it.
fn find_script(supervisor: &dyn Supervisor, spec: &Spec, args: Args<'_>) -> Option<Arc<Script>> {
    match ScriptSource::of(spec, args) {
        Some(ScriptSource::Sha1(sha1)) => supervisor.scripts().find(sha1).map(|it| it.script),
        Some(ScriptSource::Text(text)) => match supervisor.scripts().find_text(text) {
            Some(cached) => Some(cached.script),
            None => Script::new(text).ok().map(Arc::new),
        },
        None if fcall::is_fcall(spec) => supervisor.functions().find(args.at(1)),
        None => None,
    }
}

/// Returns the scripts that a request runs by their SHA1: that of an EVALSHA, or those in a transaction.
pub fn scripts_named_by(table: &dyn Dispatcher, spec: &Spec, args: Args<'_>) -> Vec<Sha1> {
    let sha1 = |args: Args<'_>| {
        let sha1 = Sha1::from_hex(args.get(1)?)?;
        table.find(command_name(args))?.flags.contains(Flags::SCRIPT_BY_SHA1).then_some(sha1)
    };
    if !spec.flags.contains(Flags::TRANSACTION_PARTS) {
        return Vec::from_iter(sha1(args));
    }
    let requests = args.iter().skip(2).step_by(2).filter(|part| names_script(part));
    requests.filter_map(|request| sha1(parse(request).as_args())).collect()
}

/// Calls `visit` with each key that a request may use, and with whether it may change that key. The request may be [`EXEC_PARTS`].
///
/// The last argument is true if the request may also use other keys of that key's slot, as a script and SORT may.
pub fn visit_keys(
    table: &dyn Dispatcher,
    spec: &Spec,
    args: Args<'_>,
    mut visit: impl FnMut(&[u8], bool, bool),
) {
    let uses_others = |spec: &Spec| {
        spec.is_script() || spec.flags.intersects(Flags::READS_UNNAMED_KEYS.and(Flags::SORTS))
    };
    let mut visit_named = |spec: &Spec, args: Args<'_>, slot_key: Option<&[u8]>| {
        let keys = spec.keys.positions(args).map(|at| args.at(at));
        let slot_key = slot_key.filter(|_| uses_others(spec));
        keys.chain(slot_key).for_each(|key| visit(key, spec.has_effects(), uses_others(spec)));
    };
    if !spec.flags.contains(Flags::TRANSACTION_PARTS) {
        return visit_named(spec, args, None);
    }
    let mut parser = RequestParser::new(Limits::default());
    let mut watched = Vec::new();
    for (key, part) in (2..args.len()).step_by(2).map(|at| (args.at(at - 1), args.at(at))) {
        match TransactionPart::decode(part) {
            Some(TransactionPart::Request(request) | TransactionPart::Continuation(request)) => {
                // A malformed request fails the whole transaction when it runs.
                let Ok(Progress::Request { .. }) = parser.parse(request) else { return };
                let Ok(spec) = resolve_checked(table, parser.args(request)) else { return };
                visit_named(spec, parser.args(request), Some(key));
            }
            Some(TransactionPart::Watched(_)) | None => watched.push(key),
        }
    }
    watched.into_iter().for_each(|key| visit(key, false, false));
}

/// Calls `visit` with each request among the arguments of [`EXEC_PARTS`], for as long as it returns true.
pub fn visit_requests(args: Args<'_>, mut visit: impl FnMut(Args<'_>) -> bool) {
    let mut parser = RequestParser::new(Limits::default());
    for part in args.iter().skip(2).step_by(2).filter_map(TransactionPart::decode) {
        if let TransactionPart::Request(request) | TransactionPart::Continuation(request) = part
            && !(matches!(parser.parse(request), Ok(Progress::Request { .. }))
                && visit(parser.args(request)))
        {
            return;
        }
    }
}

/// Returns whether a request whose keys are in several slots has to run as an interactive transaction. The alternative is to give each
/// owner its part at once, which suits MSET, and a transaction whose commands each stay within one slot.
pub fn is_interactive(table: &dyn Dispatcher, spec: &Spec, args: Args<'_>, db: Db) -> bool {
    let mut is_found = !matches!(spec.run, Run::Split { .. });
    if spec.flags.contains(Flags::TRANSACTION_PARTS) {
        visit_requests(args, |args| {
            is_found = resolve_checked(table, args)
                .is_ok_and(|spec| spec.is_script() || spec.needs_plan(args, db));
            !is_found
        });
    }
    is_found
}

/// Returns whether the name of a request's command may be that of a command that runs a script.
fn names_script(request: &[u8]) -> bool {
    let mut lines = request.split(|&byte| byte == b'\n');
    lines
        .nth(2)
        .and_then(|name| name.get(..4))
        .is_some_and(|it| it.eq_ignore_ascii_case(b"eval") || it.eq_ignore_ascii_case(b"fcal"))
}

fn parse(request: &[u8]) -> OwnedArgs {
    let mut parser = RequestParser::new(Limits::default());
    match parser.parse(request) {
        Ok(Progress::Request { .. }) => parser.args(request).to_owned(),
        _ => OwnedArgs::default(),
    }
}
