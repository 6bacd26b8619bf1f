//! The operations of clients on objects, and their outcomes.

use std::time::Duration;

use super::{Command, Object};
use crate::raw_client::RawReply;

/// The error codes that promise that a command did not run.
const REFUSALS: [&str; 6] = ["TRYAGAIN", "CLUSTERDOWN", "MOVED", "LOADING", "MISCONF", "OOM"];
/// The reasons for `-EXECABORT` that faults cause. The workload checks the errors of queued commands.
const ABORT_REASONS: [&str; 6] =
    ["OOM", "MISCONF", "LOADING", "CLUSTERDOWN", "previous errors", "was switched"];

/// The outcome of an operation as its client knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Completion {
    /// The operation ran. An unexpected error counts as its reply, which the model never gives.
    Replied(RawReply),
    /// The operation did not run.
    Refused,
    /// The operation may have run, or may run at any later time: there was no reply, or INDETERMINATE.
    Unknown,
}

impl Completion {
    /// Classifies a reply.
    pub(crate) fn of(reply: RawReply) -> Self {
        let RawReply::Error(text) = &reply else { return Self::Replied(reply) };
        match text.split(' ').next().unwrap_or_default() {
            "INDETERMINATE" => Self::Unknown,
            code if REFUSALS.contains(&code) => Self::Refused,
            "EXECABORT" if ABORT_REASONS.iter().any(|it| text.contains(it)) => Self::Refused,
            _ => Self::Replied(reply),
        }
    }
}

/// One operation on an object.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) object: Object,
    pub(crate) command: Command,
    /// The position in the history: the number of operations that were invoked before this one.
    pub(crate) id: usize,
    /// The id of the first operation of the same pipeline.
    pub(crate) pipeline: usize,
    /// The id of the first operation that was invoked after this one had ended.
    pub(crate) successor: usize,
    pub(crate) invoked: Duration,
    pub(crate) ended: Duration,
    pub(crate) completion: Completion,
}

/// All operations on objects, in the order in which they were invoked.
#[derive(Debug, Default)]
pub(crate) struct ObjectHistory {
    pub(crate) operations: Vec<Operation>,
}

impl ObjectHistory {
    /// Adds the operations of a pipeline that is about to be sent, with unknown outcomes. Returns the id of the first.
    pub(crate) fn invoke(&mut self, object: Object, commands: &[Command], now: Duration) -> usize {
        let pipeline = self.operations.len();
        self.operations.extend((pipeline..).zip(commands).map(|(id, &command)| Operation {
            object,
            command,
            id,
            pipeline,
            successor: usize::MAX,
            invoked: now,
            ended: Duration::MAX,
            completion: Completion::Unknown,
        }));
        pipeline
    }

    /// Records the reply to an operation.
    pub(crate) fn end(&mut self, id: usize, reply: RawReply, now: Duration) {
        let successor = self.operations.len();
        let operation = &mut self.operations[id];
        tracing::debug!(id, object = %operation.object, command = ?operation.command, %reply);
        (operation.successor, operation.ended) = (successor, now);
        operation.completion = Completion::of(reply);
    }
}
