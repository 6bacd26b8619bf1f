//! The kinds of faults.

/// The kinds of faults. Those from `PowerLoss` to `LostStore` need data directories, and the later ones etcd.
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
    /// A DataNode dies and returns: empty, or with its data directory.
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
    /// The host of a DataNode loses power, and with it any part of what was not synced.
    PowerLoss,
    /// All or several processes die at once, often the NameNode too, and return in any order.
    ClusterCrash,
    /// All or several hosts lose power at once, often that of the NameNode too, and return in any order.
    ClusterPowerLoss,
    /// The disk of a DataNode is full for a while.
    DataDiskFull,
    /// Writes or syncs on the disk of a DataNode fail for a while.
    DiskError,
    /// The disk of a DataNode is slow or stalls for a while.
    SlowDisk,
    /// The NameNode dies and returns without its store.
    LostStore,
    /// The leading NameNode is paused for a while: it neither reads nor writes, and its boot clock jumps at the end.
    NameNodePause,
    /// The leading NameNode cannot reach etcd for a while.
    EtcdCut,
    /// etcd has no quorum for a while.
    EtcdOutage,
    /// Half of the requests to etcd time out for a while, with an unknown outcome.
    EtcdTimeouts,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [Self; 23] = [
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
        Self::PowerLoss,
        Self::ClusterCrash,
        Self::ClusterPowerLoss,
        Self::DataDiskFull,
        Self::DiskError,
        Self::SlowDisk,
        Self::LostStore,
        Self::NameNodePause,
        Self::EtcdCut,
        Self::EtcdOutage,
        Self::EtcdTimeouts,
    ];

    /// Whether the fault occurs only in runs with data directories.
    pub fn needs_data_dir(self) -> bool {
        (Self::PowerLoss..=Self::LostStore).contains(&self)
    }

    /// Whether the fault occurs only in runs with etcd.
    pub fn needs_etcd(self) -> bool {
        self > Self::LostStore
    }

    /// Whether the fault ends the processes of DataNodes.
    pub(crate) fn is_outage(self) -> bool {
        matches!(self, Self::Crash | Self::PowerLoss | Self::ClusterCrash | Self::ClusterPowerLoss)
    }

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
            Self::PowerLoss => "power-loss",
            Self::ClusterCrash => "cluster-crash",
            Self::ClusterPowerLoss => "cluster-power-loss",
            Self::DataDiskFull => "data-disk-full",
            Self::DiskError => "disk-error",
            Self::SlowDisk => "slow-disk",
            Self::LostStore => "lost-store",
            Self::NameNodePause => "namenode-pause",
            Self::EtcdCut => "etcd-cut",
            Self::EtcdOutage => "etcd-outage",
            Self::EtcdTimeouts => "etcd-timeouts",
        }
    }
}
