//! `struct.unpack(format, data, position)`: all values, and the position behind them.

use mlua::{MultiValue, Value};

use super::format::{FormatItem, FormatParser, ItemKind};
use crate::arguments::{Arguments, to_long};
use crate::raise;

pub(super) fn unpack(args: &Arguments<'_>) -> mlua::Result<MultiValue> {
    let text = args.string(0)?;
    let text = text.as_bytes();
    let data = args.string(1)?;
    let data = data.as_bytes();
    let mut position = match args.get(2) {
        Value::Nil => 0,
        _ => match args.long(2)? {
            0 => return Err(args.bad(2, "offset must be 1 or greater")),
            position => position.wrapping_sub(1) as usize,
        },
    };
    let mut format = FormatParser::new(&text);
    let mut values = MultiValue::new();
    while let Some(mut item) = format.next(args, position)? {
        args.check_stack(values.len() + 1, "too many results")?;
        position = position.saturating_add(item.padding);
        let mut rest = data.get(position..).ok_or_else(|| too_short(args))?;
        if item.kind == ItemKind::Chars && item.size == 0 {
            item.size = previous_size(args, &mut values)?;
        }
        if item.kind == ItemKind::Text {
            let end = rest.iter().position(|&byte| byte == 0);
            let end = end.ok_or_else(|| raise::text(args.lua(), "unfinished string in data"))?;
            rest = &rest[..end];
            item.size = end + 1;
        } else {
            rest = rest.get(..item.size).ok_or_else(|| too_short(args))?;
        }
        position += item.size;
        match item.kind {
            ItemKind::Padding => {}
            ItemKind::Chars | ItemKind::Text => {
                values.push_back(Value::String(args.lua().create_string(rest)?));
            }
            _ => values.push_back(Value::Number(number(rest, item))),
        }
    }
    values.push_back(Value::Number(position.wrapping_add(1).cast_signed() as f64));
    Ok(values)
}

fn too_short(args: &Arguments<'_>) -> mlua::Error {
    args.bad(1, "data string too short")
}

/// Takes back the last value, which says how long the next one is.
fn previous_size(args: &Arguments<'_>, values: &mut MultiValue) -> mlua::Result<usize> {
    match args.lua().coerce_number(values.pop_back().unwrap_or(Value::Nil))? {
        Some(size) => Ok(to_long(size) as usize),
        _ => Err(raise::text(args.lua(), "format 'c0' needs a previous size")),
    }
}

fn number(bytes: &[u8], item: FormatItem) -> f64 {
    // In the order from the highest byte to the lowest.
    let mut ordered = [0; 32];
    let ordered = &mut ordered[..bytes.len()];
    ordered.copy_from_slice(bytes);
    if !item.is_big_endian {
        ordered.reverse();
    }
    let bits = ordered.iter().fold(0_u64, |bits, &byte| bits << 8 | u64::from(byte));
    match item.kind {
        ItemKind::Float => f64::from(f32::from_bits(bits as u32)),
        ItemKind::Double => f64::from_bits(bits),
        ItemKind::Integer { is_signed: true } => {
            let unused = 64_usize.saturating_sub(bytes.len() * 8) as u32;
            // Without any byte there is no sign either.
            let signed = bits.checked_shl(unused).unwrap_or(0).cast_signed();
            signed.checked_shr(unused).unwrap_or(0) as f64
        }
        _ => bits as f64,
    }
}
