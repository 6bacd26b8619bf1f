//! MODULE subcommand [argument ...]
//!
//! Extensions of Redis. There are none here; tools ask nevertheless.
//!
//! > MODULE nosuch
//! (error) ERR unknown subcommand 'nosuch'. Try MODULE HELP.

pub(crate) mod help;
pub(crate) mod list;

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "module",
    summary: "Exists only for compatibility, because annulet has no modules.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};
