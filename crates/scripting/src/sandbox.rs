//! Rust replacements for functions of Lua that would leave the sandbox.

use std::rc::Rc;

use mlua::{Function, Lua, MultiValue, Table, Value};

use crate::arguments::Arguments;
use crate::engine::EngineState;
use crate::script::STATELESS_COMMENT;
use crate::{barriers, compiler, interrupt, library, memory, raise, readonly, redis};

/// The name under which errors mention a script.
pub(crate) const CHUNK_NAME: &str = "@user_script";
/// The name under which errors mention a library of functions.
pub(crate) const LIBRARY_CHUNK_NAME: &str = "@user_function";
/// The name of the Lua that is part of the sandbox.
pub(crate) const SOURCE_NAME: &str = "=sandbox";

/// Builds the globals that scripts see and makes them those of the state.
///
/// Returns a table for compiled scripts, and what runs them: `run(index, takes_long_commands, keys, args, function_name, refuses_changes)`,
/// with the results of `xpcall`.
pub(crate) fn build(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<(Table, Function)> {
    lua.set_named_registry_value(compiler::LOAD, lua.globals().get::<Function>("load")?)?;
    library::conversions::install(lua, state)?;
    library::variadic::install(lua, state)?;
    let native = lua.create_table()?;
    let shared = Rc::clone(state);
    native
        .set("caught", lua.create_function(move |lua, problem| caught(lua, &shared, problem))?)?;
    library::add(lua, &native, "to_int", |args| args.int(0))?;
    let views = lua.create_table()?;
    let guarded = lua.create_table()?;
    native.set("raw_access", readonly::library(lua, &views, &guarded)?)?;
    native.set("guarded", guarded)?;
    native.set("views", views)?;
    let shared = Rc::clone(state);
    library::add(lua, &native, "compile", move |args| compiler::load_string(args, &shared))?;
    let shared = Rc::clone(state);
    native.set(
        "record_error",
        lua.create_function(move |lua, e: Value| shared.record_error(lua, &e))?,
    )?;
    library::add(lua, &native, "is_stopped", |_| Ok(interrupt::is_stopped()))?;
    library::add(lua, &native, "poll", |args| interrupt::poll(args.lua()))?;
    let shared = Rc::clone(state);
    library::add(lua, &native, "collect", move |args| shared.memory.collect(args.lua()))?;
    let shared = Rc::clone(state);
    library::add(lua, &native, "collect_step", move |args| {
        shared.memory.collector.step(args.lua())
    })?;
    library::add(lua, &native, "note_limit", |_| {
        interrupt::note_limit();
        Ok(())
    })?;
    add_library_support(lua, &native, state)?;
    native.set("is_lua", lua.create_function(|_, f: Function| Ok(f.info().what != "C"))?)?;
    let shared = Rc::clone(state);
    native.set("random", lua.create_function(move |lua, args| random(lua, &shared, args))?)?;
    let shared = Rc::clone(state);
    native.set("randomseed", lua.create_function(move |lua, args| seed(lua, &shared, args))?)?;
    native.set("patterns", library::patterns(lua, state)?)?;
    let libraries = library::all(lua, state)?;
    libraries.set("redis", redis::library(lua, state)?)?;
    native.set("libraries", libraries)?;
    native.set("list_functions", redis::list_functions(lua, state)?)?;

    let builder = lua.load(include_str!("sandbox.lua")).set_name(SOURCE_NAME);
    let (environment, scripts, run): (Table, Table, Function) = builder.call(native)?;
    lua.set_globals(environment)?;
    Ok((scripts, run))
}

/// Adds to `native` what the sandbox needs to load libraries and to track their state.
fn add_library_support(lua: &Lua, native: &Table, state: &Rc<EngineState>) -> mlua::Result<()> {
    native.set("probe", barriers::PROBE)?;
    native.set("assigned", barriers::ASSIGNED)?;
    native.set("guarded_name", barriers::GUARDED)?;
    let builder = lua.load(include_str!("library_state.lua")).set_name(SOURCE_NAME);
    let library_state: Table = builder.call(native)?;
    let environment: Table = library_state.get("environment")?;
    lua.set_named_registry_value(barriers::ENVIRONMENT, environment)?;
    native.set("library_state", library_state)?;
    library::add(lua, native, "abort_on_mutation", abort_on_mutation)?;
    library::add(lua, native, "expect_value", |args| {
        interrupt::expect_value(args.lua(), args.long(0)? as usize)
    })?;
    let shared = Rc::clone(state);
    library::add(lua, native, "begin_load", move |_| {
        shared.begin_load();
        Ok(())
    })?;
    let shared = Rc::clone(state);
    library::add(lua, native, "end_load", move |args| {
        shared.loaded_bytes.set(Some(args.long(0)? as usize));
        shared.end_load(true);
        Ok(())
    })
}

/// Returns what a script gets for an error that it has caught. Errors of functions in Rust travel as userdata, which it never sees.
///
/// # Errors
/// When the script was stopped or has no memory left: it cannot catch that.
fn caught(lua: &Lua, state: &EngineState, error: Value) -> mlua::Result<Value> {
    interrupt::poll(lua)?;
    let error = match error {
        Value::Error(error) => raise::caught(lua, state, &error)?,
        error => error,
    };
    match error {
        Value::String(text) if text == memory::EXHAUSTED => {
            Err(interrupt::stop_at_limit(lua, memory::EXHAUSTED))
        }
        Value::String(text) if raise::is_c_stack_overflow(&text.as_bytes()) => {
            interrupt::note_limit();
            Ok(Value::String(text))
        }
        error => Ok(error),
    }
}

/// Stops a function that has changed the variables of its library, so that the host rolls it back.
fn abort_on_mutation(args: &Arguments<'_>) -> mlua::Result<()> {
    let reason = format!(
        "The function was rolled back: it changes a top-level variable of its library, or a table or closure in one, or uses a gmatch iterator there. Those are reset before each call. Keep state in keys; if the reset does no harm, add the line '{STATELESS_COMMENT}'"
    );
    Err(interrupt::stop_at_limit(args.lua(), &reason))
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
