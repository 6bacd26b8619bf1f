//! LATENCY subcommand [argument ...]
//!
//! How long commands take, and when something took longer than `latency-monitor-threshold`. Each subcommand has a file of its
//! own.
//!
//! > LATENCY nosuch
//! (error) ERR unknown subcommand 'nosuch'. Try LATENCY HELP.

pub(crate) mod doctor;
pub(crate) mod graph;
pub(crate) mod help;
pub(crate) mod histogram;
pub(crate) mod history;
pub(crate) mod latest;
pub(crate) mod reset;

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "latency",
    summary: "Has subcommands that report latency.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

/// The flags that all subcommands share.
const LATENCY_FLAGS: Flags =
    Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::LOADING).and(Flags::STALE);
