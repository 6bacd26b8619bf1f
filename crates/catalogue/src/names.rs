//! Finds a command by its name, in any case, with one or two comparisons.

use std::ops::Range;

/// The names of a table's rows, in order, where the subcommands of a container (`client|list`) follow it. Built when the
/// program is compiled: open addressing over lengths and first bytes of names.
pub struct NameIndex<const ROWS: usize, const BUCKETS: usize> {
    names: [&'static str; ROWS],
    buckets: [Bucket; BUCKETS],
}

/// The fields that are compared before the whole name.
#[derive(Clone, Copy)]
struct Bucket {
    head: u64,
    length: u8,
    /// Whether `head` and `length` identify the name: it has at most eight bytes, letters alone.
    is_exact: bool,
    row: u16,
}

/// An unused bucket; no name has length 0.
const VACANT: Bucket = Bucket { head: 0, length: 0, is_exact: false, row: 0 };

/// Returns the number of buckets for these names: at least half of them stay vacant.
pub const fn buckets(names: &[&str]) -> usize {
    let mut listed = 0;
    let mut row = 0;
    while row < names.len() {
        listed += !is_subcommand(names[row]) as usize;
        row += 1;
    }
    (2 * listed).next_power_of_two()
}

/// Returns whether this is the name of a subcommand: `client|list`.
pub const fn is_subcommand(name: &str) -> bool {
    let name = name.as_bytes();
    let mut at = 0;
    while at < name.len() && name[at] != b'|' {
        at += 1;
    }
    at < name.len()
}

impl<const ROWS: usize, const BUCKETS: usize> NameIndex<ROWS, BUCKETS> {
    /// Subcommands are not in the index, since a request does not name them in one word.
    ///
    /// # Panics
    /// When a name has other bytes than small letters, digits, `_` and `-`, and when there are more than 65,535 names.
    pub const fn new(names: [&'static str; ROWS]) -> Self {
        assert!(BUCKETS.is_power_of_two() && names.len() <= u16::MAX as usize);
        let mut buckets = [VACANT; BUCKETS];
        let mut row = 0;
        while row < names.len() {
            let name = names[row].as_bytes();
            if !is_subcommand(names[row]) {
                let head = head(name);
                let mut at = bucket_of(head, name.len(), BUCKETS);
                while buckets[at].length != VACANT.length {
                    at = (at + 1) % BUCKETS;
                }
                let is_exact = check_letters(name) && name.len() <= HEAD_BYTES;
                buckets[at] = Bucket { head, length: name.len() as u8, is_exact, row: row as u16 };
            }
            row += 1;
        }
        Self { names, buckets }
    }

    /// Returns the row of a command.
    #[inline]
    pub fn position(&self, name: &[u8]) -> Option<usize> {
        let head = head(name);
        let mut at = bucket_of(head, name.len(), BUCKETS);
        loop {
            let bucket = self.buckets[at];
            if bucket.length == VACANT.length {
                return None;
            }
            if bucket.head == head && usize::from(bucket.length) == name.len() {
                let row = usize::from(bucket.row);
                if bucket.is_exact || self.names[row].as_bytes().eq_ignore_ascii_case(name) {
                    return Some(row);
                }
            }
            at = (at + 1) % BUCKETS;
        }
    }

    /// Returns the row of a command, or of a subcommand that is called `container|subcommand`.
    pub fn find(&self, name: &[u8]) -> Option<usize> {
        match name.iter().position(|byte| *byte == b'|') {
            Some(bar) => self.subcommand(self.position(&name[..bar])?, &name[bar + 1..]),
            None => self.position(name),
        }
    }

    /// Returns the rows of the subcommands of the command in this row; none for most commands.
    pub fn subcommands(&self, container: usize) -> Range<usize> {
        let rest = &self.names[container + 1..];
        let prefix = self.names[container];
        let follows =
            |name: &&&str| name.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('|'));
        container + 1..container + 1 + rest.iter().take_while(follows).count()
    }

    /// Returns the row of a subcommand of the command in this row.
    pub fn subcommand(&self, container: usize, name: &[u8]) -> Option<usize> {
        let start = self.names[container].len() + 1;
        self.subcommands(container)
            .find(|row| self.names[*row].as_bytes()[start..].eq_ignore_ascii_case(name))
    }
}

const HEAD_BYTES: usize = size_of::<u64>();

/// Returns the first eight bytes of a name, or all of a shorter one, in lower case. Setting the bit 0x20 turns capitals into
/// small letters; as a side effect, digits and `_` equal some control characters.
#[inline]
const fn head(name: &[u8]) -> u64 {
    const LOWER: u64 = u64::from_ne_bytes([0x20; HEAD_BYTES]);
    let bytes = if let Some(bytes) = name.first_chunk() {
        u64::from_le_bytes(*bytes)
    } else if let (Some(first), Some(last)) = (name.first_chunk(), name.last_chunk()) {
        u32::from_le_bytes(*first) as u64 | (u32::from_le_bytes(*last) as u64) << u32::BITS
    } else {
        match *name {
            [] => 0,
            [a] => u64::from_le_bytes([a, 0, 0, 0, 0, 0, 0, 0]),
            [a, b] => u64::from_le_bytes([a, b, 0, 0, 0, 0, 0, 0]),
            [a, b, c, ..] => u64::from_le_bytes([a, b, c, 0, 0, 0, 0, 0]),
        }
    };
    bytes | LOWER
}

/// Returns the bucket of a name by multiplicative hashing: the upper bits of the product depend on all bytes.
#[inline]
const fn bucket_of(head: u64, length: usize, buckets: usize) -> usize {
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
    let product = (head ^ length as u64).wrapping_mul(GOLDEN_RATIO);
    (product >> (u64::BITS - buckets.ilog2())) as usize
}

/// Returns whether a name has only small letters, for which [`head`] is exact.
const fn check_letters(name: &[u8]) -> bool {
    assert!(!name.is_empty() && name.len() <= u8::MAX as usize);
    let mut at = 0;
    let mut letters = 0;
    while at < name.len() {
        let byte = name[at];
        assert!(
            byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_' || byte == b'-',
            "the name of a command has other bytes than small letters, digits, '_' and '-'"
        );
        letters += byte.is_ascii_lowercase() as usize;
        at += 1;
    }
    letters == name.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [&str; 6] = ["a", "ab", "ab|cd", "eval_ro", "evalsha_ro", "restore-asking"];
    static NAMES: NameIndex<{ ALL.len() }, { buckets(&ALL) }> = NameIndex::new(ALL);

    #[test]
    fn a_name_is_found_in_any_case_and_no_other_is() {
        for (row, name) in ALL.iter().enumerate().filter(|(_, name)| !is_subcommand(name)) {
            assert_eq!(NAMES.position(name.to_ascii_uppercase().as_bytes()), Some(row));
            for at in 0..name.len() {
                for byte in 0..=u8::MAX {
                    let mut other = name.as_bytes().to_vec();
                    other[at] = byte;
                    let same = other.eq_ignore_ascii_case(name.as_bytes());
                    let found = NAMES.position(&other) == Some(row);
                    assert_eq!(found, same, "{}", other.escape_ascii());
                }
            }
        }
    }

    #[test]
    fn subcommands_are_found_in_their_container_alone() {
        assert_eq!(NAMES.position(b"ab|cd"), None);
        assert_eq!(NAMES.subcommand(1, b"CD"), Some(2));
        assert_eq!(NAMES.subcommand(1, b"c"), None);
        assert_eq!(NAMES.subcommand(0, b"cd"), None);
        assert_eq!(NAMES.subcommands(1), 2..3);
    }
}
