//! CLIENT UNBLOCK id [TIMEOUT | ERROR]
//!
//! Ends the blocking command of a connection of this node. With TIMEOUT, the default, the command replies as after its timeout, with
//! ERROR it fails with `UNBLOCKED`. Replies 1, or 0 when there is no such connection or it does not wait.
//!
//! > CLIENT UNBLOCK 7
//! (integer) 0
//! > CLIENT UNBLOCK 7 SOON
//! (error) ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR

use super::OWN_FLAGS;
use crate::api::prelude::*;
use crate::api::server::UnblockMode;

pub(crate) const SPEC: Spec = Spec {
    name: "client|unblock",
    summary: "Ends the blocking command of a connection.",
    since: "5.0.0",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: OWN_FLAGS.and(Flags::ADMIN),
    run: Run::Node(NodeCommand::Unblock, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 4 {
        return Err(Error::subcommand_arguments("client", args));
    }
    let by = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"timeout") => UnblockMode::AsTimeout,
        Some(b"error") => UnblockMode::WithError,
        Some(_) => return Err(Error::UnblockReason),
    };
    let id = parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
    let ended = u64::try_from(id).is_ok_and(|id| cx.server.unblock(id, by));
    reply.integer(i64::from(ended));
    Ok(())
}
