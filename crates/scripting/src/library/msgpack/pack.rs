//! `cmsgpack.pack(...)`: one string of all values.

use std::io;

use mlua::{ExternalResult, Table, Value};
use rmp::encode;

use crate::arguments::Arguments;
use crate::raise;
use crate::string_builder::StringBuilder;

/// Tables within tables beyond this depth become nil.
const DEPTH_MAX: usize = 16;

pub(super) fn pack(args: &Arguments<'_>, packed: &mut StringBuilder<'_>) -> mlua::Result<()> {
    if args.len() == 0 {
        let text = "bad argument #0 to 'pack' (MessagePack pack needs input.)";
        return Err(raise::text(args.lua(), text));
    }
    (0..args.len()).try_for_each(|index| value(args.get(index), 0, packed))
}

fn value(value: &Value, depth: usize, builder: &mut StringBuilder<'_>) -> mlua::Result<()> {
    builder.check()?;
    match value {
        Value::Table(content) if depth < DEPTH_MAX => table(content, depth + 1, builder),
        _ => scalar(value, &mut builder.bytes).into_lua_err(),
    }
}

/// Writes a value in the shortest form that holds it exactly, or nil if MessagePack has none.
fn scalar(value: &Value, packed: &mut Vec<u8>) -> io::Result<()> {
    match *value {
        Value::Boolean(value) => encode::write_bool(packed, value)?,
        Value::Integer(number) => _ = encode::write_sint(packed, number)?,
        // The pattern matches -0 too.
        Value::Number(0.0) => encode::write_pfix(packed, 0)?,
        Value::Number(number) if f64::from(number as f32) == number => {
            encode::write_f32(packed, number as f32)?
        }
        Value::Number(number) => encode::write_f64(packed, number)?,
        Value::String(ref text) => {
            let text = text.as_bytes();
            encode::write_str_len(packed, text.len() as u32)?;
            packed.extend_from_slice(&text);
        }
        _ => encode::write_nil(packed)?,
    }
    Ok(())
}

fn table(table: &Table, depth: usize, builder: &mut StringBuilder<'_>) -> mlua::Result<()> {
    let mut len = 0_u32;
    let mut largest_index = 0;
    let mut is_array = true;
    table.for_each(|key: Value, _: bool| {
        len += 1;
        match key {
            Value::Integer(index) if index > 0 => largest_index = largest_index.max(index),
            _ => is_array = false,
        }
        builder.check()
    })?;
    if is_array && largest_index == i64::from(len) {
        encode::write_array_len(&mut builder.bytes, len).into_lua_err()?;
        table.for_each_value(|element: Value| value(&element, depth, builder))
    } else {
        encode::write_map_len(&mut builder.bytes, len).into_lua_err()?;
        table.for_each(|key: Value, field: Value| {
            value(&key, depth, builder)?;
            value(&field, depth, builder)
        })
    }
}
