//! The slots of a command that has been admitted.

use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::protection::ProtectedSlots;
use annulet_commands::{Context, Run, SlotContext};
use annulet_net::clock;
use annulet_resp::Reply;
use annulet_resp::encoded::is_null;
use annulet_ring::SlotSet;
use annulet_store::{OwnedEntries, SlotGuard};
use bytes::BytesMut;

use super::call::{Call, NotRun, Slots, outcome_unknown};
use super::invocation::Invocation;
use super::key_locks;
use super::step::Step;
use crate::durability::dedup::PriorOutcome;
use crate::gated::PUBLISHED_LATER;
use crate::state::buffer_budget::BufferClass;
use crate::state::slots::SlotLock;
use crate::state::slots::fence::NOT_FORWARDED;
use crate::state::stats::{CallReport, Completion};

/// Values of at least this many bytes are read after their slot is unlocked.
const LARGE_VALUE_BYTES_MIN: u64 = 128 * 1024;

/// Locked slots of this node. The guards are borrowed: to move them would cost a GET a twentieth of its time.
pub(super) struct LockedSlots<'a, 'n> {
    /// The guards, in ascending order of their slots.
    pub(super) guards: &'a mut [SlotLock<'n>],
    pub(super) invocation: &'a mut Invocation<'n>,
}

impl<'n> LockedSlots<'_, 'n> {
    /// Returns a context on the slots, for checks before or after the command.
    pub(super) fn context(&mut self, call: &Call<'_>) -> Context<'_> {
        self.collect_published_changes();
        context(self.guards, call)
    }

    /// Runs the command under the locks, unless it is slow.
    #[inline(always)]
    pub(super) fn run(&mut self, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), NotRun> {
        #[cfg(annulet_sim)]
        let before = crate::sim_hooks::sequences(self.guards);
        let start = reply.position();
        let result = self.invocation.invoke(call, &mut context(self.guards, call), reply);
        if call.dedup.is_some() && result.is_ok() {
            self.record_reply(call, reply.whole_since(start));
        }
        // An attempt that has to be repeated counts as a run only if it has changed something, which would be a fault.
        #[cfg(annulet_sim)]
        if result.is_ok() || before != crate::sim_hooks::sequences(self.guards) {
            self.sim_record(call, before);
        }
        result
    }

    /// Stores the command's [deduplication record](crate::durability::dedup), and seals it together with the command's changes.
    #[inline(never)]
    pub(super) fn record_reply(&mut self, call: &Call<'_>, reply: Option<&[u8]>) {
        let (Some(dedup), [guard, others @ ..]) = (call.dedup, &mut *self.guards) else { return };
        // A blocking command that finds nothing has not ended.
        let waits_on = matches!(call.spec.run, Run::Blocking(_))
            && !dedup.precedes_write
            && reply.is_some_and(is_null);
        let has_published = self.invocation.deferred.as_ref().is_some_and(|it| it.has_published);
        let is_replicated = guard.is_replicated() && others.is_empty();
        let may_have_written =
            if is_replicated { guard.has_unsealed_changes() } else { call.spec.is_write() };
        if waits_on || !(dedup.precedes_write || has_published || may_have_written) {
            return;
        }
        let node = self.invocation.node;
        if !mutant::is(Mutant::M91) {
            let bytes_max = node.memory.budget.limit(BufferClass::Deduplication);
            node.durability.dedup.store(
                guard.slot(),
                dedup,
                reply,
                clock::boot_millis(),
                bytes_max,
            );
        }
        if is_replicated {
            self.invocation.mark_messages_pending();
            dedup.encode_record(reply, |record| guard.seal(record));
            self.invocation.has_sealed = true;
        }
    }

    /// Answers a retry whose first attempt has or may have run. Returns `None` if it has to run. In both cases no earlier attempt runs
    /// afterwards.
    #[cold]
    pub(super) fn replay(&mut self, call: &Call<'_>) -> Option<BytesMut> {
        let dedup = call.dedup?;
        let lost = dedup.lost?;
        let node = self.invocation.node;
        let slots: Slots = self.guards.iter().map(SlotLock::slot).collect();
        // A node forwards nothing to itself, so the lost attempts of a local retry went to a former owner.
        if call.routed_by != NOT_FORWARDED {
            node.durability.dedup.fence_off(dedup.id.origin, lost, clock::boot_millis());
        }
        match node.durability.dedup.look_up(&slots, dedup.id, lost.first) {
            PriorOutcome::NotRun => None,
            PriorOutcome::Replied(reply) => {
                // The messages and invalidations of the first attempt may still be on their way.
                self.invocation.wait_for_message(PUBLISHED_LATER);
                Some(reply[..].into())
            }
            PriorOutcome::Unknown => {
                let reason = "its answer was lost, and the owner of its slot has no record of it";
                let error = outcome_unknown(&node.network, call.spec, reason);
                Some(Completion::error(&error, CallReport::default()).reply)
            }
        }
    }

    /// Runs one step of a command that visits whole slots, such as SCAN.
    pub(super) fn step<T>(
        &mut self,
        call: &Call<'_>,
        position: u64,
        random: u64,
        hash_slots: Option<&SlotSet>,
        step: impl FnOnce(&mut SlotContext<'_>) -> T,
    ) -> T {
        #[cfg(annulet_sim)]
        let before = crate::sim_hooks::sequences(self.guards);
        self.collect_published_changes();
        let node = self.invocation.node;
        let entries = self.guards[0].entries();
        let Call { now, db, .. } = *call;
        let may_have_hidden_keys = node.migration.mode_switch.sweeps.may_have_hidden_keys(
            &node.slots.fence,
            db,
            Some(entries.slot()),
        );
        let result = step(&mut SlotContext {
            now,
            db,
            random,
            position,
            represented_keys: 0,
            may_have_hidden_keys,
            hash_slots,
            entries,
        });
        #[cfg(annulet_sim)]
        self.sim_record(call, before);
        result
    }

    /// Returns whether one of the command's keys has a large value.
    pub(super) fn has_large_value(&mut self, call: &Call<'_>) -> bool {
        self.collect_published_changes();
        let [guard] = self.guards else { return false };
        let mut entries = guard.entries();
        call.keys().any(|key| {
            let entry = entries.peek(call.now, call.db, key);
            entry.is_some_and(|entry| entry.memory_bytes() >= LARGE_VALUE_BYTES_MIN)
        })
    }

    /// Takes a snapshot of the values of the command's keys.
    #[cold]
    pub(super) fn snapshot(&mut self, call: &Call<'_>) -> Vec<OwnedEntries<'n>> {
        self.collect_published_changes();
        let snapshot = |guard: &mut SlotLock<'n>| {
            let slot = guard.slot();
            guard.snapshot(
                call.now,
                call.db,
                call.keys().filter(|key| call.db.slot_of(key) == slot),
            )
        };
        self.guards.iter_mut().map(snapshot).collect()
    }

    /// Starts recording which keys change, if that is published. Any access can remove a key that has expired.
    #[inline]
    pub(super) fn collect_published_changes(&mut self) {
        if self.invocation.node.pubsub.publishes_changes() {
            self.collect_changes();
        }
    }

    /// Starts recording which keys change.
    pub(super) fn collect_changes(&mut self) {
        for mut entries in self.guards.iter_mut().map(SlotGuard::entries) {
            if !entries.collects_changes() {
                entries.collect_changes(true);
            }
        }
    }

    /// Seals change records, publishes messages, and moves changes and removed values to the invocation. Called last before the slots are unlocked.
    #[inline(always)]
    pub(super) fn defer_work(&mut self, call: &Call<'_>) {
        for guard in self.guards.iter_mut().filter(|guard| !guard.is_checked_out()) {
            if guard.has_garbage() || guard.entries().collects_changes() {
                defer_work_of(guard, self.invocation, call);
            }
            if guard.has_change_records() {
                if guard.is_replicated() {
                    self.invocation.mark_messages_pending();
                }
                self.invocation.seal(guard, call.spec.is_write());
            }
            let protection = &self.invocation.node.durability.protection;
            if call.spec.is_write() && !protection.covers(ProtectedSlots::ALL) {
                protect(guard, self.invocation);
            }
        }
        if self.guards.len() > 1 || self.invocation.deferred.is_some() {
            // A client may count or list the keys as soon as it has read one of the slots, or has got a message.
            self.guards.iter_mut().for_each(SlotGuard::publish_counts);
            self.invocation.publish_messages(self.guards);
            if let Some(id) = self.invocation.deferred.as_ref().and_then(|it| it.queue_place) {
                key_locks::leave_queues(self.invocation.node, id, self.guards);
            }
            // No client sees the reply to EXECUTE before the commit, whose steps pass the gate of the same slots.
            if matches!(call.step, Some(Step::Execute { .. })) {
                self.invocation.hold.take();
            }
        }
    }

    #[cfg(annulet_sim)]
    pub(super) fn sim_record(&mut self, call: &Call<'_>, before: Vec<u64>) {
        use super::step::FinishAction;
        use crate::sim_hooks::{self, CommitStep};

        let step = match call.step {
            Some(Step::Prepare { attempt, .. }) => Some(CommitStep::Prepare(attempt.id)),
            Some(Step::Decide { .. }) => Some(CommitStep::Decide),
            Some(Step::Finish { action: FinishAction::Apply, attempt, .. }) => {
                Some(CommitStep::Apply(attempt.id))
            }
            _ => None,
        };
        for (guard, before) in self.guards.iter_mut().zip(before) {
            sim_hooks::ran(
                self.invocation.node,
                guard,
                before,
                (call.spec, call.db, call.args),
                step,
            );
        }
    }
}

#[inline(always)]
fn context<'a>(guards: &'a mut [SlotLock<'_>], call: &Call<'_>) -> Context<'a> {
    match guards {
        [guard] => Context::single(call.now, call.db, guard.entries()),
        guards => Context::new(call.now, call.db, guards.iter_mut().map(SlotGuard::entries)),
    }
}

/// Makes the reply to a write wait until its slot is known to be protected, if the slot has keys that cannot be evicted (R33).
#[inline(never)]
fn protect(guard: &mut SlotLock<'_>, invocation: &mut Invocation<'_>) {
    let node = invocation.node;
    let slots = node.memory.protection_for(&guard.entries());
    if !node.durability.protection.covers(slots) {
        invocation.wait_for_ticket(node.durability.protection.require(slots));
    }
}

#[cold]
fn defer_work_of(guard: &mut SlotLock<'_>, invocation: &mut Invocation<'_>, call: &Call<'_>) {
    let node = invocation.node;
    let mut changes = guard.entries().take_changes();
    // A flush invalidates all keys when it ends.
    if !call.spec.is_flush() {
        node.pubsub.invalidate(&changes, 0);
    }
    if node.pubsub.key_events.is_on() && !changes.is_empty() {
        // The command has collected its own events. These keys have expired in the checks around it.
        let mut events = node.pubsub.key_events.collect();
        events.add_expired(changes);
        invocation
            .deferred
            .get_or_insert_default()
            .messages
            .append(&mut node.pubsub.key_events.messages(events.list));
        changes = events.changes;
    } else if !node.pubsub.publishes_changes() && !node.blocked.has(guard.slot()) {
        // Clients block only under the slot's lock, so none is missed.
        guard.entries().collect_changes(false);
    }
    let deferred = invocation.deferred.get_or_insert_default();
    deferred.changes.append(&mut changes);
    deferred.garbage.append(&mut guard.take_garbage());
}
