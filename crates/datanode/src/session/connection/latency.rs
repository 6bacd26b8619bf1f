//! Measures the latency of a connection's requests: the time from reading a request until its reply and all earlier replies are ready.
//!
//! Every request is counted, but the clock is read only a few times for each batch. So consecutive requests of one batch with the same
//! command form a *run*, and all get the latency of the last one.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use annulet_commands::{Spec, number};
use annulet_net::clock;
use annulet_resp::Args;

use super::replies::ReplyIndex;
use super::state::ConnectionState;
use crate::exec::accounting::{self, RequestArgs};
use crate::exec::latency::{Execution, FinishedRequest, report_if_slow};
use crate::node::Node;
use crate::state::stats::CallReport;

/// At most this many runs of a connection wait for a reply. Further runs count as finished at once, with too low a latency.
const WAITING_RUNS_MAX: usize = 2048;
/// While its requests cannot start, a connection keeps the timestamps of at most this many reads.
const READS_MAX: usize = 256;
/// A connection whose replies are all ready keeps the memory for this many runs.
const KEPT_RUNS_MAX: usize = 16;

/// Consecutive requests with the same command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestRun {
    /// The command's [`number`].
    command: u32,
    count: u32,
    /// The run is finished when all replies before this index are ready. It is `None` if they were ready at once.
    end: Option<ReplyIndex>,
}

/// The runs of a batch whose replies were ready at its end.
#[derive(Default)]
pub(crate) struct FinishedRuns {
    /// Their latency, or 0 if there are none.
    pub(crate) nanos: u64,
    /// The number of their requests.
    pub(crate) count: u64,
}

/// The times of a connection's unfinished requests, in nanoseconds since boot.
#[derive(Debug, Default)]
pub(crate) struct RequestTimes {
    /// When the current batch began.
    pub(crate) batch_nanos: Cell<u64>,
    /// When the requests of the current batch were read.
    read_nanos: Cell<u64>,
    /// The number of bytes at the start of the input that had arrived at `read_nanos`.
    timed_bytes: Cell<usize>,
    /// For each later read, its time and the length of the input after it.
    later_reads: RefCell<VecDeque<(u64, usize)>>,
    /// When the latest batch began in which a request was reported by itself.
    reported_batch_nanos: Cell<u64>,
    /// The runs that wait for a reply, the oldest first, each with the time at which it was read.
    waiting: RefCell<VecDeque<(RequestRun, u64)>>,
    /// Up to this time, the wait for the client has been left out already.
    excluded_until_nanos: Cell<u64>,
    /// From this millisecond on, the oldest waiting request may be slow.
    slow_at_ms: Cell<u64>,
}

impl RequestTimes {
    /// Records that the new bytes of the input were read now. `input_bytes` is the length of the input. If `restarts` is true, the
    /// older bytes count as read now too, because the client itself has made them wait.
    #[inline]
    pub(crate) fn note_input(&self, input_bytes: usize, restarts: bool) {
        let now_nanos = clock::boot_nanos();
        self.batch_nanos.set(now_nanos);
        if restarts {
            self.consume(usize::MAX);
        }
        if self.timed_bytes.get() == 0 {
            self.read_nanos.set(now_nanos);
            self.timed_bytes.set(input_bytes);
        } else if input_bytes > self.timed_bytes.get() {
            self.note_later_read(now_nanos, input_bytes);
        }
    }

    #[inline(never)]
    fn note_later_read(&self, now_nanos: u64, input_bytes: usize) {
        let mut reads = self.later_reads.borrow_mut();
        if reads.back().is_some_and(|(_, end)| *end >= input_bytes) {
            return;
        }
        if reads.len() >= READS_MAX {
            // The bytes of every other read get the time of the next one.
            let mut is_kept = true;
            reads.retain(|_| {
                is_kept = !is_kept;
                is_kept
            });
        }
        reads.push_back((now_nanos, input_bytes));
    }

    /// Records that a batch has removed `bytes` from the input.
    #[inline]
    pub(crate) fn consume(&self, bytes: usize) {
        self.timed_bytes.set(self.timed_bytes.get().saturating_sub(bytes));
        if !self.later_reads.borrow().is_empty() {
            self.consume_later_reads(bytes);
        }
    }

    #[inline(never)]
    fn consume_later_reads(&self, bytes: usize) {
        let mut reads = self.later_reads.borrow_mut();
        reads.iter_mut().for_each(|(_, end)| *end = end.saturating_sub(bytes));
        while self.timed_bytes.get() == 0
            && let Some((read_nanos, end)) = reads.pop_front()
        {
            self.read_nanos.set(read_nanos);
            self.timed_bytes.set(end);
        }
        if reads.is_empty() {
            *reads = VecDeque::new();
        }
    }

    /// Leaves the time since `since_ms` out of the latency of all unfinished requests. The client has read none of its replies since
    /// then, so these requests may have waited for it.
    #[cold]
    pub(crate) fn exclude_unread_time(&self, since_ms: u64) {
        let now_nanos = clock::boot_nanos();
        let since_nanos = self.excluded_until_nanos.replace(now_nanos).max(since_ms * 1_000_000);
        for (_, read_nanos) in self.waiting.borrow_mut().iter_mut() {
            *read_nanos = now_nanos.min(*read_nanos + now_nanos.saturating_sub(since_nanos));
        }
    }

    /// Leaves up to `nanos` of an intended wait out of the latency of the running barrier command, such as BLPOP.
    pub(crate) fn exclude_wait(&self, nanos: u64) {
        if let Some((_, read_nanos)) = self.waiting.borrow_mut().back_mut() {
            *read_nanos = read_nanos.saturating_add(nanos).min(clock::boot_nanos());
        }
        // The pipelined requests behind the command have waited on purpose too.
        self.consume(usize::MAX);
    }

    /// Returns whether a reply that becomes ready at `now_ms` may be slow. This is only a quick filter.
    #[inline]
    pub(crate) fn may_be_slow(&self, now_ms: u64) -> bool {
        now_ms >= self.slow_at_ms.get()
    }

    /// Returns when the request was read whose reply is missing at `index`.
    pub(crate) fn read_nanos_of(&self, index: ReplyIndex) -> Option<u64> {
        let waiting = self.waiting.borrow();
        let position = waiting.partition_point(|(run, _)| run.end <= Some(index));
        waiting.get(position).map(|(_, read_nanos)| *read_nanos)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.waiting.borrow().capacity() * size_of::<(RequestRun, u64)>()
    }
}

impl ConnectionState {
    /// Returns the run of the latest `count` requests, which have all been dispatched. Unknown commands form no run.
    #[inline(always)]
    pub(crate) fn end_run(&self, spec: Option<&Spec>, count: usize) -> Option<RequestRun> {
        let command = number(spec.filter(|_| count > 0)?) as u32;
        Some(RequestRun {
            command,
            count: count as u32,
            end: self.replies.borrow().end_if_waiting(),
        })
    }

    /// Counts a run of the batch that has just ended if its replies are ready, and otherwise keeps it until they are.
    #[inline(always)]
    pub(crate) fn finish_or_keep(&self, run: RequestRun, finished: &mut FinishedRuns) {
        let read_nanos = self.times.read_nanos.get();
        if run.end.is_some() && self.times.waiting.borrow().len() < WAITING_RUNS_MAX {
            return self.keep_run(run, read_nanos);
        }
        if finished.count == 0 {
            finished.nanos = clock::boot_nanos().saturating_sub(read_nanos);
        }
        finished.count += u64::from(run.count);
        self.node.stats.calls.add_latency(run.command as usize, finished.nanos, run.count.into());
    }

    /// Reports `count` requests of the current batch as slow, under the name of the batch's first request. Does nothing if the batch's
    /// requests are reported one by one.
    #[cold]
    pub(crate) fn report_batch(&self, spec: &Spec, args: Args<'_>, count: u64) {
        let RequestTimes { batch_nanos, reported_batch_nanos, read_nanos, .. } = &self.times;
        if reported_batch_nanos != batch_nanos && !self.node.stats.calls.measures_all() {
            let request = FinishedRequest {
                client_id: self.client_id,
                spec,
                args: RequestArgs::Parsed(args),
                read_nanos: read_nanos.get(),
                // The first request has run, but it may be logged only for its wait, like a rejected request.
                execution: Execution::Rejected,
                count,
            };
            report_if_slow(&self.node, request);
        }
    }

    #[inline(never)]
    fn keep_run(&self, run: RequestRun, read_nanos: u64) {
        let mut waiting = self.times.waiting.borrow_mut();
        if waiting.is_empty() {
            self.set_oldest(read_nanos);
        }
        waiting.push_back((run, read_nanos));
    }

    fn set_oldest(&self, read_nanos: u64) {
        let slow_at_micros = (read_nanos / 1000).saturating_add(self.node.stats.slow_micros_min());
        self.times.slow_at_ms.set(slow_at_micros / 1000);
    }

    /// Counts the runs whose replies have become ready.
    #[inline]
    pub(crate) fn finish_runs(&self) {
        if !self.times.waiting.borrow().is_empty() {
            self.finish_runs_before(self.replies.borrow().first_missing());
        }
    }

    /// Counts the requests that are unanswered when the connection ends. Otherwise a client that gives up would hide the longest waits.
    pub(crate) fn finish_all_runs(&self) {
        let end = self.replies.borrow().end_if_waiting();
        if let Some(end) = end.filter(|_| !self.barrier.waits_on_purpose.get()) {
            self.finish_runs_before(end);
        }
    }

    #[inline(never)]
    fn finish_runs_before(&self, first_missing: ReplyIndex) {
        let mut waiting = self.times.waiting.borrow_mut();
        let mut now_nanos = None;
        while let Some((run, read_nanos)) =
            waiting.pop_front_if(|(run, _)| run.end <= Some(first_missing))
        {
            let nanos = now_nanos.get_or_insert_with(clock::boot_nanos).saturating_sub(read_nanos);
            self.node.stats.calls.add_latency(run.command as usize, nanos, run.count.into());
        }
        match waiting.front() {
            Some((_, read_nanos)) => self.set_oldest(*read_nanos),
            None => waiting.shrink_to(KEPT_RUNS_MAX),
        }
    }

    /// Counts a request of the current batch that is answered at once, and reports it if its command has run for long.
    #[inline(always)]
    pub(crate) fn record_at_once(
        &self,
        node: &Node,
        spec: &Spec,
        args: Args<'_>,
        report: &CallReport,
        reply: &[u8],
    ) {
        if !accounting::record_plain(node, spec, report, reply) {
            self.record_and_report(spec, args, report, reply);
        }
    }

    #[inline(never)]
    fn record_and_report(&self, spec: &Spec, args: Args<'_>, report: &CallReport, reply: &[u8]) {
        self.record(spec, report, reply);
        let stats = &self.node.stats;
        // If every call is timed, a fast request that has waited is reported by itself too.
        let is_due =
            |nanos: u64| nanos / 1000 >= stats.slow_micros_min() || stats.calls.measures_all();
        if !report.is_rejected && is_due(report.timing.mean_nanos()) {
            self.times.reported_batch_nanos.set(self.times.batch_nanos.get());
            self.report(
                spec,
                RequestArgs::Parsed(args),
                self.times.read_nanos.get(),
                Execution::of(report),
            );
        }
    }

    /// Reports a request if it was slow. Its reply has just become ready, and belongs at `index`.
    #[inline(never)]
    pub(crate) fn report_late_reply(
        &self,
        index: ReplyIndex,
        spec: &Spec,
        args: RequestArgs<'_>,
        execution: Execution,
    ) {
        if let Some(read_nanos) = self.times.read_nanos_of(index) {
            self.report(spec, args, read_nanos, execution);
        }
    }

    fn report(&self, spec: &Spec, args: RequestArgs<'_>, read_nanos: u64, execution: Execution) {
        let client_id = self.client_id;
        let request = FinishedRequest { client_id, spec, args, read_nanos, execution, count: 1 };
        report_if_slow(&self.node, request);
    }
}
