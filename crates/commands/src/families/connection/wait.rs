//! WAIT replicas milliseconds
//!
//! How many replicas have what this connection wrote. This file checks the arguments and replies 0, which holds for a cluster
//! without replicas. With replicas the node asks the owners of the written slots. In a script it does not wait.
//!
//! > WAIT 0 100
//! (integer) 0
//! > EVAL "return redis.call('WAIT', 1, 0)" 0
//! (integer) 0
//! > WAIT 0 -1
//! (error) ERR timeout is negative
//! > WAIT 0 9223372036854775807
//! (error) ERR timeout is out of range

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "wait",
    summary: "Waits until replicas have received the writes of this connection.",
    since: "3.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: Flags::CONNECTION,
    run: Run::Node(NodeCommand::Wait, run),
    extras: &Extras { without_session: Some(without_session), ..Extras::NONE },
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    check(args, cx.now_micros / 1000)?;
    reply.integer(0);
    Ok(())
}

fn without_session(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    check(args, cx.now().0)?;
    reply.integer(cx.synchronous_replicas()? as i64);
    Ok(())
}

fn check(args: Args<'_>, now_millis: u64) -> Outcome {
    parse_integer(args.at(1)).ok_or(Error::NotAnInteger)?;
    check_timeout(now_millis, args.at(2))
}

/// Checks a timeout in milliseconds.
pub(super) fn check_timeout(now_millis: u64, timeout: &[u8]) -> Outcome {
    let timeout = parse_integer(timeout).ok_or(Error::TimeoutNotAnInteger)?;
    let timeout = u64::try_from(timeout).map_err(|_| Error::NegativeTimeout)?;
    if timeout > i64::MAX as u64 - now_millis {
        return Err(Error::TimeoutOutOfRange);
    }
    Ok(())
}
