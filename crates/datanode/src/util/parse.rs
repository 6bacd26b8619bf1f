//! Parses the arguments of frames between nodes.

/// Reads an unsigned decimal number.
pub(crate) fn number<T: std::str::FromStr>(bytes: &[u8]) -> Option<T> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

/// Reads exactly `N` numbers of 64 bits, little endian.
pub(crate) fn words<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let (words, []) = bytes.as_chunks::<8>() else { return None };
    <[[u8; 8]; N]>::try_from(words).ok().map(|words| words.map(u64::from_le_bytes))
}
