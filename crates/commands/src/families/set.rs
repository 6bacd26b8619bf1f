//! Commands on sets.

mod members;
mod random;
mod set_operations;
mod smove;

use std::collections::BTreeMap;
use std::rc::Rc;

use annulet_resp::Error;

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

/// Returns the error for the count -2^63, whose absolute value does not fit in 64 bits.
pub(crate) fn out_of_range() -> Error {
    let least = -i64::MAX;
    let most = i64::MAX;
    Error::Other(format!("ERR value is out of range, value must between {least} and {most}"))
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
