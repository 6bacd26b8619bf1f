//! Random numbers for commands that choose keys or members.

/// A SplitMix64 generator. Its numbers are predictable: do not use them for secrets.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    /// Returns 64 random bits.
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number from 0 to `end` - 1, each as likely as any other; 0 when `end` is 0.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        ((u128::from(self.next()) * end as u128) >> u64::BITS) as usize
    }

    /// Returns a number above 0 and at most 1.
    pub(crate) fn fraction(&mut self) -> f64 {
        const BITS: u32 = f64::MANTISSA_DIGITS;
        ((self.next() >> (u64::BITS - BITS)) + 1) as f64 / (1_u64 << BITS) as f64
    }
}

/// Finding a member by its position costs as much as iterating over this many members.
const MEMBERS_PASSED: usize = 32;

/// Returns `wanted` different numbers below `length`, each choice of them as likely as any other.
pub(crate) fn choose(wanted: usize, length: usize, random: &mut Random) -> Vec<usize> {
    if wanted > length / MEMBERS_PASSED {
        let mut left = (wanted, length);
        let mut is_chosen = |_: &usize| {
            let is_chosen = random.below(left.1) < left.0;
            left = (left.0 - usize::from(is_chosen), left.1 - 1);
            is_chosen
        };
        return (0..length).filter(&mut is_chosen).collect();
    }
    // Floyd's algorithm for distinct random numbers: each step adds exactly one.
    let mut taken = std::collections::HashSet::with_capacity(wanted);
    for last in length - wanted..length {
        let number = random.below(last + 1);
        taken.insert(if taken.contains(&number) { last } else { number });
    }
    taken.into_iter().collect()
}
