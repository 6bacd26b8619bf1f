//! Keeps memory free for writes. Each round measures the node, asks the [rules](crate::memory::policy), and runs the steps that they name.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_net::{clock, process, task};
use tokio::task::JoinHandle;

use crate::memory::defrag::Defrag;
use crate::memory::expiry::ExpiryGrace;
use crate::memory::meter::Meter;
use crate::memory::policy::{self, Facts, Step};
use crate::memory::replicas::SharedEviction;
use crate::memory::{IDLE_INTERVAL, INTERVAL, TIME_SLICE_MS, spill};
use crate::node::Node;
use crate::reconfiguration::stale_replicas;
use crate::state::clients::reply_room::{ReplyClass, ReplyPriority};
use crate::util::notify;

/// Memory is kept free for this many milliseconds after clients have added to the keys.
const WANTED_MS: u64 = 1000;
/// Memory is [faulted in](process::prefault) for the workers whenever the keys have grown by this many bytes.
const PREFAULT_GROWTH_BYTES: u64 = 256 * 1024;

/// Runs from when the node has joined a cluster until it stops.
pub(crate) async fn run(node: Arc<Node>) {
    if !node.slots.joined(&node.lifecycle).await {
        return;
    }
    let mut active_at = clock::boot_millis();
    let mut woken_at = active_at;
    let mut reclaimer = Reclaimer {
        node: &node,
        meter: Meter::new(),
        defrag: Defrag::default(),
        expiry_grace: ExpiryGrace::default(),
        shared_eviction: SharedEviction::default(),
        written_bytes: 0,
        was_growth_internal: false,
        wanted_until_ms: 0,
        prefault: None,
        prefaulted_bytes: 0,
    };
    loop {
        let is_idle = Duration::from_millis(clock::boot_millis() - active_at) >= IDLE_INTERVAL;
        let pause = if is_idle { IDLE_INTERVAL } else { INTERVAL };
        tokio::select! {
            biased;
            () = node.lifecycle.stopped() => return,
            () = tokio::time::sleep(notify::until(woken_at + pause.as_millis() as u64)) => {}
            () = node.memory.shortage.notified(), if is_idle => active_at = clock::boot_millis(),
            () = node.clients.large_requests() => {}
        }
        woken_at = clock::boot_millis();
        if reclaimer.round().await {
            active_at = woken_at;
        }
    }
}

struct Reclaimer<'n> {
    node: &'n Node,
    meter: Meter,
    defrag: Defrag,
    expiry_grace: ExpiryGrace,
    shared_eviction: SharedEviction,
    /// The node's written bytes in the previous round.
    written_bytes: u64,
    was_growth_internal: bool,
    wanted_until_ms: u64,
    prefault: Option<JoinHandle<()>>,
    /// The bytes of the keys at the latest prefault, or their lowest value since.
    prefaulted_bytes: u64,
}

impl Reclaimer<'_> {
    /// Runs one round, and returns whether the next one should follow soon.
    async fn round(&mut self) -> bool {
        let Node { memory, clients, slots, .. } = self.node;
        let mut is_active = self.note_growth() | self.defrag.is_running();
        if clients.take_room_waiters() {
            is_active = true;
            clients.keep_to_limit();
            slots.changed();
        }
        let mut facts = memory.update_limit(Facts {
            // Before the measurement, which has to see the effect of the pass.
            has_urgent_defrag_ended: self.defrag.poll().await,
            machine: self.meter.measure(memory),
            is_defrag_resting: self.defrag.is_resting(),
            is_sparse: memory.is_sparse.load(Relaxed),
            holds_replicas: !self.node.durability.replica.bytes_by_owner.lock().is_empty(),
            ..Facts::default()
        });
        if facts.usage.max > facts.goal {
            is_active = true;
            self.wanted_until_ms = clock::boot_millis() + WANTED_MS;
        }
        self.prefault_if_growing(&facts);
        let level = if facts.is_spilling { policy::SPILL } else { policy::EVICTION };
        memory.check_compression(level.of(facts.usage.max.min(facts.goal)));
        facts.awaits_expiry =
            self.expiry_grace.update(memory, facts.usage.eviction_target(facts.are_keys_wanted));
        if !clients.pause.is_on(clock::unix_millis()) {
            is_active |= self.shared_eviction.run(memory);
            is_active |= self.run_steps(facts);
        }
        is_active | self.hold_writes_if_due(facts)
    }

    /// Notes whether clients have added to the keys. Returns whether the keys have changed at all.
    fn note_growth(&mut self) -> bool {
        let memory = &self.node.memory;
        let now_ms = clock::boot_millis();
        let before = std::mem::replace(&mut self.written_bytes, memory.written_bytes());
        // Growth by a migration, the copy of a database or loading needs no more room than it takes.
        let is_internal = memory.has_imported.swap(false, Relaxed)
            || self.node.slots.keyspace().copy_bytes() > 0
            || self.node.lifecycle.is_loading();
        // The flag may have been set in the previous round, just before the bytes were counted.
        let was_internal = std::mem::replace(&mut self.was_growth_internal, is_internal);
        if self.written_bytes > before && !is_internal && !was_internal {
            self.wanted_until_ms = now_ms + WANTED_MS;
        }
        let may_evict_ahead = memory.may_evict_ahead();
        memory.are_keys_wanted.store(may_evict_ahead && now_ms < self.wanted_until_ms, Relaxed);
        memory.update_budget(|inputs| inputs.key_bytes = memory.counted_bytes());
        self.written_bytes != before
    }

    fn prefault_if_growing(&mut self, facts: &Facts) {
        let bytes = facts.usage.bytes();
        let max = facts.usage.max;
        self.prefaulted_bytes = self.prefaulted_bytes.min(bytes);
        if bytes > self.prefaulted_bytes + PREFAULT_GROWTH_BYTES
            && (max == 0 || bytes < policy::SPILL.of(max))
            && self.prefault.as_ref().is_none_or(JoinHandle::is_finished)
            && process::may_prefault()
        {
            self.prefaulted_bytes = bytes;
            self.prefault = Some(task::blocking(process::prefault));
        }
    }

    /// Runs the steps that are due, for one time slice at most. Returns whether one of them has freed memory.
    fn run_steps(&mut self, mut facts: Facts) -> bool {
        let memory = &self.node.memory;
        let until_ms = clock::boot_millis() + TIME_SLICE_MS;
        let mut exhausted = Vec::new();
        let mut has_freed = false;
        facts.usage = memory.usage();
        while let Some(step) = facts.next_step(&exhausted) {
            let frees = self.run_step(step, &facts);
            has_freed |= frees;
            if frees && step == Step::Expiry && clock::boot_millis() >= until_ms {
                // Eviction has to wait until the expired keys are gone.
                exhausted.push(Step::Eviction);
            }
            if !frees || clock::boot_millis() >= until_ms {
                exhausted.push(step);
            }
            task::pace();
            facts.usage = memory.usage();
        }
        has_freed
    }

    /// Returns true if the step has freed memory, and may free more. Steps that run on other threads are only started.
    fn run_step(&mut self, step: Step, facts: &Facts) -> bool {
        let memory = &self.node.memory;
        match step {
            Step::KeptCopies => stale_replicas::drop_all(self.node),
            Step::Expiry => return memory.reclaim_expired().is_some(),
            Step::Compression => memory.wake_compression(),
            Step::Spill => spill::wake(memory),
            Step::Eviction => return memory.evict(facts.usage, facts.eviction_target()),
            Step::Defrag if self.defrag.start(memory, facts.machine.is_full()) => {
                memory.is_sparse.store(false, Relaxed)
            }
            Step::Defrag => {}
        }
        false
    }

    /// Makes growing writes wait while the machine is full, and a defragmentation or the readers of popped values are about to make
    /// room. Returns whether they wait. Both waits end: a client that does not read is closed while writes wait for it.
    fn hold_writes_if_due(&self, facts: Facts) -> bool {
        let Node { memory, clients, slots, .. } = self.node;
        let is_full = facts.goal > 0 && facts.machine.is_full();
        let priority = ReplyPriority::Next(ReplyClass::Protected);
        let awaits_readers = is_full && !clients.has_room_for_reply(priority);
        if awaits_readers {
            clients.note_room_waiter(priority);
        }
        let holds = awaits_readers || is_full && self.defrag.is_running();
        if memory.holds_writes.swap(holds, Relaxed) && !holds {
            slots.changed();
        }
        holds
    }
}
