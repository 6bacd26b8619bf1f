//! Events and effects of the NameNode's state machine.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, NodeRef};

use super::admin_error::AdminError;
use super::durable_state::Decision;
use super::fault_tolerance::NameNodeLocation;
use super::rebalance::RebalancePlan;
use super::status::Status;
use crate::key_groups::GroupChange;
use crate::message::{Config, Registration, ToNameNode, ToNode};
use crate::sharding::{ModeSwitch, SwitchSummary};

/// The number of a control link, assigned by the NameNode; never used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// The number of a probe, assigned by the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProbeId(pub u64);

/// The number of an administrator's request, assigned by the NameNode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The outcome of a probe.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ProbeOutcome {
    /// This process answered in time.
    Alive(NodeRef),
    /// The machine answers, but the port is closed.
    Refused,
    /// No answer in time: the process is dead or cut off, or this NameNode is cut off.
    Silent,
}

/// An event of the NameNode.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Event {
    /// Time has passed; expected several times a second.
    Tick,
    /// A node opened a control link, or registers again on an open one.
    Registered {
        /// The link; messages for the node are sent there from now on.
        link: LinkId,
        /// The node's registration.
        registration: Registration,
    },
    /// A message on a control link.
    Message {
        /// The link.
        link: LinkId,
        /// The message.
        message: ToNameNode,
    },
    /// A control link is closed.
    LinkLost {
        /// The link.
        link: LinkId,
    },
    /// A control link has broken without an orderly close by the node, which a firewall can cause. [`Event::LinkLost`] follows.
    LinkReset {
        /// The link.
        link: LinkId,
    },
    /// A probe has ended.
    ProbeAnswered {
        /// The probe.
        probe: ProbeId,
        /// The probe's outcome.
        outcome: ProbeOutcome,
    },
    /// Says where this NameNode and the stand-bys that could take over run now.
    NameNodesLocated(Vec<NameNodeLocation>),
    /// An administrator asks to drain a node.
    Drain {
        /// Answered with [`AdminReply::Drain`].
        request: RequestId,
        /// The node.
        id: NodeId,
        /// Whether the node stays a member without slots.
        stay: bool,
    },
    /// An administrator gives up a failed node, and with it the slots of which it has the last copy.
    Forget {
        /// Answered with [`AdminReply::Forget`].
        request: RequestId,
        /// The node.
        id: NodeId,
    },
    /// An administrator discards the stored users.
    ResetUsers {
        /// Answered with [`AdminReply::ResetUsers`].
        request: RequestId,
    },
    /// An administrator asks to shard or unshard a database.
    SwitchMode {
        /// Answered with [`AdminReply::SwitchMode`].
        request: RequestId,
        /// The database and its new mode.
        switch: ModeSwitch,
    },
    /// An administrator asks to add patterns to a key group, or to remove some.
    ChangeGroup {
        /// Answered with [`AdminReply::SwitchMode`].
        request: RequestId,
        /// The database and the patterns.
        change: GroupChange,
    },
    /// An administrator wants to abort the switch of a database's mode. The request for that switch gets the answer.
    CancelSwitch {
        /// The number of the database.
        db: u8,
    },
    /// An administrator asks for a new plan, perhaps with other weights.
    Rebalance {
        /// Answered with [`AdminReply::Rebalance`].
        request: RequestId,
        /// The new weights.
        weights: BTreeMap<NodeId, u32>,
        /// Whether to return the changes without making them.
        dry_run: bool,
    },
    /// An administrator asks whether the cluster is settled.
    Status {
        /// Answered with [`AdminReply::Status`] after a fresh probe of every member.
        request: RequestId,
    },
}

impl Event {
    /// Returns whether the event is the heartbeat of a node.
    pub fn is_heartbeat(&self) -> bool {
        matches!(self, Self::Message { message: ToNameNode::Heartbeat { .. }, .. })
    }
}

/// What the NameNode has to do. Effects are carried out in order; those after a [`Effect::Persist`] wait until it is
/// durable.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Make these decisions durable, all or none.
    Persist(Vec<Decision>),
    /// Publish a configuration: to these links by `CONFIG`, and to every watcher.
    Publish {
        /// The links of all members that are connected.
        links: Vec<LinkId>,
        /// The difference to the previous version.
        config: Config,
    },
    /// Send a message.
    Send {
        /// The link.
        link: LinkId,
        /// The message.
        message: ToNode,
    },
    /// Close a link after sending what is queued on it.
    CloseLink(LinkId),
    /// Send a probe to `address`; answered by [`Event::ProbeAnswered`] within [`super::PROBE_TIMEOUT_MS`].
    Probe {
        /// The number for the answer.
        probe: ProbeId,
        /// `host:port` of a peer listener.
        address: String,
        /// The process that is expected there.
        expected: NodeRef,
    },
    /// Answer an administrator.
    AdminReply {
        /// The number of the request.
        request: RequestId,
        /// The answer.
        answer: AdminReply,
    },
    /// Write a line to the log.
    LogInfo(String),
    /// Write a warning to the log: keys are lost, or an administrator has to act.
    LogWarning(String),
    /// Write a line of detail to the log, of which there may be many.
    LogDebug(String),
}

/// The answer to an administrator.
#[allow(clippy::large_enum_variant, reason = "few answers are there at a time")]
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AdminReply {
    /// The drain has begun, or the reason why it has not.
    Drain(Result<(), AdminError>),
    /// The number of slots that start empty, or the reason why the node stays a member.
    Forget(Result<usize, AdminError>),
    /// The reason why the users stay, if they do.
    ResetUsers(Result<(), AdminError>),
    /// What the switch has done, `None` if the database had that mode or those patterns already, or the reason why nothing has changed.
    SwitchMode(Result<Option<SwitchSummary>, AdminError>),
    /// What moves, or would move, or the reason why nothing does.
    Rebalance(Result<RebalancePlan, AdminError>),
    /// Whether the cluster is settled.
    Status(Box<Status>),
}
