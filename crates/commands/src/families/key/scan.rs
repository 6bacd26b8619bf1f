//! SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
//!
//! Some keys of the selected database, and the cursor for the next call, 0 at the end. A key that exists from the first call to
//! the last is shown exactly once, whatever else changes or moves meanwhile. Only a change of the database's mode or of its
//! key group makes the scan begin again.
//!
//! A scan visits the slots in ascending order. Nothing else changes the slot of a key, so it stays ahead of the cursor until it is shown,
//! even if the slot moves to another node. The caller locks slots and asks other nodes. A call ends when `COUNT` entries were
//! looked at, and may end earlier.
//!
//! > MSET one 1 two 2
//! OK
//! > SCAN 0 MATCH t* COUNT 100
//! 1) "0"
//! 2) 1) "two"
//! > SCAN 0 TYPE hash
//! 1) "0"
//! 2) (empty array)
//! > SCAN none
//! (error) ERR invalid cursor

mod cursor;
mod page;

pub use self::cursor::ScanCursor;
pub use self::page::ScanPage;
use crate::api::member_scan::parse_cursor;
use crate::api::prelude::*;
use crate::util::glob::{Glob, LiteralPrefix};

pub(crate) const SPEC: Spec = Spec {
    name: "scan",
    summary: "Iterates over the keys of the database.",
    since: "2.8.0",
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::READ.and(Flags::KEYSPACE),
    run: Run::Scan,
    extras: &Extras::NONE,
};

/// Entries that a call looks at without COUNT.
const COUNT_DEFAULT: usize = 10;
/// Entries that a call looks at, at most, whatever COUNT is.
const COUNT_MAX: usize = 1_000_000;
/// A slot may have millions of keys of other databases. Skipping this many counts as examining one entry.
const SKIPPED_PER_ENTRY: usize = 256;
/// Bytes of keys after which a call ends.
const KEYS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The arguments of a call.
pub struct ScanArgs<'a> {
    /// Where to begin; `None` for a number that is no cursor, with which the scan ends at once.
    pub cursor: Option<ScanCursor>,
    /// How many entries to look at, at least 1; a limit for the work, not for the reply.
    pub(crate) count: usize,
    pub(crate) pattern: Option<Glob<'a>>,
    prefix: LiteralPrefix<'a>,
    pub(crate) type_name: Option<&'a [u8]>,
}

impl<'a> ScanArgs<'a> {
    /// Reads the arguments of SCAN.
    ///
    /// # Errors
    /// A cursor that is no number, unknown options, options without values, a count that is no positive number.
    pub fn parse(args: Args<'a>) -> Result<Self, Error> {
        let cursor = ScanCursor::decode(parse_cursor(args.at(1)).ok_or(Error::InvalidCursor)?);
        let mut scan = Self {
            cursor,
            count: COUNT_DEFAULT,
            pattern: None,
            prefix: LiteralPrefix::default(),
            type_name: None,
        };
        let mut words = args.iter().skip(2);
        while let Some(option) = words.next() {
            let value = words.next().ok_or(Error::Syntax)?;
            match option.to_ascii_lowercase().as_slice() {
                b"count" => {
                    let count = parse_integer(value).ok_or(Error::NotAnInteger)?;
                    let count = usize::try_from(count).ok().filter(|count| *count > 0);
                    scan.count = count.ok_or(Error::Syntax)?.min(COUNT_MAX);
                }
                b"match" => {
                    (scan.pattern, scan.prefix) =
                        (Some(Glob::new(value)?), LiteralPrefix::of(value))
                }
                b"type" => scan.type_name = Some(value),
                _ => return Err(Error::Syntax),
            }
        }
        Ok(scan)
    }

    /// Looks at a bounded number of entries of the current slot and moves the cursor. [`compare`](Self::compare) adds those
    /// that match to the reply.
    pub fn step(&self, cx: &SlotContext<'_>, page: &mut ScanPage) {
        let Some(cursor) = page.next else { return };
        debug_assert_eq!(cursor.slot(), cx.entries.slot());
        let wanted = self.entries_left(page);
        let filter = |key: &[u8]| self.prefix.may_match(key);
        let position = cursor.position;
        let run = cx.entries.scan_many(cx.now, cx.db, position, wanted, filter, |key, entry| {
            let is_wanted = self.type_name.is_none_or(|name| {
                entry.value().type_of().name().as_bytes().eq_ignore_ascii_case(name)
            });
            match &self.pattern {
                _ if !is_wanted => {}
                Some(_) => page.gather.push_candidate(key),
                None => page.gather.push(key),
            }
        });
        page.skipped += run.examined - run.live;
        let seen = run.live + page.skipped / SKIPPED_PER_ENTRY;
        page.skipped %= SKIPPED_PER_ENTRY;
        page.gather.count = page.gather.count.saturating_add(seen as i64);
        page.next = match run.next {
            Some(position) => Some(cursor.with_position(position)),
            None => cursor.next_slot(),
        };
    }

    /// Compares the keys that were found with the pattern, for about as long as it takes to read `bytes` bytes, when no slot is
    /// locked. Returns false when there are more to compare.
    pub fn compare(&self, page: &mut ScanPage, bytes: usize) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| page.gather.compare(pattern, bytes))
    }

    /// Returns how many more entries the call has to look at.
    pub fn entries_left(&self, page: &ScanPage) -> usize {
        self.count.saturating_sub(usize::try_from(page.gather.count).unwrap_or(0))
    }

    /// Returns whether the call is complete: no slot is left, or it has looked at enough entries.
    pub fn is_done(&self, page: &ScanPage) -> bool {
        page.next.is_none()
            || self.entries_left(page) == 0
            || page.gather.items_bytes() >= KEYS_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use annulet_resp::OwnedArgs;

    use super::*;

    fn parsed(line: &str) -> Result<(Option<u64>, usize), String> {
        let args = OwnedArgs::from_iter(line.split(' '));
        ScanArgs::parse(args.as_args())
            .map(|scan| (scan.cursor.map(ScanCursor::encode), scan.count))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn options_are_read_in_order_and_the_cursor_first() {
        assert_eq!(parsed("SCAN 0"), Ok((Some(0), 10)));
        assert_eq!(parsed("SCAN +01 match a COUNT 5 type x COUNT 7"), Ok((Some(1), 7)));
        assert_eq!(parsed("SCAN 18446744073709551615"), Ok((None, 10)));
        let refused = [
            ("SCAN x FOO", "ERR invalid cursor"),
            ("SCAN 18446744073709551616", "ERR invalid cursor"),
            ("SCAN -1", "ERR invalid cursor"),
            ("SCAN 0 COUNT x FOO", "ERR value is not an integer or out of range"),
            ("SCAN 0 COUNT 0", "ERR syntax error"),
            ("SCAN 0 COUNT -1", "ERR syntax error"),
            ("SCAN 0 MATCH", "ERR syntax error"),
            ("SCAN 0 FOO bar", "ERR syntax error"),
        ];
        for (line, error) in refused {
            assert_eq!(parsed(line), Err(error.to_owned()), "{line}");
        }
    }
}
