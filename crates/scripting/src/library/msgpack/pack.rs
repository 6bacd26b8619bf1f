//! `cmsgpack.pack(...)`: one string of all values.

use mlua::{Table, Value};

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
    let packed = &mut builder.bytes;
    match value {
        Value::Boolean(value) => packed.push(if *value { 0xC3 } else { 0xC2 }),
        Value::Integer(number) => integer(*number, packed),
        Value::Number(number) => float(*number, packed),
        Value::String(text) => {
            let text = text.as_bytes();
            header(text.len(), [(0xA0, 32), (0xD9, 1 << 8)], [0xDA, 0xDB], packed);
            packed.extend_from_slice(&text);
        }
        Value::Table(content) if depth < DEPTH_MAX => table(content, depth + 1, builder)?,
        _ => packed.push(0xC0),
    }
    Ok(())
}

/// Writes a number in the shortest form that holds it.
fn integer(number: i64, packed: &mut Vec<u8>) {
    if let Ok(number) = u64::try_from(number) {
        match number {
            0..=0x7F => packed.push(number as u8),
            0x80..=0xFF => packed.extend([0xCC, number as u8]),
            0x100..=0xFFFF => prefixed(0xCD, &(number as u16).to_be_bytes(), packed),
            0x1_0000..=0xFFFF_FFFF => prefixed(0xCE, &(number as u32).to_be_bytes(), packed),
            _ => prefixed(0xCF, &number.to_be_bytes(), packed),
        }
    } else if number >= -32 {
        packed.push(number as u8);
    } else if let Ok(number) = i8::try_from(number) {
        prefixed(0xD0, &number.to_be_bytes(), packed);
    } else if let Ok(number) = i16::try_from(number) {
        prefixed(0xD1, &number.to_be_bytes(), packed);
    } else if let Ok(number) = i32::try_from(number) {
        prefixed(0xD2, &number.to_be_bytes(), packed);
    } else {
        prefixed(0xD3, &number.to_be_bytes(), packed);
    }
}

/// Writes a number in four bytes if they hold it exactly, in eight otherwise.
fn float(number: f64, packed: &mut Vec<u8>) {
    if number == 0.0 {
        packed.push(0);
    } else if f64::from(number as f32) == number {
        prefixed(0xCA, &(number as f32).to_be_bytes(), packed);
    } else {
        prefixed(0xCB, &number.to_be_bytes(), packed);
    }
}

fn table(table: &Table, depth: usize, builder: &mut StringBuilder<'_>) -> mlua::Result<()> {
    let mut len = 0;
    let mut largest_index = 0;
    let mut is_array = true;
    table.for_each(|key: Value, _: bool| {
        len += 1;
        match key {
            Value::Integer(index) if index > 0 => largest_index = largest_index.max(index),
            _ => is_array = false,
        }
        Ok(())
    })?;
    if is_array && largest_index as usize == len {
        header(len, [(0x90, 16), (0, 0)], [0xDC, 0xDD], &mut builder.bytes);
        table.for_each_value(|element: Value| value(&element, depth, builder))
    } else {
        header(len, [(0x80, 16), (0, 0)], [0xDE, 0xDF], &mut builder.bytes);
        table.for_each(|key: Value, field: Value| {
            value(&key, depth, builder)?;
            value(&field, depth, builder)
        })
    }
}

/// Writes a length: within one byte or in one behind it where it is below the limits of `short`, else in two or four.
fn header(len: usize, short: [(u8, usize); 2], long: [u8; 2], packed: &mut Vec<u8>) {
    let [(within, within_limit), (byte, byte_limit)] = short;
    if len < within_limit {
        packed.push(within | len as u8);
    } else if len < byte_limit {
        packed.extend([byte, len as u8]);
    } else if let Ok(len) = u16::try_from(len) {
        prefixed(long[0], &len.to_be_bytes(), packed);
    } else {
        // Lua has no longer strings and tables.
        prefixed(long[1], &(len as u32).to_be_bytes(), packed);
    }
}

fn prefixed(marker: u8, bytes: &[u8], packed: &mut Vec<u8>) {
    packed.push(marker);
    packed.extend_from_slice(bytes);
}
