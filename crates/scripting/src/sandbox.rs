//! Rust replacements for functions of Lua that would leave the sandbox.

use std::rc::Rc;

use mlua::{Function, IntoLuaMulti, Lua, MultiValue, Table, Value};

use crate::arguments::{Arguments, until_nul};
use crate::engine::EngineState;
use crate::{library, raise, readonly, redis, script};

/// The name under which errors mention a script.
pub(crate) const CHUNK_NAME: &str = "@user_script";
/// The name of the Lua that is part of the sandbox.
pub(crate) const SOURCE_NAME: &str = "=sandbox";
/// First byte of compiled Lua, which can break out of any sandbox.
const BYTECODE_MARKER: u8 = 27;
/// The name of a chunk is cut off at this many bytes.
const NAME_BYTES_MAX: usize = 1024;

/// Builds the globals that scripts see and makes them those of the state.
///
/// Returns a table for compiled scripts, and what runs them: `run(index, keys, args)`, with the results of `xpcall`.
pub(crate) fn build(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<(Table, Function)> {
    let native = lua.create_table()?;
    let shared = Rc::clone(state);
    native
        .set("caught", lua.create_function(move |lua, problem| caught(lua, &shared, problem))?)?;
    library::add(lua, &native, "to_int", |args| args.int(0))?;
    let views = lua.create_table()?;
    native.set("raw_access", readonly::library(lua, &views)?)?;
    native.set("views", views)?;
    native.set("compile", lua.create_function(load_string)?)?;
    let shared = Rc::clone(state);
    native.set(
        "record_error",
        lua.create_function(move |lua, e: Value| shared.record_error(lua, &e))?,
    )?;
    let shared = Rc::clone(state);
    native.set("is_stopped", lua.create_function(move |_, ()| Ok(shared.is_stopped.get()))?)?;
    let shared = Rc::clone(state);
    native.set("random", lua.create_function(move |lua, args| random(lua, &shared, args))?)?;
    let shared = Rc::clone(state);
    native.set("randomseed", lua.create_function(move |lua, args| seed(lua, &shared, args))?)?;
    native.set("patterns", library::patterns(lua, state)?)?;
    let libraries = library::all(lua, state)?;
    libraries.set("redis", redis::library(lua, state)?)?;
    native.set("libraries", libraries)?;

    let builder = lua.load(include_str!("sandbox.lua")).set_name(SOURCE_NAME);
    let (environment, scripts, run): (Table, Table, Function) = builder.call(native)?;
    lua.set_globals(environment)?;
    Ok((scripts, run))
}

/// Compiles `text`, never bytecode. `name` is what errors mention, as Lua writes it: `@file`, `=name` or the text.
pub(crate) fn compile(lua: &Lua, text: &[u8], name: &[u8]) -> Result<Function, Vec<u8>> {
    let name = String::from_utf8_lossy(until_nul(&name[..name.len().min(NAME_BYTES_MAX)]));
    if text.len() > script::TEXT_BYTES_MAX {
        return Err(format!("{name}: text is too long").into_bytes());
    }
    // Keeps the name alive: the parser of Lua 5.1 holds it without telling the collector (CVE-2025-49844).
    let record_error = |error| raise::message(&error).into_bytes();
    let held = lua.create_string(name.as_bytes()).map_err(record_error)?;
    let chunk = lua.load(text).set_name(name).set_mode(mlua::chunk::ChunkMode::Text);
    let function = chunk.into_function().map_err(record_error);
    drop(held);
    function
}

/// `loadstring(text, name)`
fn load_string(lua: &Lua, args: MultiValue) -> mlua::Result<MultiValue> {
    let args = Arguments::new(lua, args);
    let text = args.string(0)?;
    let name = if args.get(1).is_nil() { text.clone() } else { args.string(1)? };
    let (text, name) = (text.as_bytes(), name.as_bytes());
    let compiled = match text.first() {
        // After a space Lua reads bytecode as text, and reports a syntax error.
        Some(&BYTECODE_MARKER) => compile(lua, &[b' ', BYTECODE_MARKER], &name),
        _ => compile(lua, &text, &name),
    };
    match compiled {
        Ok(function) => function.into_lua_multi(lua),
        Err(problem) => (Value::Nil, lua.create_string(problem)?).into_lua_multi(lua),
    }
}

fn caught(lua: &Lua, state: &EngineState, problem: Value) -> mlua::Result<Value> {
    match problem {
        // The hook that ends a script at once is set only in the coroutine that noticed the stop.
        _ if state.is_stopped.get() => Err(mlua::Error::runtime("stopped")),
        Value::Error(error) => raise::caught(lua, state, &error),
        problem => Ok(problem),
    }
}

fn random(lua: &Lua, state: &EngineState, args: MultiValue) -> mlua::Result<f64> {
    let args = Arguments::new(lua, args);
    let fraction = state.random.fraction();
    let (from, to, last) = match args.len() {
        0 => return Ok(fraction),
        1 => (1, args.int(0)?, 0),
        2 => (args.int(0)?, args.int(1)?, 1),
        _ => return Err(raise::text(lua, "wrong number of arguments")),
    };
    if from > to {
        return Err(args.bad(last, "interval is empty"));
    }
    // As in Redis, the width of the interval wraps around at 32 bits.
    let width = to.wrapping_sub(from).wrapping_add(1);
    Ok((fraction * f64::from(width)).floor() + f64::from(from))
}

fn seed(lua: &Lua, state: &EngineState, args: MultiValue) -> mlua::Result<()> {
    state.random.seed(Arguments::new(lua, args).int(0)?);
    Ok(())
}
