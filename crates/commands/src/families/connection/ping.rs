//! PING [message]
//!
//! The message, or `PONG` without one. A client with subscriptions gets both in the form of a message, if it speaks RESP2.
//!
//! > PING
//! PONG
//! > PING "hello world"
//! "hello world"

use annulet_resp::Version;

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "ping",
    summary: "Returns its argument, or PONG.",
    since: "1.0.0",
    group: Group::Connection,
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: Flags::FAST.and(Flags::CONNECTION).and(Flags::ALLOW_SUBSCRIBED),
    run: Run::Session(run),
    extras: &Extras { without_session: Some(|_, args, reply| write(args, reply)), ..Extras::NONE },
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if cx.session.is_subscribed() && cx.session.version == Version::Resp2 && args.len() <= 2 {
        reply.array(2);
        reply.bulk(b"pong");
        reply.bulk(args.get(1).unwrap_or_default());
        return Ok(());
    }
    write(args, reply)
}

/// Writes the reply for a client without subscriptions.
fn write(args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match args.len() {
        1 => reply.simple("PONG"),
        2 => reply.bulk(args.at(1)),
        _ => return Err(SPEC.wrong_arity()),
    }
    Ok(())
}
