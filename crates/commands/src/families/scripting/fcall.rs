//! FCALL function numkeys [key ...] [arg ...], FCALL_RO
//!
//! Runs a function like a script. No Lua variable of its library keeps a change from one call to the next.
//! FCALL_RO runs only functions with the flag `no-writes`.
//!
//! > FUNCTION LOAD "#!lua name=tools\nredis.register_function('first', function(keys, args) return args[1] end)"
//! "tools"
//! > FCALL first 0 a b
//! "a"
//! > FCALL second 0
//! (error) ERR Function not found

use super::eval::{self, EVAL, EVAL_RO};
use crate::api::prelude::*;

pub(crate) const FCALL: Spec = Spec {
    name: "fcall",
    summary: "Runs a function of a library.",
    since: "7.0.0",
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, false)),
    flags: EVAL.flags.and(Flags::CALLS_FUNCTION),
    ..EVAL
};

pub(crate) const FCALL_RO: Spec = Spec {
    name: "fcall_ro",
    summary: "Runs a function that has the flag no-writes.",
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, true)),
    flags: EVAL_RO.flags.and(Flags::CALLS_FUNCTION),
    ..EVAL_RO
};

/// Returns whether a command is FCALL or FCALL_RO.
pub fn is_fcall(spec: &Spec) -> bool {
    spec.flags.contains(Flags::CALLS_FUNCTION)
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, is_read_only: bool) -> Outcome {
    let supervisor = cx.nested()?.supervisor;
    let script = supervisor
        .functions()
        .find(args.at(1))
        .ok_or_else(|| Error::other("ERR Function not found"))?;
    parse_integer(args.at(2)).ok_or_else(|| Error::other("ERR Bad number of keys provided"))?;
    let keys = eval::key_count(args)?;
    supervisor.note_fcall(Some(args));
    let outcome = eval::run_script(cx, (args, keys), reply, &script, is_read_only);
    supervisor.note_fcall(None);
    outcome
}
