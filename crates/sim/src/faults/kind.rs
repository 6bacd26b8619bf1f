//! The kinds of faults.

/// The kinds of faults. Those from `Isolation` to `HungDisk` are gray failures. Those from `HungDisk` to `LostStore` need data
/// directories, and the later ones etcd.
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
    /// The wall clock of a host jumps forward or back, and is mostly corrected after a while.
    Clock,
    /// The boot clock of every host runs up to 1 % too fast or too slowly from now on.
    Drift,
    /// All packets between a DataNode and the other DataNodes and NameNodes are dropped. As in the next five kinds, their
    /// senders retransmit them, also after closing the connection. The node goes on serving its clients.
    Isolation,
    /// All packets between a DataNode and the other DataNodes are dropped. The node still reaches the NameNode.
    PeerIsolation,
    /// All packets between a DataNode and one other DataNode or NameNode are dropped.
    Partition,
    /// A firewall blocks the connections that the other DataNodes open to a DataNode, or those that it opens to them.
    OneWayIsolation,
    /// A firewall blocks the connections that one host opens to another. Connections in the other direction work.
    OneWayPartition,
    /// The packets of some connections of a DataNode are dropped. Its other connections to the same hosts work.
    BlackHole,
    /// The process of a DataNode is paused for a part of every second.
    Stutter,
    /// One or all workers of a DataNode do not run for a while. Its other threads do.
    StuckWorkers,
    /// The thread of the NameNode that decides does not run for a while, as when its disk hangs. Its connections stay open.
    StuckNameNode,
    /// The disk of a DataNode hangs for many seconds: in all operations, or only in syncs.
    HungDisk,
    /// The host of a DataNode loses power, and with it any part of what was not synced.
    PowerLoss,
    /// A DataNode gets SIGTERM and returns with its data directory. Sometimes it is killed before it has stopped.
    Restart,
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
    pub const ALL: [Self; 34] = [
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
        Self::Isolation,
        Self::PeerIsolation,
        Self::Partition,
        Self::OneWayIsolation,
        Self::OneWayPartition,
        Self::BlackHole,
        Self::Stutter,
        Self::StuckWorkers,
        Self::StuckNameNode,
        Self::HungDisk,
        Self::PowerLoss,
        Self::Restart,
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
        (Self::HungDisk..=Self::LostStore).contains(&self)
    }

    /// Whether the fault occurs only in runs with etcd.
    pub fn needs_etcd(self) -> bool {
        self > Self::LostStore
    }

    /// Whether the fault is a gray failure: a part of the network or of a node fails, and the rest goes on working.
    pub(crate) fn is_gray(self) -> bool {
        (Self::Isolation..=Self::HungDisk).contains(&self)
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
            Self::Isolation => "isolation",
            Self::PeerIsolation => "peer-isolation",
            Self::Partition => "partition",
            Self::OneWayIsolation => "one-way-isolation",
            Self::OneWayPartition => "one-way-partition",
            Self::BlackHole => "black-hole",
            Self::Stutter => "stutter",
            Self::StuckWorkers => "stuck-workers",
            Self::StuckNameNode => "stuck-namenode",
            Self::HungDisk => "hung-disk",
            Self::PowerLoss => "power-loss",
            Self::Restart => "restart",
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
