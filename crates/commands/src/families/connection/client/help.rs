//! CLIENT HELP
//!
//! Lists the subcommands of CLIENT.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "client|help",
    summary: "Lists the subcommands of CLIENT.",
    group: Group::Connection,
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::CONNECTION).and(Flags::KEEPS_CACHING),
    ..container::HELP
};
