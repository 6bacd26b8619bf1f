//! Runs a cluster-wide command on the slots of this node.

use std::mem::take;
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use annulet_commands::{Flags, PartialResult, Run, SlotSelection};
use annulet_net::{clock, random};
use annulet_resp::Error;
use annulet_ring::{Slot, SlotSet};
use annulet_store::{Db, ServedCounts};
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::admission::{Refusal, admit, switched_error};
use super::call::{Call, NotRun, no_replicas};
use super::key_counts::read_counts;
use super::scan::COMPARED_BYTES_MAX;
use crate::exec::invocation::Invocation;
use crate::gated::{Gated, Hold};
use crate::node::Node;
use crate::state::mode_switch::LocalSwitch;
use crate::state::stall::Stall;
use crate::util::time_slice::TimeSlice;

/// Results of this many bytes are handed to `progress` before all slots are finished.
const PART_BYTES_MAX: usize = 1024 * 1024;
/// How often `progress` is called at least, so that the caller knows that the command is at work, in milliseconds.
const PROGRESS_INTERVAL_MS: u64 = 500;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(PROGRESS_INTERVAL_MS);

/// The result of a cluster-wide command on this node.
#[derive(Default)]
pub(crate) struct PartialGather {
    /// The slots on which the command ran.
    pub(crate) done: SlotSet,
    /// The slots of this node on which the command has to wait.
    pub(crate) closed: SlotSet,
    /// Why the command has to wait on the last of those slots.
    pub(crate) stall: Option<Stall>,
    /// The results from the slots in `done`.
    pub(crate) gather: PartialResult,
}

impl PartialGather {
    /// Notes that the command has to wait for a slot, unless another node owns that slot.
    ///
    /// # Errors
    /// If the refusal ends the command.
    fn note_refusal(&mut self, call: &Call<'_>, slot: Slot, refusal: Refusal) -> Result<(), Error> {
        match refusal {
            Refusal::NoReplicas => return Err(no_replicas()),
            Refusal::ModeSwitched => return Err(switched_error(call)),
            Refusal::Disk(fault) => return Err(fault.error()),
            Refusal::NotRun(NotRun::NotOwner) => return Ok(()),
            Refusal::NotRun(NotRun::Stalled(stall)) => self.stall = Some(stall),
            _ => {}
        }
        self.closed.insert(slot);
        Ok(())
    }

    /// Marks the slots for which a sampled slot stands as done, or adds them to `to_visit` if the sample has yielded no item.
    fn end_sample(&mut self, represented: &SlotSet, to_visit: &mut SlotSet) {
        let slots = if self.gather.items_len() > 0 { &mut self.done } else { to_visit };
        slots.union_with(represented);
    }
}

/// The slots that a cluster-wide command locks on this node, and the slots for which the key counts answer.
#[derive(Default)]
struct VisitPlan {
    /// The slots that the command locks.
    to_visit: SlotSet,
    /// The slots that are done without a lock.
    counted: SlotSet,
    /// What the slots in `counted` add to the count of the result.
    count: u64,
    /// The slot in `to_visit` that stands for all slots in `counted`, and the number of keys in all of them. It is visited first.
    sample: Option<(Slot, u64)>,
}

impl VisitPlan {
    /// Plans a command on those of `slots` that this node owns. Adds what the reply has to wait for to `hold`.
    fn new(
        node: &Node,
        call: &Call<'_>,
        selection: SlotSelection,
        slots: &SlotSet,
        hash_slots: Option<&SlotSet>,
        hold: &mut Hold,
    ) -> Self {
        let plan = |counts: &ServedCounts<'_>, unavailable| {
            Self::from_counts(counts, call.db, selection, slots, unavailable)
        };
        // The key counts do not tell hash slots apart.
        let uses_counts =
            selection != SlotSelection::All && !slots.is_empty() && hash_slots.is_none();
        let plan = uses_counts.then(|| read_counts(node, call, hold, plan)).flatten();
        plan.unwrap_or_else(|| Self { to_visit: slots.clone(), ..Self::default() })
    }

    fn from_counts(
        counts: &ServedCounts<'_>,
        db: Db,
        selection: SlotSelection,
        slots: &SlotSet,
        mut to_visit: SlotSet,
    ) -> Self {
        to_visit.intersect_with(slots);
        let mut counted = counts.served().clone();
        counted.intersect_with(slots);
        counted.difference_with(&to_visit);
        let mut excluded = counts.served().clone();
        excluded.difference_with(&counted);
        let (keys, _) = counts.totals(db, &excluded);
        if selection == SlotSelection::CountOnly || keys == 0 {
            return Self { to_visit, counted, count: keys, sample: None };
        }
        let sample = (selection == SlotSelection::Random)
            .then(|| counts.slot_of_nth_key(db, &excluded, random::u64() % keys))
            .flatten();
        match sample {
            Some(slot) => to_visit.extend([slot]),
            None => {
                to_visit.extend(counts.occupied(db, Slot::FIRST).filter(|it| counted.contains(*it)))
            }
        }
        counted.difference_with(&to_visit);
        Self { to_visit, counted, count: 0, sample: sample.map(|slot| (slot, keys)) }
    }
}

/// Invalidates client-side caches when a flush ends, also if it fails or is cancelled.
struct FlushGuard<'n> {
    node: &'n Node,
}

impl FlushGuard<'_> {
    /// Invalidates the caches now, and waits until that has reached the other nodes.
    async fn finish(self) {
        let broker = &self.node.pubsub.broker;
        drop(self);
        broker.arrived(broker.last_invalidation()).await;
    }
}

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        self.node.pubsub.broker.publish_flush();
    }
}

/// Keeps a flush apart from a switch whose hidden keys it would delete. Must be called with the slot locked.
///
/// The flush aborts the switch. Once keys are closed, this node may have reported its part already, so the flush waits instead.
fn check_flush(node: &Node, call: &Call<'_>) -> Result<(), Refusal> {
    let LocalSwitch { accepted_attempt, target, .. } = &node.migration.mode_switch;
    let has_copy = || accepted_attempt.load(SeqCst) != 0 && call.db == target.load();
    if call.spec.is_flush() && (call.spec.flags.contains(Flags::ALL_DATABASES) || has_copy()) {
        if node.memory.commands.databases.is_any_closed() {
            return Err(Refusal::NotRun(NotRun::Stalled(Stall::ModeSwitch)));
        }
        accepted_attempt.store(0, SeqCst);
    }
    Ok(())
}

/// Waits until it is this KEYS command's turn to collect names, and calls `progress` meanwhile.
///
/// This cannot deadlock: the caller has no slot locked, and the holder of the turn waits for no other KEYS.
async fn wait_for_turn<'n>(
    node: &'n Node,
    progress: &mut impl FnMut(PartialGather),
) -> MutexGuard<'n, ()> {
    let mut turn = pin!(node.memory.keys_turn.lock());
    loop {
        match timeout(PROGRESS_INTERVAL, &mut turn).await {
            Ok(turn) => return turn,
            Err(_) => progress(PartialGather::default()),
        }
    }
}

/// Runs a cluster-wide command on those of `slots` that this node may use, with pauses for other work. `progress` takes
/// partial results from time to time; the rest is returned.
///
/// # Errors
/// `-BUSY`, `-NOREPLICAS`, `-MISCONF`, or a replica has not acknowledged. The command may have run on other slots.
/// KEYS also fails if the names that it has found exceed `key_list_bytes_max`.
pub(crate) async fn gather_local(
    node: &Node,
    call: &Call<'_>,
    slots: &SlotSet,
    hash_slots: Option<&SlotSet>,
    key_list_bytes_max: u64,
    mut progress: impl FnMut(PartialGather),
) -> Result<PartialGather, Error> {
    let mut part = PartialGather::default();
    let mut reported_at = clock::boot_millis();
    let mut reported_bytes = 0;
    let Run::Slots { check, selection, slot: run, .. } = call.spec.run else { return Ok(part) };
    let random = if selection == SlotSelection::Random { random::u64() } else { 0 };
    // Only KEYS has a pattern.
    let pattern = check(call.args)?;
    let lists_keys = pattern.is_some() && !slots.is_empty();
    let _turn = if lists_keys { Some(wait_for_turn(node, &mut progress).await) } else { None };
    let mut time_slice = TimeSlice::new();
    let mut hold = Hold::default();
    let is_write = call.spec.is_write();
    let flush = (call.spec.is_flush() && !slots.is_empty()).then(|| FlushGuard { node });
    let VisitPlan { mut to_visit, counted, count, sample } =
        VisitPlan::new(node, call, selection, slots, hash_slots, &mut hold);
    part.gather.count = count.cast_signed();
    part.done = if sample.is_none() { counted.clone() } else { SlotSet::new() };
    let mut next_slot = sample.map(|(slot, _)| slot).or_else(|| to_visit.iter().next());
    let mut was_nearly_empty = false;
    while let Some(slot) = next_slot {
        let represented_keys = sample.filter(|(it, _)| *it == slot).map_or(0, |(_, keys)| keys);
        if !was_nearly_empty {
            node.slots.keyspace().prefetch_following_slots(slot);
        }
        let mark = part.gather.mark();
        let mut next = Some(0);
        while let Some(position) = next {
            let mut invocation = Invocation::new(node);
            let stepped = admit(&mut invocation, call, &[slot], |locked| {
                check_flush(node, call)?;
                Ok(locked.step(call, position, random, hash_slots, |it| {
                    it.represented_keys = represented_keys;
                    was_nearly_empty = it.entries.is_nearly_empty();
                    run(it, call.args, &mut part.gather)
                }))
            })
            .flatten();
            hold.merge(&invocation.finish());
            match stepped.or_else(|refusal| {
                let is_irrelevant = !call.spec.flags.contains(Flags::ALL_DATABASES)
                    && node.slots.busy.is_irrelevant_to(slot, call.db);
                is_irrelevant.then_some(None).ok_or(refusal)
            }) {
                Ok(Some(position)) => next = Some(position),
                Ok(None) => {
                    part.done.insert(slot);
                    next = None;
                }
                Err(_) if node.slots.busy.await_slot(slot) => {
                    match timeout(PROGRESS_INTERVAL, node.slots.until_not_busy(slot)).await {
                        Ok(outcome) => outcome?,
                        Err(_) => progress(PartialGather::default()),
                    }
                }
                Err(refusal) => {
                    part.note_refusal(call, slot, refusal)?;
                    // The slot is repeated from its beginning, here or at another owner.
                    part.gather.truncate(mark);
                    next = None;
                }
            }
            if let Some(pattern) = &pattern {
                while !part.gather.compare(pattern, COMPARED_BYTES_MAX) {
                    time_slice.step().await;
                }
                part.gather.check_key_list(key_list_bytes_max.saturating_sub(reported_bytes))?;
            }
            if time_slice.step_with(was_nearly_empty).await {
                node.memory.lazy_free.free(take(&mut part.gather.garbage));
                let is_much = next.is_none() && part.gather.items_bytes() >= PART_BYTES_MAX;
                if is_much || clock::boot_millis() >= reported_at + PROGRESS_INTERVAL_MS {
                    // In the middle of a slot only a sign of life, without results.
                    let results = if next.is_none() { take(&mut part) } else { Default::default() };
                    reported_bytes += results.gather.items_bytes() as u64;
                    let results = Gated::new(results, take(&mut hold));
                    progress(results.open(&node.pubsub, &node.network, is_write).await?);
                    reported_at = clock::boot_millis();
                }
            }
        }
        to_visit.remove(slot);
        if represented_keys > 0 {
            part.end_sample(&counted, &mut to_visit);
        }
        next_slot = to_visit.first_from(if represented_keys > 0 { Slot::FIRST } else { slot });
    }
    node.memory.lazy_free.free(take(&mut part.gather.garbage));
    if let Some(flush) = flush {
        flush.finish().await;
    }
    Gated::new(part, hold).open(&node.pubsub, &node.network, is_write).await
}
