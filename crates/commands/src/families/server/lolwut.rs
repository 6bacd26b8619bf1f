//! LOLWUT [VERSION version]
//!
//! One line with the version of annulet and the version of Redis that it reports, without a picture. Other arguments are ignored.
//!
//! > LOLWUT VERSION new
//! (error) ERR value is not an integer or out of range

use crate::api::prelude::*;
use crate::api::server::REDIS_VERSION;

pub(crate) const SPEC: Spec = Spec {
    name: "lolwut",
    summary: "Returns the version of the server.",
    since: "5.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: Flags::READ.and(Flags::FAST),
    run: Run::Session(run),
    extras: &Extras { without_session: Some(|_, args, reply| write(args, reply)), ..Extras::NONE },
};

fn run(_cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    write(args, reply)
}

/// Writes the reply to LOLWUT.
fn write(args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if let Some(version) = args.get(2)
        && args.at(1).eq_ignore_ascii_case(b"version")
    {
        parse_integer(version).ok_or(Error::NotAnInteger)?;
    }
    let version = env!("CARGO_PKG_VERSION");
    let text = format!("annulet {version}, compatible with Redis ver. {REDIS_VERSION}\n");
    reply.verbatim("txt", &text);
    Ok(())
}
