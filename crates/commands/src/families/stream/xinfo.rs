//! XINFO subcommand [argument ...]
//!
//! Facts about a stream. Each subcommand has a file of its own.
//!
//! > XINFO nosuch orders
//! (error) ERR unknown subcommand 'nosuch'. Try XINFO HELP.

pub(crate) mod consumers;
pub(crate) mod full;
pub(crate) mod groups;
pub(crate) mod help;
pub(crate) mod stream;

use annulet_store::value::{Stream, StreamView};

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xinfo",
    summary: "Has subcommands that inspect streams.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

/// Returns the stream that a subcommand is about.
fn view<'c>(cx: &'c mut Context<'_>, key: &[u8]) -> Result<StreamView<'c>, Error> {
    cx.view::<Stream>(key)?.ok_or(Error::NoSuchKey)
}

/// Writes a number under a name, null when it is not known.
fn number_or_null(name: &str, number: Option<u64>, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    match number {
        Some(number) => reply.integer(number as i64),
        None => reply.null(),
    }
}
