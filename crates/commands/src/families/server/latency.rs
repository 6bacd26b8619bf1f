//! LATENCY subcommand [argument ...]
//!
//! How long commands take, and when something took longer than `latency-monitor-threshold`. Each subcommand has a file of its
//! own.
//!
//! > LATENCY nosuch
//! (error) ERR unknown subcommand 'nosuch'. Try LATENCY HELP.

pub(crate) mod doctor;
pub(crate) mod help;
pub(crate) mod histogram;
pub(crate) mod history;
pub(crate) mod latest;
pub(crate) mod reset;

use std::collections::VecDeque;

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "latency",
    summary: "How long commands take.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
};

/// The flags that all subcommands share.
const LATENCY_FLAGS: Flags =
    Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::LOADING).and(Flags::STALE);

/// A kind of action that has taken longer than `latency-monitor-threshold`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatencyEvent {
    /// The name: `command`, `fast-command`.
    pub name: &'static str,
    /// The longest time, in milliseconds.
    pub millis_max: u64,
    /// Seconds since 1970, and the longest time within each in milliseconds; the oldest first.
    pub samples: VecDeque<(u64, u64)>,
}

/// How long the calls of one command took.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatencyHistogram {
    /// The command's name.
    pub command: &'static str,
    /// How often the command was called.
    pub calls: u64,
    /// Microseconds, ascending, and how many calls took no longer.
    pub counts: Vec<(u64, u64)>,
}
