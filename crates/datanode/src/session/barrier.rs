//! Runs a command as a barrier. A barrier is a future, and no further request of the connection starts until it has ended.
//! The connection's loop polls it first, and it becomes a task of its own only if it has to wait.
//!
//! Commands that wait, or that ask other nodes in several steps, run in this way. Their code can then use `.await` freely, and
//! does not have to consider later requests of the same connection.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Waker};

use annulet_commands::{NodeCommand, Run};
use annulet_net::clock;
use annulet_resp::{Error, OwnedArgs, Reply};
use bytes::BytesMut;

use super::connection::Connection;
use super::connection::replies::ReplyIndex;
use super::connection::request::Request;
use super::connection::state::{ConnectionState, is_rejection};
use crate::exec::accounting::RequestArgs;
use crate::exec::call::{RequestHead, outcome_unknown};
use crate::exec::latency::Execution;
use crate::state::stats::{CallReport, CauseKind, Timing};

/// A command that may have to wait, such as BLPOP or SCAN. It is a barrier: the connection starts no later request until the
/// command has finished.
pub(crate) struct BarrierCommand {
    pub(super) head: RequestHead,
    pub(super) args: OwnedArgs,
    /// The position that is reserved for the command's reply in the connection's reply queue.
    pub(super) reply_index: ReplyIndex,
    /// The statistics that were collected while the command ran. If they contain no duration, the run time of the whole command
    /// is recorded instead.
    pub(super) report: RefCell<CallReport>,
}

/// Runs a command as a barrier, which [starts](start) after the current batch, and records it in the statistics.
///
/// The closure `run` writes the reply. It may send a long reply in parts with [`ConnectionState::send_part`].
pub(super) fn spawn<F>(shared: &Rc<ConnectionState>, request: Request<'_>, run: F)
where
    F: AsyncFnOnce(&Rc<ConnectionState>, &BarrierCommand, &mut BytesMut) -> Result<(), Error>
        + 'static,
{
    let head = request.head();
    let reply_index = shared.replies.borrow_mut().reserve();
    let command = BarrierCommand {
        head,
        args: request.args.to_owned(),
        reply_index,
        report: RefCell::default(),
    };
    // The flag is set before the future runs, so the loop already sees it at the next request of the same batch.
    shared.barrier.is_running.set(true);
    shared.barrier.is_writing.set(head.spec.is_write());
    shared.barrier.uses_keys.set(!matches!(
        head.spec.run,
        Run::Session(_) | Run::Node(..) | Run::PubSub(_) | Run::Blocking(_)
    ));
    let is_wait =
        matches!(head.spec.node_command(), Some(NodeCommand::Wait | NodeCommand::WaitAof));
    let is_blocking = matches!(head.spec.run, Run::Blocking(_));
    shared.barrier.waits_on_purpose.set(is_wait || is_blocking);
    shared.set_barrier_bytes(command.args.memory_bytes());
    shared.count();
    let unstarted = &shared.barrier.unstarted;
    let shared = Rc::clone(shared);
    unstarted.set(Some(Box::pin(async move {
        let mut out = BytesMut::new();
        let began = clock::monotonic_nanos();
        // A change that is made in several steps goes on when the client leaves. Otherwise it would stay half applied.
        let must_complete = match head.spec.run {
            Run::Split { .. } => head.spec.is_write(),
            run => matches!(run, Run::Transaction(_)),
        };
        let mut outcome = tokio::select! {
            biased;
            // The connection has ended: the rest of the reply is not needed.
            () = shared.abandoned(), if !must_complete => None,
            outcome = run(&shared, &command, &mut out) => Some(outcome),
        };
        shared.barrier.is_writing.set(false);
        shared.barrier.waits_on_purpose.set(false);
        if is_blocking && outcome.is_none() {
            return;
        }
        // No error may say that the command did not run if an earlier attempt may have.
        if let (Some(attempt), Some(Err(error))) = (shared.take_in_doubt(reply_index), &mut outcome)
        {
            *error = outcome_unknown(&shared.node.network, attempt.spec, &attempt.reason);
        }
        let mut report = command.report.take();
        if let Some(Err(error)) = &outcome {
            out.clear();
            Reply::new(&mut out, head.version).error(error);
            report.is_rejected |= is_rejection(error);
        }
        if is_wait {
            shared.times.exclude_wait(u64::MAX);
        }
        let mut execution = Execution::of(&report);
        if report.timing.weight == 0 && !report.is_rejected {
            // As in Redis, the time for which a client is blocked does not count.
            let nanos =
                if is_blocking { 0 } else { clock::monotonic_nanos().saturating_sub(began) };
            report.timing = Timing { nanos, weight: 1 };
            execution = if is_blocking { execution } else { Execution::InSteps };
        }
        shared.record(head.spec, &report, &out);
        let args = RequestArgs::Parsed(command.args.as_args());
        shared.report_late_reply(reply_index, head.spec, args, execution);
        if outcome.is_none() {
            return;
        }
        // There is no `.await` from here on, so the loop sees the reply and the end of the barrier together.
        shared.replies.borrow_mut().fill(reply_index, &out);
        shared.barrier.is_running.set(false);
        shared.barrier.uses_keys.set(false);
        shared.set_barrier_bytes(0);
        shared.count();
        shared.wake.raise();
    })));
}

/// Starts the barrier command of the batch that has just run, if it has one. Returns true if that command has finished without waiting.
///
/// The waker of these polls wakes nothing. No wake-up is lost, because a new task is polled at once, with its own waker.
#[inline]
pub(super) fn start(connection: &mut Connection) -> bool {
    let Some(mut future) = connection.shared.barrier.unstarted.take() else { return false };
    // CLIENT LIST shows the command of a client as soon as that is blocked.
    connection.update_record();
    while future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
        let Some(callback) = connection.shared.barrier.callback.take() else {
            tokio::task::spawn_local(future);
            return false;
        };
        callback(connection);
    }
    connection.shared.finish_runs();
    true
}

/// Keeps the connection from starting further requests until the async closure `wait` has finished in a new task. No reply is written.
/// `cause` is what the requests wait for meanwhile, unless `wait` notes that itself.
pub(super) fn wait_for(
    shared: &Rc<ConnectionState>,
    cause: Option<CauseKind>,
    wait: impl AsyncFnOnce(&ConnectionState) + 'static,
) {
    let shared = Rc::clone(shared);
    shared.barrier.is_running.set(true);
    shared.count();
    tokio::task::spawn_local(async move {
        match cause {
            Some(cause) => shared.node.stats.delays.during(cause, wait(&shared)).await,
            None => wait(&shared).await,
        }
        shared.barrier.is_running.set(false);
        shared.count();
        shared.wake.raise();
    });
}
