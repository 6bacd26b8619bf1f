//! OBJECT HELP
//!
//! Lists the subcommands of OBJECT.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "object|help",
    summary: "Lists the subcommands of OBJECT.",
    since: "6.2.0",
    group: Group::Generic,
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::KEYSPACE),
    ..container::HELP
};
