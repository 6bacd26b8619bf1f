//! The partial result of a command that runs on every slot of the cluster.

use annulet_resp::{Args, Error, Reply};
use annulet_store::DetachedEntries;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_bytes::{ByteBuf, Bytes};

use crate::util::glob::{Glob, MatchState};

const LENGTH_BYTES: usize = 4;
/// Capacity of the candidates' buffer that is kept while it is empty, in bytes.
const CANDIDATES_KEPT_BYTES_MAX: usize = 64 * 1024;

/// A count, a list of byte strings, and what is to be freed once no slot is locked any more.
#[derive(Default)]
pub struct PartialResult {
    /// The sum of the counts of all slots.
    pub count: i64,
    /// Entries taken out of the store. The caller drops them outside every lock; they are not sent to peers.
    pub garbage: Vec<DetachedEntries>,
    /// Each item after its length, which has 4 bytes and is little endian.
    items: Vec<u8>,
    items_len: usize,
    /// Keys that are still to be compared with a pattern, in the form of items.
    candidates: Vec<u8>,
    /// Where the next candidate begins.
    compared_bytes: usize,
    /// Progress of the comparison of the next candidate.
    matching: MatchState,
}

/// A position to go back to: see [`PartialResult::truncate`].
#[derive(Clone, Copy)]
pub struct ResultCheckpoint {
    count: i64,
    items_bytes: usize,
    items_len: usize,
}

impl PartialResult {
    /// Writes the reply to a command on all slots, whose [row](crate::Run::Slots) has `finish`.
    pub fn finish(
        &self,
        finish: Option<fn(&Self, Args<'_>, &mut Reply<'_>)>,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) {
        match finish {
            Some(finish) => finish(self, args, reply),
            None => {
                reply.array(self.items_len());
                self.items().for_each(|item| reply.bulk(item));
            }
        }
    }

    /// Creates an empty result.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds one item.
    ///
    /// # Panics
    /// When the item is 4 GiB or longer, which no key or value can be.
    pub fn push(&mut self, item: &[u8]) {
        write_item(&mut self.items, item);
        self.items_len += 1;
    }

    /// Adds a key that becomes an item if it matches a pattern. Comparing may take long, so [`compare`](Self::compare) does it
    /// when no slot is locked.
    pub fn push_candidate(&mut self, key: &[u8]) {
        write_item(&mut self.candidates, key);
    }

    /// Compares candidates with the pattern, for about as long as it takes to read `bytes` bytes, and adds those that match as
    /// items. Returns false when there are more to compare.
    pub fn compare(&mut self, pattern: &Glob<'_>, mut bytes: usize) -> bool {
        while let Some((key, _)) = split_item(&self.candidates[self.compared_bytes..]) {
            let cost = LENGTH_BYTES + key.len();
            let Some(matches) = pattern.resume(&mut self.matching, key, bytes) else {
                return false;
            };
            if matches {
                write_item(&mut self.items, key);
                self.items_len += 1;
            }
            self.matching = MatchState::default();
            self.compared_bytes += cost;
            if bytes <= cost {
                return self.compared_bytes == self.candidates.len();
            }
            bytes -= cost;
        }
        self.candidates.clear();
        self.candidates.shrink_to(CANDIDATES_KEPT_BYTES_MAX);
        self.compared_bytes = 0;
        true
    }

    /// Returns the current position, for [`truncate`](Self::truncate).
    pub fn mark(&self) -> ResultCheckpoint {
        ResultCheckpoint {
            count: self.count,
            items_bytes: self.items.len(),
            items_len: self.items_len,
        }
    }

    /// Removes what was added since `mark`, except the garbage.
    pub fn truncate(&mut self, mark: ResultCheckpoint) {
        (self.count, self.items_len) = (mark.count, mark.items_len);
        self.items.truncate(mark.items_bytes);
        self.candidates.clear();
        (self.compared_bytes, self.matching) = (0, MatchState::default());
    }

    /// Returns the number of items.
    pub fn items_len(&self) -> usize {
        self.items_len
    }

    /// Returns how many bytes the items take in encoded form.
    pub fn items_bytes(&self) -> usize {
        self.items.len()
    }

    /// Checks that the key names that KEYS has found take at most `bytes_max` bytes.
    ///
    /// # Errors
    /// They take more. The error advises SCAN.
    pub fn check_key_list(&self, bytes_max: u64) -> Result<(), Error> {
        let text =
            "ERR the reply to KEYS is too large for the free memory of a node; use SCAN instead";
        if self.items.len() as u64 > bytes_max { Err(Error::other(text)) } else { Ok(()) }
    }

    /// Returns the items in the order in which they were added.
    pub fn items(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.items.as_slice();
        std::iter::from_fn(move || {
            let (item, tail) = split_item(rest)?;
            rest = tail;
            Some(item)
        })
    }

    /// Removes the items that fail a test.
    pub fn retain(&mut self, test: impl Fn(&[u8]) -> bool) {
        let mut kept = Self::new();
        self.items().filter(|item| test(item)).for_each(|item| kept.push(item));
        (self.items, self.items_len) = (kept.items, kept.items_len);
    }

    /// Adds the result of another part of the cluster.
    pub fn merge(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.items.extend_from_slice(&other.items);
        self.items_len += other.items_len;
    }

    /// Adds the result of another part of the cluster, without a copy if this one is empty.
    pub fn absorb(&mut self, other: Self) {
        match self.items.is_empty() {
            true => {
                (self.items, self.items_len) = (other.items, other.items_len);
                self.count = self.count.saturating_add(other.count);
            }
            false => self.merge(&other),
        }
    }
}

/// Writes the count and the items for another node. The items stay one byte string, so that a million keys need one copy.
impl Serialize for PartialResult {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.count, Bytes::new(&self.items)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for PartialResult {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (count, items) = <(i64, ByteBuf)>::deserialize(deserializer)?;
        let items_len =
            count_items(&items).ok_or_else(|| de::Error::custom("an item is cut off"))?;
        Ok(Self { count, items: items.into_vec(), items_len, ..Self::default() })
    }
}

/// Returns the number of items in these bytes, or `None` if the last item is cut off.
fn count_items(mut encoded: &[u8]) -> Option<usize> {
    let mut count = 0;
    while !encoded.is_empty() {
        (_, encoded) = split_item(encoded)?;
        count += 1;
    }
    Some(count)
}

fn write_item(out: &mut Vec<u8>, item: &[u8]) {
    let length = u32::try_from(item.len()).expect("an item is shorter than 4 GiB");
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(item);
}

/// Returns the first item and what follows it; `None` at the end, or when the bytes stop early.
fn split_item(encoded: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = encoded.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> PartialResult {
        let mut gather = PartialResult::new();
        gather.count = -7;
        for item in [&b"one"[..], b"", b"\x00\xff\r\n"] {
            gather.push(item);
        }
        gather
    }

    #[test]
    fn bytes_that_are_cut_inside_an_item_are_refused() {
        let bytes = sample().items;
        let ends_of_items = [0, 7, 11, 19];
        for end in 0..=bytes.len() {
            let expected = ends_of_items.iter().position(|it| *it == end);
            assert_eq!(count_items(&bytes[..end]), expected, "cut at {end}");
        }
    }

    #[test]
    fn candidates_become_items_when_they_match_however_often_the_comparison_stops() {
        let pattern = Glob::new(b"*aab*").unwrap();
        for bytes in [1, 7, 100] {
            let mut gather = PartialResult::new();
            let mark = gather.mark();
            for key in [&b"aaaaaaaaaaab"[..], b"", b"aaaaaaaaaaa", b"aab"] {
                gather.push_candidate(key);
            }
            while !gather.compare(&pattern, bytes) {}
            assert_eq!(gather.items().collect::<Vec<_>>(), [&b"aaaaaaaaaaab"[..], b"aab"]);
            gather.truncate(mark);
            assert!(gather.compare(&pattern, bytes) && gather.items().next().is_none());
        }
    }

    #[test]
    fn merging_adds_counts_and_joins_items() {
        let mut gather = sample();
        gather.merge(&sample());
        assert_eq!((gather.count, gather.items_len(), gather.items().count()), (-14, 6, 6));
    }
}
