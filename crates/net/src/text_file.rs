//! Reads the files that users edit, so that the result does not depend on how an editor has saved them.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// What a text file holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextKind {
    /// Settings or users, up to 64 MiB. A line that begins with `#` is a comment, and may have any encoding.
    Settings,
    /// A secret or a password, up to 64 KiB.
    Credential,
    /// Certificates or keys, up to 64 MiB. The text around them may have any encoding.
    Pem,
}

/// Returns the text of a file without a byte order mark, and with `\n` as its line end. The file is UTF-8, or UTF-16 with that mark.
///
/// # Errors
/// When the file cannot be read, is too large, or has another encoding. The error has neither the path nor any content.
pub fn read(path: &Path, kind: TextKind) -> io::Result<String> {
    let invalid = |reason| Err(io::Error::new(ErrorKind::InvalidData, reason));
    let bytes_max: u64 = if kind == TextKind::Credential { 64 << 10 } else { 64 << 20 };
    // A device or a pipe reports no length.
    let mut bytes = Vec::new();
    if File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return invalid(format!("the file is larger than {bytes_max} bytes"));
    }
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(&bytes);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let text = match kind {
        // Files that were joined have a mark each.
        TextKind::Settings => text.replace("\n\u{feff}", "\n"),
        TextKind::Pem => {
            text.lines().flat_map(|it| [it.trim_start_matches('\u{feff}').trim(), "\n"]).collect()
        }
        TextKind::Credential => text,
    };
    let is_used = |line: &str| match kind {
        TextKind::Settings => !line.trim_start().starts_with('#'),
        TextKind::Credential => true,
        TextKind::Pem => false,
    };
    // UTF-16 without its mark is valid UTF-8 with many zeros.
    let is_garbled = |line: &str| line.contains('\0') || has_errors && line.contains('\u{fffd}');
    match text.lines().position(|line| is_used(line) && is_garbled(line)) {
        Some(index) => {
            invalid(format!("line {} is not UTF-8; save the file with that encoding", index + 1))
        }
        None => Ok(text),
    }
}

/// Returns the password in a file, without the blanks and empty lines around it.
///
/// # Errors
/// As for [`read`], and when the file has no password, several lines, or a character that a user cannot see.
pub fn read_password(path: &Path) -> io::Result<String> {
    let is_invisible =
        |it: char| it.is_control() && it != '\t' || matches!(it, '\u{200b}' | '\u{feff}');
    let reason = match read(path, TextKind::Credential)?.trim() {
        "" => "it is empty; write a password into it",
        text if text.contains('\n') => "it has several lines; keep only the password",
        text if text.contains(is_invisible) => {
            "the password has an invisible character; type it anew"
        }
        password => return Ok(password.to_owned()),
    };
    Err(io::Error::new(ErrorKind::InvalidData, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_file(
        bytes: &[u8],
        reader: impl Fn(&Path) -> io::Result<String>,
    ) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        reader(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn encodings_and_line_ends_give_the_same_text() {
        for end in ["\n", "\r\n", "\r"] {
            let text = format!("\u{feff}# a{end}b \u{e9}{end}");
            let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
            let forms: [Vec<u8>; 4] = [
                text[3..].into(),
                text.clone().into(),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ];
            for bytes in forms {
                let read = with_file(&bytes, |path| read(path, TextKind::Settings));
                assert_eq!(read.unwrap(), "# a\nb \u{e9}\n");
            }
        }
    }

    #[test]
    fn another_encoding_is_refused_where_it_would_change_a_value() {
        let settings = |bytes| with_file(bytes, |path| read(path, TextKind::Settings));
        assert!(settings(b"# caf\xe9\na b").unwrap().ends_with("\na b"));
        assert_eq!(settings(b"a\n\xef\xbb\xbfb").unwrap(), "a\nb");
        assert_eq!(with_file(b" a \t\nb", |path| read(path, TextKind::Pem)).unwrap(), "a\nb\n");
        assert!(settings(b"\na caf\xe9").unwrap_err().starts_with("line 2 is not UTF-8"));
        assert!(settings(b"#\0\n\0a\0").unwrap_err().starts_with("line 2 is not UTF-8"));
        assert!(with_file(b"#caf\xe9", read_password).unwrap_err().contains("not UTF-8"));
    }

    #[test]
    fn a_password_is_the_only_visible_line() {
        for text in ["a b", "\n a b\t\n  \n", "\u{feff}a b\u{a0}\r\n"] {
            assert_eq!(with_file(text.as_bytes(), read_password).unwrap(), "a b");
        }
        for (text, reason) in [(" \n", "empty"), ("a\nb", "several"), ("a\x1a", "invisible")] {
            assert!(with_file(text.as_bytes(), read_password).unwrap_err().contains(reason));
        }
    }
}
