//! ECHO message
//!
//! The message.
//!
//! > ECHO "hello world"
//! "hello world"

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "echo",
    summary: "Returns its argument.",
    since: "1.0.0",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::FAST.and(Flags::LOADING).and(Flags::STALE).and(Flags::CONNECTION),
    run: Run::Session(run),
    extras: &Extras { without_session: Some(without_session), ..Extras::NONE },
};

fn without_session(_cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.bulk(args.at(1));
    Ok(())
}

fn run(_cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.bulk(args.at(1));
    Ok(())
}
