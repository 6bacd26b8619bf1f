//! WAITAOF local replicas milliseconds
//!
//! Whether the owners, and how many replicas, have synced what this connection wrote. This file checks the arguments and replies
//! zeros, which holds without a data directory. With one the node asks all copies of the written slots to sync.
//!
//! > WAITAOF 0 0 -1
//! (error) ERR timeout is negative
//! > WAITAOF 2 0 0
//! (error) ERR value is out of range, value must between 0 and 1
//! > WAITAOF 1 0 0
//! (error) ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "waitaof",
    summary: "The copies that have synced the writes of this connection.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::Exactly(4),
    keys: Keys::None,
    flags: Flags::NO_SCRIPT.and(Flags::CONNECTION),
    run: Run::Node(NodeCommand::WaitAof, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let local = parse_integer(args.at(1)).ok_or(Error::NotAnInteger)?;
    if !(0..=1).contains(&local) {
        return Err(Error::Other(
            "ERR value is out of range, value must between 0 and 1".to_owned(),
        ));
    }
    if parse_integer(args.at(2)).is_none_or(|replicas| replicas < 0) {
        return Err(Error::Other("ERR value is out of range, must be positive".to_owned()));
    }
    super::wait::check_timeout(cx, args.at(3))?;
    if local == 1 && !cx.server.is_persistent() {
        return Err(Error::Other(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."
                .to_owned(),
        ));
    }
    reply.array(2);
    reply.integer(0);
    reply.integer(0);
    Ok(())
}
