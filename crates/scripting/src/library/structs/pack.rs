//! `struct.pack(format, ...)`: one string of all values.

use mlua::Value;

use super::format::{FormatItem, FormatParser, ItemKind};
use crate::arguments::{Arguments, to_long};
use crate::string_builder::StringBuilder;

pub(super) fn pack(args: &Arguments<'_>, builder: &mut StringBuilder<'_>) -> mlua::Result<()> {
    let text = args.string(0)?;
    let text = text.as_bytes();
    let mut format = FormatParser::new(&text);
    let mut index = 1;
    while let Some(item) = format.next(args, builder.bytes.len())? {
        builder.check()?;
        let packed = &mut builder.bytes;
        packed.resize(packed.len() + item.padding, 0);
        if item.kind == ItemKind::Padding {
            packed.push(0);
            continue;
        }
        value(args, index, item, packed)?;
        index += 1;
    }
    Ok(())
}

fn value(
    args: &Arguments<'_>,
    index: usize,
    item: FormatItem,
    packed: &mut Vec<u8>,
) -> mlua::Result<()> {
    match item.kind {
        ItemKind::Integer { .. } => integer(number(args, index)?, item, packed),
        ItemKind::Float => {
            let number = number(args, index)? as f32;
            let bytes =
                if item.is_big_endian { number.to_be_bytes() } else { number.to_le_bytes() };
            packed.extend_from_slice(&bytes);
        }
        ItemKind::Double => {
            let number = number(args, index)?;
            let bytes =
                if item.is_big_endian { number.to_be_bytes() } else { number.to_le_bytes() };
            packed.extend_from_slice(&bytes);
        }
        ItemKind::Chars | ItemKind::Text if args.get(index).is_nil() => {
            return Err(args.bad(index, "string expected, got nil"));
        }
        ItemKind::Chars | ItemKind::Text => {
            let text = args.string(index)?;
            let text = text.as_bytes();
            let size = if item.size == 0 { text.len() } else { item.size };
            let text = text.get(..size).ok_or_else(|| args.bad(index + 1, "string too short"))?;
            packed.extend_from_slice(text);
            if item.kind == ItemKind::Text {
                packed.push(0);
            }
        }
        ItemKind::Padding => {}
    }
    Ok(())
}

/// Returns the number at `index`. Errors call a missing one nil, as in Redis.
fn number(args: &Arguments<'_>, index: usize) -> mlua::Result<f64> {
    match args.get(index) {
        Value::Nil => Err(args.bad(index, "number expected, got nil")),
        _ => args.number(index),
    }
}

/// Writes the low bytes of the integer part; bytes beyond the eighth are zero.
fn integer(number: f64, item: FormatItem, packed: &mut Vec<u8>) {
    // What C makes of a number that does not fit, on x86.
    const HIGHEST_BIT: u64 = 1 << 63;
    let bits = match number >= HIGHEST_BIT as f64 {
        true => to_long(number - HIGHEST_BIT as f64).cast_unsigned() ^ HIGHEST_BIT,
        false => to_long(number).cast_unsigned(),
    };
    let start = packed.len();
    let bytes = bits.to_le_bytes().into_iter().chain(std::iter::repeat(0));
    packed.extend(bytes.take(item.size));
    if item.is_big_endian {
        packed[start..].reverse();
    }
}
