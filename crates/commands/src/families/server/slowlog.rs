//! SLOWLOG subcommand [argument ...]
//!
//! Commands that took longer than `slowlog-log-slower-than`. Each subcommand has a file of its own.
//!
//! > SLOWLOG nosuch
//! (error) ERR unknown subcommand 'nosuch'. Try SLOWLOG HELP.

pub(crate) mod get;
pub(crate) mod help;
pub(crate) mod len;
pub(crate) mod reset;

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "slowlog",
    summary: "Commands that have taken long.",
    since: "2.2.12",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
};

/// The flags that all subcommands share.
const SLOWLOG_FLAGS: Flags = Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE);

/// A command that took long, as `SLOWLOG GET` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowCommand {
    /// Rises with each entry, also after a reset.
    pub id: u64,
    /// When the command ended, in seconds since 1970.
    pub at_seconds: u64,
    /// How long the command took, in microseconds.
    pub micros: u64,
    /// The words of the request. Long ones are cut, and so are long requests.
    pub args: Vec<Vec<u8>>,
    /// The address of the client, `host:port`; empty when another node has forwarded the command.
    pub client: String,
    /// The name set by `CLIENT SETNAME`.
    pub client_name: Vec<u8>,
}
