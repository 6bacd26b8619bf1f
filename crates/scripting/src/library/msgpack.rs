//! `cmsgpack`: values to and from MessagePack, in the forms that lua-cmsgpack chooses.

mod pack;
mod unpack;

use std::rc::Rc;

use mlua::{Lua, Table};

use super::{add, add_builder};
use crate::engine::EngineState;

pub(super) fn library(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    add_builder(lua, &library, "pack", state, pack::pack)?;
    add(lua, &library, "unpack", unpack::unpack)?;
    add(lua, &library, "unpack_one", unpack::unpack_one)?;
    add(lua, &library, "unpack_limit", unpack::unpack_limit)?;
    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library)
}
