//! FUNCTION LOAD \[REPLACE] code, FUNCTION DELETE library, FUNCTION FLUSH [ASYNC|SYNC], FUNCTION LIST [LIBRARYNAME pattern] \[WITHCODE],
//! FUNCTION DUMP, FUNCTION RESTORE payload [FLUSH|APPEND|REPLACE], FUNCTION STATS, FUNCTION KILL
//!
//! Manages the libraries of the whole cluster, whose functions FCALL runs.
//!
//! > FUNCTION LOAD "#!lua name=numbers\nredis.register_function('seven', function() return 7 end)"
//! "numbers"
//! > FUNCTION DELETE numbers
//! OK
//! > FUNCTION DELETE numbers
//! (error) ERR Library not found

pub(crate) mod change;

use annulet_resp::OwnedArgs;
use annulet_ring::printable;
use annulet_scripting::LibraryFunction;

use self::change::FunctionChange;
use super::script::KillOutcome;
use crate::api::container;
use crate::api::functions::FunctionLibraries;
use crate::api::prelude::*;
use crate::util::glob::Glob;

const ENGINE: &[u8] = b"LUA";

pub(crate) const FUNCTION: Spec = Spec {
    name: "function",
    summary: "Has subcommands that manage function libraries.",
    since: "7.0.0",
    group: Group::Scripting,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

pub(crate) const FLUSH: Spec = Spec {
    name: "function|flush",
    summary: "Removes all libraries.",
    flags: Flags::NO_SCRIPT.and(Flags::WRITE),
    run: Run::Node(NodeCommand::FunctionFlush, change_locally),
    ..FUNCTION
};

pub(crate) const DELETE: Spec = Spec {
    name: "function|delete",
    summary: "Removes a library.",
    arity: Arity::Exactly(3),
    run: Run::Node(NodeCommand::FunctionDelete, change_locally),
    ..FLUSH
};

pub(crate) const LOAD: Spec = Spec {
    name: "function|load",
    summary: "Stores a library in the whole cluster and returns its name.",
    arity: Arity::AtLeast(3),
    flags: FLUSH.flags.and(Flags::DENY_OOM),
    run: Run::Node(NodeCommand::FunctionLoad, change_locally),
    ..FLUSH
};

pub(crate) const RESTORE: Spec = Spec {
    name: "function|restore",
    summary: "Stores the libraries of a FUNCTION DUMP.",
    run: Run::Node(NodeCommand::FunctionRestore, change_locally),
    ..LOAD
};

/// Changes the libraries of a server without cluster and clock. The DataNode has the NameNode store the change instead.
fn change_locally(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let change = FunctionChange::parse(cx.dispatcher.resolve(args)?, args, || 0)?;
    let scripts = cx.server.scripts();
    scripts.set_functions(change.apply(&scripts.functions(), false)?);
    change.reply(reply);
    Ok(())
}

pub(crate) const DUMP: Spec = Spec {
    name: "function|dump",
    summary: "Returns all libraries, as a payload for FUNCTION RESTORE.",
    arity: Arity::Exactly(2),
    run: Run::Session(|cx, _, reply| {
        reply.bulk(&cx.server.scripts().functions().dump());
        Ok(())
    }),
    ..LIST
};

pub(crate) const LIST: Spec = Spec {
    name: "function|list",
    summary: "Returns the libraries and their functions.",
    flags: Flags::NO_SCRIPT,
    run: Run::Session(list),
    ..FUNCTION
};

fn list(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut words = args.iter().skip(2);
    let mut pattern = None;
    let mut has_code = false;
    while let Some(word) = words.next() {
        if !has_code && word.eq_ignore_ascii_case(b"withcode") {
            has_code = true;
        } else if pattern.is_none() && word.eq_ignore_ascii_case(b"libraryname") {
            let missing = || Error::other("ERR library name argument was not given");
            pattern = Some(Glob::ignoring_case(words.next().ok_or_else(missing)?)?);
        } else {
            return Err(Error::Other(format!("ERR Unknown argument {}", printable(word))));
        }
    }
    let libraries = cx.server.scripts().functions();
    let is_listed = |name: &str| pattern.as_ref().is_none_or(|it| it.matches(name.as_bytes()));
    let listed: Vec<_> = libraries.iter().filter(|it| is_listed(it.name())).collect();
    reply.array(listed.len());
    for library in listed {
        reply.map(3 + usize::from(has_code));
        reply.bulk_field("library_name", library.name());
        reply.bulk_field("engine", ENGINE);
        reply.bulk(b"functions");
        reply.array(library.functions().len());
        library.functions().iter().for_each(|it| write_function(it, reply));
        if has_code {
            reply.bulk_field("library_code", library.code());
        }
    }
    Ok(())
}

fn write_function(function: &LibraryFunction, reply: &mut Reply<'_>) {
    reply.map(3);
    reply.bulk_field("name", &function.name);
    reply.bulk(b"description");
    reply.bulk_or_null(function.description.as_ref());
    reply.bulk(b"flags");
    let flags = function.script.flags().names();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.simple(flag));
}

pub(crate) const KILL: Spec = Spec {
    name: "function|kill",
    summary: "Stops long-running functions, unless they have already written data.",
    arity: Arity::Exactly(2),
    flags: Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY),
    // The DataNode, which knows the running functions, asks all nodes instead.
    run: Run::Node(NodeCommand::FunctionKill, |_, _, _| KillOutcome::NotBusy.check()),
    ..FUNCTION
};

pub(crate) const STATS: Spec = Spec {
    name: "function|stats",
    summary: "Shows the longest-running function call, and counts the loaded libraries and functions.",
    // The DataNode adds the running function.
    run: Run::Node(NodeCommand::FunctionStats, |cx, _, reply| {
        write_function_stats(&cx.server.scripts().functions(), None, reply);
        Ok(())
    }),
    ..KILL
};

/// A slow function that has not ended.
#[derive(Debug)]
pub struct RunningFunction {
    /// Its FCALL or FCALL_RO, which may be shortened.
    pub request: OwnedArgs,
    /// For how long it has run, in milliseconds.
    pub duration_ms: i64,
}

/// Writes the reply to FUNCTION STATS.
pub fn write_function_stats(
    libraries: &FunctionLibraries,
    running: Option<RunningFunction>,
    reply: &mut Reply<'_>,
) {
    reply.map(2);
    reply.bulk(b"running_script");
    match running {
        Some(RunningFunction { request, duration_ms }) => {
            let request = request.as_args();
            reply.map(3);
            reply.bulk_field("name", request.get(1).unwrap_or_default());
            reply.bulk(b"command");
            reply.array(request.len());
            request.iter().for_each(|word| reply.bulk(word));
            reply.integer_field("duration_ms", duration_ms);
        }
        None => reply.null(),
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(ENGINE);
    reply.map(2);
    reply.integer_field("libraries_count", libraries.iter().len() as i64);
    reply.integer_field("functions_count", libraries.function_count() as i64);
}

pub(crate) const HELP: Spec = Spec {
    name: "function|help",
    summary: "Lists the subcommands of FUNCTION.",
    since: FUNCTION.since,
    group: FUNCTION.group,
    ..container::HELP
};
