//! SCRIPT LOAD script, SCRIPT EXISTS sha1 [sha1 ...], SCRIPT FLUSH [ASYNC|SYNC], SCRIPT KILL [FORCE]
//!
//! Keeps scripts for EVALSHA, on every node, and forgets them.
//!
//! > SCRIPT LOAD "return 7"
//! "59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9"
//! > SCRIPT KILL
//! (error) NOTBUSY No scripts in execution right now.

use annulet_scripting::Sha1;
use serde::{Deserialize, Serialize};

use super::eval;
use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SCRIPT: Spec = Spec {
    name: "script",
    summary: "Has subcommands that manage Lua scripts.",
    since: "2.6.0",
    group: Group::Scripting,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

pub(crate) const LOAD: Spec = Spec {
    name: "script|load",
    summary: "Stores a script for EVALSHA and returns its SHA1.",
    arity: Arity::Exactly(3),
    flags: Flags::NO_SCRIPT.and(Flags::STALE),
    run: Run::Node(NodeCommand::ScriptLoad, load),
    ..SCRIPT
};

/// Runs SCRIPT LOAD on this node.
fn load(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    eval::compile_script(args.at(2), || false)?;
    let script = cx.server.scripts().insert(args.at(2), true)?;
    reply.bulk(script.sha1().to_string().as_bytes());
    Ok(())
}

pub(crate) const EXISTS: Spec = Spec {
    name: "script|exists",
    summary: "Returns whether scripts are known, by their SHA1.",
    arity: Arity::AtLeast(3),
    flags: Flags::NO_SCRIPT,
    run: Run::Node(NodeCommand::ScriptExists, |cx, args, reply| {
        reply.array(args.len() - 2);
        for word in args.iter().skip(2) {
            let is_known =
                Sha1::from_hex(word).and_then(|sha1| cx.server.scripts().find(sha1)).is_some();
            reply.integer(is_known.into());
        }
        Ok(())
    }),
    ..SCRIPT
};

pub(crate) const FLUSH: Spec = Spec {
    name: "script|flush",
    summary: "Removes all scripts.",
    flags: Flags::NO_SCRIPT,
    run: Run::Node(NodeCommand::ScriptFlush, flush),
    ..SCRIPT
};

/// Runs SCRIPT FLUSH on this node.
fn flush(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if !is_flush(args) {
        return Err(Error::other("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    cx.server.scripts().flush();
    reply.ok();
    Ok(())
}

/// Returns whether the arguments of SCRIPT FLUSH are valid, so that it removes all scripts.
pub fn is_flush(args: Args<'_>) -> bool {
    let is_known =
        |word: &[u8]| word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync");
    args.len() <= 3 && args.get(2).is_none_or(is_known)
}

pub(crate) const KILL: Spec = Spec {
    name: "script|kill",
    summary: "Stops a long-running script. If the script has already written data, add FORCE, which also undoes its writes.",
    arity: Arity::AtLeast(2),
    flags: Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY),
    // The DataNode, which knows the running scripts, asks all nodes instead.
    run: Run::Node(NodeCommand::ScriptKill, |_, args, _| {
        is_kill_forced(args).and(KillOutcome::NotBusy.check())
    }),
    ..SCRIPT
};

/// Returns whether a SCRIPT KILL has the option FORCE, or the error for other arguments.
pub fn is_kill_forced(args: Args<'_>) -> Result<bool, Error> {
    match args.len() {
        2 => Ok(false),
        3 if args.at(2).eq_ignore_ascii_case(b"force") => Ok(true),
        _ => Err(KILL.wrong_arity()),
    }
}

/// The outcome of SCRIPT KILL on one node. That on a cluster is the greatest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KillOutcome {
    /// No script runs.
    NotBusy,
    /// A script runs and is not busy yet. As in Redis, SCRIPT KILL waits until it is, or has ended.
    BelowThreshold,
    /// The busy scripts have written.
    Unkillable,
    /// A script was told to end.
    Killed,
}

impl KillOutcome {
    /// Returns the error that the client gets if no script was killed.
    pub fn check(self) -> Outcome {
        let reason = match self {
            Self::Killed => return Ok(()),
            Self::NotBusy | Self::BelowThreshold => "NOTBUSY No scripts in execution right now.",
            Self::Unkillable => {
                "UNKILLABLE Sorry the script already executed write commands against the dataset. Wait until it ends, or roll it back with SCRIPT KILL FORCE."
            }
        };
        Err(Error::other(reason))
    }
}

pub(crate) const HELP: Spec = Spec {
    name: "script|help",
    summary: "Lists the subcommands of SCRIPT.",
    group: SCRIPT.group,
    ..container::HELP
};
