//! MEMORY HELP
//!
//! Lists the subcommands of MEMORY.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "memory|help",
    summary: "Lists the subcommands of MEMORY.",
    since: "4.0.0",
    ..container::HELP
};
