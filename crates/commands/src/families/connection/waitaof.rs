//! WAITAOF local replicas milliseconds
//!
//! Whether the owners, and how many replicas, have synced what this connection wrote. This file checks the arguments and replies
//! zeros, which holds without a data directory. With one the node asks all copies of the written slots to sync.
//! In a script it does not wait, and replies zeros.
//!
//! > EVAL "return redis.call('WAITAOF', 0, 1, 0)" 0
//! 1) (integer) 0
//! 2) (integer) 0
//! > WAITAOF 0 0 -1
//! (error) ERR timeout is negative
//! > WAITAOF 2 0 0
//! (error) ERR value is out of range, value must between 0 and 1
//! > WAITAOF 1 0 0
//! (error) ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "waitaof",
    summary: "Waits until the writes of this connection are synced to disk.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::Exactly(4),
    keys: Keys::None,
    flags: Flags::CONNECTION,
    run: Run::Node(NodeCommand::WaitAof, run),
    extras: &Extras { without_session: Some(without_session), ..Extras::NONE },
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    write(args, cx.now_micros / 1000, cx.server.is_persistent(), reply)
}

fn without_session(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    write(args, cx.now().0, cx.nested()?.supervisor.is_persistent(), reply)
}

fn write(args: Args<'_>, now_millis: u64, is_persistent: bool, reply: &mut Reply<'_>) -> Outcome {
    let local = parse_integer(args.at(1)).ok_or(Error::NotAnInteger)?;
    if !(0..=1).contains(&local) {
        return Err(Error::other("ERR value is out of range, value must between 0 and 1"));
    }
    if parse_integer(args.at(2)).is_none_or(|replicas| replicas < 0) {
        return Err(Error::other("ERR value is out of range, must be positive"));
    }
    super::wait::check_timeout(now_millis, args.at(3))?;
    if local == 1 && !is_persistent {
        return Err(Error::other(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        ));
    }
    reply.array(2);
    reply.integer(0);
    reply.integer(0);
    Ok(())
}
