//! ACL HELP
//!
//! Lists the subcommands of ACL.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|help",
    summary: "Lists the subcommands of ACL.",
    since: "6.0.0",
    ..container::HELP
};
