//! Replaces the functions of Lua that process any number of strings in one call, which could not be stopped: a script may pass
//! them one long string thousands of times.

use std::rc::Rc;

use mlua::{Function, Lua, LuaString, Table, Value};

use super::{add, add_builder};
use crate::arguments::{Arguments, type_name};
use crate::engine::EngineState;
use crate::string_builder::StringBuilder;
use crate::{interrupt, memory, raise};

/// Replaces `math.max`, `math.min`, `string.char`, `string.format` and `table.concat` in Lua's own libraries.
pub(crate) fn install(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<()> {
    let library = |name: &str| lua.globals().get::<Table>(name);
    let math = library("math")?;
    let string = library("string")?;
    add(lua, &math, "max", |args| extremum(args, f64::gt))?;
    add(lua, &math, "min", |args| extremum(args, f64::lt))?;
    add_builder(lua, &library("table")?, "concat", state, concat)?;
    add_builder(lua, &string, "char", state, characters)?;
    let original: Function = string.get("format")?;
    let state = Rc::clone(state);
    add(lua, &string, "format", move |args| format(args, &state, &original))
}

fn extremum(args: &Arguments<'_>, beats: fn(&f64, &f64) -> bool) -> mlua::Result<f64> {
    (1..args.len()).try_fold(args.number(0)?, |best, index| {
        args.number(index).map(|number| if beats(&number, &best) { number } else { best })
    })
}

fn characters(args: &Arguments<'_>, builder: &mut StringBuilder<'_>) -> mlua::Result<()> {
    for index in 0..args.len() {
        let byte = u8::try_from(args.int(index)?).map_err(|_| args.bad(index, "invalid value"))?;
        builder.bytes.push(byte);
    }
    Ok(())
}

/// `table.concat(list, separator, first, last)`
fn concat(args: &Arguments<'_>, builder: &mut StringBuilder<'_>) -> mlua::Result<()> {
    let separator = if args.get(1).is_nil() { None } else { Some(args.string(1)?.as_bytes()) };
    let list = args.table(0)?;
    let first = if args.get(2).is_nil() { 1 } else { args.int(2)? };
    let last = if args.get(3).is_nil() { list.raw_len() as i32 } else { args.int(3)? };
    for index in first..=last {
        let element: Value = list.raw_get(index)?;
        let found = type_name(&element);
        let Some(text) = args.lua().coerce_string(element)? else {
            let message = format!("invalid value ({found}) at index {index} in table for 'concat'");
            return Err(raise::text(args.lua(), message));
        };
        builder.bytes.extend_from_slice(&text.as_bytes());
        if index < last {
            builder.bytes.extend_from_slice(separator.as_deref().unwrap_or_default());
        }
        builder.check()?;
    }
    Ok(())
}

/// Calls Lua's `string.format` if all its arguments together are within the memory limit, which bounds its time.
fn format(
    args: &Arguments<'_>,
    state: &EngineState,
    original: &Function,
) -> mlua::Result<LuaString> {
    let lua = args.lua();
    let strings = args.all().iter().filter_map(Value::as_string);
    let bytes = strings.map(|text| text.as_bytes().len()).sum();
    if bytes > state.memory.bytes_max() {
        return Err(interrupt::stop_at_limit(lua, memory::EXHAUSTED));
    }
    interrupt::charge(lua, bytes)?;
    original.call(args.all()).map_err(|error| {
        let mlua::Error::RuntimeError(_) = error else { return error };
        // The original knows neither the name nor the location of the script's call.
        let message = raise::message(&error);
        let bad_argument = || {
            let (number, reason) =
                message.strip_prefix("bad argument #")?.split_once(" to '?' (")?;
            Some(args.bad(number.parse::<usize>().ok()? - 1, reason.strip_suffix(')')?))
        };
        bad_argument().unwrap_or_else(|| raise::text(lua, &message))
    })
}
