//! The functions of `string` that search for patterns, and `rep`.
//!
//! Lua's own functions cannot be interrupted, take exponential time for some patterns, and overflow the stack for others.

mod gsub;
mod matcher;

use std::rc::Rc;

use memchr::memmem;
use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use crate::arguments::{Arguments, until_nul};
use crate::engine::EngineState;
use crate::sandbox;
use matcher::{Match, Matcher};

/// Makes a table of `find`, `match`, `gmatch`, `gfind`, `gsub` and `rep`.
pub(crate) fn library(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let add = |name: &str, run: fn(&Arguments<'_>, &EngineState) -> mlua::Result<MultiValue>| {
        let state = Rc::clone(state);
        let function =
            lua.create_function(move |lua, args| run(&Arguments::new(lua, args), &state));
        library.raw_set(name, function?)
    };
    add("find", |args, _| search(args, true))?;
    add("match", |args, _| search(args, false))?;
    add("rep", repeat)?;
    let next_match = lua.create_function(move |lua, (text, pattern, start)| {
        next_match(lua, &text, &pattern, start)
    })?;
    let helpers = lua.load(include_str!("patterns/helpers.lua")).set_name(sandbox::SOURCE_NAME);
    let (iterator, index): (Function, Function) = helpers.call(next_match)?;
    super::add(lua, &library, "gmatch", move |args| {
        iterator.call::<Function>((args.string(0)?, args.string(1)?))
    })?;
    library.raw_set("gfind", library.raw_get::<Function>("gmatch")?)?;
    let helpers = gsub::GsubHelpers { protected_call: lua.globals().get("pcall")?, index };
    let state = Rc::clone(state);
    super::add(lua, &library, "gsub", move |args| gsub::gsub(args, &state, &helpers))?;
    Ok(library)
}

/// `find(text, pattern, start, is_plain)` and `match(text, pattern, start)`
fn search(args: &Arguments<'_>, is_find: bool) -> mlua::Result<MultiValue> {
    let text = args.string(0)?;
    let pattern = args.string(1)?;
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let start = match args.get(2) {
        Value::Nil => 0,
        _ => match args.long(2)? {
            start @ 1.. => (start as usize - 1).min(text.len()),
            // Negative positions count from the end.
            start => {
                text.len().saturating_sub(start.unsigned_abs() as usize) * usize::from(start < 0)
            }
        },
    };
    let is_plain = !matches!(args.get(3), Value::Nil | Value::Boolean(false));
    if is_find && (is_plain || !until_nul(&pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte)))
    {
        let found = memmem::find(&text[start..], &pattern).map(|at| start + at);
        return Ok(found.map_or_else(nil, |at| positions(at, at + pattern.len())));
    }
    let pattern = until_nul(&pattern);
    let (is_anchored, pattern) = match pattern.strip_prefix(b"^") {
        Some(rest) => (true, rest),
        None => (false, pattern),
    };
    let mut matcher = Matcher::new(args.lua(), &text, pattern);
    let last = if is_anchored { start } else { text.len() };
    for at in start..=last {
        let Some(found) = matcher.find_at(at)? else { continue };
        let captures = found.captures(args.lua(), &text, !is_find)?;
        if !is_find {
            return Ok(captures);
        }
        let mut values = positions(found.start, found.end);
        values.extend(captures);
        return Ok(values);
    }
    Ok(nil())
}

fn nil() -> MultiValue {
    MultiValue::from_iter([Value::Nil])
}

/// Converts a range to Lua's positions, which count from 1 and include the end.
fn positions(start: usize, end: usize) -> MultiValue {
    MultiValue::from_iter([Value::Number((start + 1) as f64), Value::Number(end as f64)])
}

/// Returns where `gmatch` goes on, as an offset in `text`, and the captures of the first match from `from` on, if there is one.
fn next_match(
    lua: &Lua,
    text: &LuaString,
    pattern: &LuaString,
    from: usize,
) -> mlua::Result<(usize, MultiValue)> {
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let mut matcher = Matcher::new(lua, &text, until_nul(&pattern));
    for at in from..=text.len() {
        if let Some(found) = matcher.find_at(at)? {
            let Match { start, end, .. } = found;
            // An empty match is found once.
            return Ok((end + usize::from(end == start), found.captures(lua, &text, true)?));
        }
    }
    Ok((text.len() + 1, MultiValue::new()))
}

/// `rep(text, count)`
fn repeat(args: &Arguments<'_>, state: &EngineState) -> mlua::Result<MultiValue> {
    let text = args.string(0)?;
    let text = text.as_bytes();
    let count = args.int(1)?;
    let count = if text.is_empty() { 0 } else { usize::try_from(count).unwrap_or(0) };
    state.memory.ensure_capacity(args.lua(), text.len().saturating_mul(count))?;
    let repeated = args.lua().create_string(text.repeat(count))?;
    Ok(MultiValue::from_iter([Value::String(repeated)]))
}
