//! MEMORY subcommand [argument ...]
//!
//! How much memory keys and the server take. Each subcommand has a file of its own.
//!
//! > MEMORY nosuch key
//! (error) ERR unknown subcommand 'nosuch'. Try MEMORY HELP.

pub(crate) mod help;
pub(crate) mod stats;
pub(crate) mod usage;

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "memory",
    summary: "How much memory keys and the server take.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
};
