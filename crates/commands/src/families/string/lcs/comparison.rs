//! The longest common subsequence of two byte strings, step by step.
//!
//! Of every pair of beginnings of both strings the length of the longest subsequence is computed from those of shorter ones.
//! Only the latest lengths are kept, and one bit for each pair: how the way back goes on from there.

use crate::api::prelude::*;

/// Pairs of beginnings that may be compared: a table of four bytes for each may be as large as the longest string, as in Redis.
const PAIRS_MAX: usize = crate::families::string::STRING_BYTES_MAX / size_of::<u32>();

/// The comparison of two strings.
pub struct Comparison {
    a: Vec<u8>,
    b: Vec<u8>,
    /// Lengths for the latest beginning of the longer string, and each of the shorter one.
    lengths: Vec<u32>,
    /// How many bytes the latest beginning has, and how many bytes of the shorter string are compared with its last one.
    at: (usize, usize),
    /// The length for both beginnings without their last bytes.
    diagonal: u32,
    /// For each pair of beginnings: whether the way back leaves out the last byte of `a`, and not that of `b`. None when
    /// only the length is asked for.
    ways: Option<Vec<u64>>,
    /// The position of the way back in `a` and `b`, once it has begun.
    back: Option<(usize, usize)>,
    matches: Vec<Match>,
}

/// A run of bytes of the subsequence that follow each other in both strings.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Match {
    pub(super) a_start: usize,
    pub(super) b_start: usize,
    pub(super) length: usize,
}

impl Comparison {
    pub(super) fn new(a: Vec<u8>, b: Vec<u8>, with_matches: bool) -> Result<Self, Error> {
        let pairs = pairs(a.len(), b.len())?;
        let lengths = vec![0; a.len().min(b.len()) + 1];
        let ways = with_matches.then(|| vec![0; pairs.div_ceil(64)]);
        let (at, matches) = ((0, 0), Vec::new());
        Ok(Self { a, b, lengths, at, diagonal: 0, ways, back: None, matches })
    }

    /// Continues for `steps` steps, each about a nanosecond. Returns true when the comparison is complete.
    pub fn go_on(&mut self, steps: usize) -> bool {
        if let Some(from) = self.back {
            return self.go_back(from, steps);
        }
        let is_filled = self.fill(steps);
        if is_filled && self.ways.is_some() {
            self.back = Some((self.a.len(), self.b.len()));
            return false;
        }
        is_filled
    }

    /// Computes more lengths. Returns true after the last.
    fn fill(&mut self, mut steps: usize) -> bool {
        let a_is_longer = self.a.len() > self.b.len();
        let (long, short) = if a_is_longer { (&self.a, &self.b) } else { (&self.b, &self.a) };
        while self.at.0 < long.len() {
            let (row, from) = self.at;
            let to = short.len().min(from + steps);
            steps -= to - from;
            let byte = long[row];
            for column in from..to {
                let (before, above) = (self.lengths[column], self.lengths[column + 1]);
                self.lengths[column + 1] =
                    if byte == short[column] { self.diagonal + 1 } else { above.max(before) };
                self.diagonal = above;
                // Without the last byte of the longer string it is `above`, without that of the shorter one `before`.
                let leaves_a = if a_is_longer { above > before } else { before > above };
                if let Some(ways) = &mut self.ways {
                    let pair = row * short.len() + column;
                    ways[pair / 64] |= u64::from(leaves_a) << (pair % 64);
                }
            }
            self.at = (row, to);
            if to < short.len() {
                return false;
            }
            (self.at, self.diagonal) = ((row + 1, 0), 0);
            steps = steps.saturating_sub(1);
            if steps == 0 {
                break;
            }
        }
        self.at.0 == long.len()
    }

    /// Finds more of the subsequence's bytes in both strings, from its end to its beginning. Of two subsequences of the same
    /// length it is the one that lies further to the end of `a`. Returns true after the last.
    fn go_back(&mut self, (mut in_a, mut in_b): (usize, usize), steps: usize) -> bool {
        for _ in 0..steps {
            if in_a == 0 || in_b == 0 {
                return true;
            }
            if self.a[in_a - 1] == self.b[in_b - 1] {
                (in_a, in_b) = (in_a - 1, in_b - 1);
                match self.matches.last_mut() {
                    Some(last) if (last.a_start, last.b_start) == (in_a + 1, in_b + 1) => {
                        (last.a_start, last.b_start) = (in_a, in_b);
                        last.length += 1;
                    }
                    _ => self.matches.push(Match { a_start: in_a, b_start: in_b, length: 1 }),
                }
            } else if self.leaves_a(in_a - 1, in_b - 1) {
                in_a -= 1;
            } else {
                in_b -= 1;
            }
        }
        self.back = Some((in_a, in_b));
        false
    }

    fn leaves_a(&self, in_a: usize, in_b: usize) -> bool {
        let pair = match self.a.len() > self.b.len() {
            true => in_a * self.b.len() + in_b,
            false => in_b * self.a.len() + in_a,
        };
        self.ways.as_ref().is_some_and(|ways| ways[pair / 64] >> (pair % 64) & 1 == 1)
    }

    /// Returns the length of the subsequence.
    pub(super) fn length(&self) -> usize {
        self.lengths.last().map_or(0, |length| *length as usize)
    }

    /// Returns the subsequence.
    pub(super) fn text(&self) -> Vec<u8> {
        let parts = self.matches.iter().rev();
        parts.flat_map(|found| &self.a[found.a_start..][..found.length]).copied().collect()
    }

    /// Returns where the subsequence lies, from its end to its beginning.
    pub(super) fn matches(&self) -> &[Match] {
        &self.matches
    }
}

/// Returns how many pairs of beginnings two strings have.
fn pairs(a_len: usize, b_len: usize) -> Result<usize, Error> {
    (a_len + 1).checked_mul(b_len + 1).filter(|pairs| *pairs <= PAIRS_MAX).ok_or(Error::LcsTooLarge)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_table_of_512_mib_is_the_largest() {
        assert_eq!(pairs((1 << 20) - 1, 127), Ok(1 << 27));
        assert_eq!(pairs(1 << 20, 127), Err(Error::LcsTooLarge));
        assert_eq!(pairs(usize::MAX / 2, 8), Err(Error::LcsTooLarge));
    }

    /// Returns the subsequence's bytes in both strings, from its end, as Redis finds them: with a table of all lengths.
    fn reference(a: &[u8], b: &[u8]) -> Vec<(usize, usize)> {
        let mut lengths = vec![vec![0; b.len() + 1]; a.len() + 1];
        for (i, from_a) in a.iter().enumerate() {
            for (j, from_b) in b.iter().enumerate() {
                lengths[i + 1][j + 1] = match from_a == from_b {
                    true => lengths[i][j] + 1,
                    false => lengths[i][j + 1].max(lengths[i + 1][j]),
                };
            }
        }
        let (mut i, mut j, mut found) = (a.len(), b.len(), Vec::new());
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                (i, j) = (i - 1, j - 1);
                found.push((i, j));
            } else if lengths[i - 1][j] > lengths[i][j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        found
    }

    proptest! {
        #[test]
        fn the_subsequence_is_the_one_that_redis_finds_however_often_the_search_stops(
            a in proptest::collection::vec(0_u8..4, 0..24),
            b in proptest::collection::vec(0_u8..4, 0..24),
            steps in 1_usize..40,
        ) {
            let mut comparison = Comparison::new(a.clone(), b.clone(), true).unwrap();
            while !comparison.go_on(steps) {}
            let bytes = comparison.matches().iter().flat_map(|found| {
                (0..found.length).rev().map(|at| (found.a_start + at, found.b_start + at))
            });
            let expected = reference(&a, &b);
            prop_assert_eq!(bytes.collect::<Vec<_>>(), expected.clone());
            prop_assert_eq!(comparison.text().len(), expected.len());
            let mut comparison = Comparison::new(a, b, false).unwrap();
            while !comparison.go_on(steps) {}
            prop_assert_eq!(comparison.length(), expected.len());
        }
    }
}
