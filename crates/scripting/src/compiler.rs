//! Compiles Lua text, never bytecode, in a way that can be stopped.
//!
//! Lua's compiler takes quadratic time for some texts, such as a long chain of `or`. So it reads the text in segments, and the
//! host is polled between them.

use mlua::{Function, IntoLuaMulti, Lua, LuaString, MultiValue, Value};

use crate::arguments::{Arguments, until_nul};
use crate::barriers::{self, ChunkKind};
use crate::engine::EngineState;
use crate::{interrupt, memory, script};

/// First byte of compiled Lua, which can break out of any sandbox.
const BYTECODE_MARKER: u8 = 27;
/// The name of a chunk is cut off at this many bytes.
const NAME_BYTES_MAX: usize = 1024;
/// Bytes that are compiled between two polls.
const SEGMENT_BYTES: usize = 256;
/// Length from which an ordinary text takes several milliseconds to compile, in bytes.
const SLOW_TEXT_BYTES_MIN: usize = 256 << 10;
/// The name in Lua's registry of its own `load`, which accepts bytecode.
pub(crate) const LOAD: &str = "load";

/// Returns the function for `text`, or its syntax error. `name` is what errors mention: `@file`, `=name` or the text.
///
/// # Errors
/// When the script must stop, or Lua has no memory left.
pub(crate) fn compile(
    lua: &Lua,
    text: &[u8],
    name: &[u8],
) -> mlua::Result<Result<Function, LuaString>> {
    // After a space Lua reads bytecode as text, and reports a syntax error.
    let text = if text.first() == Some(&BYTECODE_MARKER) { &[b' ', BYTECODE_MARKER] } else { text };
    if text.len() >= SLOW_TEXT_BYTES_MIN {
        interrupt::before_slow_step(lua)?;
    }
    // The parser of Lua 5.1 holds the name up to its first NUL without telling the collector (CVE-2025-49844). As an argument of
    // `load`, exactly that string stays alive.
    let name = lua.create_string(until_nul(&name[..name.len().min(NAME_BYTES_MAX)]))?;
    let load: Function = lua.named_registry_value(LOAD)?;
    let mut segments = text.chunks(SEGMENT_BYTES);
    let results = lua.scope(|scope| {
        let read = scope.create_function_mut(|lua, ()| {
            if segments.len() > 1 {
                interrupt::poll(lua)?;
            }
            segments.next().map(|segment| lua.create_string(segment)).transpose()
        })?;
        load.call::<(Option<Function>, Value)>((read, name))
    })?;
    interrupt::fail_if_stopped()?;
    match results {
        (Some(function), _) => Ok(Ok(function)),
        (None, Value::String(message)) if message != memory::EXHAUSTED => Ok(Err(message)),
        (None, Value::Error(error)) => Err(*error),
        _ => Err(interrupt::stop_at_limit(lua, memory::EXHAUSTED)),
    }
}

/// `loadstring(text, name)`
pub(crate) fn load_string(args: &Arguments<'_>, state: &EngineState) -> mlua::Result<MultiValue> {
    let lua = args.lua();
    let text = args.string(0)?;
    let name = if args.get(1).is_nil() { text.clone() } else { args.string(1)? };
    let text = text.as_bytes();
    let name = name.as_bytes();
    if text.len() > script::TEXT_BYTES_MAX {
        let reason = format!("The text to load is longer than {} bytes", script::TEXT_BYTES_MAX);
        return Err(interrupt::stop_at_limit(lua, &reason));
    }
    match compile(lua, &text, &name)? {
        // A function may pass the tables of its library to this code.
        Ok(function) if state.is_in_library.get() => {
            barriers::instrument(lua, &function, ChunkKind::Loaded)?.0.into_lua_multi(lua)
        }
        Ok(function) => function.into_lua_multi(lua),
        Err(message) => {
            // Redis's Lua compiles `[[` within `[[ ]]`.
            if message.to_string_lossy().contains("nesting of [[") {
                interrupt::note_limit();
            }
            (Value::Nil, message).into_lua_multi(lua)
        }
    }
}
