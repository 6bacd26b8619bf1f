//! The options of client-side caching on one connection.

use std::collections::BTreeSet;

/// Approximate memory of a prefix besides its text, in bytes.
const PREFIX_OVERHEAD_BYTES: usize = 128;

/// The options of `CLIENT TRACKING ON`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrackingOptions {
    /// Which keys are tracked.
    pub mode: TrackingMode,
    /// The id of the client that gets the invalidations instead: `REDIRECT`.
    pub redirect: Option<u64>,
    /// Whether the connection's own writes cause no invalidation for it: `NOLOOP`.
    pub no_loop: bool,
    /// The key prefixes of [`TrackingMode::Broadcast`], at least one; none in the other modes.
    pub prefixes: BTreeSet<Vec<u8>>,
}

/// Which keys are tracked for a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// The keys that it reads.
    #[default]
    Default,
    /// The keys that it reads after `CLIENT CACHING YES`.
    OptIn,
    /// The keys that it reads, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys that have one of its prefixes.
    Broadcast,
}

impl TrackingOptions {
    /// Returns the approximate memory of the prefixes, in bytes.
    #[cold]
    pub(crate) fn prefix_bytes(&self) -> usize {
        self.prefixes.iter().map(|prefix| PREFIX_OVERHEAD_BYTES + prefix.len()).sum()
    }
}

impl TrackingMode {
    /// Returns whether a read is tracked, depending on whether `CLIENT CACHING` has preceded it.
    pub fn tracks_read(self, has_caching_flag: bool) -> bool {
        match self {
            Self::Default => true,
            Self::OptIn => has_caching_flag,
            Self::OptOut => !has_caching_flag,
            Self::Broadcast => false,
        }
    }

    /// Returns whether `CLIENT CACHING` with this argument is valid in this mode.
    pub fn accepts_caching(self, argument: &[u8]) -> bool {
        self == Self::OptIn && argument.eq_ignore_ascii_case(b"yes")
            || self == Self::OptOut && argument.eq_ignore_ascii_case(b"no")
    }
}

/// Returns the redirect as commands show it: -1 without tracking, and 0 without `REDIRECT`.
pub(crate) fn shown_redirect(options: Option<&TrackingOptions>) -> i64 {
    options.map_or(-1, |options| options.redirect.unwrap_or(0).cast_signed())
}
