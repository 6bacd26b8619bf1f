//! CLIENT CACHING YES | NO
//!
//! Says whether the keys that the next command or transaction reads are tracked: YES in the mode OPTIN, NO in the mode OPTOUT.
//!
//! > CLIENT TRACKING ON OPTIN
//! OK
//! > CLIENT CACHING YES
//! OK
//! > CLIENT CACHING NO
//! (error) ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.
//! > CLIENT TRACKING OFF
//! OK

use super::OWN_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "client|caching",
    summary: "Turns tracking for client-side caching on or off for the next command.",
    since: "6.0.0",
    group: Group::Connection,
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: OWN_FLAGS,
    run: Run::Node(NodeCommand::Caching, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let reason = match (&cx.session.tracking, args.at(2).to_ascii_lowercase().as_slice()) {
        (Some(options), word) if options.mode.accepts_caching(word) => {
            cx.session.has_caching_flag = true;
            reply.ok();
            return Ok(());
        }
        (None, _) => {
            "can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
        }
        (_, b"yes") => "YES is only valid when tracking is enabled in OPTIN mode.",
        (_, b"no") => "NO is only valid when tracking is enabled in OPTOUT mode.",
        _ => return Err(Error::Syntax),
    };
    Err(Error::Other(format!("ERR CLIENT CACHING {reason}")))
}
