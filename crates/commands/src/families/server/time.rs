//! TIME
//!
//! The server's clock: seconds since the epoch, and microseconds within the second.
//!
//! > TIME
//! 1) "1700000000"
//! 2) "123456"

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "time",
    summary: "Returns the server's clock.",
    since: "2.6.0",
    group: Group::Server,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::FAST.and(Flags::LOADING).and(Flags::STALE),
    run: Run::Session(run),
    extras: &Extras { without_session: Some(without_session), ..Extras::NONE },
};

fn without_session(cx: &mut Context<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.fix_time()?;
    write(cx.nested()?.supervisor.unix_micros().max(cx.now().0 * 1000), reply);
    Ok(())
}

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    write(cx.now_micros, reply);
    Ok(())
}

/// Writes the reply to TIME, for a time in microseconds since the epoch.
fn write(now_micros: u64, reply: &mut Reply<'_>) {
    reply.array(2);
    for number in [now_micros / 1_000_000, now_micros % 1_000_000] {
        reply.bulk(itoa::Buffer::new().format(number).as_bytes());
    }
}
