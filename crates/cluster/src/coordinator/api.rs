//! The types that the NameNode exchanges with the coordinator: options, events, effects, stored state and answers.

mod admin_error;
mod backups;
mod durable_state;
mod event;
mod fault_tolerance;
mod options;
mod rebalance;
mod status;
mod text;

pub use self::admin_error::*;
pub use self::backups::*;
pub use self::durable_state::*;
pub use self::event::*;
pub use self::fault_tolerance::*;
pub use self::options::*;
pub use self::rebalance::*;
pub use self::status::*;
pub use self::text::*;
