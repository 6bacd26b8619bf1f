//! CLIENT PAUSE milliseconds [WRITE | ALL]
//!
//! Makes the requests of clients wait: all, or those that may write or publish. On a cluster port it holds for the clients of
//! this node, on a client port for those of the whole cluster. A pause in effect is never shortened or weakened.
//!
//! > CLIENT PAUSE 0 WRITE
//! OK
//! > CLIENT PAUSE 10 READ
//! (error) ERR CLIENT PAUSE mode must be WRITE or ALL
//! > CLIENT PAUSE -1
//! (error) ERR timeout is negative

use super::OWN_FLAGS;
use crate::api::prelude::*;
use crate::api::server::ClientPause;

pub(crate) const SPEC: Spec = Spec {
    name: "client|pause",
    summary: "Makes the requests of clients wait for some time.",
    since: "3.0.0",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: OWN_FLAGS.and(Flags::ADMIN).and(Flags::AFTER_EARLIER_REPLIES).and(Flags::NEEDS_CLUSTER),
    run: Run::Node(NodeCommand::Deferred, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 4 {
        return Err(Error::subcommand_arguments("client", args));
    }
    let includes_reads = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"all") => true,
        Some(b"write") => false,
        Some(_) => {
            return Err(Error::other("ERR CLIENT PAUSE mode must be WRITE or ALL"));
        }
    };
    let millis = parse_integer(args.at(2)).ok_or(Error::TimeoutNotAnInteger)?;
    if millis < 0 {
        return Err(Error::NegativeTimeout);
    }
    let until_ms =
        millis.checked_add_unsigned(cx.now_micros / 1000).ok_or(Error::TimeoutOutOfRange)?;
    cx.server
        .pause_clients(Some(ClientPause { until_ms: until_ms.cast_unsigned(), includes_reads }));
    reply.ok();
    Ok(())
}
