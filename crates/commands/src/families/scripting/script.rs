//! SCRIPT LOAD script, SCRIPT EXISTS sha1 [sha1 ...], SCRIPT FLUSH [ASYNC|SYNC], SCRIPT KILL
//!
//! Keeps scripts for EVALSHA, on every node, and forgets them.
//!
//! > SCRIPT LOAD "return 7"
//! "59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9"
//! > SCRIPT KILL
//! (error) NOTBUSY No scripts in execution right now.

use annulet_scripting::Sha1;

use super::eval;
use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SCRIPT: Spec = Spec {
    name: "script",
    summary: "A container for commands on scripts.",
    since: "2.6.0",
    group: Group::Scripting,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
};

pub(crate) const LOAD: Spec = Spec {
    name: "script|load",
    summary: "Stores a script for EVALSHA and returns its SHA1.",
    arity: Arity::Exactly(3),
    flags: Flags::NO_SCRIPT.and(Flags::STALE),
    run: Run::Session(load),
    ..SCRIPT
};

/// Runs SCRIPT LOAD on this node.
fn load(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    eval::check(args.at(2))?;
    let script = cx.server.scripts().insert(args.at(2), true)?;
    reply.bulk(script.sha1().to_string().as_bytes());
    Ok(())
}

pub(crate) const EXISTS: Spec = Spec {
    name: "script|exists",
    summary: "Whether scripts are known, by their SHA1.",
    arity: Arity::AtLeast(3),
    flags: Flags::NO_SCRIPT,
    run: Run::Session(|cx, args, reply| {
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
    run: Run::Session(flush),
    ..SCRIPT
};

/// Runs SCRIPT FLUSH on this node.
fn flush(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if !is_flush(args) {
        return Err(Error::Other("ERR SCRIPT FLUSH only support SYNC|ASYNC option".to_owned()));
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
    summary: "Ends a script that has run for long and has written nothing.",
    arity: Arity::Exactly(2),
    flags: Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY),
    run: Run::Session(|cx, _, reply| {
        cx.server.scripts().running.kill().check()?;
        reply.ok();
        Ok(())
    }),
    ..SCRIPT
};

pub(crate) const HELP: Spec = Spec {
    name: "script|help",
    summary: "Lists the subcommands of SCRIPT.",
    group: SCRIPT.group,
    ..container::HELP
};
