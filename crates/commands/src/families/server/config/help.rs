//! CONFIG HELP
//!
//! Lists the subcommands of CONFIG.

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec =
    Spec { name: "config|help", summary: "Lists the subcommands of CONFIG.", ..container::HELP };
