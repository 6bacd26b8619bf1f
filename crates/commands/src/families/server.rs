//! Commands on the server.

pub(crate) mod acl;
pub(crate) mod bgrewriteaof;
pub(crate) mod bgsave;
pub(crate) mod command;
pub(crate) mod config;
pub(crate) mod dbsize;
pub(crate) mod flushall;
pub(crate) mod flushdb;
pub(crate) mod info;
pub(crate) mod lastsave;
pub(crate) mod latency;
mod lolwut;
pub(crate) mod module;
pub(crate) mod monitor;
pub(crate) mod role;
pub(crate) mod save;
pub(crate) mod shutdown;
pub(crate) mod slowlog;
mod time;

use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &acl::SPEC,
    &acl::cat::SPEC,
    &acl::help::SPEC,
    &acl::deluser::SPEC,
    &acl::dryrun::SPEC,
    &acl::genpass::SPEC,
    &acl::getuser::SPEC,
    &acl::list::SPEC,
    &acl::load::SPEC,
    &acl::log::SPEC,
    &acl::save::SPEC,
    &acl::setuser::SPEC,
    &acl::users::SPEC,
    &acl::whoami::SPEC,
    &bgrewriteaof::SPEC,
    &bgsave::SPEC,
    &command::SPEC,
    &command::count::SPEC,
    &command::docs::SPEC,
    &command::getkeys::SPEC,
    &command::getkeysandflags::SPEC,
    &command::help::SPEC,
    &command::info::SPEC,
    &command::list::SPEC,
    &config::SPEC,
    &config::get::SPEC,
    &config::help::SPEC,
    &config::resetstat::SPEC,
    &config::rewrite::SPEC,
    &config::set::SPEC,
    &dbsize::SPEC,
    &flushall::SPEC,
    &flushdb::SPEC,
    &info::SPEC,
    &lastsave::SPEC,
    &latency::SPEC,
    &latency::doctor::SPEC,
    &latency::graph::SPEC,
    &latency::help::SPEC,
    &latency::histogram::SPEC,
    &latency::history::SPEC,
    &latency::latest::SPEC,
    &latency::reset::SPEC,
    &lolwut::SPEC,
    &module::SPEC,
    &module::help::SPEC,
    &module::list::SPEC,
    &monitor::SPEC,
    &role::SPEC,
    &save::SPEC,
    &shutdown::SPEC,
    &slowlog::SPEC,
    &slowlog::get::SPEC,
    &slowlog::help::SPEC,
    &slowlog::len::SPEC,
    &slowlog::reset::SPEC,
    &time::SPEC,
];
