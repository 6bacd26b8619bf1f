//! Watches over a script or a transaction: decides when it is rolled back, and keeps its messages and statistics until it commits.

use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use annulet_commands::{CallMode, OwnerAnswer, OwnerRequest, Trial};
use annulet_commands::{
    CommandTable, Context, Denial, Flags, FunctionLibraries, LogLevel, Mode, NestedProgress,
    Outcome, PubSub, PubSubMessage, ScriptCache, Spec, Supervisor,
};
use annulet_net::{LogRateLimiter, clock, random};
use annulet_resp::{Args, Error, Reply};
use annulet_store::{Db, Entries};

use super::call::{Call, disk_error, no_replicas};
use super::invocation::Invocation;
use super::step::Step;
use crate::durability::log_queue::LogQueue;
use crate::node::Node;
use crate::state::lock_time::recent_cpu_micros;
use crate::state::slots::busy::{OffloadedCall, StopReason};
use crate::state::stats;
use crate::state::stats::NestedCalls;
use crate::state::stats::monitored_calls::MonitoredCalls;

/// CPU time after which a script or a transaction leaves its worker, in microseconds.
const WORKER_MICROS_MAX: u64 = 5_000;
/// Scripts and transactions together may exceed `maxmemory` by an eighth, or by this many bytes if that is more. The buffer budget may
/// allow less.
const OVERSHOOT_BYTES_MIN: u64 = 128 * 1024 * 1024;
/// Each may also take this multiple of the size of its request, which has a limit of its own.
const OVERSHOOT_PER_REQUEST_BYTE: u64 = 4;
/// Growth is checked in steps of this many bytes, so that a small script does not fail because of a large one.
const GROWTH_STEP_BYTES: usize = 4 * 1024 * 1024;
/// Most bytes of messages that a script or a transaction publishes. The buffer budget may allow less.
const MESSAGES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Most bytes of values that one command copies between slots. It keeps their request within the limits of a link.
const FETCHED_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Longest message of `redis.log`, in bytes.
const LOG_BYTES_MAX: usize = 1024;

/// How the commands of a script, a transaction or a step run.
pub(super) enum RunMode<'a> {
    /// They take effect in the locked slots.
    Commit,
    /// They are rolled back in any case.
    Trial(&'a mut Trial),
    /// They are an interactive transaction, which this function connects to the owners of its keys.
    Interactive(&'a dyn Fn(OwnerRequest) -> OwnerAnswer),
}

struct NodeSupervisor<'a> {
    owners: Option<&'a dyn Fn(OwnerRequest) -> OwnerAnswer>,
    node: &'a Node,
    offloaded: Option<&'a OffloadedCall>,
    is_out_of_memory: bool,
    /// Whether the client is a tracker, whose node has to know what its scripts read.
    reports_reads: bool,
    request_bytes: u64,
    /// The peak of the growth, which is included in the node's `uncommitted_bytes`.
    reported_bytes: Cell<usize>,
    /// The CPU time of the thread at the start, plus what the thread has spent on other work since.
    began_cpu_micros: Cell<u64>,
    began_unix_micros: u64,
    pending: RefCell<PendingEffects>,
    /// The libraries at the first FCALL.
    functions: OnceCell<Arc<FunctionLibraries>>,
}

/// What is kept until the script or the transaction ends.
#[derive(Default)]
struct PendingEffects {
    /// Published only if it commits.
    messages: Vec<PubSubMessage>,
    messages_bytes: usize,
    /// Counted also after a rollback, unless it runs again.
    calls: NestedCalls,
    /// Shown only if it commits.
    monitored: MonitoredCalls,
}

/// Runs a script, a transaction or a step of a commit. After an error it has had no effect.
#[inline(never)]
pub(super) fn run(
    invocation: &mut Invocation<'_>,
    call: &Call<'_>,
    context: &mut Context<'_>,
    reply: &mut Reply<'_>,
    mode: RunMode<'_>,
) -> Outcome {
    let Invocation { node, offloaded, is_out_of_memory, .. } = *invocation;
    let owners = if let RunMode::Interactive(owners) = mode { Some(owners) } else { None };
    let ignores_oom = matches!(
        call.step,
        Some(Step::Execute { mode: CallMode::Write { ignores_oom: true }, .. })
    );
    if ignores_oom
        && is_out_of_memory
        && node.slots.keyspace().used_bytes() > overshoot_bytes_max(node)
    {
        return Err(overshoot_error());
    }
    let supervisor = NodeSupervisor {
        owners,
        node,
        offloaded,
        is_out_of_memory: is_out_of_memory && !ignores_oom,
        reports_reads: call.tracker_id != 0,
        request_bytes: call.args.iter().map(|arg| arg.len() as u64).sum(),
        reported_bytes: Cell::new(0),
        began_cpu_micros: Cell::new(recent_cpu_micros()),
        began_unix_micros: clock::unix_micros(),
        pending: RefCell::default(),
        functions: OnceCell::new(),
    };
    // Other writes keep the highest limit: they cannot be rolled back, and their replies hold only what they have removed or read.
    reply.limit(node.memory.budget.command_bytes_max() as usize);
    let start = reply.position();
    let is_plain_trial = matches!(mode, RunMode::Trial(_)) && !call.spec.runs_other_commands();
    let work = |context: &mut Context<'_>| {
        match owners {
            Some(_) => annulet_commands::run_interactively(context, call.spec, call.args, reply)?,
            None => annulet_commands::run(context, call.spec, call.args, reply)?,
        }
        if is_plain_trial {
            context.add_events(call.spec, call.args);
        }
        if let Some(fault) = node
            .durability
            .log()
            .and_then(LogQueue::fault)
            .filter(|_| context.has_written() && owners.is_none())
        {
            return Err(disk_error(call, fault));
        }
        if reply.is_too_long() {
            return Err(annulet_resp::reply_too_large());
        }
        call.step.map_or(Ok(()), |step| step.check_reply(reply.bytes_since(start)))
    };
    let outcome = match mode {
        RunMode::Trial(trial) => context.on_trial(&CommandTable, &supervisor, trial, work),
        RunMode::Commit | RunMode::Interactive(_) => {
            context.atomically(&CommandTable, &supervisor, work)
        }
    };
    // The coordinator counts the commands of EXECUTE.
    if !call.spec.runs_other_commands() || matches!(call.step, Some(Step::Execute { .. })) {
        return outcome;
    }
    let PendingEffects { messages, mut calls, monitored, .. } = supervisor.pending.take();
    let is_slot_lost = offloaded.and_then(OffloadedCall::stop_reason) == Some(StopReason::SlotLost);
    match &outcome {
        // It runs again, and its commands count then.
        Err(error) if error.is_interruption() || is_slot_lost => return outcome,
        Err(error) => calls.add_error(error.to_string().as_bytes()),
        Ok(()) if messages.is_empty() => {}
        Ok(()) => {
            let deferred = invocation.deferred.get_or_insert_default();
            deferred.messages.extend(messages.into_iter().map(Into::into));
            deferred.has_published = true;
        }
    }
    if outcome.is_ok() {
        calls.monitored = monitored.calls;
    }
    *invocation.report.nested = Some(Box::new(calls));
    outcome
}

/// Returns the memory in bytes that the keys may reach through the writes of running scripts and transactions.
fn overshoot_bytes_max(node: &Node) -> u64 {
    let max = node.memory.max();
    max.saturating_add(
        (max / 8).max(OVERSHOOT_BYTES_MIN).min(node.memory.budget.command_bytes_max()),
    )
}

fn overshoot_error() -> Error {
    Error::other(
        "OOM the script or transaction wrote far beyond 'maxmemory' and was rolled back. Write less at a time",
    )
}

impl NodeSupervisor<'_> {
    #[cold]
    fn report_read(&self, spec: &Spec, args: Args<'_>) {
        let mut pending = self.pending.borrow_mut();
        let keys = pending.calls.read_keys.get_or_insert_default();
        spec.keys.positions(args).for_each(|at| keys.add(args.at(at)));
    }

    /// Fails if all running scripts and transactions together have grown too much. The keyspace counts their growth only when
    /// their slots are released, so nothing is evicted for writes that may be rolled back.
    fn check_growth(&self, bytes: usize) -> Outcome {
        let node = self.node;
        let max = self.node.memory.max();
        if bytes < self.reported_bytes.get() + GROWTH_STEP_BYTES || max == 0 {
            return Ok(());
        }
        stats::adjust(
            &node.slots.busy.uncommitted_bytes,
            self.reported_bytes.replace(bytes),
            bytes,
        );
        let allowed = overshoot_bytes_max(node)
            .saturating_sub(node.slots.keyspace().used_bytes().min(max))
            .saturating_add(OVERSHOOT_PER_REQUEST_BYTE * self.request_bytes);
        if stats::get(&node.slots.busy.uncommitted_bytes) <= allowed {
            return Ok(());
        }
        Err(overshoot_error())
    }
}

impl Drop for NodeSupervisor<'_> {
    fn drop(&mut self) {
        if self.reported_bytes.get() > 0 {
            self.node
                .slots
                .busy
                .uncommitted_bytes
                .fetch_sub(self.reported_bytes.get() as u64, Relaxed);
        }
    }
}

impl Supervisor for NodeSupervisor<'_> {
    fn scripts(&self) -> &ScriptCache {
        &self.node.scripts.cache
    }

    fn functions(&self) -> Arc<FunctionLibraries> {
        Arc::clone(self.functions.get_or_init(|| self.node.scripts.cache.functions()))
    }

    fn note_fcall(&self, request: Option<Args<'_>>) {
        self.offloaded.inspect(|it| it.note_fcall(request));
    }

    fn is_out_of_memory(&self) -> bool {
        self.is_out_of_memory
    }

    fn refused_when_full(&self) -> Flags {
        self.node.memory.compression.refused_when_full()
    }

    fn write_refusal(&self, slots: &[Entries<'_>]) -> Option<Error> {
        let replication = &self.node.durability.replication;
        slots.iter().any(|it| replication.lacks_replicas(it.slot())).then(no_replicas)
    }

    fn is_persistent(&self) -> bool {
        self.node.durability.persistence.is_some()
    }

    fn synchronous_replicas(&self, slots: &[Entries<'_>]) -> usize {
        let view = self.node.topology.view();
        let count = |slot| view.replicas(slot).len();
        let fewest = match slots {
            _ if !view.policy().is_sync() => None,
            [] => Some(self.node.topology.summary(&view).replicas_min),
            _ => slots.iter().map(Entries::slot).map(count).min(),
        };
        fewest.unwrap_or(0)
    }

    fn check(&self, progress: NestedProgress) -> Outcome {
        let node = self.node;
        self.check_growth(progress.grown_bytes.max(0) as usize)?;
        let Some(offloaded) = self.offloaded else {
            return if self.cpu_micros() > WORKER_MICROS_MAX {
                Err(Error::NeedsOffload)
            } else {
                Ok(())
            };
        };
        if offloaded.stop_reason().is_some() {
            return Err(Error::Other("ERR Script killed by user with SCRIPT KILL...".to_owned()));
        }
        let threshold_ms = node.settings.busy_reply_threshold_ms.load(Relaxed);
        if offloaded.note_progress(progress, threshold_ms) {
            tracing::warn!(
                threshold_ms,
                "slow script: commands on its slots get -BUSY until it ends. SCRIPT KILL FORCE rolls it back"
            );
            node.slots.changed();
        }
        if node.lifecycle.is_stopping.load(Relaxed) {
            node.slots.busy.stop_for_shutdown();
        }
        Ok(())
    }

    fn publish(&self, message: PubSubMessage) -> Result<u64, Error> {
        let mut pending = self.pending.borrow_mut();
        pending.messages_bytes +=
            size_of_val(&message) + message.channel.len() + message.text.len();
        let bytes_max =
            MESSAGES_BYTES_MAX.min(self.node.memory.budget.request_bytes_max() as usize);
        if pending.messages_bytes > bytes_max {
            return Err(Error::Other(format!(
                "ERR a script or a transaction publishes at most {bytes_max} bytes; it was rolled back"
            )));
        }
        let receivers = self.node.pubsub.broker.receivers(&message);
        pending.messages.push(message);
        Ok(receivers)
    }

    fn is_interactive(&self) -> bool {
        self.owners.is_some()
    }

    fn call_owners(&self, request: OwnerRequest) -> OwnerAnswer {
        let owners = self.owners.ok_or(Error::NeedsOtherSlots)?;
        let used_micros = self.cpu_micros();
        let answer = owners(request);
        self.began_cpu_micros.set(recent_cpu_micros().saturating_sub(used_micros));
        answer
    }

    fn fetched_bytes_max(&self) -> usize {
        (self.node.memory.budget.request_bytes_max() as usize)
            .min(self.node.clients.buffer_bytes_max() / 2)
            .min(FETCHED_BYTES_MAX)
    }

    fn inspect_channels(&self, command: PubSub, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        self.node.pubsub.broker.inspect(command, args, Mode::Standalone, reply)
    }

    fn info(&self, args: Args<'_>, db: Db, slots: &[Entries<'_>]) -> Result<String, Error> {
        // INFO locks the slots of the unsharded databases. Only an offloaded script holds no lock.
        self.offloaded.ok_or(Error::NeedsOffload)?;
        let text = self.node.scripts.info.get().and_then(|info| info(args, db, slots));
        text.ok_or_else(|| Error::Restriction("ERR the node is not running".to_owned()))
    }

    fn observe(&self, spec: &Spec, args: Args<'_>, is_in_script: bool) {
        if self.reports_reads && is_in_script && spec.flags.contains(Flags::READ) {
            self.report_read(spec, args);
        }
        if self.node.pubsub.broker.has_monitors() {
            self.pending.borrow_mut().monitored.add(spec, args, is_in_script);
        }
    }

    fn start_timer(&self, spec: &Spec, args: Args<'_>) -> u64 {
        self.node.stats.calls.start_timer(spec, args)
    }

    fn record(&self, spec: &Spec, args: Args<'_>, began: Option<u64>, reply: &[u8]) {
        let stats = &self.node.stats;
        let timing = began.map(|began| stats.calls.stop_timer(spec, args, began));
        self.pending.borrow_mut().calls.add(&stats.slow_log, spec, args, timing, reply);
    }

    fn record_error(&self, line: &[u8]) {
        self.pending.borrow_mut().calls.add_error(line);
    }

    fn record_denial(&self, denial: Denial) {
        self.pending.borrow_mut().calls.add_denial(denial);
    }

    fn cpu_micros(&self) -> u64 {
        recent_cpu_micros().saturating_sub(self.began_cpu_micros.get())
    }

    fn unix_micros(&self) -> u64 {
        self.began_unix_micros
    }

    fn random(&self) -> u64 {
        random::u64()
    }

    fn log(&self, level: LogLevel, message: &[u8]) {
        static LOG: LogRateLimiter = LogRateLimiter::new();
        let text = message[..message.len().min(LOG_BYTES_MAX)].escape_ascii();
        if matches!(level, LogLevel::Debug | LogLevel::Verbose) {
            tracing::debug!("script: {text}");
        } else if let Some(suppressed) = LOG.check() {
            tracing::info!(suppressed, "script: {text}");
        }
    }
}
