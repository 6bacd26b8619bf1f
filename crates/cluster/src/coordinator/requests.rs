//! Answers the requests of nodes and administrators. The phase decides whether a request is carried out, waits, or is refused.

pub(super) mod admin;
pub(super) mod refusals;
pub(super) mod registration;
pub(super) mod settings;
pub(super) mod status;
