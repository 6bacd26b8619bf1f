//! Runs the [backlog](crate::session::connection::order::backlog) of a connection, so that its commands take effect in their order (R38).
//!
//! One command after the other is always right, but takes a round trip for each change of the slot. A *batch* of simple commands is faster:
//!
//! - Reads go to all their owners at once, which check by their [write stamps](annulet_store::WriteStamps) that the keys have not changed
//!   since the batch began. The replies count up to the first one that fails this check.
//! - Commands with writes among them are [committed](super::commit) as one transaction.
//!
//! A batch waits for nothing but key locks, and a short one not for long. After any other obstacle it has had no effect, and its commands run one after the other.

mod reads;

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use annulet_commands::{Flags, Run, TransactionPart};
use annulet_net::clock;
use annulet_resp::{Error, OwnedArgs, Progress, RequestParser};

use super::backpressure::SendWindow;
use super::commit::{self, CommitCaller};
use super::split::SplitRequest;
use crate::exec::call::{RequestHead, outcome_unknown};
use crate::peer::PeerLink;
use crate::peer::wire::LIMITS;
use crate::session::connection::features::Cork;
use crate::session::connection::order::backlog::Backlog;
use crate::session::connection::order::{CommandOrder, PendingCommand};
use crate::session::connection::state::ConnectionState;
use crate::session::retry::Retry;
use crate::state::stats::CallReport;

/// A batch has at most this many commands, which fit into one frame.
const COMMANDS_MAX: usize = 256;

/// A batch ends before a command that would take its requests beyond this many bytes.
const BYTES_MAX: usize = 1024 * 1024;

/// Commands that would need more round trips than this run as a transaction. That takes up to three itself, but it costs several times
/// the CPU time for each command, and its locks make other clients wait.
const ROUND_TRIPS_MAX: usize = 6;

/// A connection whose transactions keep failing tries another one after this many commands.
const BACKOFF_MAX: u16 = 4096;

/// The replies before a batch wait at most this long for it, so that they can be written together with its replies.
const CORK_TIMEOUT: Duration = Duration::from_millis(50);

/// How the first commands of a backlog run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Plan {
    /// The first command runs by itself, or with the following commands of its slot.
    Single,
    /// This many reads run as a batch.
    Reads(usize),
    /// This many commands run as a transaction.
    Transaction(usize),
}

/// Starts the next commands of the backlog, which must [be due](CommandOrder::is_backlog_due). Calls `spawn` for a command that needs a
/// task of its own.
pub(super) fn start_next(
    shared: &Rc<ConnectionState>,
    order: &mut CommandOrder<Rc<PeerLink>>,
    spawn: impl Fn(Rc<PendingCommand>),
) {
    let has_room = SendWindow::of(shared) == SendWindow::Open && !shared.is_abandoned();
    if shared.routing.has_timed_out.take() {
        order.backlog.note_timeout(None, clock::boot_millis());
    }
    // A batch would wait anew for an owner that does not answer.
    let plan = if has_room && order.backlog.failed_slots().is_empty() {
        plan(shared, &order.backlog)
    } else {
        Plan::Single
    };
    if let Plan::Reads(count) | Plan::Transaction(count) = plan {
        let commands = order.backlog.begin_batch(count);
        tokio::task::spawn_local(run_batch(Rc::clone(shared), plan, commands));
        return;
    }
    let Some(slots) = order.backlog.waiting().front().map(|it| it.slots.clone()) else { return };
    // The time in the backlog does not count towards the timeout, unless the owner has failed meanwhile. Otherwise each command
    // of a long pipeline would wait for the same owner anew.
    let view = shared.node.topology.view();
    let has_failed = order.backlog.failed_slots().iter().any(|failed| {
        slots.iter().any(|slot| view.owner_index(*slot) == view.owner_index(*failed))
    });
    let since_ms = order.backlog.tried_ms.take().unwrap_or_else(clock::boot_millis);
    let outages =
        slots.iter().filter_map(|slot| shared.node.network.unreachable.outage(view.owner(*slot)?));
    let since_ms = outages.map(|it| it.since_ms).fold(since_ms, u64::min);
    while let Some(mut command) = order.backlog.pop_if(|it| it.slots == slots) {
        if !has_failed {
            command.arrival_ms = command.arrival_ms.max(since_ms);
        }
        shared.routing.backoff_left.update(|it| it.saturating_sub(1));
        order.wait(command).into_iter().for_each(&spawn);
        // The slot queues keep only the commands of one slot in order.
        if slots.len() != 1 {
            break;
        }
    }
}

/// Returns whether a command can be part of a batch that begins with `first`.
fn is_batchable(command: &PendingCommand, first: &PendingCommand) -> bool {
    let RequestHead { spec, db, version } = command.head;
    command.slots.len() == 1
        && !db.is_unsharded()
        && db.is_identical(first.head.db)
        && version == first.head.version
        && matches!(spec.run, Run::Keys(_) | Run::Split { .. })
        && !spec.runs_other_commands()
        && !spec.flags.intersects(Flags::NO_MULTI.and(Flags::READS_UNNAMED_KEYS))
}

/// Chooses how the first commands of a backlog run, by the round trips that they would need without a transaction.
fn plan(shared: &ConnectionState, backlog: &Backlog) -> Plan {
    let waiting = backlog.waiting();
    let Some(first) = waiting.front().filter(|_| backlog.unbatched == 0) else {
        return Plan::Single;
    };
    let mut count = 0;
    let mut bytes = 0;
    let mut round_trips = 0;
    // The reads before the first write, and how often their slot changes to one of another node.
    let mut reads = 0;
    let mut remote_reads = 0;
    let mut is_reading_remotely = false;
    let mut previous = None;
    // A write on this node then has to pass the reply gate before the next one may run.
    let is_gated = shared.node.durability.replication.has_sync_replicas();
    for command in waiting.iter().take(COMMANDS_MAX).take_while(|it| is_batchable(it, first)) {
        bytes += command.request.len();
        let is_read = !command.head.spec.has_effects();
        if bytes > BYTES_MAX || !is_read && shared.routing.backoff_left.get() > 0 {
            break;
        }
        let slot = command.slots[0];
        let needs_trip = previous.replace(slot) != Some(slot)
            && (!is_read && is_gated || shared.node.topology.is_remote(slot));
        round_trips += usize::from(needs_trip && !(is_read && is_reading_remotely));
        is_reading_remotely = is_read && (is_reading_remotely || needs_trip);
        if is_read && reads == count {
            (reads, remote_reads) = (reads + 1, remote_reads + usize::from(needs_trip));
        }
        count += 1;
    }
    match round_trips {
        trips if trips > ROUND_TRIPS_MAX => Plan::Transaction(count),
        _ if remote_reads > 1 => Plan::Reads(reads.min(backlog.reads_max.unwrap_or(usize::MAX))),
        _ => Plan::Single,
    }
}

async fn run_batch(shared: Rc<ConnectionState>, plan: Plan, mut commands: Vec<PendingCommand>) {
    let began_ms = clock::boot_millis();
    let answered = {
        let mut work = pin!(async {
            match plan {
                Plan::Reads(_) => reads::run(&shared, &commands).await,
                _ => Box::pin(run_transaction(&shared, &commands)).await,
            }
        });
        match tokio::time::timeout(CORK_TIMEOUT, &mut work).await {
            Ok(answered) => answered,
            Err(_) => {
                shared.output.cork.set(Cork::Off);
                shared.wake.raise();
                work.await
            }
        }
    };
    let mut order = shared.order();
    let backlog = &mut order.backlog;
    match (plan, answered) {
        (Plan::Reads(count), _) if answered == count => {
            backlog.reads_max = backlog.reads_max.map(|reads_max| reads_max.saturating_mul(2));
        }
        // The command that has failed runs by itself. Shorter batches waste less if more keys keep changing.
        (Plan::Reads(_), 1..) => (backlog.unbatched, backlog.reads_max) = (1, Some(2 * answered)),
        (Plan::Reads(_), 0) => (backlog.unbatched, backlog.reads_max) = (2, Some(2)),
        (Plan::Transaction(_) | Plan::Single, 1..) => shared.routing.backoff.update(|it| it / 2),
        // Pipelines that keep meeting on the same keys stop taking locks, which would hold up the others too.
        (Plan::Transaction(_) | Plan::Single, 0) => {
            let failed = commands.len() as u16;
            backlog.unbatched = commands.len();
            shared.routing.backoff_left.set(failed + shared.routing.backoff.get());
            shared.routing.backoff.update(|it| BACKOFF_MAX.min(4 * it + failed));
        }
    }
    backlog.tried_ms = (answered < commands.len()).then_some(began_ms);
    backlog.end_batch(commands.drain(answered..));
    drop(order);
    shared.count();
    shared.wake.raise();
}

/// Runs commands as one transaction, and answers them. Returns the number of answered commands, which is 0 if none has had an effect.
async fn run_transaction(shared: &ConnectionState, commands: &[PendingCommand]) -> usize {
    let bytes: usize = commands.iter().map(|it| it.request.len()).sum();
    let mut args = OwnedArgs::with_capacity(1 + 2 * commands.len(), 2 * bytes);
    args.push(commit::EXEC.name.as_bytes());
    let mut parser = RequestParser::new(LIMITS);
    for PendingCommand { head, request, .. } in commands {
        let Ok(Progress::Request { .. }) = parser.parse(request) else { return 0 };
        let words = parser.args(request);
        let Some(key) = head.spec.keys.first(words) else { return 0 };
        args.push(words.at(key));
        // The owner does not count such a part in its report, so each command is recorded below like any other.
        args.push(&TransactionPart::Continuation(request).encode());
    }
    let head = RequestHead { spec: &commit::EXEC, ..commands[0].head };
    let split = SplitRequest { head, args: args.as_args() };
    let report = &RefCell::default();
    let retry = &mut Retry::new(&shared.node);
    match commit::run(shared, &split, report, retry, CommitCaller::Batch).await {
        Ok(replies) => {
            for (command, reply) in commands.iter().zip(replies.elements()) {
                shared.answer(command, &CallReport::default(), reply);
            }
            shared.note_replies(commands.len(), replies.length());
        }
        Err(Error::Indeterminate { .. }) => {
            for PendingCommand { reply_index, head, request, .. } in commands {
                let error = outcome_unknown(
                    &shared.node.network,
                    head.spec,
                    "a node has not confirmed its pipeline",
                );
                shared.fail(*reply_index, head.spec, request, &error);
            }
        }
        Err(_) => return 0,
    }
    commands.len()
}
