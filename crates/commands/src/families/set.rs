//! Commands on sets.

mod members;
mod random;
mod set_operations;
mod smove;

use std::collections::BTreeMap;
use std::rc::Rc;

use annulet_resp::{Args, Error, parse_usize};

use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &set_operations::SDIFF,
    &set_operations::SDIFFSTORE,
    &set_operations::SINTER,
    &set_operations::SINTERCARD,
    &set_operations::SINTERSTORE,
    &set_operations::SUNION,
    &set_operations::SUNIONSTORE,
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

/// Reads the `LIMIT limit` that may end SINTERCARD and ZINTERCARD at position `at`. 0 stands for no limit.
pub(crate) fn parse_limit(args: Args<'_>, at: usize) -> Result<usize, Error> {
    let limit = match (args.get(at), args.get(at + 1)) {
        (None, _) => 0,
        (Some(word), Some(limit)) if word.eq_ignore_ascii_case(b"limit") => {
            parse_usize(limit).ok_or_else(|| Error::other("ERR LIMIT can't be negative"))?
        }
        _ => return Err(Error::Syntax),
    };
    if args.len() > at + 2 { Err(Error::Syntax) } else { Ok(limit) }
}

/// Loads the value of each key. Repeated keys share one value, so that a request cannot multiply the memory of a small set.
pub(crate) fn load_operands<'k, T>(
    keys: impl Iterator<Item = &'k [u8]>,
    mut load: impl FnMut(&[u8]) -> Result<T, Error>,
) -> Result<Vec<Rc<T>>, Error> {
    let mut loaded = BTreeMap::new();
    keys.map(|key| {
        // Repeated keys are looked up too: each counts as a hit or a miss.
        let value = load(key)?;
        Ok(Rc::clone(loaded.entry(key).or_insert_with(|| Rc::new(value))))
    })
    .collect()
}
