//! Reports slow requests with their causes: in the slow log, in the latency monitor and in the counters of INFO.
//!
//! The latency of a request is the time from reading it until its reply is ready. [`Delays`](crate::state::stats::Delays) explains how its
//! cause is found.

use annulet_commands::{Flags, Spec, TABLE, number};
use annulet_net::clock;
use annulet_resp::OwnedArgs;
use annulet_ring::NodeId;

use super::accounting::RequestArgs;
use crate::node::Node;
use crate::state::stall::Stall;
use crate::state::stats::{
    CallReport, Cause, CauseKind, EXPLAINED_MS_MIN, LoggedCause, SlowCall, Timing,
};

/// What is known about the execution of a request's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Execution {
    /// The command has not run.
    Rejected,
    /// The command has run for this many nanoseconds. The time is 0 if the command is too short to be timed.
    Took(u64),
    /// The command has run in steps, as KEYS does. All of its time counts as execution, unless a wait explains it.
    InSteps,
}

impl Execution {
    pub(crate) fn of(report: &CallReport) -> Self {
        if report.is_rejected { Self::Rejected } else { Self::Took(report.timing.mean_nanos()) }
    }
}

/// A request whose reply has just become ready, and which may have been slow.
#[derive(Clone, Copy)]
pub(crate) struct FinishedRequest<'a> {
    pub(crate) client_id: u64,
    pub(crate) spec: &'a Spec,
    pub(crate) args: RequestArgs<'a>,
    /// When the request was read, in nanoseconds since boot.
    pub(crate) read_nanos: u64,
    pub(crate) execution: Execution,
    /// The number of requests that were answered together with this one, including itself.
    pub(crate) count: u64,
}

/// Reports a request if it was slow. Must be called on the worker of its client, right after its last wait.
#[cold]
pub(crate) fn report_if_slow(node: &Node, request: FinishedRequest<'_>) {
    let FinishedRequest { read_nanos, execution, .. } = request;
    // This is the command that the client has sent, even if an internal command has run for it.
    let spec = TABLE[number(request.spec)];
    let execution_nanos = if let Execution::Took(nanos) = execution { nanos } else { 0 };
    let stats = &node.stats;
    let now_nanos = clock::boot_nanos();
    let nanos = now_nanos.saturating_sub(read_nanos).max(execution_nanos);
    let micros = nanos / 1000;
    if micros < stats.slow_micros_min() {
        return;
    }
    let now_ms = now_nanos / 1_000_000;
    let cause = (micros >= EXPLAINED_MS_MIN * 1000).then(|| {
        let me = node.topology.me().id;
        let delay = stats.delays.explain(&me, read_nanos / 1_000_000..now_ms);
        match delay {
            _ if 2 * execution_nanos >= nanos => {
                Cause { kind: CauseKind::Execution, node: delay.map_or(me, |it| it.node) }
            }
            Some(cause) => cause,
            None if execution == Execution::InSteps => {
                Cause { kind: CauseKind::Execution, node: me }
            }
            // This node was busy with other requests.
            None => Cause { kind: CauseKind::Node, node: me },
        }
    });
    let has_waited = cause.as_ref().is_some_and(|cause| match execution {
        Execution::InSteps => cause.kind != CauseKind::Execution,
        Execution::Took(_) | Execution::Rejected => 2 * execution_nanos < nanos,
    });
    let waited_for = cause.as_ref().filter(|_| has_waited);

    let now_seconds = clock::unix_millis() / 1000;
    if stats.spikes.is_spike(micros) {
        let event = if spec.is_short() { "fast-command" } else { "command" };
        for event in std::iter::once(event).chain(waited_for.map(|it| it.kind.event())) {
            stats.spikes.add(event, micros, now_seconds);
        }
    }
    if !stats.slow_log.is_slow(micros) {
        return;
    }
    if let Some(cause) = &cause {
        stats.delays.count(cause, request.count, micros, now_ms);
    }
    // Redis logs the commands of a transaction instead of EXEC. Their entries would not show a wait, so an EXEC that has waited is logged.
    let is_logged = match waited_for {
        None => execution != Execution::Rejected && !spec.flags.contains(Flags::SKIP_SLOW_LOG),
        Some(_) => {
            stats.slow_log.is_slow(execution_nanos / 1000) || stats.slow_log.admits_wait(now_ms)
        }
    };
    if is_logged {
        let timing = Timing { nanos, weight: 1 };
        let call = if spec.flags.contains(Flags::SKIP_SLOW_LOG) {
            // The arguments are internal, or secret.
            SlowCall::new(OwnedArgs::from_iter([spec.name.to_ascii_uppercase()]).as_args(), timing)
        } else {
            request.args.to_slow_call(timing)
        };
        let client = node.clients.address_and_name(request.client_id).unwrap_or_default();
        let cause = cause.map(|cause| LoggedCause { cause, has_waited });
        stats.slow_log.add(call, now_seconds, client, cause);
    }
}

/// Notes that a command has waited for a stall since `since_ms`. `owner` is the node that has stalled it, or `None` for this node.
pub(crate) fn note_stall(node: &Node, stall: Stall, owner: Option<NodeId>, since_ms: u64) {
    let kind = match stall {
        Stall::Migration | Stall::Paused | Stall::ModeSwitch => CauseKind::Migration,
        Stall::Promotion | Stall::TooFewReplicas | Stall::NoLease => CauseKind::Failover,
        Stall::Busy => CauseKind::Execution,
        Stall::LogBacklog | Stall::DiskFault => CauseKind::Disk,
        Stall::Spill | Stall::Memory | Stall::ReplyRoom | Stall::Backup => CauseKind::Memory,
        Stall::Subscribers => CauseKind::Subscribers,
        Stall::LeaseRecall => CauseKind::NearCache,
        Stall::KeyLock => CauseKind::KeyLock,
        // Only the owner knows the name of the replica.
        Stall::ReplicaBacklog | Stall::ReplicaUnresponsive if owner.is_some() => CauseKind::Node,
        Stall::ReplicaBacklog | Stall::ReplicaUnresponsive => {
            if let Some(replica) = node.durability.replication.latest_stalling_replica() {
                node.stats.delays.note(CauseKind::Replica, Some(replica), since_ms);
            }
            return;
        }
    };
    node.stats.delays.note(kind, owner, since_ms);
}
