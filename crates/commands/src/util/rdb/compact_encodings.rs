//! The byte strings in which Redis keeps small collections: listpacks, ziplists, zipmaps and sets of integers.

use std::borrow::Cow;

use super::reader::PayloadReader;

/// An element of a small collection. Integers are returned as text.
pub(super) type Element<'a> = Cow<'a, [u8]>;

/// Returns the elements of a listpack, with `None` for one that is damaged. They are decoded one by one, since they take much
/// more memory than the listpack.
pub(super) fn listpack(pack: &[u8]) -> impl Iterator<Item = Option<Element<'_>>> {
    elements(pack, 6, |reader| {
        let before = reader.rest.len();
        let element = listpack_element(reader)?;
        let length = before - reader.rest.len();
        // Redis up to 8.6 and Valkey up to 9.0 put a zero before the highest length that two, three or four bytes hold.
        let has_zero = reader.rest.first() == Some(&0);
        reader.take(length_bytes(length + usize::from(has_zero)))?;
        Some(element)
    })
}

/// Returns how many bytes the length of a listpack's element takes. It is after the element, for reading backwards.
pub(super) fn length_bytes(length: usize) -> usize {
    [1 << 7, 1 << 14, 1 << 21, 1 << 28].iter().take_while(|max| length >= **max).count() + 1
}

/// Returns the elements of a ziplist, which came before listpacks, with `None` for one that is damaged.
pub(super) fn ziplist(pack: &[u8]) -> impl Iterator<Item = Option<Element<'_>>> {
    elements(pack, 10, |reader| {
        // The length of the element before.
        if reader.byte()? == 0xfe {
            reader.take(4)?;
        }
        ziplist_element(reader)
    })
}

/// Returns the fields and values of a zipmap in turn, with `None` for one that is damaged. Redis wrote small hashes so up to 2.4.
pub(super) fn zipmap(pack: &[u8]) -> impl Iterator<Item = Option<Element<'_>>> {
    let mut is_value = true;
    elements(pack, 1, move |reader| {
        is_value = !is_value;
        let length = match reader.byte()? {
            0xff => return None,
            0xfe => u32::from_le_bytes(reader.array()?).try_into().ok()?,
            length => length.into(),
        };
        // A value that has become shorter is followed by unused bytes.
        let unused = if is_value { reader.byte()? } else { 0 };
        let element = reader.take(length)?;
        reader.take(unused.into())?;
        Some(Cow::Borrowed(element))
    })
}

/// Reads elements from after the header up to the byte that ends them, or to the first one that is damaged.
fn elements<'a>(
    pack: &'a [u8],
    header: usize,
    mut read: impl FnMut(&mut PayloadReader<'a>) -> Option<Element<'a>>,
) -> impl Iterator<Item = Option<Element<'a>>> {
    const END: u8 = 0xff;
    let mut reader = pack.get(header..).map(PayloadReader::new);
    let mut has_ended = false;
    std::iter::from_fn(move || {
        if has_ended || reader.as_ref().is_some_and(|reader| reader.rest == [END]) {
            return None;
        }
        let element = reader.as_mut().and_then(&mut read);
        has_ended = element.is_none();
        Some(element)
    })
}

fn listpack_element<'a>(reader: &mut PayloadReader<'a>) -> Option<Element<'a>> {
    let first = reader.byte()?;
    let low = |bits: u32| usize::from(first) & ((1 << bits) - 1);
    match first {
        0..0x80 => Some(text(first.into())),
        0x80..0xc0 => reader.take(low(6)).map(Cow::Borrowed),
        0xc0..0xe0 => {
            let number = (low(5) << 8 | usize::from(reader.byte()?)) as i64;
            Some(text(if number < 1 << 12 { number } else { number - (1 << 13) }))
        }
        0xe0..0xf0 => {
            let length = low(4) << 8 | usize::from(reader.byte()?);
            reader.take(length).map(Cow::Borrowed)
        }
        0xf0 => {
            let length = u32::from_le_bytes(reader.array()?);
            reader.take(length.try_into().ok()?).map(Cow::Borrowed)
        }
        0xf1..=0xf4 => integer(reader, [2, 3, 4, 8][usize::from(first) - 0xf1]).map(text),
        _ => None,
    }
}

fn ziplist_element<'a>(reader: &mut PayloadReader<'a>) -> Option<Element<'a>> {
    let first = reader.byte()?;
    let length = match first {
        0..0x40 => first.into(),
        0x40..0x80 => usize::from(first & 0x3f) << 8 | usize::from(reader.byte()?),
        0x80 => u32::from_be_bytes(reader.array()?).try_into().ok()?,
        0xc0 => return integer(reader, 2).map(text),
        0xd0 => return integer(reader, 4).map(text),
        0xe0 => return integer(reader, 8).map(text),
        0xf0 => return integer(reader, 3).map(text),
        0xfe => return integer(reader, 1).map(text),
        0xf1..=0xfd => return Some(text(i64::from(first & 0x0f) - 1)),
        _ => return None,
    };
    reader.take(length).map(Cow::Borrowed)
}

/// Returns the members of a set of integers, or `None` if it is damaged.
pub(super) fn integers(pack: &[u8]) -> Option<impl Iterator<Item = Option<Element<'_>>>> {
    let mut reader = PayloadReader::new(pack);
    let bytes = u32::from_le_bytes(reader.array()?) as usize;
    let count = u32::from_le_bytes(reader.array()?) as usize;
    let is_whole = [2, 4, 8].contains(&bytes) && reader.rest.len() == count.checked_mul(bytes)?;
    is_whole.then(|| (0..count).map(move |_| integer(&mut reader, bytes).map(text)))
}

/// Reads a little-endian integer with a sign, of 1 to 8 bytes.
fn integer(reader: &mut PayloadReader<'_>, bytes: usize) -> Option<i64> {
    let mut number = [0; 8];
    number[8 - bytes..].copy_from_slice(reader.take(bytes)?);
    Some(i64::from_le_bytes(number) >> (64 - 8 * bytes))
}

fn text(number: i64) -> Element<'static> {
    Cow::Owned(number.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ziplist_has_texts_and_integers_of_several_lengths() {
        let mut pack = vec![0; 10];
        pack.extend(b"\x00\x01a\x03\xf6\x02\xc0\x2c\x01\x04\xf0\xff\xff\xff\x05\xfe\x80\xff");
        let all = |pack| ziplist(pack).collect::<Option<Vec<_>>>();
        assert_eq!(all(&pack).unwrap(), [&b"a"[..], b"5", b"300", b"-1", b"-128"]);
        assert_eq!(all(&pack[..pack.len() - 1]), None);
        assert_eq!(all(&pack[..5]), None);
    }
}
