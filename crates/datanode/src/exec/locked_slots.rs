//! The unit of execution: slots that are locked together, and the commands that run on them.
//!
//! Every command on keys runs in a unit, from any source: call [`lock`], then [`LockedSlots::run`] for each command that
//! belongs together, then [`LockedSlots::finish`].

use annulet_cluster::slot::{Access, Slot as SlotRole};
use annulet_commands::{
    CommandTable, Context, EventCollector, ExecutionLimits, Outcome, PubSubMessage, TABLE,
};
use annulet_net::clock;
use annulet_resp::{Args, Reply, Version};
use annulet_ring::Slot;
use annulet_store::{Db, KeyChange, OwnedEntries, SlotGuard, UnixMillis};
use bytes::BytesMut;
use smallvec::SmallVec;

pub(crate) use super::call::KeysCommand;
pub(crate) use super::call_stats::CallStats;
use crate::state::busy_slots::BusyGuard;
use crate::state::lock_time::{measured, recent_cpu_micros};
use crate::state::node::Node;
use crate::state::slot_stats::SlotStats;
use crate::util::lazy_free;

/// Lock times of short commands with at most this many words are not measured.
const UNMEASURED_WORDS_MAX: usize = 32;
/// How long a script or a transaction may compute, in microseconds of processor time. Other commands on its slots wait meanwhile, and
/// fail after a few seconds.
const COMPUTING_MICROS_MAX: u64 = 1_500_000;
/// How far one script or transaction may take a node beyond its memory limit, in bytes: the size of the largest value.
const OVERSHOOT_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Values of at least this many bytes are read after their slot is unlocked.
const LARGE_VALUE_BYTES_MIN: u64 = 128 * 1024;

/// The outcome of trying to lock slots.
pub(crate) enum Lock<'n> {
    /// The slots are locked.
    Ready(LockedSlots<'n>),
    /// A slot is frozen or in doubt: try again after a change.
    Wait,
    /// A long command occupies a slot: try again after a change.
    Occupied,
    /// This node does not own all slots.
    Elsewhere,
}

/// Locked slots of this node.
pub(crate) struct LockedSlots<'n> {
    node: &'n Node,
    /// The locked slots, in ascending order.
    guards: SmallVec<[SlotGuard<'n, SlotRole>; 1]>,
    /// Messages that are published before the slots are unlocked, so that those of later commands come after them.
    messages: Vec<PubSubMessage>,
    /// Events of the keys, while keyspace notifications are on.
    events: Option<Box<EventCollector>>,
    /// Keeps other commands from waiting for the locks, if the unit may take long.
    hold: Option<Box<BusyGuard<'n>>>,
}

/// Locks slots, which are in ascending order, if this node may read them now, or write them if `write` is set.
#[inline]
pub(crate) fn lock<'n>(node: &'n Node, slots: &[Slot], write: bool) -> Lock<'n> {
    let &[slot] = slots else { return lock_many(node, slots, write, |slot| node.lock(slot)) };
    let Some(guard) = node.lock(slot) else { return Lock::Occupied };
    match guard.companion().access(write) {
        Access::Run => Lock::Ready(LockedSlots::new(node, SmallVec::from_buf([guard]))),
        Access::Wait => Lock::Wait,
        Access::NotOwner => Lock::Elsewhere,
    }
}

/// Locks slots like [`lock`], for a command that may take long. Until the unit is finished, other commands on the slots wait without
/// keeping their threads. The caller may have to wait for another such command: it must be on a thread that serves no clients.
pub(crate) fn occupy<'n>(node: &'n Node, slots: &[Slot], write: bool) -> Lock<'n> {
    let hold = BusyGuard::new(node, &node.occupied, slots);
    let lock = |slot| {
        let mut guard = node.keyspace().lock(slot);
        hold.describe(slot, SlotStats::of(&mut guard));
        Some(guard)
    };
    match lock_many(node, slots, write, lock) {
        Lock::Ready(unit) => Lock::Ready(LockedSlots { hold: Some(Box::new(hold)), ..unit }),
        obstacle => {
            drop(hold);
            node.waiting.serve_occupied(node);
            obstacle
        }
    }
}

#[cold]
#[inline(never)]
fn lock_many<'n>(
    node: &'n Node,
    slots: &[Slot],
    write: bool,
    lock: impl Fn(Slot) -> Option<SlotGuard<'n, SlotRole>>,
) -> Lock<'n> {
    let mut guards = SmallVec::with_capacity(slots.len());
    let mut is_closed = false;
    for &slot in slots {
        let Some(guard) = lock(slot) else { return Lock::Occupied };
        match guard.companion().access(write) {
            Access::Run => {}
            Access::Wait => is_closed = true,
            // Waiting would not bring a slot back that another node owns.
            Access::NotOwner => return Lock::Elsewhere,
        }
        guards.push(guard);
    }
    if is_closed { Lock::Wait } else { Lock::Ready(LockedSlots::new(node, guards)) }
}

impl<'n> LockedSlots<'n> {
    fn new(node: &'n Node, guards: SmallVec<[SlotGuard<'n, SlotRole>; 1]>) -> Self {
        Self { node, guards, messages: Vec::new(), events: None, hold: None }
    }

    /// Runs a command, whose keys are all in the slots of the unit, and writes its reply.
    #[inline]
    pub(crate) fn run(
        &mut self,
        command: KeysCommand,
        at: (Db, UnixMillis),
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CallStats {
        self.run_as(command, at, args, reply, command.run)
    }

    /// Runs `work` as the command.
    #[inline]
    fn run_as(
        &mut self,
        command: KeysCommand,
        (db, now): (Db, UnixMillis),
        args: Args<'_>,
        reply: &mut Reply<'_>,
        work: impl FnOnce(&mut Context<'_>, Args<'_>, &mut Reply<'_>) -> Outcome,
    ) -> CallStats {
        #[cfg(annulet_sim)]
        let before: Vec<u64> =
            self.guards.iter_mut().map(|guard| guard.entries().sequence()).collect();
        let (guards, node, stats) = (&mut self.guards[..], self.node, &self.node.stats);
        let published = (&mut self.messages, &mut self.events);
        let may_be_long = command.is_measured || args.len() > UNMEASURED_WORDS_MAX;
        let began = stats.calls.begin(command.number, may_be_long);
        let run = || {
            let mut context = match guards {
                [guard] => Context::single(now, db, guard.entries()),
                guards => Context::new(now, db, guards.iter_mut().map(SlotGuard::entries)),
            };
            if command.runs_others {
                let allowance = ExecutionLimits {
                    is_out_of_memory: command.is_out_of_memory,
                    entry_bytes_max: context.entry_bytes().saturating_add(growth_bytes_max(node)),
                    clock: recent_cpu_micros,
                    began_micros: recent_cpu_micros(),
                    micros_max: COMPUTING_MICROS_MAX,
                    random: annulet_net::random::u64,
                };
                context.enable_nested_calls(&CommandTable, &node.scripts);
                // Rate limiters make unique names of the time in scripts.
                context.limit(allowance, clock::unix_micros());
                context.count_receivers_with(&*node.channels);
            }
            run_in(node, context, command, args, reply, published, work)
        };
        let mut lookups = match may_be_long && self.hold.is_none() {
            true => measured(stats, run),
            false => run(),
        };
        if began > 0 {
            lookups.note_time(stats, command.number, may_be_long, began);
        } else if lookups.is_put_off {
            stats.calls.take_back(command.number);
        }
        #[cfg(annulet_sim)]
        for (guard, before) in self.guards.iter_mut().zip(before) {
            crate::state::audit::ran(self.node, guard, before, command.write, args);
        }
        lookups
    }

    /// Returns copies of the values that the command reads if they are large, to [read](read_copies) them when the slots are unlocked.
    pub(crate) fn copies(
        &mut self,
        command: KeysCommand,
        (db, now): (Db, UnixMillis),
        args: Args<'_>,
    ) -> Option<Vec<OwnedEntries<'n>>> {
        let is_alone = self.guards.len() == 1;
        let is_large = self.guards.iter_mut().any(|guard| {
            let (slot, mut entries) = (guard.slot(), guard.entries());
            keys_in(command, db, args, (slot, is_alone)).any(|key| {
                let entry = entries.peek(now, db, key);
                entry.is_some_and(|entry| entry.memory_bytes() >= LARGE_VALUE_BYTES_MIN)
            })
        });
        is_large.then(|| self.copy_values(command, (db, now), args))
    }

    /// Returns copies of the values of the command's keys.
    pub(crate) fn copy_values(
        &mut self,
        command: KeysCommand,
        (db, now): (Db, UnixMillis),
        args: Args<'_>,
    ) -> Vec<OwnedEntries<'n>> {
        let is_alone = self.guards.len() == 1;
        let copy = |guard: &mut SlotGuard<'n, SlotRole>| {
            let slot = guard.slot();
            guard.snapshot(now, db, keys_in(command, db, args, (slot, is_alone)))
        };
        self.guards.iter_mut().map(copy).collect()
    }

    /// Returns whether the values that the command has read are still those that were copied.
    pub(crate) fn has_sources(
        &mut self,
        command: KeysCommand,
        (copied, (db, now)): ((Db, UnixMillis), (Db, UnixMillis)),
        args: Args<'_>,
        copies: &mut [OwnedEntries<'_>],
    ) -> bool {
        let is_only_key = TABLE[command.number].keys.is_single();
        self.guards.iter_mut().zip(copies).all(|(guard, copy)| {
            // What is overwritten does not matter. But RESTORE must not overwrite a key that did not exist when it began.
            let mut before = copy.entries();
            let mut keys = keys_in(command, db, args, (guard.slot(), true));
            let is_new = is_only_key && keys.all(|key| before.peek(copied.1, db, key).is_none());
            let stored = command.stored_key(args).filter(|_| !is_new);
            let keys = keys_in(command, db, args, (guard.slot(), true)).enumerate();
            let keys = keys.filter(|(index, _)| Some(*index) != stored).map(|(_, key)| key);
            guard.has_same(now, db, keys, (copy, copied.1))
        })
    }

    /// Stores the result of a command that has run on copies.
    pub(crate) fn store_result(
        &mut self,
        command: KeysCommand,
        (db, now): (Db, UnixMillis),
        args: Args<'_>,
        copies: &mut [OwnedEntries<'_>],
    ) {
        let Some(index) = command.stored_key(args) else { return };
        let Some(key) = keys_in(command, db, args, (Slot::FIRST, true)).nth(index) else { return };
        let copies = copies.iter_mut().map(OwnedEntries::entries);
        let result = Context::new(now, db, copies).cloned(key);
        let store = |context: &mut Context<'_>, _: Args<'_>, _: &mut Reply<'_>| {
            match result {
                Some((value, expiry)) => context.put_cloned(key, value, expiry),
                None => drop(context.remove(key)),
            }
            Ok(())
        };
        // The command has written its reply already.
        let mut out = BytesMut::new();
        let mut reply = Reply::new(&mut out, Version::default());
        self.run_as(command, (db, now), args, &mut reply, store);
    }

    /// Calls `work` with a command context for the slots. For work that is no client's command.
    pub(crate) fn with_context<T>(
        &mut self,
        (db, now): (Db, UnixMillis),
        work: impl FnOnce(&mut Context<'_>) -> T,
    ) -> T {
        let entries = self.guards.iter_mut().map(SlotGuard::entries);
        work(&mut Context::new(now, db, entries))
    }

    /// Starts or stops recording which keys change, for clients in blocking commands.
    pub(crate) fn collect_changes(&mut self, follow: bool) {
        self.guards.iter_mut().for_each(|guard| guard.entries().collect_changes(follow));
    }

    /// Discards the changes recorded since the slots were locked, so that they wake no client.
    pub(crate) fn forget_changes(&mut self) {
        self.guards.iter_mut().for_each(|guard| drop(guard.entries().take_changes()));
        self.events.iter_mut().for_each(|events| events.changes.clear());
    }

    /// Publishes messages and unlocks the slots, then frees removed entries and serves waiting clients. Returns the number of
    /// the last message if other nodes get it, else 0.
    #[inline]
    pub(crate) fn finish(self) -> u64 {
        let (node, was_occupied) = (self.node, self.hold.is_some());
        let (changed, published) = self.close();
        if !changed.is_empty() {
            node.waiting.serve(node, changed);
        }
        if was_occupied {
            node.waiting.serve_occupied(node);
        }
        published
    }

    /// Does what [`finish`](Self::finish) does, but serves no waiting clients. Returns the changes for them, too.
    #[inline]
    pub(crate) fn close(self) -> (Vec<KeyChange>, u64) {
        let Self { node, mut guards, messages, events, hold } = self;
        let mut changed = Vec::new();
        guards.iter_mut().for_each(|guard| changed.extend(guard.entries().take_changes()));
        if events.is_some() || !changed.is_empty() {
            changed = queue_events(node, &mut guards, events, changed);
        }
        let published = if messages.is_empty() { 0 } else { node.channels.publish_all(messages) };
        if guards.iter().any(SlotGuard::has_garbage) {
            let garbage = guards.iter_mut().flat_map(SlotGuard::take_garbage).collect();
            drop(guards);
            lazy_free::free_large(garbage);
        } else {
            drop(guards);
        }
        drop(hold);
        (changed, published)
    }
}

/// Returns how many bytes a script or a transaction may add before it is stopped so that the node stays alive.
fn growth_bytes_max(node: &Node) -> u64 {
    match node.memory.max() {
        0 => u64::MAX,
        max => max.saturating_sub(node.keyspace().used_bytes()).saturating_add(OVERSHOOT_BYTES_MAX),
    }
}

/// Returns those keys of a command that are in a slot, or all of them if it is the only one.
fn keys_in<'a>(
    command: KeysCommand,
    db: Db,
    args: Args<'a>,
    (slot, is_alone): (Slot, bool),
) -> impl Iterator<Item = &'a [u8]> {
    let keys = TABLE[command.number].keys.positions(args);
    let keys = keys.map(move |position| args.at(position));
    keys.filter(move |key| is_alone || db.slot_of(key) == slot)
}

/// Queues the events of locked slots if keyspace notifications are on. Returns all changes, for clients in blocking commands.
#[cold]
fn queue_events(
    node: &Node,
    guards: &mut [SlotGuard<'_, SlotRole>],
    events: Option<Box<EventCollector>>,
    changed: Vec<KeyChange>,
) -> Vec<KeyChange> {
    if !node.key_events.is_on() {
        // The changes are collected for waiting clients, or because the notifications were on.
        for guard in guards {
            if !node.waiting.has(guard.slot()) {
                guard.entries().collect_changes(false);
            }
        }
        return changed;
    }
    let mut events = events.unwrap_or_else(|| node.key_events.collect());
    events.add_expired(changed);
    node.key_events.queue(events.list);
    events.changes
}

/// Runs a command on copies of the values that it reads, and writes its reply. No slot is locked.
#[cold]
pub(crate) fn read_copies(
    node: &Node,
    copies: &mut [OwnedEntries<'_>],
    command: KeysCommand,
    (db, now): (Db, UnixMillis),
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CallStats {
    let stats = &node.stats;
    let began = stats.calls.begin(command.number, true);
    let context = Context::new(now, db, copies.iter_mut().map(OwnedEntries::entries));
    let mut events = None;
    let published = (&mut Vec::new(), &mut events);
    let mut lookups = run_in(node, context, command, args, reply, published, command.run);
    // What is stored later has its events then.
    if let Some(events) = events.filter(|_| !command.write) {
        node.key_events.queue(events.list);
    }
    if began > 0 {
        lookups.note_time(stats, command.number, true, began);
    }
    lookups
}

#[inline]
fn run_in(
    node: &Node,
    mut context: Context<'_>,
    command: KeysCommand,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    (messages, events): (&mut Vec<PubSubMessage>, &mut Option<Box<EventCollector>>),
    run: impl FnOnce(&mut Context<'_>, Args<'_>, &mut Reply<'_>) -> Outcome,
) -> CallStats {
    let stats = &node.stats;
    if node.key_events.is_on() {
        context.collect_events(events.take().unwrap_or_else(|| node.key_events.collect()));
    }
    context.set_maxmemory(node.memory.max());
    if command.may_be_put_off {
        context.limit_cost();
    }
    if command.is_measured && !command.write {
        reply.limit(node.memory.read_reply_bytes_max());
    }
    let start = reply.position();
    let mut outcome = run(&mut context, args, reply);
    if reply.is_too_long() {
        outcome = Err(annulet_resp::reply_too_large());
    }
    let mut is_put_off = false;
    if let Err(error) = &outcome {
        reply.truncate(start);
        is_put_off = matches!(error, annulet_resp::Error::NeedsOffload);
        if !is_put_off {
            reply.error(error);
            stats.errors.add(error);
            stats.calls.fail(command.number, 1);
        }
    }
    if let Some(mut collected) = context.take_events(TABLE[command.number], args) {
        if is_put_off {
            // The command reports them when it runs. What has expired is reported now.
            collected.list.retain(|event| event.name != "keymiss");
        }
        *events = Some(collected);
    }
    if let Some((published, calls)) = context.take_nested().filter(|_| !is_put_off) {
        messages.extend(published);
        calls.into_iter().for_each(|inner| stats.count_inner(inner));
    }
    let (hits, misses) = if command.write { (0, 0) } else { (context.hits(), context.misses()) };
    CallStats { hits, misses, slow_micros: 0, is_put_off, published: 0 }
}
