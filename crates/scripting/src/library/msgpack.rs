//! `cmsgpack`: values to and from MessagePack, in the forms that lua-cmsgpack chooses.

mod pack;
mod unpack;

use std::rc::Rc;

use mlua::{Lua, MultiValue, Table};

use super::{add, add_builder, decoding};
use crate::arguments::Arguments;
use crate::engine::EngineState;

pub(super) fn library(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    add_builder(lua, &library, "pack", state, pack::pack)?;
    let add_decoder = |name, decode: fn(&Arguments<'_>) -> mlua::Result<MultiValue>| {
        let state = Rc::clone(state);
        add(lua, &library, name, move |args| decoding(args, &state, || decode(args)))
    };
    add_decoder("unpack", unpack::unpack)?;
    add_decoder("unpack_one", unpack::unpack_one)?;
    add_decoder("unpack_limit", unpack::unpack_limit)?;
    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library)
}
