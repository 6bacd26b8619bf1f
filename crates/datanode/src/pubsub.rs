//! Messages for subscribers.

pub(crate) mod broker;
pub(crate) mod key_events;
pub(crate) mod monitor;
