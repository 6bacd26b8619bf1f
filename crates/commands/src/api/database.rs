//! The modes of the logical databases, and the rules for commands that name another database.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use annulet_catalogue::Flags;
use annulet_resp::{Error, parse_integer};
use annulet_ring::ShardedDatabases;
use annulet_store::Db;

use crate::api::context::Context;
use crate::api::spec::Spec;

/// One node's copy of which databases are sharded, and which are open. Readers take no lock.
///
/// The low 32 bits say for each [code](Db::code) whether it is open. The 16 bits above them are the sharded databases, and
/// the highest 16 bits are the databases whose requests are paused for a switch.
#[derive(Debug)]
pub struct DatabaseModes(AtomicU64);

/// Whether a command may use a database in the mode for which it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseAccess {
    /// The command may run.
    Open,
    /// The database is being switched. It will open again, in either mode.
    Closed,
    /// The database has the other mode now.
    Switched,
}

impl DatabaseModes {
    pub(crate) const fn new(sharded: ShardedDatabases) -> Self {
        let bits = sharded.bits();
        Self(AtomicU64::new((bits as u64) << 32 | (!bits as u64) << 16 | bits as u64))
    }

    /// Returns the sharded databases.
    #[inline]
    pub fn sharded(&self) -> ShardedDatabases {
        ShardedDatabases::from_bits((self.0.load(SeqCst) >> 32) as u16)
    }

    /// Replaces the modes. `is_open` says for each database of both kinds whether it admits commands. `paused` is the number of the
    /// database whose new requests have to wait, if any.
    pub fn set(&self, sharded: ShardedDatabases, paused: Option<u8>, is_open: impl Fn(Db) -> bool) {
        let open: u64 = Db::all().filter(|db| is_open(*db)).map(|db| 1 << db.code()).sum();
        let paused = paused.map_or(0, |db| 1 << (48 + db));
        self.0.store(paused | u64::from(sharded.bits()) << 32 | open, SeqCst);
    }

    /// Returns the number of the database whose new requests have to wait for a switch, if any.
    #[inline]
    pub fn paused(&self) -> Option<u8> {
        let paused = self.0.load(SeqCst) >> 48;
        (paused != 0).then(|| paused.trailing_zeros() as u8)
    }

    /// Returns whether some database is closed.
    pub fn is_any_closed(&self) -> bool {
        Db::all().any(|db| self.access(db) == DatabaseAccess::Closed)
    }

    /// Returns whether a command may use `db`. An answer of `Open` holds for a slot while that slot is locked or checked out.
    #[inline(always)]
    pub fn access(&self, db: Db) -> DatabaseAccess {
        let open = self.0.load(SeqCst);
        if open >> db.code() & 1 == 1 {
            DatabaseAccess::Open
        } else if open >> db.in_other_mode().code() & 1 == 1 {
            DatabaseAccess::Switched
        } else {
            DatabaseAccess::Closed
        }
    }

    /// Returns the database that the number of `db` means now.
    #[inline]
    pub fn current(&self, db: Db) -> Db {
        Db::select(db.number(), self.sharded()).unwrap_or(db)
    }
}

/// Reads the number of a database. Numbers beyond 32 bits have an error of their own, as in Redis.
pub(crate) fn parse(word: &[u8], sharded: ShardedDatabases) -> Result<Db, Error> {
    let number = parse_integer(word).ok_or(Error::NotAnInteger)?;
    let number = i32::try_from(number).map_err(|_| Error::NotA32BitInteger)?;
    u8::try_from(number)
        .ok()
        .and_then(|number| Db::select(number, sharded))
        .ok_or(Error::DbIndexOutOfRange)
}

/// Interrupts a MOVE or COPY to another database unless that is open, the new key's slot is locked, and both databases are of the same
/// kind. The node has checked its memory only for the kind of the selected database.
pub(crate) fn check_locked(cx: &mut Context<'_>, other: Db, key: &[u8]) -> Result<(), Error> {
    let is_open = other == cx.db() || cx.databases().access(other) == DatabaseAccess::Open;
    let is_locked = other.kind() == cx.db().kind() && cx.in_db(other, |cx| cx.holds(key));
    (is_open && is_locked).then_some(()).ok_or(Error::NeedsOtherSlots)
}

/// Refuses FLUSHALL in a transaction or a script, for which the other databases are not locked: they may be on other nodes.
pub fn check_nested_flushall(spec: &Spec) -> Result<(), Error> {
    if spec.flags.contains(Flags::ALL_DATABASES) {
        let text = "ERR FLUSHALL cannot be part of a transaction or a script; use FLUSHDB for the selected database";
        return Err(Error::Restriction(text.to_owned()));
    }
    Ok(())
}
