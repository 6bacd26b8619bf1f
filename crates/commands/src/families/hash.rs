//! Commands on hashes.

mod fields;
mod hdel;
mod hexpire;
mod hget;
mod hgetall;
mod hgetex;
mod hincrby;
mod hlen;
mod hpersist;
mod hrandfield;
mod hscan;
mod hset;
mod hsetex;
mod httl;

use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &hdel::SPEC,
    &hexpire::HEXPIRE,
    &hexpire::HEXPIREAT,
    &hexpire::HPEXPIRE,
    &hexpire::HPEXPIREAT,
    &hget::HEXISTS,
    &hget::HGET,
    &hget::HMGET,
    &hget::HSTRLEN,
    &hgetall::HGETALL,
    &hgetall::HKEYS,
    &hgetall::HVALS,
    &hgetex::HGETDEL,
    &hgetex::HGETEX,
    &hincrby::HINCRBY,
    &hincrby::HINCRBYFLOAT,
    &hlen::SPEC,
    &hpersist::SPEC,
    &hrandfield::SPEC,
    &hscan::SPEC,
    &hset::HMSET,
    &hset::HSET,
    &hset::HSETNX,
    &hsetex::SPEC,
    &httl::HEXPIRETIME,
    &httl::HPEXPIRETIME,
    &httl::HPTTL,
    &httl::HTTL,
];
