//! The commands and features that need more than one call on locked slots. Each feature has a module of its own.
//!
//! A feature that changes how later requests run, such as a transaction, keeps its state in a type of its module. The
//! [dispatcher](super::dispatch) owns one value of each such type.

pub(super) mod acl;
pub(super) mod blocking;
pub(super) mod client_pause;
pub(super) mod functions;
pub(super) mod info;
pub(super) mod keyless;
pub(super) mod local;
pub(super) mod mode_switch;
pub(super) mod monitor;
pub(super) mod node_lease;
pub(super) mod persistence;
pub(super) mod scripts;
pub(super) mod settings;
pub(super) mod subscriptions;
pub(super) mod tracking;
pub(super) mod transaction;
mod transaction_memory;
mod transaction_queue;
pub(super) mod transaction_split;
pub(super) mod user_refresh;
pub(super) mod wait;
pub(super) mod watch;
