//! LATENCY HELP
//!
//! Lists the subcommands of LATENCY.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "latency|help",
    summary: "Lists the subcommands of LATENCY.",
    since: "2.8.13",
    ..container::HELP
};
