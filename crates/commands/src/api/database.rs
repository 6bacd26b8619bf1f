//! The modes and groups of the logical databases, and the rules for commands that name another database.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use annulet_catalogue::Flags;
use annulet_resp::{Error, parse_integer};
use annulet_ring::{DATABASES, ShardedDatabases};
use annulet_store::{AtomicDb, Db, Placement, Relocation, SwitchRestriction};

use crate::api::context::Context;
use crate::api::spec::Spec;

/// One node's copy of where the keys of each database belong, and which of them are open.
///
/// The atomic fields summarize `state`, so that a request takes the lock only while its database is being switched.
#[derive(Debug)]
pub struct DatabaseModes {
    /// By number, the database that a connection selects.
    selected: [AtomicDb; DATABASES as usize],
    /// One bit for each database that has closed keys.
    closed: AtomicU16,
    is_paused: AtomicBool,
    /// By number, how many keys MOVE has put into or taken out of the database on this node.
    moves: [AtomicU64; DATABASES as usize],
    state: RwLock<ModesState>,
}

#[derive(Debug)]
struct ModesState {
    placement: Placement,
    /// By number, the group before the latest change. The requests that were not held for that change may still carry it.
    former_groups: [Db; DATABASES as usize],
}

/// Whether a command may use its keys in the slots for which it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseAccess {
    /// The command may run.
    Open,
    /// Some of its keys are being switched. They will open again, in their old or their new slots.
    Closed,
    /// Some of its keys have another code or another slot now.
    Switched,
}

impl DatabaseModes {
    pub(crate) const fn new() -> Self {
        let placement = Placement::new(ShardedDatabases::DEFAULT);
        let mut selected = [const { AtomicDb::new(Db::new(0).unwrap()) }; DATABASES as usize];
        let mut number = 1;
        while let Some(db) = Db::select(number, placement.sharded) {
            selected[number as usize] = AtomicDb::new(db);
            number += 1;
        }
        let state = RwLock::new(ModesState { placement, former_groups: placement.groups });
        let moves = [const { AtomicU64::new(0) }; DATABASES as usize];
        Self {
            selected,
            closed: AtomicU16::new(0),
            is_paused: AtomicBool::new(false),
            moves,
            state,
        }
    }

    /// Counts a key that MOVE puts into or takes out of `db`. The caller has locked the key's slot, which orders the count before a dump.
    pub(crate) fn count_move(&self, db: Db) {
        self.moves[usize::from(db.number())].fetch_add(1, SeqCst);
    }

    /// Returns how many keys MOVE has put into or taken out of `db` on this node.
    pub fn moves(&self, db: Db) -> u64 {
        self.moves[usize::from(db.number())].load(SeqCst)
    }

    fn state(&self) -> RwLockReadGuard<'_, ModesState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the present placement.
    pub fn placement(&self) -> Placement {
        self.state().placement
    }

    /// Returns the sharded databases.
    pub fn sharded(&self) -> ShardedDatabases {
        self.state().placement.sharded
    }

    /// Replaces the placement.
    pub fn set(&self, placement: Placement) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        for (number, new) in placement.groups.into_iter().enumerate() {
            if !state.placement.groups[number].is_identical(new) {
                state.former_groups[number] = state.placement.groups[number];
            }
            self.selected[number].store(placement.select(new));
        }
        state.placement = placement;
        // These come last, and are read first. So a request that finds a switch ended also finds its outcome.
        let closed = placement.restricted(SwitchRestriction::Closed);
        self.closed.store(closed.map_or(0, |it| 1 << it.from.number()), SeqCst);
        self.is_paused.store(placement.restricted(SwitchRestriction::Paused).is_some(), SeqCst);
    }

    /// Returns whether some new requests have to wait for a switch.
    #[inline]
    pub fn is_paused(&self) -> bool {
        self.is_paused.load(SeqCst)
    }

    /// Returns the switch for whose moving keys new requests have to wait, if any.
    pub fn paused(&self) -> Option<Relocation> {
        self.is_paused().then(|| self.state().placement.restricted(SwitchRestriction::Paused))?
    }

    /// Returns whether some keys are closed.
    pub fn is_any_closed(&self) -> bool {
        self.closed.load(SeqCst) != 0
    }

    /// Returns whether `db` is as a connection would select it now, and has no closed key. That holds for a slot while the slot is
    /// locked or checked out.
    #[inline(always)]
    pub fn is_open(&self, db: Db) -> bool {
        self.closed.load(SeqCst) >> db.number() & 1 == 0 && self.current(db).is_identical(db)
    }

    /// Returns whether a command may use some keys of `db`. `has_key` says whether one of them passes a test. An answer of `Open` holds
    /// for a slot while that slot is locked or checked out.
    #[cold]
    pub fn access(
        &self,
        db: Db,
        has_key: impl Fn(&dyn Fn(&[u8]) -> bool) -> bool,
    ) -> DatabaseAccess {
        let placement = self.placement();
        let differs = |other: Db| {
            !db.is_identical(other) && (db != other || has_key(&|key| !db.places_alike(other, key)))
        };
        match placement
            .restricted(SwitchRestriction::Closed)
            .filter(|it| it.from.number() == db.number())
        {
            Some(Relocation { from, to }) if differs(from) || differs(to) => DatabaseAccess::Closed,
            None if differs(placement.select(db)) => DatabaseAccess::Switched,
            Some(_) | None => DatabaseAccess::Open,
        }
    }

    /// Returns the database that the number of `db` means now.
    #[inline]
    pub fn current(&self, db: Db) -> Db {
        self.selected[usize::from(db.number())].load()
    }

    /// Returns `db` in the same mode, and with the group that it has now.
    pub fn regrouped(&self, db: Db) -> Db {
        Some(self.current(db)).filter(|it| *it == db).unwrap_or(db)
    }

    /// Adds the patterns to a database that [another node has sent](Db::from_wire). That node may be one change ahead or behind.
    #[inline]
    pub fn resolve(&self, sent: Db) -> Db {
        Some(self.current(sent))
            .filter(|it| it.to_wire() == sent.to_wire())
            .unwrap_or_else(|| self.resolve_other(sent))
    }

    #[cold]
    fn resolve_other(&self, sent: Db) -> Db {
        let ModesState { placement, former_groups } = &*self.state();
        let number = usize::from(sent.number());
        let known = [placement.groups[number], former_groups[number]].into_iter();
        let mut known = known.chain(placement.switch.map(|(it, _)| it.to));
        known.find(|it| it.to_wire() == sent.to_wire()).unwrap_or_else(|| sent.with_unknown_group())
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

/// Reads the number of a database that a command on keys names, and returns that database with its group.
pub(crate) fn parse_other(cx: &Context<'_>, word: &[u8]) -> Result<Db, Error> {
    let db = parse(word, cx.databases().sharded())?;
    Ok(if db == cx.db() { cx.db() } else { cx.databases().regrouped(db) })
}

/// Interrupts a MOVE or COPY to another database unless that is open, the new key's slot is locked, and both databases are of the same
/// kind. The node has checked its memory only for the kind of the selected database.
pub(crate) fn check_locked(cx: &mut Context<'_>, other: Db, key: &[u8]) -> Result<(), Error> {
    // Admission has checked the keys of the selected database.
    let holds = if other == cx.db() { Context::holds } else { Context::holds_open };
    let is_locked = other.kind() == cx.db().kind() && cx.in_db(other, |cx| holds(cx, key));
    is_locked.then_some(()).ok_or(Error::NeedsOtherSlots)
}

/// Refuses FLUSHALL in a transaction or a script, for which the other databases are not locked: they may be on other nodes.
pub fn check_nested_flushall(spec: &Spec) -> Result<(), Error> {
    if spec.flags.contains(Flags::ALL_DATABASES) {
        let text = "ERR FLUSHALL cannot be part of a transaction or a script; use FLUSHDB for the selected database";
        return Err(Error::Restriction(text.to_owned()));
    }
    Ok(())
}
