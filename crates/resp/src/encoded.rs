//! Takes apart replies that this program has encoded itself. Nothing here recurses, however deeply a reply is nested.

use crate::number::parse_integer;

/// Splits a reply into its first line without the line end, and the bytes after that line.
pub fn first_line(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = reply.windows(2).position(|pair| pair == b"\r\n")?;
    Some((&reply[..end], &reply[end + 2..]))
}

/// Returns the bytes of a bulk string, or `None` for a null.
pub fn string_of(reply: &[u8]) -> Option<&[u8]> {
    first_line(reply)?.1.strip_suffix(b"\r\n")
}

/// Returns the number of an integer reply, or `None` for any other reply.
pub fn integer_of(reply: &[u8]) -> Option<i64> {
    parse_integer(reply.strip_prefix(b":")?.trim_ascii_end())
}

/// Returns whether a reply is a null of either protocol version.
pub fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// Returns the elements of an array.
pub fn elements(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = first_line(reply).unwrap_or_default().1;
    std::iter::from_fn(move || {
        let element;
        (element, rest) = split_element(rest)?;
        Some(element)
    })
}

/// Splits encoded replies into the first complete one and the bytes after it.
pub fn split_element(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut end = 0;
    let mut left = 1_usize;
    while left > 0 {
        left -= 1;
        let (line, _) = first_line(reply.get(end..)?)?;
        end += line.len() + 2;
        let (kind, number) = line.split_first()?;
        let length = || usize::try_from(parse_integer(number)?.max(0)).ok();
        match kind {
            b'$' | b'=' if number != b"-1" => end = end.checked_add(length()? + 2)?,
            b'*' | b'~' | b'>' => left = left.checked_add(length()?)?,
            b'%' => left = left.checked_add(length()?.checked_mul(2)?)?,
            _ => {}
        }
    }
    reply.split_at_checked(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_is_split_into_whole_elements() {
        let reply = b"*4\r\n$3\r\na\r\n\r\n$-1\r\n%1\r\n+k\r\n*1\r\n_\r\n:-7\r\n";
        let [text, null, map, number] = elements(reply).collect::<Vec<_>>()[..] else {
            panic!("not four elements")
        };
        assert_eq!((string_of(text), string_of(null)), (Some(&b"a\r\n"[..]), None));
        assert!(is_null(null) && !is_null(text));
        assert_eq!(map, b"%1\r\n+k\r\n*1\r\n_\r\n");
        assert_eq!((integer_of(number), integer_of(text)), (Some(-7), None));
    }
}
