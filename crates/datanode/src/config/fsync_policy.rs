//! The setting `fsync`.

/// When the log is synced, by the names of Redis's `appendfsync`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FsyncPolicy {
    /// Before each reply that depends on it.
    Always,
    /// Once a second.
    #[default]
    EverySecond,
    /// Only as often as the limit on unsynced bytes requires.
    No,
}

impl FsyncPolicy {
    pub(crate) const ALL: [Self; 3] = [Self::Always, Self::EverySecond, Self::No];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::EverySecond => "everysec",
            Self::No => "no",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| text.eq_ignore_ascii_case(policy.name()))
    }
}
