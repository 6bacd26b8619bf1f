//! The accounting step: command statistics, error statistics, and the slow commands within scripts and transactions.
//!
//! The node to which the client is connected records each request once, when its reply is final. So a request counts as one
//! call however often it was tried, and into however many parts it was split.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use annulet_commands::{DenialContext, Spec, TABLE, number};
use annulet_net::clock;
use annulet_resp::{Args, Limits, Progress, RequestParser};
use bytes::BytesMut;

use crate::node::Node;
use crate::pubsub::monitor;
use crate::state::stats::{CallCount, CallReport, SlowCall, Timing};

/// A held reply keeps this many bytes of its request for the slow log.
const EXCERPT_BYTES_MAX: usize = 320;

/// The arguments of a request, which only the slow log needs.
#[derive(Clone, Copy)]
pub(crate) enum RequestArgs<'a> {
    Parsed(Args<'a>),
    Encoded(&'a [u8]),
    /// The output of [`write_excerpt`](Self::write_excerpt).
    Excerpt(&'a [u8]),
}

impl RequestArgs<'_> {
    /// Appends the first [`EXCERPT_BYTES_MAX`] bytes of the encoded request.
    #[inline]
    pub(crate) fn write_excerpt(self, out: &mut BytesMut) {
        match self {
            Self::Encoded(bytes) | Self::Excerpt(bytes) => {
                out.extend_from_slice(&bytes[..bytes.len().min(EXCERPT_BYTES_MAX)])
            }
            Self::Parsed(args) => encode_excerpt(args, out),
        }
    }

    /// Describes the request for the slow log.
    pub(crate) fn to_slow_call(self, timing: Timing) -> SlowCall {
        let mut parser = RequestParser::new(Limits::default());
        match self {
            Self::Parsed(args) => SlowCall::new(args, timing),
            Self::Encoded(request) if let Ok(Progress::Request { .. }) = parser.parse(request) => {
                SlowCall::new(parser.args(request), timing)
            }
            Self::Encoded(bytes) | Self::Excerpt(bytes) => SlowCall::of_excerpt(bytes, timing),
        }
    }
}

#[cold]
fn encode_excerpt(args: Args<'_>, out: &mut BytesMut) {
    let end = out.len() + EXCERPT_BYTES_MAX;
    // Writing to memory does not fail.
    let _ = write!(out, "*{}\r\n", args.len());
    for word in args.iter() {
        let _ = write!(out, "${}\r\n", word.len());
        out.extend_from_slice(&word[..word.len().min(EXCERPT_BYTES_MAX)]);
        out.extend_from_slice(b"\r\n");
        if out.len() >= end {
            return out.truncate(end);
        }
    }
}

/// Records a request of the client with this id, and the commands that it has called. Must be called on a worker.
#[inline(always)]
pub(crate) fn record(node: &Node, client_id: u64, spec: &Spec, report: &CallReport, reply: &[u8]) {
    if !record_plain(node, spec, report, reply) {
        record_details(node, client_id, TABLE[number(spec)], report, reply);
    }
}

/// Records a request if there is nothing to record but one successful call. Otherwise it does nothing and returns false.
#[inline(always)]
pub(crate) fn record_plain(node: &Node, spec: &Spec, report: &CallReport, reply: &[u8]) -> bool {
    let is_plain = report.is_empty() && reply.first() != Some(&b'-');
    if is_plain {
        node.stats.calls.count(number(spec), 1);
    }
    is_plain
}

#[inline(never)]
fn record_details(node: &Node, client_id: u64, spec: &Spec, report: &CallReport, reply: &[u8]) {
    let stats = &node.stats;
    let call = CallCount::new(spec, (!report.is_rejected).then_some(report.timing), reply);
    let mut is_counted = false;
    if let Some(nested) = &*report.nested {
        for nested in &nested.counts {
            stats.calls.add(nested);
            // A script that has run has reported its errors one by one.
            if nested.is_rejected || nested.number.is_none_or(|it| !TABLE[it].runs_other_commands())
            {
                stats.errors.add(&nested.error_code, nested.count);
            }
            is_counted |= nested.error_code == call.error_code;
        }
        nested.slow.iter().for_each(|call| log_nested(node, client_id, call.clone()));
        if !nested.monitored.is_empty() {
            monitor::publish_all(&node.pubsub.broker, &node.clients, client_id, &nested.monitored);
        }
        if let Some(read) = &*nested.read_keys {
            node.pubsub.broker.track_reported(client_id, read.get().as_deref());
        }
        for denial in &nested.denials {
            if let Some(client) = node.clients.get(client_id) {
                node.acl.log_denial(denial.clone(), DenialContext::Script, &client.session());
            }
        }
    }
    if is_out_of_memory(reply) {
        stats.oom_reply_at_ms.store(clock::boot_millis(), Relaxed);
    }
    stats.calls.add(&call);
    stats.errors.add(&call.error_code, (!is_counted).into());
}

/// Adds a command that was slow within a script or a transaction to the slow log.
pub(crate) fn log_nested(node: &Node, client_id: u64, call: SlowCall) {
    let client = node.clients.address_and_name(client_id).unwrap_or_default();
    node.stats.slow_log.add(call, clock::unix_millis() / 1000, client, None);
}

/// Returns whether a reply says that a command or a transaction was refused by a full node.
pub(super) fn is_out_of_memory(reply: &[u8]) -> bool {
    reply.starts_with(b"-OOM")
        || reply.starts_with(b"-EXECABORT") && reply.windows(3).any(|word| word == b"OOM")
}
