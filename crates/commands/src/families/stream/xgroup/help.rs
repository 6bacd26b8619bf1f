//! XGROUP HELP
//!
//! Lists the subcommands of XGROUP.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xgroup|help",
    summary: "Lists the subcommands of XGROUP.",
    group: Group::Stream,
    ..container::HELP
};
