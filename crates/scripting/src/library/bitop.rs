//! `bit`: operations on 32-bit integers, with the results of Lua BitOp.

use mlua::{Lua, Table};

use super::add;
use crate::arguments::Arguments;

/// A number that, added to a double, leaves the low 32 bits of the nearest integer at the end of the double.
const INTEGER_SHIFT: f64 = 6_755_399_441_055_744.0;
/// Hexadecimal digits of 32 bits.
const DIGITS_MAX: usize = 8;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let bit = lua.create_table()?;
    add(lua, &bit, "tobit", |args| integer(args, 0))?;
    add(lua, &bit, "bnot", |args| integer(args, 0).map(|bits| !bits))?;
    add(lua, &bit, "band", |args| fold(args, |a, b| a & b))?;
    add(lua, &bit, "bor", |args| fold(args, |a, b| a | b))?;
    add(lua, &bit, "bxor", |args| fold(args, |a, b| a ^ b))?;
    add(lua, &bit, "lshift", |args| shift(args, i32::wrapping_shl))?;
    add(lua, &bit, "arshift", |args| shift(args, i32::wrapping_shr))?;
    add(lua, &bit, "rshift", |args| {
        shift(args, |bits, by| bits.cast_unsigned().wrapping_shr(by).cast_signed())
    })?;
    add(lua, &bit, "rol", |args| shift(args, |bits, by| bits.rotate_left(by % 32)))?;
    add(lua, &bit, "ror", |args| shift(args, |bits, by| bits.rotate_right(by % 32)))?;
    add(lua, &bit, "bswap", |args| integer(args, 0).map(i32::swap_bytes))?;
    add(lua, &bit, "tohex", to_hex)?;
    Ok(bit)
}

fn integer(args: &Arguments<'_>, index: usize) -> mlua::Result<i32> {
    let number = args.number(index)?;
    Ok((number + INTEGER_SHIFT).to_bits() as u32 as i32)
}

fn fold(args: &Arguments<'_>, operation: fn(i32, i32) -> i32) -> mlua::Result<i32> {
    let first = integer(args, 0)?;
    (1..args.len()).rev().try_fold(first, |bits, index| Ok(operation(bits, integer(args, index)?)))
}

fn shift(args: &Arguments<'_>, operation: fn(i32, u32) -> i32) -> mlua::Result<i32> {
    let bits = integer(args, 0)?;
    Ok(operation(bits, integer(args, 1)?.cast_unsigned()))
}

/// `tohex(bits, digits)`: capital letters for a negative number of digits.
fn to_hex(args: &Arguments<'_>) -> mlua::Result<String> {
    let bits = integer(args, 0)?;
    let digits = if args.len() < 2 { DIGITS_MAX as i32 } else { integer(args, 1)? };
    let text = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    let digits = (digits.unsigned_abs() as usize).min(DIGITS_MAX);
    Ok(text[DIGITS_MAX - digits..].to_owned())
}
