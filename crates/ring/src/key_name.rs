//! The one spelling of a key's name in the status, the dashboard, metrics and messages.

use std::fmt::Write;

use unicode_properties::GeneralCategoryGroup::{Other, Separator};
use unicode_properties::UnicodeGeneralCategory;

/// [`printable`] shows at most this many bytes of a name.
pub const SHOWN_BYTES_MAX: usize = 1024;

/// Returns a key or another name as people read it.
///
/// Visible characters of any script stay as they are. All other bytes become `\xNN`, as in `redis-cli`, and so does a backslash before
/// an `x`. Two names therefore never have the same spelling, unless they are cut: a name above [`SHOWN_BYTES_MAX`] ends with `...`.
pub fn printable(name: &[u8]) -> String {
    let shown = &name[..name.len().min(SHOWN_BYTES_MAX)];
    let mut text = String::with_capacity(shown.len());
    let escape = |text: &mut String, bytes: &[u8]| {
        // Writing to a string cannot fail.
        let _ = bytes.iter().try_for_each(|byte| write!(text, "\\x{byte:02x}"));
    };
    for chunk in shown.utf8_chunks() {
        for (at, character) in chunk.valid().char_indices() {
            let rest = &chunk.valid()[at..];
            match is_visible(character) && !rest.starts_with("\\x") {
                true => text.push(character),
                false => escape(&mut text, &rest.as_bytes()[..character.len_utf8()]),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    if shown.len() < name.len() { text + "..." } else { text }
}

/// Returns false for a control character, an unassigned one, one that formats or reorders text, and any blank but the usual space.
fn is_visible(character: char) -> bool {
    character == ' ' || !matches!(character.general_category_group(), Other | Separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visible_characters_of_any_script_stay() {
        for name in
            ["пользователь:профиль:1001", "商品:詳細:東京", "ผู้ใช้:हिन्दी", r#"App\Jobs {"a": 'b'}"#]
        {
            assert_eq!(printable(name.as_bytes()), name);
        }
    }

    #[test]
    fn binary_bytes_and_invisible_characters_are_escaped() {
        assert_eq!(printable(b"\xd0\xbf\xff\x00\n\x1b[2J"), r"п\xff\x00\x0a\x1b[2J");
        assert_eq!(
            printable("a\u{202e}\u{200b}\u{9b}".as_bytes()),
            r"a\xe2\x80\xae\xe2\x80\x8b\xc2\x9b"
        );
        assert_eq!(printable(br"\xff"), r"\x5cxff");
    }

    #[test]
    fn only_a_name_above_the_limit_is_cut() {
        let longest = "k".repeat(SHOWN_BYTES_MAX);
        assert_eq!(printable(longest.as_bytes()), longest);
        assert_eq!(printable(format!("{longest}k").as_bytes()), longest + "...");
    }
}
