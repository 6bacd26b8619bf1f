//! Facts about every command: where its keys are, what it does to them, and which node can run it. The client library routes
//! requests by them; `annulet-commands` implements the commands.

mod commands;
mod flags;
mod keys;
mod names;
mod route;

pub use flags::Flags;
pub use keys::{ArgList, KeyPositions, Keys};
pub use names::{NameIndex, buckets, is_subcommand};
pub use route::{CommandRoute, Route, find, find_name};
