//! The format strings of `struct`: one letter for each value, with byte order and alignment between.

use crate::arguments::{Arguments, until_nul};
use crate::{interrupt, raise};

/// Longest integer, in bytes.
const INTEGER_BYTES_MAX: usize = 32;
/// Alignment that `!` asks for without a number.
const ALIGNMENT_MAX: usize = 8;
/// Largest number in a format string.
const NUMBER_MAX: usize = i32::MAX as usize;

/// One value of a format string.
#[derive(Clone, Copy)]
pub(super) struct FormatItem {
    pub(super) kind: ItemKind,
    /// Length in bytes; 0 for a string whose length the format does not say.
    pub(super) size: usize,
    /// Zero bytes before the item, for its alignment.
    pub(super) padding: usize,
    pub(super) is_big_endian: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ItemKind {
    Integer {
        is_signed: bool,
    },
    Float,
    Double,
    /// A string of `size` bytes.
    Chars,
    /// A string that ends with a NUL byte.
    Text,
    Padding,
}

/// Reads a format string item by item.
pub(super) struct FormatParser<'f> {
    rest: &'f [u8],
    is_big_endian: bool,
    alignment: usize,
    /// Whether letters and digits that are no options are skipped, as `struct.size` does.
    skips_unknown: bool,
}

impl<'f> FormatParser<'f> {
    pub(super) fn new(text: &'f [u8]) -> Self {
        Self { rest: until_nul(text), is_big_endian: false, alignment: 1, skips_unknown: false }
    }

    /// Returns the next value, which begins at `position` or behind it, or `None` at the end.
    ///
    /// # Errors
    /// When the format string is wrong, or the script must stop.
    pub(super) fn next(
        &mut self,
        args: &Arguments<'_>,
        position: usize,
    ) -> mlua::Result<Option<FormatItem>> {
        while let Some((&option, rest)) = self.rest.split_first() {
            interrupt::charge(args.lua(), 0)?;
            self.rest = rest;
            let Some((kind, size)) = self.kind(args, option)? else {
                self.control(args, option)?;
                continue;
            };
            let padding = if kind == ItemKind::Chars { 0 } else { self.padding(position, size) };
            let is_big_endian = self.is_big_endian;
            return Ok(Some(FormatItem { kind, size, padding, is_big_endian }));
        }
        Ok(None)
    }

    fn kind(
        &mut self,
        args: &Arguments<'_>,
        option: u8,
    ) -> mlua::Result<Option<(ItemKind, usize)>> {
        let integer = ItemKind::Integer { is_signed: option.is_ascii_lowercase() };
        Ok(Some(match option {
            b'b' | b'B' => (integer, 1),
            b'h' | b'H' => (integer, 2),
            b'l' | b'L' | b'T' => (integer, 8),
            b'i' | b'I' => match self.number(args, 4)? {
                size if size <= INTEGER_BYTES_MAX => (integer, size),
                size => {
                    let limit = INTEGER_BYTES_MAX;
                    let text = format!("integral size {size} is larger than limit of {limit}");
                    return Err(raise::text(args.lua(), text));
                }
            },
            b'f' => (ItemKind::Float, 4),
            b'd' => (ItemKind::Double, 8),
            b'x' => (ItemKind::Padding, 1),
            b'c' => (ItemKind::Chars, self.number(args, 1)?),
            b's' => (ItemKind::Text, 0),
            _ => return Ok(None),
        }))
    }

    fn control(&mut self, args: &Arguments<'_>, option: u8) -> mlua::Result<()> {
        match option {
            b' ' => {}
            b'<' => self.is_big_endian = false,
            b'>' => self.is_big_endian = true,
            b'!' => {
                self.alignment = self.number(args, ALIGNMENT_MAX)?;
                if !self.alignment.is_power_of_two() {
                    let text = format!("alignment {} is not a power of 2", self.alignment);
                    return Err(raise::text(args.lua(), text));
                }
            }
            _ if self.skips_unknown && option.is_ascii_alphanumeric() => {}
            _ => {
                let option = char::from(option);
                return Err(args.bad(0, &format!("invalid format option '{option}'")));
            }
        }
        Ok(())
    }

    /// Returns the number at the beginning of the rest, or `default` if there is none.
    fn number(&mut self, args: &Arguments<'_>, default: usize) -> mlua::Result<usize> {
        let mut number = None;
        while let Some((digit @ b'0'..=b'9', rest)) = self.rest.split_first() {
            let next = number.unwrap_or(0) * 10 + usize::from(digit - b'0');
            if next > NUMBER_MAX {
                return Err(raise::text(args.lua(), "integral size overflow"));
            }
            number = Some(next);
            self.rest = rest;
        }
        Ok(number.unwrap_or(default))
    }

    fn padding(&self, position: usize, size: usize) -> usize {
        match size.min(self.alignment) {
            0 => 0,
            // The mask is right for powers of two only; other sizes have the results of Redis.
            size => (size - (position & (size - 1))) & (size - 1),
        }
    }
}

/// `struct.size(format)`: the length of what the format describes, in bytes.
pub(super) fn size(args: &Arguments<'_>) -> mlua::Result<usize> {
    let text = args.string(0)?;
    let text = text.as_bytes();
    let mut format = FormatParser { skips_unknown: true, ..FormatParser::new(&text) };
    let mut position = 0;
    while let Some(item) = format.next(args, position)? {
        let option = match item.kind {
            ItemKind::Text => "s",
            ItemKind::Chars if item.size == 0 => "c0",
            _ => {
                position += item.padding + item.size;
                continue;
            }
        };
        return Err(args.bad(0, &format!("option '{option}' has no fixed size")));
    }
    Ok(position)
}
