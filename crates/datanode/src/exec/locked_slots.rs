//! The slots of a command that has been admitted.

use std::sync::Arc;

use annulet_commands::{Context, SlotContext};
use annulet_resp::Reply;
use annulet_store::{KeyChange, OwnedEntries, SlotGuard};

use super::blocking;
use super::call::{Call, NotRun};
use super::invoke::{CallEnvironment, invoke};
use crate::state::busy_slots::OffloadedCall;
use crate::state::node::{Node, SlotLock};
use crate::state::stats::CallReport;
use crate::util::lazy_free;

/// Values of at least this many bytes are read after their slot is unlocked.
const LARGE_VALUE_BYTES_MIN: u64 = 128 * 1024;

/// Lock guards in ascending order of their slots.
pub(super) enum SlotGuards<'n> {
    One(SlotLock<'n>),
    Many(Vec<SlotLock<'n>>),
}

impl<'n> SlotGuards<'n> {
    #[inline(always)]
    fn as_mut(&mut self) -> &mut [SlotLock<'n>] {
        match self {
            Self::One(guard) => std::slice::from_mut(guard),
            Self::Many(guards) => guards,
        }
    }

    #[inline(always)]
    fn context(&mut self, call: &Call<'_>) -> Context<'_> {
        match self {
            Self::One(guard) => Context::single(call.now, call.db, guard.entries()),
            Self::Many(guards) => {
                Context::new(call.now, call.db, guards.iter_mut().map(SlotGuard::entries))
            }
        }
    }
}

/// Locked slots of this node. After any use of their entries, [`finish`](Self::finish) has to be called.
pub(super) struct LockedSlots<'n> {
    guards: SlotGuards<'n>,
    environment: CallEnvironment<'n>,
}

impl<'n> LockedSlots<'n> {
    #[inline(always)]
    pub(super) fn new(node: &'n Node, guards: SlotGuards<'n>, is_out_of_memory: bool) -> Self {
        Self {
            guards,
            environment: CallEnvironment { is_out_of_memory, ..CallEnvironment::new(node) },
        }
    }

    /// Returns a context on the slots, for checks before or after the command.
    #[inline(always)]
    pub(super) fn context(&mut self, call: &Call<'_>) -> Context<'_> {
        self.guards.context(call)
    }

    /// Runs the command under the locks, unless it is slow.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        call: &Call<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<CallReport, NotRun> {
        #[cfg(annulet_sim)]
        let before = crate::state::audit::sequences(self.guards.as_mut());
        let result = invoke(&mut self.environment, call, self.guards.context(call), reply);
        #[cfg(annulet_sim)]
        self.audit(call, before);
        result
    }

    /// Runs the command for as long as it takes, and [finishes](Self::finish). Meanwhile the slots are unlocked and busy.
    pub(super) fn run_checked_out(
        mut self,
        call: &Call<'_>,
        offloaded: &'n Arc<OffloadedCall>,
        reply: &mut Reply<'_>,
    ) -> Result<CallReport, NotRun> {
        // Also for a read: a frozen slot may change its owner at any moment.
        if !self.guards.as_mut().iter().all(|guard| guard.companion().may_write()) {
            return Err(NotRun::Unavailable);
        }
        #[cfg(annulet_sim)]
        let before = crate::state::audit::sequences(self.guards.as_mut());
        let node = self.environment.node;
        let mut owned = node.busy.check_out(offloaded, self.guards.as_mut());
        self.guards = SlotGuards::Many(Vec::new());

        self.environment.offloaded = Some(offloaded);
        let context = Context::new(call.now, call.db, owned.iter_mut().map(OwnedEntries::entries));
        let result = invoke(&mut self.environment, call, context, reply);

        // All slots stay locked until the last is back, so that no command sees a part of the changes.
        let (mut guards, mut lost) = (Vec::new(), Vec::new());
        for entries in owned {
            let mut guard = node.keyspace().lock(entries.slot());
            match guard.check_in(entries) {
                Ok(()) => guards.push(guard),
                Err(entries) => lost.push(entries),
            }
        }
        let is_awaited = node.busy.remove(offloaded);
        self.guards = SlotGuards::Many(guards);
        #[cfg(annulet_sim)]
        self.audit(call, before);
        self.finish();
        if is_awaited {
            node.changed();
        }
        lazy_free::free(lost);
        result
    }

    /// Returns whether one of the command's keys has a large value.
    pub(super) fn has_large_value(&mut self, call: &Call<'_>) -> bool {
        let SlotGuards::One(guard) = &mut self.guards else { return false };
        let mut entries = guard.entries();
        call.keys().any(|key| {
            let entry = entries.peek(call.now, call.db, key);
            entry.is_some_and(|entry| entry.memory_bytes() >= LARGE_VALUE_BYTES_MIN)
        })
    }

    /// Takes a snapshot of the values of a read, [finishes](Self::finish), and runs the command on the snapshot.
    #[cold]
    pub(super) fn run_on_snapshot(
        mut self,
        call: &Call<'_>,
        offloaded: Option<&OffloadedCall>,
        reply: &mut Reply<'_>,
    ) -> Result<CallReport, NotRun> {
        let mut snapshots = Vec::new();
        for guard in self.guards.as_mut() {
            let slot = guard.slot();
            let keys = call.keys().filter(|key| call.db.slot_of(key) == slot);
            snapshots.push(guard.snapshot(call.now, call.db, keys));
        }
        let mut environment =
            CallEnvironment { offloaded, ..CallEnvironment::new(self.environment.node) };
        self.finish();
        let context =
            Context::new(call.now, call.db, snapshots.iter_mut().map(OwnedEntries::entries));
        invoke(&mut environment, call, context, reply)
    }

    /// Starts recording which keys change, for blocked clients.
    pub(super) fn collect_changes(&mut self) {
        for mut entries in self.guards.as_mut().iter_mut().map(SlotGuard::entries) {
            if !entries.collects_changes() {
                entries.collect_changes(true);
            }
        }
    }

    /// Unlocks the slots, and serves the clients that are blocked on keys that have changed.
    #[inline(always)]
    pub(super) fn finish(self) {
        let node = self.environment.node;
        let changes = self.unlock();
        if !changes.is_empty() {
            blocking::serve(node, changes);
        }
    }

    /// Unlocks the slots. Returns the changes for which blocked clients have to be served.
    #[inline(always)]
    pub(super) fn unlock(mut self) -> Vec<KeyChange> {
        let is_plain =
            |guard: &mut SlotLock<'_>| !guard.has_garbage() && !guard.entries().collects_changes();
        if self.guards.as_mut().iter_mut().all(is_plain) {
            self.environment.changes
        } else {
            self.unlock_observed()
        }
    }

    #[cold]
    fn unlock_observed(mut self) -> Vec<KeyChange> {
        let CallEnvironment { node, mut changes, .. } = self.environment;
        let mut garbage = Vec::new();
        for guard in self.guards.as_mut() {
            let mut rest = guard.entries().take_changes();
            if node.key_events.is_on() && !rest.is_empty() {
                // The command has published its own events. These keys have expired in the checks around it.
                let mut events = node.key_events.collect();
                events.add_expired(rest);
                node.key_events.queue(events.list);
                rest = events.changes;
            } else if !node.key_events.is_on() && !node.blocked.has(guard.slot()) {
                // Clients block only under the slot's lock, so none is missed.
                guard.entries().collect_changes(false);
            }
            changes.append(&mut rest);
            garbage.append(&mut guard.take_garbage());
        }
        drop(self.guards);
        lazy_free::free_large(garbage);
        changes
    }

    #[cfg(annulet_sim)]
    fn audit(&mut self, call: &Call<'_>, before: Vec<u64>) {
        for (guard, before) in self.guards.as_mut().iter_mut().zip(before) {
            crate::state::audit::ran(
                self.environment.node,
                guard,
                before,
                call.spec.is_write(),
                call.args,
            );
        }
    }

    /// Runs one step of a command that visits whole slots, such as SCAN, and [finishes](Self::finish).
    pub(super) fn step<T>(
        mut self,
        call: &Call<'_>,
        position: u64,
        random: u64,
        step: impl FnOnce(&mut SlotContext<'_>) -> T,
    ) -> T {
        #[cfg(annulet_sim)]
        let before = crate::state::audit::sequences(self.guards.as_mut());
        let (guard, Call { now, db, .. }) = (&mut self.guards.as_mut()[0], *call);
        let result = step(&mut SlotContext { now, db, random, position, entries: guard.entries() });
        #[cfg(annulet_sim)]
        self.audit(call, before);
        self.finish();
        result
    }
}
