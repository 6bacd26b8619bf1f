//! ACL subcommand [argument ...]
//!
//! The users of the cluster and their permissions.
//!
//! > ACL nosuch
//! (error) ERR unknown subcommand 'nosuch'. Try ACL HELP.

pub(crate) mod cat;
pub(crate) mod deluser;
pub(crate) mod dryrun;
pub(crate) mod genpass;
pub(crate) mod getuser;
pub(crate) mod help;
pub(crate) mod list;
pub(crate) mod load;
pub(crate) mod log;
pub(crate) mod save;
pub(crate) mod setuser;
pub(crate) mod users;
pub(crate) mod whoami;

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl",
    summary: "Has subcommands that manage users.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

/// The flags that subcommands share which do not ask for other users.
const ACL_FLAGS: Flags = Flags::NO_SCRIPT.and(Flags::LOADING).and(Flags::STALE);
