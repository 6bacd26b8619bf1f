//! The kinds of faults.

/// The kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A link becomes slow.
    Delay,
    /// A link delivers nothing for a while, in either direction, and then everything.
    Hold,
    /// The links of a DataNode to all other nodes deliver nothing for a while. It goes on serving its clients.
    Stop,
    /// The process of a DataNode is paused for a while, as by SIGSTOP: its workers do not run, it neither reads nor
    /// writes, and its boot clock jumps at the end. Only the timers of its control thread still fire.
    Pause,
    /// Data on a link is lost, and its connections are broken without notice.
    Cut,
    /// Data on a link is lost in one direction.
    OneWayCut,
    /// A DataNode dies and returns empty.
    Crash,
    /// The NameNode dies and returns with its store.
    NameNodeCrash,
    /// The NameNode dies and returns with a stale store.
    StaleStore,
    /// The NameNode's disk accepts no writes for a while.
    DiskFull,
    /// The wall clock of a host jumps.
    Clock,
    /// The boot clock of every host runs up to 1 % too fast or too slowly from now on.
    Drift,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [Self; 12] = [
        Self::Delay,
        Self::Hold,
        Self::Stop,
        Self::Pause,
        Self::Cut,
        Self::OneWayCut,
        Self::Crash,
        Self::NameNodeCrash,
        Self::StaleStore,
        Self::DiskFull,
        Self::Clock,
        Self::Drift,
    ];

    /// Returns the fault's name in reports and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Delay => "delay",
            Self::Hold => "hold",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::Cut => "cut",
            Self::OneWayCut => "one-way-cut",
            Self::Crash => "crash",
            Self::NameNodeCrash => "namenode-crash",
            Self::StaleStore => "old-copy",
            Self::DiskFull => "disk-full",
            Self::Clock => "clock",
            Self::Drift => "drift",
        }
    }
}
