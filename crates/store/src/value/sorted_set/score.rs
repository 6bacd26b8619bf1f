//! Scores as integers in the same order, and their compression.
//!
//! ```text
//! column  = [(score - smallest) >> shift: `width` bytes each]...
//!           [smallest: u64][shift: u8][width: u8]
//! ```
//!
//! Neighbouring scores are close to each other, and most scores are integers, which leave the last bits of a float
//! unused. So most scores take two to five bytes, and equal scores take none.

use std::ops::Range;

use smallvec::SmallVec;

use super::page::MEMBERS_MAX;

/// The scores of one page, in ascending order.
type Scores = SmallVec<u64, MEMBERS_MAX>;

/// Bytes after the scores of a column.
const FOOTER_BYTES: usize = size_of::<u64>() + 2;

/// The integer of the score -0, which lies just below that of 0.
const NEGATIVE_ZERO: u64 = u64::MAX >> 1;

/// Returns the integer by which a score of [`to_ordered`] is compared. It is the same for -0 and 0, which are equal scores.
#[inline]
pub(super) fn sort_key(ordered: u64) -> u64 {
    ordered + u64::from(ordered == NEGATIVE_ZERO)
}

/// Converts a score to an integer that keeps the sign of a zero. Its [`sort_key`] has the order of the scores.
pub(super) fn to_ordered(score: f64) -> u64 {
    let bits = score.to_bits();
    match bits >> 63 {
        0 => bits | 1 << 63,
        _ => !bits,
    }
}

/// Converts an integer of [`to_ordered`] back to a score.
pub(super) fn from_ordered(ordered: u64) -> f64 {
    f64::from_bits(match ordered >> 63 {
        0 => !ordered,
        _ => ordered & !(1 << 63),
    })
}

/// A view of the compressed scores of a page.
#[derive(Clone, Copy, Default)]
pub(super) struct ScoreColumn<'a> {
    /// Includes the footer, so that eight bytes can be read at every offset.
    bytes: &'a [u8],
    smallest: u64,
    shift: u8,
    width: u8,
}

impl<'a> ScoreColumn<'a> {
    /// Splits bytes that end with a column of `len` scores into the bytes before the column and the column.
    pub(super) fn split(bytes: &'a [u8], len: usize) -> Option<(&'a [u8], ScoreColumn<'a>)> {
        let (_, [smallest @ .., shift, width]) = bytes.split_last_chunk::<FOOTER_BYTES>()?;
        if usize::from(*width) > size_of::<u64>() {
            return None;
        }
        let start = bytes.len().checked_sub(FOOTER_BYTES + len * usize::from(*width))?;
        let (front, bytes) = bytes.split_at(start);
        let smallest = u64::from_le_bytes(*smallest);
        Some((front, ScoreColumn { bytes, smallest, shift: *shift, width: *width }))
    }

    /// Makes a column of a single score.
    pub(super) fn single(score: u64) -> ScoreColumn<'a> {
        ScoreColumn { smallest: score, ..ScoreColumn::default() }
    }

    /// Returns the score with number `index`.
    #[inline]
    pub(super) fn get(self, index: usize) -> u64 {
        let Some(bytes) = self.bytes.get(index * usize::from(self.width)..) else {
            return self.smallest;
        };
        let Some(bytes) = bytes.first_chunk() else { return self.smallest };
        let unused_bits = u64::BITS.saturating_sub(8 * u32::from(self.width));
        let units = u64::from_le_bytes(*bytes) & u64::MAX.checked_shr(unused_bits).unwrap_or(0);
        self.smallest.wrapping_add(units.wrapping_shl(self.shift.into()))
    }

    /// Returns the stored form of a score, `None` if the column cannot represent it.
    fn units(self, score: u64) -> Option<u64> {
        let above = score.checked_sub(self.smallest)?;
        let units = above.checked_shr(self.shift.into())?;
        let used_bytes = (u64::BITS - units.leading_zeros()).div_ceil(8);
        (units << self.shift == above && used_bytes <= self.width.into()).then_some(units)
    }
}

/// The scores of a page during a change. They are recompressed only when a new score does not fit the column's format.
#[derive(Default)]
pub(super) struct ColumnBuffer {
    bytes: SmallVec<u8, { MEMBERS_MAX * size_of::<u64>() + FOOTER_BYTES }>,
    len: usize,
}

impl ColumnBuffer {
    /// Copies a column of `len` scores into an empty buffer. Not a constructor, since the buffer is expensive to move.
    pub(super) fn load(&mut self, column: ScoreColumn<'_>, len: usize) {
        self.bytes.extend_from_slice_copy(column.bytes);
        self.len = len;
    }

    /// Returns the bytes of the column.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn insert(&mut self, index: usize, score: u64) {
        let column = self.column();
        if self.len > 0
            && let Some(units) = column.units(score)
        {
            let width = usize::from(column.width);
            self.bytes.insert_from_slice_copy(index * width, &units.to_le_bytes()[..width]);
            self.len += 1;
        } else {
            let mut scores = self.scores();
            scores.insert(index, score);
            self.pack(&scores);
        }
    }

    pub(super) fn remove(&mut self, range: Range<usize>) {
        let width = usize::from(self.column().width);
        self.len -= range.len();
        self.bytes.drain(range.start * width..range.end * width);
    }

    /// Appends scores, which must not be lower than any existing one.
    pub(super) fn extend(&mut self, new: impl Iterator<Item = u64>) {
        let mut scores = self.scores();
        scores.extend(new);
        self.pack(&scores);
    }

    fn column(&self) -> ScoreColumn<'_> {
        ScoreColumn::split(&self.bytes, self.len).map(|(_, column)| column).unwrap_or_default()
    }

    fn scores(&self) -> Scores {
        let column = self.column();
        (0..self.len).map(|index| column.get(index)).collect()
    }

    /// Compresses scores.
    fn pack(&mut self, scores: &[u64]) {
        let smallest = scores.iter().min().copied().unwrap_or(0);
        let largest = scores.iter().max().copied().unwrap_or(0);
        let used_bits = scores.iter().fold(0, |bits, score| bits | (score - smallest));
        let shift = if used_bits == 0 { 0 } else { used_bits.trailing_zeros() };
        let width =
            (u64::BITS - ((largest - smallest) >> shift).leading_zeros()).div_ceil(8) as usize;
        self.len = scores.len();
        self.bytes.clear();
        // Each write stores eight bytes. The surplus is overwritten by the next score or by the footer.
        self.bytes.resize(scores.len() * width + FOOTER_BYTES, 0);
        let mut at = 0;
        for score in scores {
            let units = (score - smallest) >> shift;
            self.bytes[at..at + size_of::<u64>()].copy_from_slice(&units.to_le_bytes());
            at += width;
        }
        self.bytes[at..at + size_of::<u64>()].copy_from_slice(&smallest.to_le_bytes());
        self.bytes[at + size_of::<u64>()..].copy_from_slice(&[shift as u8, width as u8]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn integers_are_in_the_order_of_their_scores() {
        let scores = [
            f64::NEG_INFINITY,
            f64::MIN,
            -1.5,
            -1.0,
            -f64::MIN_POSITIVE,
            -5e-324,
            -0.0,
            0.0,
            5e-324,
            1.0,
            1e300,
            f64::INFINITY,
        ];
        assert!(scores.windows(2).all(|pair| to_ordered(pair[0]) < to_ordered(pair[1])));
        assert!(
            scores
                .iter()
                .all(|score| from_ordered(to_ordered(*score)).to_bits() == score.to_bits())
        );
        assert_eq!(sort_key(to_ordered(-0.0)), to_ordered(0.0));
    }

    /// Compresses scores at once and one by one, and compares what is read back.
    fn check(mut scores: Vec<u64>, bytes_max: usize) {
        let mut one_by_one = ColumnBuffer::default();
        for (at, score) in scores.iter().enumerate() {
            let index = one_by_one.scores().partition_point(|other| other < score);
            one_by_one.insert(index, *score);
            assert_eq!(one_by_one.len(), at + 1);
        }
        scores.sort_unstable();
        assert_eq!(one_by_one.scores()[..], scores[..]);
        let mut at_once = ColumnBuffer::default();
        at_once.extend(scores.iter().copied());
        assert_eq!(at_once.scores()[..], scores[..]);
        assert!(at_once.bytes().len() <= FOOTER_BYTES + bytes_max);
        let half = scores.len() / 2;
        one_by_one.remove(0..half);
        assert_eq!(one_by_one.scores()[..], scores[half..]);
    }

    #[test]
    fn scores_that_lie_close_together_take_few_bytes() {
        let milliseconds = 1_700_000_000_000_u64;
        check((0..60).map(|at| to_ordered((milliseconds + 900 * at) as f64)).collect(), 60 * 2);
        check(vec![to_ordered(12.5); 60], 0);
        check((1..60).map(|at| to_ordered(f64::from(at))).collect(), 60 * 2);
    }

    proptest! {
        #[test]
        fn a_column_gives_back_its_scores(scores in prop::collection::vec(any::<u64>(), 0..100), shift in 0..64_u32) {
            check(scores.iter().map(|score| score >> shift).collect(), scores.len() * 8);
            check(scores.iter().map(|score| score << shift).collect(), scores.len() * 8);
        }
    }
}
