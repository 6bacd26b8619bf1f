//! The requests of clients, and the replies to them.

use std::time::Duration;

use annulet_net::sim;

/// The outcome of a request as its client knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// There was a reply.
    Done(Reply),
    /// The request had no effect, or was not sent.
    Refused(String),
    /// The request may have run: there was no reply, or INDETERMINATE.
    Unknown(String),
}

/// A reply, as far as the checkers need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Null,
    Integer(i64),
    Bytes(Vec<u8>),
}

/// One request.
#[derive(Debug, Clone)]
pub(crate) struct Op {
    /// The command in upper case.
    pub(crate) command: &'static str,
    pub(crate) key: String,
    /// The value that the command wrote, if any: unique in the run.
    pub(crate) value: String,
    pub(crate) invoked: Duration,
    pub(crate) ended: Option<(Duration, Outcome)>,
}

/// All requests of a run, in the order in which they were sent.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) ops: Vec<Op>,
}

impl History {
    /// Adds a request that is about to be sent; returns its index.
    pub(crate) fn invoke(&mut self, command: &'static str, key: &str, value: &str) -> usize {
        let key = key.to_owned();
        let value = value.to_owned();
        self.ops.push(Op { command, key, value, invoked: sim::elapsed(), ended: None });
        self.ops.len() - 1
    }

    /// Sets the outcome of a request.
    pub(crate) fn end(&mut self, op: usize, outcome: Outcome) {
        let Op { command, key, value, .. } = &self.ops[op];
        tracing::debug!(command, key, value, ?outcome);
        self.ops[op].ended = Some((sim::elapsed(), outcome));
    }
}
