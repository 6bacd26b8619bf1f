//! Calls the function of a command, on locked slots, checked-out slots or a snapshot.

use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::gate::Ticket;
use annulet_commands::{Context, Outcome, TABLE, number};
use annulet_resp::{Error, Reply, reply_too_large};
use annulet_store::{ColdBox, OwnedEntries};

use super::accounting::is_out_of_memory;
use super::call::{Call, NotRun};
use super::invocation::Invocation;
use super::oom_advice::OomAdvice;
use super::supervisor::RunMode;
use super::{participant, supervisor, unblock};
use crate::gated::{Executed, Hold, PUBLISHED_LATER};
use crate::memory::spill;
use crate::node::Node;
use crate::state::clients::reply_room::LARGE_REPLY_BYTES;
use crate::state::slots::SlotLock;
use crate::state::slots::busy::{OffloadedCall, StopReason};
use crate::state::stall::Stall;
use crate::state::stats::{CallReport, Lookups};

impl<'n> Invocation<'n> {
    #[inline(always)]
    pub(super) fn new(node: &'n Node) -> Self {
        Self {
            node,
            is_out_of_memory: false,
            lacks_reply_room: false,
            is_readmitted: false,
            offloaded: None,
            has_sealed: false,
            report: CallReport::default(),
            hold: ColdBox::default(),
            deferred: ColdBox::default(),
        }
    }

    /// Serves blocked clients and frees removed values. Returns what the reply has to wait for. No slot may be locked.
    #[inline(always)]
    pub(super) fn finish(&mut self) -> Hold {
        self.finish_deferred_work();
        self.take_hold()
    }

    /// Takes what the reply has to wait for.
    pub(super) fn take_hold(&mut self) -> Hold {
        self.hold.take().map(|hold| *hold).unwrap_or_default()
    }

    /// Seals the changes of a locked slot that has replicas or a log, and makes the reply wait for the slot's latest record.
    #[inline(never)]
    pub(super) fn seal(&mut self, guard: &mut SlotLock<'_>, is_write: bool) {
        let mut ticket = Ticket::default();
        self.node.durability.add_to_ticket(guard, self.has_sealed, is_write, &mut ticket);
        self.wait_for_ticket(ticket);
    }

    /// Makes the reply wait for a ticket too.
    #[inline]
    pub(super) fn wait_for_ticket(&mut self, ticket: Ticket) {
        match &mut *self.hold {
            Some(hold) => hold.ticket.merge(&ticket),
            None if ticket.is_empty() => {}
            None => *self.hold = Some(Box::new(Hold { ticket, last_message: 0 })),
        }
    }

    /// Makes the reply wait until the message with this number has reached the other nodes. The number 0 stands for no message.
    pub(super) fn wait_for_message(&mut self, number: u64) {
        if number > 0 {
            let hold = self.hold.get_or_insert_default();
            hold.last_message = hold.last_message.max(number);
        }
    }

    /// Ends like [`finish`](Self::finish), for a command that has written its reply into the caller's buffer.
    #[inline(always)]
    pub(super) fn finish_in_place(mut self) -> Executed {
        self.finish_deferred_work();
        Executed::new(self.report, self.hold)
    }

    /// Serves blocked clients and frees removed values. No slot may be locked.
    #[inline(always)]
    pub(super) fn finish_deferred_work(&mut self) {
        if self.deferred.is_some() {
            self.do_deferred_work();
        }
    }

    #[inline(never)]
    fn do_deferred_work(&mut self) {
        // Those of a read from a snapshot are left.
        self.publish_messages(&[]);
        if let Some(deferred) = self.deferred.take() {
            unblock::serve(self.node, deferred.changes);
            self.node.memory.free_large(deferred.garbage);
        }
    }

    /// Marks the command's messages as pending. To be called before its changes are sealed.
    pub(super) fn mark_messages_pending(&mut self) {
        if let Some(deferred) = self.deferred.as_mut().filter(|it| it.pending.is_none()) {
            deferred.pending = self.node.pubsub.mark_pending(&deferred.messages);
        }
    }

    /// Publishes the command's messages and keyspace events when its reply may be sent. `guards` are its slots, if they are locked.
    #[cold]
    pub(super) fn publish_messages(&mut self, guards: &[SlotLock<'_>]) {
        let Some(deferred) = self.deferred.as_mut().filter(|it| !it.messages.is_empty()) else {
            return;
        };
        let slots = guards.iter().map(SlotLock::slot);
        let messages = std::mem::take(&mut deferred.messages);
        let ticket = self.node.pubsub.publish_after(
            self.hold.as_ref().map(|hold| hold.ticket.clone()).unwrap_or_default(),
            slots,
            messages,
            deferred.pending.take(),
        );
        // The reply of a command that only causes keyspace events must not wait for the replicas of other slots.
        if deferred.has_published {
            let is_held = !ticket.is_empty();
            self.wait_for_ticket(ticket);
            let last = if is_held { PUBLISHED_LATER } else { self.node.pubsub.release_messages() };
            self.wait_for_message(last);
        }
    }

    /// Runs a command like [`invoke`](Self::invoke), on snapshots or checked-out slots.
    #[inline(never)]
    pub(super) fn invoke_unlocked(
        &mut self,
        call: &Call<'_>,
        slots: &mut [OwnedEntries<'_>],
        reply: &mut Reply<'_>,
    ) -> Result<(), NotRun> {
        self.invoke(
            call,
            &mut Context::new(call.now, call.db, slots.iter_mut().map(OwnedEntries::entries)),
            reply,
        )
    }

    /// Runs a command, writes its reply, and collects its messages and keyspace events.
    #[inline(always)]
    pub(super) fn invoke<'c>(
        &mut self,
        call: &Call<'_>,
        context: &mut Context<'c>,
        reply: &mut Reply<'_>,
    ) -> Result<(), NotRun>
    where
        'n: 'c,
    {
        let node = self.node;
        let spec = call.spec;
        if node.pubsub.publishes_changes() {
            context.collect_events(node.pubsub.key_events.collect());
        }
        context.set_limits(&node.memory.commands);
        if self.offloaded.is_none() {
            context.limit_cost();
        }
        if self.lacks_reply_room {
            context.limit_declared_bytes(LARGE_REPLY_BYTES as u32);
        }
        let start = reply.position();
        let began = node.stats.calls.start_timer(spec, call.args);
        let is_write = spec.is_write();
        if !is_write && (!spec.is_short() || !spec.keys.is_single()) {
            reply.limit(node.memory.read_reply_bytes_max());
        }
        let mut outcome = if node.memory.has_command_hooks {
            self.load_and_run(call, context, reply)
        } else {
            self.run(call, context, reply)
        };
        self.report.timing = node.stats.calls.stop_timer(spec, call.args, began);
        if began != 0 {
            self.sample_slot(call, context, reply.bytes_since(start), began);
        }
        if reply.is_too_long() {
            outcome = Err(reply_too_large());
        }
        if context.collects_events() {
            self.collect_events(call, context, outcome.as_ref().is_err_and(Error::is_interruption));
        }
        if let Err(error) = outcome {
            reply.truncate(start);
            match error {
                Error::NeedsOffload => return Err(self.interruption(call)),
                Error::NeedsOtherSlots => return Err(NotRun::NeedsOtherSlots),
                _ => {}
            }
            if self.offloaded.and_then(OffloadedCall::stop_reason) == Some(StopReason::SlotLost) {
                return Err(NotRun::NotOwner);
            }
            reply.error(&error);
        }
        context.report_sampled_keys(spec, call.args);
        if !is_write || spec.runs_other_commands() {
            node.stats.count_lookups(context.hits(), context.misses());
            self.report.lookups = Lookups::new(context.hits(), context.misses());
        }
        Ok(())
    }

    /// Returns why a command has stopped at the cost that it has declared.
    #[cold]
    fn interruption(&mut self, call: &Call<'_>) -> NotRun {
        let misses_values = self.deferred.as_ref().is_some_and(|it| !it.missing_values.is_empty());
        match self.lacks_reply_room && !misses_values {
            true => NotRun::Stalled(wait_for_reply_room(self.node, call)),
            false => self.needs_offload(),
        }
    }

    /// Stops a slow request. It has not run, so it keeps its places in the queues for key locks until its second admission.
    #[cold]
    pub(super) fn needs_offload(&mut self) -> NotRun {
        self.deferred.iter_mut().for_each(|it| it.queue_place = None);
        NotRun::NeedsOffload
    }

    #[inline(always)]
    fn run(
        &mut self,
        call: &Call<'_>,
        context: &mut Context<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        if call.spec.runs_other_commands() || call.step.is_some() {
            let start = reply.position();
            let outcome = match call.step {
                Some(step) => participant::run(self, (call, step), context, reply),
                None => supervisor::run(self, call, context, reply, RunMode::Commit),
            };
            match self.is_out_of_memory {
                true => self.report_oom(call, outcome, reply, start),
                false => outcome,
            }
        } else {
            annulet_commands::run(context, call.spec, call.args, reply)
        }
    }

    /// Counts a script or a transaction that this full node has refused, and appends advice to the error. That error is either
    /// `outcome`, or the reply from `start` on. Any other outcome and reply stay as they are.
    #[cold]
    fn report_oom(
        &self,
        call: &Call<'_>,
        outcome: Outcome,
        reply: &mut Reply<'_>,
        start: usize,
    ) -> Outcome {
        let advice = OomAdvice::new(self.node, call.db);
        match outcome {
            Err(error) if is_out_of_memory(format!("-{error}").as_bytes()) => {
                self.node.stats.refusals.add("OOM", 1);
                Err(advice.append_to(error))
            }
            Ok(()) if is_out_of_memory(reply.since(start)) => {
                self.node.stats.refusals.add("OOM", 1);
                let line = String::from_utf8_lossy(&reply.since(start)[1..]);
                let error = Error::Other(line.trim_end_matches("\r\n").to_owned());
                reply.truncate(start);
                reply.error(&advice.append_to(error));
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Runs a command on a node that spills, or that compresses eagerly.
    #[inline(never)]
    fn load_and_run(
        &mut self,
        call: &Call<'_>,
        context: &mut Context<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let node = self.node;
        let only_reads = call.spec.only_reads_values();
        if !only_reads
            && !call.is_blocked
            && !call.is_finishing()
            && spill::is_overdrawn(&node.memory)
        {
            context.refuse_loads();
        }
        let outcome =
            context.load_values(call.spec, call.args).and_then(|()| self.run(call, context, reply));
        // A script or a transaction that has failed is rolled back, which restores its stubs.
        if context.has_values_to_unload()
            && (only_reads || call.spec.runs_other_commands() && outcome.is_ok())
        {
            context.unload_values(spill::promotion_budget(&node.memory, call.spec));
        }
        if matches!(outcome, Err(Error::NeedsOffload)) {
            self.deferred.get_or_insert_default().missing_values = context.take_missing_values();
        } else if let Some(spill) =
            node.memory.spill.as_ref().filter(|_| node.settings.initial.spill_eagerly)
        {
            context.spill_all();
            // With the slots locked, so that the next command has to read from the store.
            spill.flush();
        }
        if node.settings.initial.compress_eagerly {
            context.compress_all();
        }
        outcome
    }

    /// Counts a timed call towards the load of its slot, the hot keys and the hit ratio of its prefix. Of several keys, a random one
    /// is counted.
    #[cold]
    fn sample_slot(
        &self,
        call: &Call<'_>,
        context: &Context<'_>,
        reply_bytes: usize,
        began_nanos: u64,
    ) {
        let stats = &self.node.stats;
        stats.execution_nanos.fetch_add(self.report.timing.nanos, Relaxed);
        let mut keys = call.keys();
        // The microseconds of the clock serve as a random number.
        let key = keys.nth((began_nanos >> 10) as usize % keys.len().max(1));
        let Some(slot) = key.map(|key| call.db.slot_of(key)).or_else(|| call.db.slot()) else {
            return;
        };
        let request_bytes: usize = call.args.iter().map(<[u8]>::len).sum();
        stats.slot_loads.add(slot, self.report.timing, request_bytes + reply_bytes);
        let Some((key, timing)) = key.zip(self.report.timing.thinned(began_nanos)) else { return };
        // The fast calls were thinned out above, and each slow one counts.
        stats.count_key(slot, call.db, key, timing.weight, began_nanos);
        stats.group_samples.add_call(call.spec, call.db, key, timing.weight);
        self.node.memory.analysis.sample_command(call.db, key, timing);
        if !call.spec.is_write() || call.spec.runs_other_commands() {
            let all = context.hits().saturating_add(context.misses());
            // The keys of a command such as MGET may have different prefixes.
            let lookups = match call.keys().len() > 1 && !call.spec.runs_other_commands() {
                true if context.has_key(key) => (all, 0),
                true => (0, all),
                false => (context.hits(), context.misses()),
            };
            self.node.memory.analysis.sample_read(call.db, key, lookups, timing.weight);
        }
    }

    #[cold]
    fn collect_events(&mut self, call: &Call<'_>, context: &mut Context<'_>, runs_again: bool) {
        let Some(mut events) = context.take_events(TABLE[number(call.spec)], call.args) else {
            return;
        };
        if runs_again {
            // The next run misses the same keys and creates the consumer. The keys that have expired are reported now.
            events.list.retain(|event| !matches!(event.name, "keymiss" | "xgroup-createconsumer"));
        }
        // The reply waits for these, so that a client that learns of the write finds the caches invalidated.
        let last = match events.has_flushed {
            true => self.node.pubsub.broker.publish_flush(),
            false => self.node.pubsub.invalidate(&events.changes, call.tracker_id),
        };
        self.wait_for_message(last);
        let deferred = self.deferred.get_or_insert_default();
        deferred.messages.append(&mut self.node.pubsub.key_events.messages(events.list));
        deferred.changes.append(&mut events.changes);
    }
}

/// Notes that a command waits for room for its reply, and returns its stall.
pub(super) fn wait_for_reply_room(node: &Node, call: &Call<'_>) -> Stall {
    node.clients.note_room_waiter(call.priority);
    // The reclaimer wakes the command.
    node.memory.note_shortage();
    Stall::ReplyRoom
}
