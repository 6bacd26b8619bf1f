//! The libraries that Redis adds to Lua, and replacements for functions of Lua that could not be stopped.

mod bitop;
pub(crate) mod conversions;
mod json;
mod msgpack;
mod patterns;
mod structs;
pub(crate) mod variadic;

use std::rc::Rc;

use mlua::{IntoLuaMulti, Lua, Table};

use crate::arguments::Arguments;
use crate::engine::EngineState;
use crate::string_builder::StringBuilder;

pub(crate) use json::Settings as JsonSettings;
pub(crate) use patterns::library as patterns;

/// Makes the table of all libraries by name, without `redis`.
pub(crate) fn all(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<Table> {
    let libraries = lua.create_table()?;
    libraries.raw_set("bit", bitop::library(lua)?)?;
    libraries.raw_set("cjson", json::library(lua, state, &state.json)?)?;
    libraries.raw_set("cmsgpack", msgpack::library(lua, state)?)?;
    libraries.raw_set("struct", structs::library(lua, state)?)?;
    Ok(libraries)
}

/// Runs `decode`, which converts the first of `args` to Lua values.
fn decoding<R>(
    args: &Arguments<'_>,
    state: &EngineState,
    decode: impl FnOnce() -> mlua::Result<R>,
) -> mlua::Result<R> {
    let len = args.get(0).as_string().map_or(usize::MAX, |text| text.as_bytes().len());
    state.memory.allocating(args.lua(), len, decode)
}

/// Makes a string of the arguments of a function.
type BuilderFunction = fn(&Arguments<'_>, &mut StringBuilder<'_>) -> mlua::Result<()>;

/// Adds a function that makes a string of its arguments.
fn add_builder(
    lua: &Lua,
    library: &Table,
    name: &str,
    state: &Rc<EngineState>,
    run: BuilderFunction,
) -> mlua::Result<()> {
    let state = Rc::clone(state);
    let function = lua.create_function(move |lua, args| {
        let mut builder = StringBuilder::new(lua, &state);
        run(&Arguments::new(lua, args), &mut builder)?;
        builder.finish()
    })?;
    library.raw_set(name, function)
}

/// Adds a function to a library.
pub(crate) fn add<R: IntoLuaMulti + 'static>(
    lua: &Lua,
    library: &Table,
    name: &str,
    run: impl Fn(&Arguments<'_>) -> mlua::Result<R> + 'static,
) -> mlua::Result<()> {
    let function = lua.create_function(move |lua, args| run(&Arguments::new(lua, args)))?;
    library.raw_set(name, function)
}
