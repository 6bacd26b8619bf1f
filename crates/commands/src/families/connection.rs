//! Commands on the client's own connection.

pub(crate) mod auth;
pub(crate) mod client;
pub(crate) mod echo;
pub(crate) mod hello;
mod ping;
pub(crate) mod quit;
pub(crate) mod reset;
pub(crate) mod select;
pub(crate) mod wait;
pub(crate) mod waitaof;

use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &auth::SPEC,
    &client::SPEC,
    &client::caching::SPEC,
    &client::getname::SPEC,
    &client::getredir::SPEC,
    &client::help::SPEC,
    &client::id::SPEC,
    &client::info::SPEC,
    &client::kill::SPEC,
    &client::list::SPEC,
    &client::no_evict::SPEC,
    &client::no_touch::SPEC,
    &client::pause::SPEC,
    &client::reply::SPEC,
    &client::setinfo::SPEC,
    &client::setname::SPEC,
    &client::tracking::SPEC,
    &client::trackinginfo::SPEC,
    &client::unblock::SPEC,
    &client::unpause::SPEC,
    &echo::SPEC,
    &hello::SPEC,
    &ping::SPEC,
    &quit::SPEC,
    &reset::SPEC,
    &select::SPEC,
    &wait::SPEC,
    &waitaof::SPEC,
];
