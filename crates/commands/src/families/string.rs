//! Commands on string values.

pub(crate) mod append;
pub(crate) mod decr;
pub(crate) mod decrby;
pub(crate) mod delex;
pub(crate) mod delifeq;
pub(crate) mod digest;
pub(crate) mod get;
pub(crate) mod getdel;
pub(crate) mod getex;
pub(crate) mod getrange;
pub(crate) mod getset;
pub(crate) mod incr;
pub(crate) mod incrby;
pub(crate) mod incrbyfloat;
pub(crate) mod lcs;
pub(crate) mod mget;
pub(crate) mod mset;
pub(crate) mod msetex;
pub(crate) mod msetnx;
pub(crate) mod overwrite;
pub(crate) mod psetex;
pub(crate) mod set;
mod set_options;
pub(crate) mod setex;
pub(crate) mod setnx;
pub(crate) mod setrange;
pub(crate) mod strlen;
pub(crate) mod substr;

use crate::api::prelude::*;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &append::SPEC,
    &decr::SPEC,
    &decrby::SPEC,
    &delex::SPEC,
    &delifeq::SPEC,
    &digest::SPEC,
    &get::SPEC,
    &getdel::SPEC,
    &getex::SPEC,
    &getrange::SPEC,
    &getset::SPEC,
    &incr::SPEC,
    &incrby::SPEC,
    &incrbyfloat::SPEC,
    &lcs::SPEC,
    &mget::SPEC,
    &mset::SPEC,
    &msetex::SPEC,
    &msetnx::SPEC,
    &psetex::SPEC,
    &set::SPEC,
    &setex::SPEC,
    &setnx::SPEC,
    &setrange::SPEC,
    &strlen::SPEC,
    &substr::SPEC,
];

/// The longest string, in bytes: the longest argument (`proto-max-bulk-len`).
const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Writes the value of a string key that is about to change, or null. Returns whether the key exists.
///
/// # Errors
/// When the key holds another type, or the reply would be too large.
fn reply_before_change(
    cx: &mut Context<'_>,
    key: &[u8],
    reply: &mut Reply<'_>,
) -> Result<bool, Error> {
    let exists = cx.reply_string(key, reply)?;
    reply.check_room(0)?;
    Ok(exists)
}
