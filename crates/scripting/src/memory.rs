//! The memory limit of a running script, which covers Lua's heap and the buffers of library functions.

use std::cell::Cell;

use mlua::Lua;

use crate::collector::Collector;
use crate::host::with_host;
use crate::interrupt;

/// Lua's error when an allocation fails. A script cannot catch it: it would go on where it never does in Redis.
pub(crate) const EXHAUSTED: &str = "not enough memory";
/// Growth of Lua's heap under a host that refuses slow steps, in bytes.
const FAST_GROWTH_BYTES_MAX: usize = 4 << 20;
/// Lua's collector runs when caught errors hold this much memory outside its heap, in bytes.
const ERRORS_BYTES_MAX: usize = 16 << 20;
/// Factor by which new values can grow the heap between two polls. In the worst case, the heap is one table that is resized.
const POLL_GROWTH_MAX: usize = 4;

/// Lua's memory limit while [`MemoryBudget::allocating`] has turned it off.
#[derive(Clone, Copy)]
struct SuspendedLimit {
    limit: usize,
    /// The memory that the caller has announced.
    bytes: usize,
}

/// The memory that the running script may take, and what it holds outside Lua's heap.
pub(crate) struct MemoryBudget {
    pub(crate) collector: Collector,
    bytes_max: Cell<usize>,
    /// Length of the buffers of all library functions that have not returned yet, in bytes.
    reserved_bytes: Cell<usize>,
    /// Length of the texts of caught errors that may not be collected yet, in bytes.
    errors_bytes: Cell<usize>,
    suspended: Cell<Option<SuspendedLimit>>,
}

impl MemoryBudget {
    /// Makes the budget for `lua`, which must have no hook yet.
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Self> {
        // Lua creates this string outside any protected call, where a failed allocation would skip our destructors. Storing the
        // string in the registry makes that allocation unnecessary.
        lua.set_named_registry_value("error in error handling", true)?;
        Ok(Self {
            collector: Collector::new(lua)?,
            bytes_max: Cell::new(usize::MAX),
            reserved_bytes: Cell::new(0),
            errors_bytes: Cell::new(0),
            suspended: Cell::new(None),
        })
    }

    /// Runs `script`, which may take `bytes` more than Lua holds now.
    pub(crate) fn limited<R>(
        &self,
        lua: &Lua,
        bytes: usize,
        script: impl FnOnce() -> mlua::Result<R>,
    ) -> mlua::Result<R> {
        let used = lua.used_memory();
        self.bytes_max.set(used.saturating_add(bytes));
        self.collector.lower_threshold(used.saturating_add(bytes / 2));
        let is_fast = with_host(|host| host.refuses_slow_steps());
        let growth = if is_fast { bytes.min(FAST_GROWTH_BYTES_MAX) } else { bytes };
        lua.set_memory_limit(used.saturating_add(growth))?;
        let outcome = script();
        self.bytes_max.set(usize::MAX);
        lua.set_memory_limit(0)?;
        outcome
    }

    /// Returns the limit of the running script, in bytes.
    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max.get()
    }

    /// Runs `action`, which creates values in Lua, with Lua's limit off while the heap is far from it. Under a limit mlua guards each
    /// allocation, which costs more than the allocation.
    ///
    /// `action` must [charge](interrupt::charge) a step for each value. Its input has `bytes`, which bounds its strings and presized tables.
    pub(crate) fn allocating<R>(
        &self,
        lua: &Lua,
        bytes: usize,
        action: impl FnOnce() -> mlua::Result<R>,
    ) -> mlua::Result<R> {
        let limit = lua.set_memory_limit(0)?;
        self.suspended.set(Some(SuspendedLimit { limit, bytes }));
        let outcome = self.restore_limit_if_near(lua).and_then(|()| action());
        self.suspended.set(None);
        lua.set_memory_limit(limit)?;
        outcome
    }

    /// Turns on the limit that [`allocating`](Self::allocating) has turned off, if the heap could exceed it before the next poll.
    ///
    /// The lower limit on a worker thread bounds time and not memory, so growing tables may exceed it until the next poll.
    pub(crate) fn restore_limit_if_near(&self, lua: &Lua) -> mlua::Result<()> {
        let Some(SuspendedLimit { limit, bytes }) = self.suspended.get() else { return Ok(()) };
        let after = self.bytes_after(lua, bytes);
        if after > limit || after.saturating_mul(POLL_GROWTH_MAX) > self.bytes_max() {
            self.suspended.set(None);
            lua.set_memory_limit(limit)?;
        }
        Ok(())
    }

    /// Checks that `bytes` more fit, and collects garbage first if they do not: Lua 5.1 fails an allocation without trying that.
    ///
    /// # Errors
    /// When they do not fit, or the script must stop.
    pub(crate) fn ensure_capacity(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        interrupt::charge(lua, bytes)?;
        if self.fits(lua, bytes) {
            return Ok(());
        }
        self.collect(lua)?;
        if self.fits(lua, bytes) { Ok(()) } else { Err(interrupt::stop_at_limit(lua, EXHAUSTED)) }
    }

    /// Frees all garbage.
    pub(crate) fn collect(&self, lua: &Lua) -> mlua::Result<()> {
        self.collector.collect(lua, self.bytes_max())
    }

    /// Frees all garbage if the heap has grown enough since the last collection.
    pub(crate) fn collect_if_due(&self, lua: &Lua) {
        if self.collector.is_due(lua) {
            // It fails only while the running function has 8,000 values on Lua's stack. The collection then stays due.
            let _ = self.collect(lua);
        }
    }

    /// Counts `bytes` of a buffer until they are [released](Self::release).
    ///
    /// # Errors
    /// When they do not fit; they are not counted then.
    pub(crate) fn reserve(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        self.ensure_capacity(lua, bytes)?;
        self.reserved_bytes.update(|reserved| reserved + bytes);
        Ok(())
    }

    /// Stops counting `bytes` that were [reserved](Self::reserve).
    pub(crate) fn release(&self, bytes: usize) {
        self.reserved_bytes.update(|reserved| reserved - bytes);
    }

    /// Counts the `bytes` of a caught error. Only Lua's collector frees them, and it does not know how many they are.
    pub(crate) fn count_error(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        self.errors_bytes.update(|counted| counted + bytes);
        if self.errors_bytes.get() > ERRORS_BYTES_MAX {
            // The error itself outlives this collection.
            self.errors_bytes.set(bytes);
            self.collect(lua)?;
        }
        Ok(())
    }

    /// Returns the memory that is in use or waits for the collector, in bytes.
    pub(crate) fn memory_bytes(&self, lua: &Lua) -> usize {
        lua.used_memory() + self.errors_bytes.get()
    }

    /// Frees all garbage and shrinks Lua's own buffers. Must be called between scripts.
    pub(crate) fn shrink(&self, lua: &Lua) {
        self.errors_bytes.set(0);
        // A collection only halves Lua's stack, its table of strings and its buffer for concatenation.
        loop {
            let before = lua.used_memory();
            if self.collect(lua).is_err() || lua.used_memory() >= before - before / 8 {
                return;
            }
        }
    }

    fn fits(&self, lua: &Lua, bytes: usize) -> bool {
        self.bytes_after(lua, bytes) <= self.bytes_max()
    }

    /// Returns the memory that would count against the limit with `bytes` more.
    fn bytes_after(&self, lua: &Lua, bytes: usize) -> usize {
        (lua.used_memory() + self.reserved_bytes.get()).saturating_add(bytes)
    }
}
