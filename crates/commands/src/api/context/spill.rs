//! Loads the spilled values of a command before it runs, so that no command sees a stub in place of a value that it needs.
//!
//! A worker must not wait for the disk. There a value that is not pinned fails the command with [`Error::NeedsOffload`] before it has
//! changed anything; the DataNode pins the [missing values](Context::take_missing_values) and runs it again. On an offload thread
//! values are read as they are needed.

use annulet_catalogue::Flags;
use annulet_resp::{Args, Error, Reply};
use annulet_store::{Db, Entries, SpilledValue, UnreadableValue, ValuePin};

use super::Context;
use crate::api::spec::{Outcome, Spec};

/// Returns the error for a request that needs more than the [load limit](super::CommandLimits::load_bytes_max).
pub fn load_too_large() -> Error {
    Error::other(
        "OOM the spilled values of the request exceed 64 MiB and half of maxmemory, or buffer_command_max_bytes of INFO. Use fewer keys, or give the node more memory",
    )
}

/// What a command has loaded, and what it still needs.
#[derive(Default)]
pub(super) struct LoadState {
    /// Whether a load fails with `-OOM`.
    is_refused: bool,
    loaded_bytes: u64,
    /// The loaded values. After a script or a transaction: those that it has not written.
    loaded: Vec<LoadedValue>,
    missing: Vec<SpilledValue>,
}

struct LoadedValue {
    /// The index of its slot among the locked ones.
    slot_index: usize,
    db: Db,
    key: Vec<u8>,
    value: SpilledValue,
    /// Whether the key [was warm](Entries::is_warm) before the command.
    was_warm: bool,
}

/// Which of the values that a read has loaded stay in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PromotionBudget {
    /// Values stay until they add up to this many bytes.
    pub bytes: u64,
    /// Whether they have to be read twice within a short time for that, so that a scan displaces nothing and causes no write.
    pub only_warm: bool,
}

impl Spec {
    /// Returns whether a request may look at the values of its keys. The commands of a script or a transaction decide for themselves.
    pub fn needs_values(&self, args: Args<'_>) -> bool {
        match self.extras.needs_values {
            Some(needs_values) => needs_values(args),
            None => !self.flags.contains(Flags::IGNORES_VALUES) && !self.runs_other_commands(),
        }
    }

    /// Returns whether the command changes no value (GETEX changes only a deadline), so that those it has loaded can be [unloaded](Context::unload_values).
    #[inline]
    pub fn only_reads_values(&self) -> bool {
        self.flags.contains(Flags::READ)
            && !self.flags.contains(Flags::MAY_REPLICATE)
            && !self.runs_other_commands()
            || self.flags.contains(Flags::KEEPS_VALUE)
    }
}

impl LoadState {
    pub(super) fn forget_loaded(&mut self) {
        self.loaded.clear();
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
        // GET loads its value itself, which saves the most frequent command a second lookup.
        if spec.flags.contains(Flags::LOADS_OWN_VALUE)
            || !self.locked.first().is_some_and(Entries::has_spill_area)
        {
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

    #[cold]
    pub(super) fn load_and_reply_string(
        &mut self,
        key: &[u8],
        reply: &mut Reply<'_>,
    ) -> Result<bool, Error> {
        self.load(vec![key])?;
        self.reply_string(key, reply)
    }

    /// Makes every load fail with `-OOM`.
    pub fn refuse_loads(&mut self) {
        self.load_state.get_or_insert_default().is_refused = true;
    }

    /// Returns whether the command has loaded a value. For a script or a transaction: one that it has not written.
    #[inline]
    pub fn has_values_to_unload(&self) -> bool {
        self.load_state.as_ref().is_some_and(|state| !state.loaded.is_empty())
    }

    /// Puts the stubs of the loaded values back, except for those within `budget`. The command must [only read](Spec::only_reads_values), or be a
    /// committed script or transaction.
    pub fn unload_values(&mut self, budget: PromotionBudget) {
        let loaded = self.load_state.as_mut().map(|state| std::mem::take(&mut state.loaded));
        let mut bytes = 0;
        for LoadedValue { slot_index, db, key, value, was_warm } in loaded.unwrap_or_default() {
            if bytes < budget.bytes && (was_warm || !budget.only_warm) {
                bytes += value.bytes();
            } else {
                self.locked[slot_index].unload(db, &key, value);
            }
        }
    }

    /// Forgets the loaded values that a script or a transaction has written: they must not be unloaded. Must be called while its
    /// undo logs are open.
    #[inline]
    pub(super) fn retain_unwritten_loads(&mut self) {
        if let Some(state) = &mut *self.load_state {
            state.loaded.retain(|it| self.locked[it.slot_index].is_only_loaded(it.db, &it.key));
        }
    }

    /// Returns the values for which the command has failed with [`Error::NeedsOffload`]; none if it is only slow.
    pub fn take_missing_values(&mut self) -> Vec<SpilledValue> {
        self.load_state.take().map(|state| state.missing).unwrap_or_default()
    }

    /// Returns the value of a key if it is spilled.
    #[inline]
    fn spilled(&self, key: &[u8]) -> Option<&SpilledValue> {
        self.locked[self.index(key)].spilled(self.db, key)
    }

    /// Spills every value of the locked slots that can be spilled. For tests.
    pub fn spill_all(&mut self) {
        self.locked.iter_mut().for_each(Entries::spill_all);
    }

    #[cold]
    fn load(&mut self, keys: Vec<&[u8]>) -> Outcome {
        // Redis has none of these errors, so no script or transaction is prepared to go on after them.
        self.try_load(keys)
            .map_err(|error| self.nested().map_or(error.clone(), |nested| nested.abort(error)))
    }

    fn try_load(&mut self, mut keys: Vec<&[u8]>) -> Outcome {
        let now = self.now;
        let db = self.db;
        // An expired key needs no value, and must be a miss even if that is unreadable.
        keys.retain(|key| {
            self.spilled(key).is_some() && self.slot_of(key).peek(now, db, key).is_some()
        });
        keys.sort_unstable();
        keys.dedup();
        let values: Vec<_> = keys.iter().filter_map(|key| self.spilled(key).cloned()).collect();
        self.count_loaded(values.iter().map(SpilledValue::bytes).sum())?;
        let _pins = self.pin(values.clone())?;
        for (key, value) in keys.into_iter().zip(values) {
            self.slot_of(key).load(db, key).map_err(unreadable)?;
            let slot_index = self.index(key);
            let was_warm = self.slot_of(key).is_warm(now, db, key);
            let loaded = LoadedValue { slot_index, db, key: key.to_vec(), value, was_warm };
            self.load_state.get_or_insert_default().loaded.push(loaded);
        }
        Ok(())
    }

    fn count_loaded(&mut self, bytes: u64) -> Outcome {
        let bytes_max = self.limits.load_bytes_max();
        let state = self.load_state.get_or_insert_default();
        state.loaded_bytes += bytes;
        if state.is_refused && bytes > 0 {
            return Err(Error::OutOfMemory);
        }
        if state.loaded_bytes > bytes_max {
            return Err(load_too_large());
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
pub(crate) fn unreadable(error: UnreadableValue) -> Error {
    Error::Other(format!(
        "IOERR {error}. Check the node's spill-dir; SET and DEL replace the value"
    ))
}
