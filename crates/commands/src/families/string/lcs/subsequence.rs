//! The longest common subsequence of two byte strings, by dynamic programming.
//!
//! Only one row of the table of lengths is kept, and one bit per cell for backtracking: 16 MiB at most.

use crate::api::prelude::*;
use crate::families::string::STRING_BYTES_MAX;

/// Most cells of the table. As in Redis, a table of four bytes per cell may be as large as the longest string.
const CELLS_MAX: usize = STRING_BYTES_MAX / size_of::<u32>();

/// A run of bytes of the subsequence that follow each other in both strings.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Match {
    pub(super) a_start: usize,
    pub(super) b_start: usize,
    pub(super) length: usize,
}

/// Returns the size of the table for strings of these lengths, or an error if it is too large.
pub(super) fn cells(a_len: usize, b_len: usize) -> Result<usize, Error> {
    (a_len + 1).checked_mul(b_len + 1).filter(|cells| *cells <= CELLS_MAX).ok_or(Error::LcsTooLarge)
}

/// Returns the runs of the subsequence, the last one first. Of two equally long subsequences it is the one nearer to the end of `a`.
pub(super) fn find(a: &[u8], b: &[u8]) -> Vec<Match> {
    // The row runs along the shorter string, so that it stays small.
    let a_is_longer = a.len() > b.len();
    let (long, short) = if a_is_longer { (a, b) } else { (b, a) };
    let mut lengths = vec![0_u32; short.len()];
    // Per cell: whether backtracking skips a byte of `a`, and not one of `b`.
    let mut skips_a = vec![0_u64; (a.len() * b.len()).div_ceil(64)];
    let mut cell = 0;
    for byte in long {
        let mut diagonal = 0;
        let mut left = 0;
        for (other, length) in short.iter().zip(&mut lengths) {
            let above = *length;
            let skips = if a_is_longer { above > left } else { left > above };
            skips_a[cell / 64] |= u64::from(skips) << (cell % 64);
            *length = if byte == other { diagonal + 1 } else { above.max(left) };
            (diagonal, left) = (above, *length);
            cell += 1;
        }
    }

    let mut a_end = a.len();
    let mut b_end = b.len();
    let mut matches = Vec::<Match>::new();
    while a_end > 0 && b_end > 0 {
        let a_start = a_end - 1;
        let b_start = b_end - 1;
        let cell =
            if a_is_longer { a_start * b.len() + b_start } else { b_start * a.len() + a_start };
        if a[a_start] == b[b_start] {
            match matches.last_mut() {
                Some(last) if (last.a_start, last.b_start) == (a_end, b_end) => {
                    *last = Match { a_start, b_start, length: last.length + 1 };
                }
                _ => matches.push(Match { a_start, b_start, length: 1 }),
            }
            (a_end, b_end) = (a_start, b_start);
        } else if skips_a[cell / 64] >> (cell % 64) & 1 == 1 {
            a_end -= 1;
        } else {
            b_end -= 1;
        }
    }
    matches
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_table_of_512_mib_is_the_largest() {
        assert_eq!(cells((1 << 20) - 1, 127), Ok(1 << 27));
        assert_eq!(cells(1 << 20, 127), Err(Error::LcsTooLarge));
        assert_eq!(cells(usize::MAX / 2, 8), Err(Error::LcsTooLarge));
    }

    /// Returns the subsequence's bytes in both strings, from its end, as Redis finds them: with a table of all lengths.
    fn reference(a: &[u8], b: &[u8]) -> Vec<(usize, usize)> {
        let mut lengths = vec![vec![0; b.len() + 1]; a.len() + 1];
        for (i, from_a) in a.iter().enumerate() {
            for (j, from_b) in b.iter().enumerate() {
                lengths[i + 1][j + 1] = if from_a == from_b {
                    lengths[i][j] + 1
                } else {
                    lengths[i][j + 1].max(lengths[i + 1][j])
                };
            }
        }
        let mut i = a.len();
        let mut j = b.len();
        let mut found = Vec::new();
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
        fn the_subsequence_is_the_one_that_redis_finds(
            a in proptest::collection::vec(0_u8..4, 0..24),
            b in proptest::collection::vec(0_u8..4, 0..24),
        ) {
            let bytes = find(&a, &b).into_iter().flat_map(|found| {
                (0..found.length).rev().map(move |at| (found.a_start + at, found.b_start + at))
            });
            prop_assert_eq!(bytes.collect::<Vec<_>>(), reference(&a, &b));
        }
    }
}
