//! CLIENT REPLY ON | OFF | SKIP
//!
//! Chooses which requests of the connection are answered: every one, none, or every one but the next. OFF and SKIP are
//! not answered themselves.
//!
//! > CLIENT REPLY ON
//! OK
//! > CLIENT REPLY MAYBE
//! (error) ERR syntax error

use super::OWN_FLAGS;
use crate::api::prelude::*;
use crate::api::session::ReplyMode;

pub(crate) const SPEC: Spec = Spec {
    name: "client|reply",
    summary: "Turns the server's replies on or off for this connection.",
    since: "3.2.0",
    group: Group::Connection,
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: OWN_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match args.at(2).to_ascii_lowercase().as_slice() {
        b"on" => {
            cx.session.replies = ReplyMode::All;
            reply.ok();
        }
        b"off" => cx.session.replies = ReplyMode::None,
        b"skip" if cx.session.replies != ReplyMode::None => {
            cx.session.replies = ReplyMode::SkipNext;
        }
        b"skip" => {}
        _ => return Err(Error::Syntax),
    }
    Ok(())
}
