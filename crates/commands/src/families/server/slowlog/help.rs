//! SLOWLOG HELP
//!
//! Lists the subcommands of SLOWLOG.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "slowlog|help",
    summary: "Lists the subcommands of SLOWLOG.",
    since: "6.2.0",
    ..container::HELP
};
