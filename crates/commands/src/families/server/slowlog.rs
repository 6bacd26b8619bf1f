//! SLOWLOG subcommand [argument ...]
//!
//! Commands for which a client waited at least `slowlog-log-slower-than`. Each subcommand has a file of its own.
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
    summary: "Has subcommands that read and clear the slow log.",
    since: "2.2.12",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

/// The flags that all subcommands share.
const SLOWLOG_FLAGS: Flags = Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE);
