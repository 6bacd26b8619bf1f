//! Commands on sets.

mod combine;
mod members;
mod random;
mod smove;

use annulet_resp::Error;

use crate::api::spec::Spec;

/// The rows of these commands, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &combine::SDIFF,
    &combine::SDIFFSTORE,
    &combine::SINTER,
    &combine::SINTERCARD,
    &combine::SINTERSTORE,
    &combine::SUNION,
    &combine::SUNIONSTORE,
    &members::SADD,
    &members::SCARD,
    &members::SISMEMBER,
    &members::SMEMBERS,
    &members::SMISMEMBER,
    &members::SREM,
    &members::SSCAN,
    &random::SPOP,
    &random::SRANDMEMBER,
    &smove::SPEC,
];

/// Returns the error for the count -2^63, whose absolute value does not fit in 64 bits.
pub(crate) fn out_of_range() -> Error {
    let (least, most) = (-i64::MAX, i64::MAX);
    Error::Other(format!("ERR value is out of range, value must between {least} and {most}"))
}
