//! CONFIG subcommand [argument ...]
//!
//! The configuration of the node. Each subcommand has a file of its own.

pub(crate) mod get;
pub(crate) mod help;
pub(crate) mod resetstat;
pub(crate) mod rewrite;
pub(crate) mod set;

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "config",
    summary: "Has subcommands that read and change settings.",
    since: "2.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER.and(Flags::SECRET_SETTINGS),
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

/// The flags that all subcommands share.
const CONFIG_FLAGS: Flags =
    Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::LOADING).and(Flags::STALE);
