//! Calls the function of a command, on locked slots, checked-out slots or a snapshot.

use annulet_commands::{Context, TABLE, number};
use annulet_resp::{Error, Reply, reply_too_large};
use annulet_store::KeyChange;

use super::call::{Call, NotRun};
use super::supervisor;
use crate::state::busy_slots::{OffloadedCall, StopReason};
use crate::state::node::Node;
use crate::state::stats::CallReport;

/// Where a command runs, and what it leaves for the time after.
pub(super) struct CallEnvironment<'a> {
    pub(super) node: &'a Node,
    /// Whether the node is full and could evict nothing.
    pub(super) is_out_of_memory: bool,
    /// Set on an offload thread, where a command may take any time.
    pub(super) offloaded: Option<&'a OffloadedCall>,
    /// Changes whose keyspace events are published, and for which blocked clients have yet to be served.
    pub(super) changes: Vec<KeyChange>,
}

impl<'a> CallEnvironment<'a> {
    #[inline(always)]
    pub(super) fn new(node: &'a Node) -> Self {
        Self { node, is_out_of_memory: false, offloaded: None, changes: Vec::new() }
    }
}

/// Runs a command, writes its reply, and publishes its messages and keyspace events.
#[inline(always)]
pub(super) fn invoke(
    environment: &mut CallEnvironment<'_>,
    call: &Call<'_>,
    mut context: Context<'_>,
    reply: &mut Reply<'_>,
) -> Result<CallReport, NotRun> {
    let (node, spec) = (environment.node, call.spec);
    if node.key_events.is_on() {
        context.collect_events(node.key_events.collect());
    }
    context.set_maxmemory(node.memory.max());
    if environment.offloaded.is_none() {
        context.limit_cost();
    }
    let mut report = CallReport::default();
    let start = reply.position();
    let began = node.stats.calls.start_timer(spec, call.args);
    if !spec.is_write() && (!spec.is_short() || !spec.keys.is_single()) {
        reply.limit(node.memory.read_reply_bytes_max());
    }
    let mut outcome = if spec.runs_other_commands() {
        supervisor::run(environment, call, &mut context, reply, &mut report)
    } else {
        annulet_commands::run(&mut context, spec, call.args, reply)
    };
    report.timing = node.stats.calls.stop_timer(spec, call.args, began);
    if reply.is_too_long() {
        outcome = Err(reply_too_large());
    }
    if context.collects_events() {
        publish_events(environment, call, &mut context, outcome == Err(Error::NeedsOffload));
    }
    if let Err(error) = outcome {
        reply.truncate(start);
        if error == Error::NeedsOffload {
            return Err(NotRun::NeedsOffload);
        }
        if environment.offloaded.and_then(OffloadedCall::stop_reason) == Some(StopReason::SlotLost)
        {
            return Err(NotRun::NotOwner);
        }
        reply.error(&error);
    }
    if !spec.is_write() || spec.runs_other_commands() {
        node.stats.count_lookups(context.hits(), context.misses());
    }
    Ok(report)
}

#[cold]
fn publish_events(
    environment: &mut CallEnvironment<'_>,
    call: &Call<'_>,
    context: &mut Context<'_>,
    runs_again: bool,
) {
    let Some(mut events) = context.take_events(TABLE[number(call.spec)], call.args) else { return };
    if runs_again {
        // The next run misses the same keys. Those that have expired are reported now.
        events.list.retain(|event| event.name != "keymiss");
    }
    environment.node.key_events.queue(events.list);
    environment.changes.append(&mut events.changes);
}
