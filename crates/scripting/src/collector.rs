//! Runs Lua's garbage collector at safe points. Automatic collection is turned off.
//!
//! An automatic collection could run within any allocation, and call finalizers there. Such a call fails when a script has nearly used up one
//! of Lua's stacks. Lua raises that error with `longjmp`, and mlua does not guard against it on Lua 5.1, even under a memory limit.
//! So the error would skip the destructors of our functions in Rust.
//!
//! Here a finalizer cannot fail: it runs without a memory limit, in a coroutine that has its own, nearly empty stacks. No other
//! module may call `Lua::gc_collect`, `gc_step` or `gc_restart`, because each of them lets the collector run by itself again.

use std::cell::Cell;

use mlua::{Lua, Thread};

use crate::sandbox;

/// The body of the coroutine. Each resumption does one step or a full collection, and yields whether a cycle has ended.
const BODY: &str = r#"
    local collect, yield, has_ended = collectgarbage, coroutine.yield, false
    while true do
        collect("stop")
        has_ended = collect(yield(has_ended) and "step" or "collect") ~= false
    end
"#;

/// A small heap may grow by this many bytes between collections, each of which has to visit all of Lua's libraries.
const GARBAGE_BYTES_MIN: usize = 256 << 10;

/// The garbage collector of one Lua state.
pub(crate) struct Collector {
    coroutine: Thread,
    /// Size of the heap from which a collection is due, in bytes.
    threshold_bytes: Cell<usize>,
}

impl Collector {
    /// Takes over the collector of `lua`, which must have no hook yet: the coroutine would inherit it.
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Self> {
        let body = lua.load(BODY).set_name(sandbox::SOURCE_NAME).into_function()?;
        let coroutine = lua.create_thread(body)?;
        coroutine.resume::<()>(())?;
        Ok(Self { coroutine, threshold_bytes: Cell::new(usize::MAX) })
    }

    /// Frees all garbage. The next collection is due when the heap has doubled, or has gone half of the way to `bytes_max`.
    pub(crate) fn collect(&self, lua: &Lua, bytes_max: usize) -> mlua::Result<()> {
        self.resume(lua, false)?;
        let live = lua.used_memory();
        // The lower bound keeps a script that is close to its limit from doing nothing but collect.
        let half_room = bytes_max.saturating_sub(live) / 2;
        let garbage = half_room.clamp(live / 16, live.max(GARBAGE_BYTES_MIN));
        self.threshold_bytes.set(live + garbage);
        Ok(())
    }

    /// Does a small part of a collection, and returns whether that was the last part.
    pub(crate) fn step(&self, lua: &Lua) -> mlua::Result<bool> {
        self.resume(lua, true)
    }

    /// Returns whether the heap has grown enough for a collection.
    pub(crate) fn is_due(&self, lua: &Lua) -> bool {
        lua.used_memory() >= self.threshold_bytes.get()
    }

    /// Makes the next collection due at a heap of `bytes`, unless it is due earlier.
    pub(crate) fn lower_threshold(&self, bytes: usize) {
        self.threshold_bytes.update(|threshold| threshold.min(bytes));
    }

    /// Runs `action`, during which no collection is due.
    pub(crate) fn paused<R>(&self, action: impl FnOnce() -> R) -> R {
        let threshold = self.threshold_bytes.replace(usize::MAX);
        let outcome = action();
        self.threshold_bytes.set(threshold);
        outcome
    }

    fn resume(&self, lua: &Lua, is_step: bool) -> mlua::Result<bool> {
        let limit = lua.set_memory_limit(0)?;
        let has_ended = self.coroutine.resume(is_step);
        lua.set_memory_limit(limit)?;
        has_ended
    }
}
