//! `struct`: values to and from bytes, as a format string says.

mod format;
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
    add(lua, &library, "size", format::size)?;
    Ok(library)
}
