//! XINFO HELP
//!
//! Lists the subcommands of XINFO.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xinfo|help",
    summary: "Lists the subcommands of XINFO.",
    group: Group::Stream,
    ..container::HELP
};
