//! The functions of Lua that bypass metatables, in versions that know read-only views.
//!
//! Scripts see the globals and each library through a view: an empty table whose metatable reads from the real one.

use mlua::{Function, Lua, Table, Value};

use crate::library::add;
use crate::raise;

/// Makes a table of `pairs`, `rawget` and `rawset`. `views` maps each view to its real table, which no script may get.
/// `guarded` has the tables that need a [write barrier](crate::barriers).
pub(crate) fn library(lua: &Lua, views: &Table, guarded: &Table) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let next: Function = lua.globals().get("next")?;
    let known = views.clone();
    add(lua, &library, "pairs", move |args| {
        let table = args.table(0)?;
        let Some(real) = known.raw_get::<Option<Table>>(table)? else {
            return Ok((next.clone(), table.clone(), Value::Nil));
        };
        let copy = args.lua().create_table()?;
        real.for_each(|name: Value, value: Value| copy.raw_set(name, value))?;
        Ok((next.clone(), copy, Value::Nil))
    })?;
    let known = views.clone();
    add(lua, &library, "rawget", move |args| {
        let table = args.table(0)?;
        let real: Option<Table> = known.raw_get(table)?;
        real.as_ref().unwrap_or(table).raw_get::<Value>(args.any(1)?)
    })?;
    let known = views.clone();
    let guarded = guarded.clone();
    add(lua, &library, "rawset", move |args| {
        let table = args.table(0)?;
        let key = args.any(1)?;
        let value = args.any(2)?;
        if known.raw_get(table)? {
            return Err(raise::plain("Attempt to modify a readonly table"));
        }
        if let Some(guard) = guarded.raw_get::<Option<Table>>(table)? {
            guard.set(key, table)?;
        }
        table.raw_set(key, value)?;
        Ok(table.clone())
    })?;
    Ok(library)
}
