//! COMMAND HELP
//!
//! Lists the subcommands of COMMAND.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "command|help",
    summary: "Lists the subcommands of COMMAND.",
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::CONNECTION),
    ..container::HELP
};
