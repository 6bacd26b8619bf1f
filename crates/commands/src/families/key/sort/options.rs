//! The options of SORT.

use std::ops::Range;

use super::pattern;
use crate::api::prelude::*;

/// What a request asks for.
pub(super) struct SortOptions<'a> {
    /// The pattern of the keys whose values decide the order.
    pub(super) by: Option<&'a [u8]>,
    /// Whether the members are sorted at all.
    pub(super) is_sorted: bool,
    pub(super) is_alphabetic: bool,
    pub(super) is_descending: bool,
    /// The patterns of the values that are returned for each member; `#`, the member itself, if there is no GET.
    pub(super) gets: Vec<&'a [u8]>,
    /// Where the result is stored.
    pub(super) destination: Option<&'a [u8]>,
    offset: i64,
    count: i64,
}

impl<'a> SortOptions<'a> {
    /// Reads the arguments. STORE is an unknown option unless `may_store` is true.
    ///
    /// # Errors
    /// Unknown options. Patterns whose keys may be in other slots interrupt a command whose own key is locked.
    pub(super) fn parse(cx: &Context<'_>, args: Args<'a>, may_store: bool) -> Result<Self, Error> {
        let mut sort = Self {
            by: None,
            is_sorted: true,
            is_alphabetic: false,
            is_descending: false,
            gets: Vec::new(),
            destination: None,
            offset: 0,
            count: -1,
        };
        let mut at = 2;
        while let Some(option) = args.get(at) {
            let first = args.get(at + 1);
            let second = args.get(at + 2);
            at += match (option.to_ascii_lowercase().as_slice(), first, second) {
                (b"asc", ..) => {
                    sort.is_descending = false;
                    1
                }
                (b"desc", ..) => {
                    sort.is_descending = true;
                    1
                }
                (b"alpha", ..) => {
                    sort.is_alphabetic = true;
                    1
                }
                (b"limit", Some(offset), Some(count)) => {
                    sort.offset = parse_integer(offset).ok_or(Error::NotAnInteger)?;
                    sort.count = parse_integer(count).ok_or(Error::NotAnInteger)?;
                    3
                }
                (b"store", Some(destination), _) if may_store => {
                    sort.destination = Some(destination);
                    2
                }
                (b"by", Some(pattern), _) => {
                    sort.by = Some(pattern);
                    pattern::check_slot(cx, args.at(1), pattern)?;
                    sort.is_sorted &= pattern.contains(&b'*');
                    2
                }
                (b"get", Some(pattern), _) => {
                    pattern::check_slot(cx, args.at(1), pattern)?;
                    sort.gets.push(pattern);
                    2
                }
                _ => return Err(Error::Syntax),
            };
        }
        if sort.gets.is_empty() {
            sort.gets.push(b"#");
        }
        Ok(sort)
    }

    /// Returns the range of `len` sorted members that is asked for.
    pub(super) fn range(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset.max(0)).unwrap_or(usize::MAX).min(len);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        start..start.saturating_add(count).min(len)
    }
}
