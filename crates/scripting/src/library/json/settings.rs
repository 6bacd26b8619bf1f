//! The settings of `cjson`: each function sets one, if it is given a value, and returns it.

use std::cell::Cell;

use mlua::{IntoLua, Value};

use crate::arguments::{Arguments, until_nul};

/// An error quotes at most this many bytes of an invalid option.
const QUOTED_BYTES_MAX: usize = 256;

/// What `cjson.encode` and `cjson.decode` accept. Each script begins with the defaults.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    /// Whether arrays with large gaps become objects instead of errors.
    pub(super) sparse_becomes_object: bool,
    /// An array is sparse when its last index is more than this many times its number of elements; 0: never.
    pub(super) sparse_ratio: usize,
    /// Arrays up to this last index are never sparse.
    pub(super) sparse_safe: usize,
    pub(super) encode_depth_max: usize,
    pub(super) decode_depth_max: usize,
    /// Significant digits of numbers.
    pub(super) precision: usize,
    keeps_buffer: bool,
    pub(super) encode_invalid: InvalidNumberPolicy,
    /// Whether NaN, infinities, hexadecimal numbers and leading zeros are read.
    pub(super) decode_invalid: bool,
}

/// How numbers that JSON does not have are encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InvalidNumberPolicy {
    Error,
    Name,
    Null,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_becomes_object: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: 1000,
            decode_depth_max: 1000,
            precision: 14,
            keeps_buffer: true,
            encode_invalid: InvalidNumberPolicy::Error,
            decode_invalid: true,
        }
    }
}

type Setting<R> = mlua::Result<R>;

pub(super) fn sparse_array(
    args: &Arguments<'_>,
    settings: &Cell<Settings>,
) -> Setting<(bool, usize, usize)> {
    let mut new = accept(args, settings, 3)?;
    new.sparse_becomes_object = switch(args, 0, new.sparse_becomes_object)?;
    new.sparse_ratio = number(args, 1, new.sparse_ratio, 0, i32::MAX as usize)?;
    new.sparse_safe = number(args, 2, new.sparse_safe, 0, i32::MAX as usize)?;
    settings.set(new);
    Ok((new.sparse_becomes_object, new.sparse_ratio, new.sparse_safe))
}

pub(super) fn encode_depth(args: &Arguments<'_>, settings: &Cell<Settings>) -> Setting<usize> {
    let mut new = accept(args, settings, 1)?;
    new.encode_depth_max = number(args, 0, new.encode_depth_max, 1, i32::MAX as usize)?;
    settings.set(new);
    Ok(new.encode_depth_max)
}

pub(super) fn decode_depth(args: &Arguments<'_>, settings: &Cell<Settings>) -> Setting<usize> {
    let mut new = accept(args, settings, 1)?;
    new.decode_depth_max = number(args, 0, new.decode_depth_max, 1, i32::MAX as usize)?;
    settings.set(new);
    Ok(new.decode_depth_max)
}

pub(super) fn precision(args: &Arguments<'_>, settings: &Cell<Settings>) -> Setting<usize> {
    let mut new = accept(args, settings, 1)?;
    new.precision = number(args, 0, new.precision, 1, 14)?;
    settings.set(new);
    Ok(new.precision)
}

/// Accepted and without effect: there is no buffer to keep.
pub(super) fn keep_buffer(args: &Arguments<'_>, settings: &Cell<Settings>) -> Setting<bool> {
    let mut new = accept(args, settings, 1)?;
    new.keeps_buffer = switch(args, 0, new.keeps_buffer)?;
    settings.set(new);
    Ok(new.keeps_buffer)
}

pub(super) fn decode_invalid(args: &Arguments<'_>, settings: &Cell<Settings>) -> Setting<bool> {
    let mut new = accept(args, settings, 1)?;
    new.decode_invalid = switch(args, 0, new.decode_invalid)?;
    settings.set(new);
    Ok(new.decode_invalid)
}

pub(super) fn encode_invalid(args: &Arguments<'_>, settings: &Cell<Settings>) -> Setting<Value> {
    let mut new = accept(args, settings, 1)?;
    let is_null = matches!(args.get(0), Value::String(text) if *text == "null");
    new.encode_invalid = match (is_null, args.get(0)) {
        (true, _) => InvalidNumberPolicy::Null,
        (_, Value::Nil) => new.encode_invalid,
        _ if switch(args, 0, false)? => InvalidNumberPolicy::Name,
        _ => InvalidNumberPolicy::Error,
    };
    settings.set(new);
    match new.encode_invalid {
        InvalidNumberPolicy::Null => "null".into_lua(args.lua()),
        invalid => Ok(Value::Boolean(invalid == InvalidNumberPolicy::Name)),
    }
}

fn accept(
    args: &Arguments<'_>,
    settings: &Cell<Settings>,
    args_max: usize,
) -> mlua::Result<Settings> {
    match args.len() > args_max {
        true => Err(args.bad(args_max, "found too many arguments")),
        false => Ok(settings.get()),
    }
}

/// Reads a truth value, `on` or `off`; `current` for nil.
fn switch(args: &Arguments<'_>, index: usize, current: bool) -> mlua::Result<bool> {
    match args.get(index) {
        Value::Nil => return Ok(current),
        Value::Boolean(value) => return Ok(*value),
        _ => {}
    }
    let option = args.string(index)?;
    let option = option.as_bytes();
    match until_nul(&option[..option.len().min(QUOTED_BYTES_MAX)]) {
        b"on" => Ok(true),
        b"off" => Ok(false),
        other => {
            Err(args.bad(index, &format!("invalid option '{}'", String::from_utf8_lossy(other))))
        }
    }
}

/// Reads an integer from `min` to `max`; `current` for nil.
fn number(
    args: &Arguments<'_>,
    index: usize,
    current: usize,
    min: usize,
    max: usize,
) -> mlua::Result<usize> {
    if args.get(index).is_nil() {
        return Ok(current);
    }
    let number = usize::try_from(args.int(index)?).ok();
    let number = number.filter(|number| (min..=max).contains(number));
    // lua-cjson calls it the first argument, whichever it is.
    number.ok_or_else(|| args.bad(0, &format!("expected integer between {min} and {max}")))
}
