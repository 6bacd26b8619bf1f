//! Commands on keys of any type.

pub(crate) mod copy;
pub(crate) mod del;
pub(crate) mod dump;
pub(crate) mod dumpslot;
pub(crate) mod exists;
pub(crate) mod expire;
pub(crate) mod expireat;
pub(crate) mod expiretime;
pub(crate) mod keys;
pub(crate) mod memory;
pub(crate) mod move_key;
pub(crate) mod object;
pub(crate) mod persist;
pub(crate) mod pexpire;
pub(crate) mod pexpireat;
pub(crate) mod pexpiretime;
pub(crate) mod pttl;
pub(crate) mod randomkey;
pub(crate) mod rename;
pub(crate) mod renamenx;
pub(crate) mod restore;
pub(crate) mod resumeexpiry;
pub(crate) mod scan;
pub(crate) mod sort;
pub(crate) mod touch;
pub(crate) mod transfer;
pub(crate) mod ttl;
pub(crate) mod type_name;
pub(crate) mod unlink;

use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &copy::SPEC,
    &del::SPEC,
    &dump::SPEC,
    &dumpslot::SPEC,
    &exists::SPEC,
    &expire::SPEC,
    &expireat::SPEC,
    &expiretime::SPEC,
    &keys::SPEC,
    &memory::SPEC,
    &memory::doctor::SPEC,
    &memory::help::SPEC,
    &memory::malloc_stats::SPEC,
    &memory::purge::SPEC,
    &memory::stats::SPEC,
    &memory::usage::SPEC,
    &move_key::SPEC,
    &object::SPEC,
    &object::encoding::SPEC,
    &object::freq::SPEC,
    &object::help::SPEC,
    &object::idletime::SPEC,
    &object::refcount::SPEC,
    &persist::SPEC,
    &pexpire::SPEC,
    &pexpireat::SPEC,
    &pexpiretime::SPEC,
    &pttl::SPEC,
    &randomkey::SPEC,
    &rename::SPEC,
    &renamenx::SPEC,
    &restore::SPEC,
    &resumeexpiry::SPEC,
    &scan::SPEC,
    &sort::SORT,
    &sort::SORT_RO,
    &touch::SPEC,
    &ttl::SPEC,
    &type_name::SPEC,
    &unlink::SPEC,
];
