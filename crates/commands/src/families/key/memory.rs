//! MEMORY subcommand [argument ...]
//!
//! How much memory keys and the server take. Each subcommand has a file of its own.
//!
//! > MEMORY nosuch key
//! (error) ERR unknown subcommand 'nosuch'. Try MEMORY HELP.

pub(crate) mod doctor;
pub(crate) mod help;
pub(crate) mod malloc_stats;
pub(crate) mod purge;
pub(crate) mod stats;
pub(crate) mod usage;

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "memory",
    summary: "Has subcommands that report memory usage.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

/// Returns the number in a field of INFO; 0 if there is none.
fn info_number(info: &str, name: &str) -> i64 {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|value| value.trim().parse().ok()).unwrap_or(0)
}
