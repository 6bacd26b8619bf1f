//! MODULE HELP
//!
//! Lists the subcommands of MODULE.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec =
    Spec { name: "module|help", summary: "Lists the subcommands of MODULE.", ..container::HELP };
