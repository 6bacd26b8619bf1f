//! Loads the spilled values of a command before it runs, so that no command sees a stub in place of a value that it needs.
//!
//! A worker must not wait for the disk. There a value that is not pinned fails the command with [`Error::NeedsOffload`] before it has
//! changed anything; the DataNode pins the [missing values](Context::take_missing_values) and runs it again. On an offload thread
//! values are read as they are needed.

use std::fmt::Display;

use annulet_catalogue::Flags;
use annulet_resp::{Args, Error};
use annulet_store::{Entries, SpilledValue, ValuePin};

use super::Context;
use crate::api::spec::{Outcome, Spec};

/// One command, script or transaction may load half of `maxmemory`, or this many bytes if that is more.
const LOAD_LIMIT_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// What a command has loaded, and what it still needs.
#[derive(Default)]
pub(super) struct LoadState {
    loaded_bytes: u64,
    missing: Vec<SpilledValue>,
}

impl Spec {
    /// Returns whether a request may look at the values of its keys. The commands of a script or a transaction decide for themselves.
    fn needs_values(&self, args: Args<'_>) -> bool {
        match self.name {
            "set" => args.iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"get")),
            "setex" | "psetex" | "setnx" | "mset" | "msetnx" | "restore" | "del" | "unlink" => {
                false
            }
            "exists" | "type" | "touch" | "object|idletime" | "object|freq" | "object|refcount" => {
                false
            }
            "ttl" | "pttl" | "expiretime" | "pexpiretime" | "persist" => false,
            "expire" | "pexpire" | "expireat" | "pexpireat" => false,
            "*watch" | "*unwatch" | "*copy-to" | "*move-to" | "*move-from" => false,
            _ => !self.runs_other_commands() && self.loads_values(),
        }
    }

    /// Returns whether the spilled values that the command needs come back into their slots. Those of a backup do not.
    pub fn loads_values(&self) -> bool {
        self.name != "dumpslot"
    }

    /// Returns whether the command only reads the keys among its arguments, so that it can run on a snapshot of them.
    pub fn can_run_on_snapshot(&self) -> bool {
        self.flags.contains(Flags::READ)
            && !self.flags.contains(Flags::MAY_REPLICATE)
            && !self.flags.contains(Flags::SORTS)
            && !self.runs_other_commands()
            && self.loads_values()
    }
}

impl Context<'_> {
    /// Loads the spilled values that a request needs. Its keys must be in the locked slots.
    ///
    /// # Errors
    /// [`Error::NeedsOffload`] if a value is not pinned and the cost is [limited](Self::limit_cost), `-IOERR` if one cannot be read,
    /// `-OOM` if they are too large together. A script or a transaction is rolled back after each of these.
    #[inline]
    pub fn load_values(&mut self, spec: &Spec, args: Args<'_>) -> Outcome {
        if !self.locked.first().is_some_and(Entries::has_spill_area) {
            return Ok(());
        }
        let keys = || spec.keys.positions(args).map(|at| args.at(at));
        match keys().any(|key| self.spilled(key).is_some()) && spec.needs_values(args) {
            true => self.load(keys().collect()),
            false => Ok(()),
        }
    }

    /// Loads the value of a key that is not among the command's arguments, if it is spilled. Fails like
    /// [`load_values`](Self::load_values), so the command must not have changed anything yet.
    pub(crate) fn load_value(&mut self, key: &[u8]) -> Outcome {
        if self.spilled(key).is_some() { self.load(vec![key]) } else { Ok(()) }
    }

    /// Returns the values for which the command has failed with [`Error::NeedsOffload`]; none if it is only slow.
    pub fn take_missing_values(&mut self) -> Vec<SpilledValue> {
        self.load_state.take().map(|state| state.missing).unwrap_or_default()
    }

    /// Returns the value of a key if it is spilled.
    #[inline]
    pub fn spilled(&self, key: &[u8]) -> Option<&SpilledValue> {
        let entries = &self.locked[self.index(key)];
        if entries.spilled_bytes() == 0 { None } else { entries.spilled(self.db, key) }
    }

    /// Spills every value of the locked slots that can be spilled. For tests.
    pub fn spill_all(&mut self) {
        self.locked.iter_mut().for_each(Entries::spill_all);
    }

    #[cold]
    fn load(&mut self, mut keys: Vec<&[u8]>) -> Outcome {
        let (now, db) = (self.now, self.db);
        // An expired key needs no value, and must be a miss even if that is unreadable.
        keys.retain(|key| self.slot_of(key).peek(now, db, key).is_some());
        keys.sort_unstable();
        keys.dedup();
        let values: Vec<_> = keys.iter().filter_map(|key| self.spilled(key).cloned()).collect();
        let outcome =
            self.count_loaded(values.iter().map(SpilledValue::bytes).sum()).and_then(|()| {
                let _pins = self.pin(values)?;
                keys.iter()
                    .try_for_each(|key| self.slot_of(key).load(db, key))
                    .map_err(|error| unreadable(&error))
            });
        // Redis has none of these errors, so no script or transaction is prepared to go on after them.
        outcome.map_err(|error| self.nested().map_or(error.clone(), |nested| nested.abort(error)))
    }

    fn count_loaded(&mut self, bytes: u64) -> Outcome {
        let (state, bytes_max) =
            (self.load_state.get_or_insert_default(), LOAD_LIMIT_BYTES_MIN.max(self.maxmemory / 2));
        state.loaded_bytes += bytes;
        if self.maxmemory > 0 && state.loaded_bytes > bytes_max {
            return Err(Error::Other(format!(
                "OOM the request needs more than {bytes_max} bytes of spilled values at once. Use fewer keys, or raise 'maxmemory'"
            )));
        }
        if let Some(nested) = &mut *self.nested {
            nested.progress.grown_bytes += bytes as i64;
        }
        Ok(())
    }

    /// Returns a pin of each value, which may hold a read error.
    ///
    /// # Errors
    /// [`Error::NeedsOffload`] if that would wait for the disk, and the cost is limited.
    pub(crate) fn pin(&mut self, mut values: Vec<SpilledValue>) -> Result<Vec<ValuePin>, Error> {
        let pin = |value: &SpilledValue| {
            if self.is_cost_limited { value.try_pin() } else { Some(value.pin()) }
        };
        values.iter().map(pin).collect::<Option<_>>().ok_or_else(|| {
            self.load_state.get_or_insert_default().missing.append(&mut values);
            Error::NeedsOffload
        })
    }
}

/// Returns the reply to a command that needs a spilled value which cannot be read.
pub(crate) fn unreadable(error: &dyn Display) -> Error {
    Error::Other(format!(
        "IOERR {error}. Check the node's spill-dir; SET and DEL replace the value"
    ))
}
