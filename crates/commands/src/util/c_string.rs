//! Steps of reading an argument as Redis does with the string functions of C.

/// Returns the word up to its first NUL byte: Redis ignores the rest.
pub(crate) fn up_to_nul(word: &[u8]) -> &[u8] {
    word.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Returns the word without the white space in front of it.
pub(crate) fn without_spaces(word: &[u8]) -> &[u8] {
    let is_space = |byte: &&u8| byte.is_ascii_whitespace() || **byte == b'\x0b';
    &word[word.iter().take_while(is_space).count()..]
}

/// Returns whether a number is negative, and its text without the `+` or `-` that may come first.
pub(crate) fn split_sign(number: &[u8]) -> (bool, &[u8]) {
    match number {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, number),
    }
}
