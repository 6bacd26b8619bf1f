//! WAIT replicas milliseconds
//!
//! How many replicas have what this connection wrote. This file checks the arguments and replies 0, which holds for a cluster
//! without replicas. With replicas the node asks the owners of the written slots.
//!
//! > WAIT 0 100
//! (integer) 0
//! > WAIT 0 -1
//! (error) ERR timeout is negative
//! > WAIT 0 9223372036854775807
//! (error) ERR timeout is out of range

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "wait",
    summary: "The number of replicas that have the writes of this connection.",
    since: "3.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: Flags::CONNECTION,
    run: Run::Node(NodeCommand::Wait, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    parse_integer(args.at(1)).ok_or(Error::NotAnInteger)?;
    check_timeout(cx, args.at(2))?;
    reply.integer(0);
    Ok(())
}

/// Checks a timeout in milliseconds.
pub(super) fn check_timeout(cx: &SessionContext<'_>, timeout: &[u8]) -> Outcome {
    let timeout = parse_integer(timeout).ok_or(Error::TimeoutNotAnInteger)?;
    let timeout = u64::try_from(timeout).map_err(|_| Error::NegativeTimeout)?;
    if timeout > i64::MAX as u64 - cx.now_micros / 1000 {
        return Err(Error::TimeoutOutOfRange);
    }
    Ok(())
}
