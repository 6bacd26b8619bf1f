//! The number of a logical database, as it is given.

use annulet_catalogue::Flags;
use annulet_resp::{Error, parse_integer};
use annulet_store::Db;

use crate::api::context::Context;
use crate::api::spec::Spec;

/// Reads the number of a database of the same kind as `selected`. Numbers beyond 32 bits have an error of their own, as in
/// Redis.
pub(crate) fn parse(word: &[u8], selected: Db) -> Result<Db, Error> {
    let number = parse_integer(word).ok_or(Error::NotAnInteger)?;
    let number = i32::try_from(number).map_err(|_| Error::NotA32BitInteger)?;
    u8::try_from(number)
        .ok()
        .and_then(|number| selected.sibling(number))
        .ok_or(Error::DbIndexOutOfRange)
}

/// Refuses a command on keys of two unsharded databases in a transaction or a script, for which only one of them is locked.
pub(crate) fn check_locked(cx: &mut Context<'_>, other: Db, key: &[u8]) -> Result<(), Error> {
    if cx.in_db(other, |cx| cx.holds(key)) { Ok(()) } else { Err(cross_database_error()) }
}

/// Refuses FLUSHALL on an unsharded database in a transaction or a script, for which the other databases are not locked: they
/// may be on other nodes.
pub fn check_nested_flushall(spec: &Spec, db: Db) -> Result<(), Error> {
    if spec.flags.contains(Flags::ALL_DATABASES) && db.is_unsharded() {
        let text = "ERR FLUSHALL cannot be part of a transaction or a script; use FLUSHDB for the selected database";
        return Err(Error::Restriction(text.to_owned()));
    }
    Ok(())
}

/// Returns the error for a command on keys of two unsharded databases in a transaction or a script.
pub fn cross_database_error() -> Error {
    let text = "ERR a key can go to another database of this port by a command of its own only, not in a transaction or a script";
    Error::Restriction(text.to_owned())
}
