//! `cjson`: values to and from JSON, with the results and settings of lua-cjson 2.1.

mod decode;
mod encode;
mod number;
mod settings;

use std::cell::Cell;
use std::ptr;
use std::rc::Rc;

use mlua::{IntoLuaMulti, LightUserData, Lua, MultiValue, Table};

use super::decoding;
use crate::arguments::Arguments;
use crate::engine::EngineState;

pub(crate) use settings::Settings;

/// Deepest nesting, whatever the settings say: the encoder and the decoder call themselves for each level.
const DEPTH_MAX: usize = 1000;

/// What JSON's null is in Lua.
const NULL: LightUserData = LightUserData(ptr::null_mut());

/// Makes a table of functions that share `settings`.
pub(super) fn library(
    lua: &Lua,
    state: &Rc<EngineState>,
    settings: &Rc<Cell<Settings>>,
) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let shared = Rc::clone(state);
    add(lua, &library, settings, "encode", move |args, settings| {
        encode::encode(args, settings.get(), &shared)
    })?;
    let shared = Rc::clone(state);
    add(lua, &library, settings, "decode", move |args, settings| {
        decoding(args, &shared, || decode::decode(args, settings.get()))
    })?;
    add(lua, &library, settings, "encode_sparse_array", settings::sparse_array)?;
    add(lua, &library, settings, "encode_max_depth", settings::encode_depth)?;
    add(lua, &library, settings, "decode_max_depth", settings::decode_depth)?;
    add(lua, &library, settings, "encode_number_precision", settings::precision)?;
    add(lua, &library, settings, "encode_keep_buffer", settings::keep_buffer)?;
    add(lua, &library, settings, "encode_invalid_numbers", settings::encode_invalid)?;
    add(lua, &library, settings, "decode_invalid_numbers", settings::decode_invalid)?;
    let shared = Rc::clone(state);
    let new = lua.create_function(move |lua, _: MultiValue| {
        self::library(lua, &shared, &Rc::new(Cell::new(Settings::default())))
    })?;
    library.raw_set("new", new)?;
    library.raw_set("null", NULL)?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    Ok(library)
}

fn add<R: IntoLuaMulti + 'static>(
    lua: &Lua,
    library: &Table,
    settings: &Rc<Cell<Settings>>,
    name: &str,
    run: impl Fn(&Arguments<'_>, &Cell<Settings>) -> mlua::Result<R> + 'static,
) -> mlua::Result<()> {
    let settings = Rc::clone(settings);
    let function = lua.create_function(move |lua, args| run(&Arguments::new(lua, args), &settings));
    library.raw_set(name, function?)
}
