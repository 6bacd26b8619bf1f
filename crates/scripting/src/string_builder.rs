//! Strings that functions in Rust make for a script.

use mlua::{Lua, LuaString};

use crate::engine::EngineState;

/// Parts between two checks whether the script must stop.
const PARTS_PER_QUESTION: u32 = 1_000;
/// A string is counted against the memory limit again when it has grown by this many bytes.
const RESERVATION_BYTES_MIN: usize = 4096;

/// A string that is being made, part by part. A table may name one long string, or one large table, thousands of times.
pub(crate) struct StringBuilder<'b> {
    pub(crate) bytes: Vec<u8>,
    lua: &'b Lua,
    state: &'b EngineState,
    parts: u32,
    /// The part of `bytes` that counts against the memory limit.
    reserved_bytes: usize,
}

impl<'b> StringBuilder<'b> {
    pub(crate) fn new(lua: &'b Lua, state: &'b EngineState) -> Self {
        Self { bytes: Vec::new(), lua, state, parts: 0, reserved_bytes: 0 }
    }

    /// Checks whether one more part may follow.
    ///
    /// # Errors
    /// When Lua could not hold the string, or the script must stop.
    pub(crate) fn check(&mut self) -> mlua::Result<()> {
        let grown = self.bytes.len() - self.reserved_bytes;
        if grown >= RESERVATION_BYTES_MIN {
            self.state.memory.reserve(self.lua, grown)?;
            self.reserved_bytes += grown;
        }
        self.parts += 1;
        if self.parts.is_multiple_of(PARTS_PER_QUESTION) {
            self.state.ask_host(self.lua)?;
        }
        Ok(())
    }

    /// Makes the string in Lua.
    pub(crate) fn finish(mut self) -> mlua::Result<LuaString> {
        self.check()?;
        self.lua.create_string(&self.bytes)
    }
}

impl Drop for StringBuilder<'_> {
    fn drop(&mut self) {
        self.state.memory.release(self.reserved_bytes);
    }
}
