//! Strings that functions in Rust make for a script.

use std::mem;

use mlua::{Lua, LuaString};

use crate::engine::EngineState;
use crate::interrupt;

/// A string is counted against the memory limit again when it has grown by this many bytes.
const RESERVATION_BYTES_MIN: usize = 4096;
/// Capacity of a new builder, so that short strings need no reallocation.
const INITIAL_BYTES: usize = 256;
/// Parts that are charged together. Charging each part would take a tenth of the time of `cjson.encode`.
const PARTS_PER_CHARGE: usize = 10;

/// A string that is being made, part by part. A table may name one long string, or one large table, thousands of times.
pub(crate) struct StringBuilder<'b> {
    pub(crate) bytes: Vec<u8>,
    lua: &'b Lua,
    state: &'b EngineState,
    /// The part of `bytes` that counts against the memory limit.
    reserved_bytes: usize,
    uncharged_parts: usize,
}

impl<'b> StringBuilder<'b> {
    pub(crate) fn new(lua: &'b Lua, state: &'b EngineState) -> Self {
        Self {
            bytes: Vec::with_capacity(INITIAL_BYTES),
            lua,
            state,
            reserved_bytes: 0,
            uncharged_parts: 0,
        }
    }

    /// Checks whether one more part may follow.
    ///
    /// # Errors
    /// When Lua could not hold the string, or the script must stop.
    #[inline]
    pub(crate) fn check(&mut self) -> mlua::Result<()> {
        self.uncharged_parts += 1;
        // The caller may have removed bytes that were reserved already.
        let grown = self.bytes.len().saturating_sub(self.reserved_bytes);
        match grown >= RESERVATION_BYTES_MIN || self.uncharged_parts >= PARTS_PER_CHARGE {
            true => self.charge(grown),
            false => Ok(()),
        }
    }

    /// Charges the latest parts, and counts `grown` bytes against the memory limit if they are enough.
    #[inline(never)]
    fn charge(&mut self, grown: usize) -> mlua::Result<()> {
        if grown >= RESERVATION_BYTES_MIN {
            self.state.memory.reserve(self.lua, grown)?;
            self.reserved_bytes += grown;
        }
        interrupt::charge_steps(self.lua, mem::take(&mut self.uncharged_parts))
    }

    /// Makes the string in Lua.
    pub(crate) fn finish(mut self) -> mlua::Result<LuaString> {
        self.check()?;
        interrupt::expect_value(self.lua, self.bytes.len())?;
        let create = || self.lua.create_string(&self.bytes);
        self.state.memory.allocating(self.lua, self.bytes.len(), create)
    }
}

impl Drop for StringBuilder<'_> {
    fn drop(&mut self) {
        self.state.memory.release(self.reserved_bytes);
    }
}
