//! The rule for names, such as node ids, zones and hosts. A valid name is plain text in a terminal, a log and a metric's label.

use std::fmt::Write as _;

/// The longest name. One byte can carry the length.
pub(crate) const NAME_BYTES_MAX: usize = 255;

fn is_allowed(byte: u8) -> bool {
    byte.is_ascii_graphic() && !matches!(byte, b',' | b'"' | b'\'')
}

/// Returns whether a text is at most 255 bytes of visible ASCII without commas and quotes. The empty text stands for no name.
pub fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX && text.bytes().all(is_allowed)
}

/// Accepts the value of a setting if it is a [name](is_name).
pub fn parse_name(text: &str) -> Result<String, InvalidName> {
    if is_name(text) {
        Ok(text.to_owned())
    } else {
        Err(InvalidName { text: text.chars().take(NAME_BYTES_MAX).collect() })
    }
}

/// Turns any text into a [name](is_name), by writing each forbidden byte as `%XX`. A valid name stays as it is.
pub(crate) fn escape_name(text: &str) -> String {
    let mut name = String::new();
    for byte in text.bytes() {
        match is_allowed(byte) {
            true => name.push(byte.into()),
            false => _ = write!(name, "%{byte:02X}"),
        }
    }
    name.truncate(NAME_BYTES_MAX);
    name
}

/// The error for a text that is not a valid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} cannot be a name; a name is 1 to {NAME_BYTES_MAX} visible ASCII characters without spaces, commas and quotes"
)]
pub struct InvalidName {
    text: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_is_a_name_once_it_is_escaped() {
        for valid in ["eu-west-1a", "[::1]", "50%"] {
            assert_eq!((parse_name(valid), escape_name(valid)), (Ok(valid.into()), valid.into()));
        }
        for invalid in ["a\x1b[31m\n", "a b", "a,b", "\"", "\u{202e}", "\u{9b}", &"a".repeat(256)] {
            assert!(parse_name(invalid).unwrap_err().to_string().bytes().all(|it| it >= b' '));
            assert!(is_name(&escape_name(invalid)), "{invalid:?}");
        }
        assert_eq!(escape_name("west\x1b[31m\n"), "west%1B[31m%0A");
    }
}
