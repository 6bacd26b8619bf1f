//! Commands that take long. They run on threads that serve no clients.
//!
//! Scripts, transactions, and commands that change very much of their keys occupy their slots: other commands on these wait for a
//! change of the node, as they do while a slot is moved.
//!
//! Commands that only read, or overwrite a key, run on copies of their values, so that their slot is unlocked meanwhile. A result that
//! has to be stored is put in place if the values that it was made of have not changed. Else the command runs once more, and writes
//! to the slot wait until it ends. Reads go on.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_commands::scripts_named_by;
use annulet_net::{clock, task};
use annulet_resp::{Args, Error, OwnedArgs, Reply, Version};
use annulet_ring::Slot;
use annulet_store::{Db, UnixMillis};
use bytes::BytesMut;

use super::call::Slots;
use super::locked_slots;
use super::locked_slots::{Lock, LockedSlots};
use super::run::{CallStats, KeysCommand, Ran};
use crate::peer::scripts;
use crate::state::busy_slots::BusyGuard;
use crate::state::memory;
use crate::state::node::Node;

/// Commands of a node that run at the same time. Each may take a whole processor.
pub(crate) const AT_A_TIME: usize = 2;
/// Writes do not wait for a command that has taken longer than this before, in milliseconds: they would fail. While the node is busy,
/// that is much more than the time for which the command computes.
const HOLD_MS_MAX: u64 = 2000;

/// Stands for the deadline of a command that stores its result.
const STORING: u64 = u64::MAX;

/// The time until which a command may read and store, in boot milliseconds. After that its sender may have given it up, and sent
/// commands that must not be undone.
#[derive(Clone, Debug)]
pub(crate) struct CommitDeadline(Arc<AtomicU64>);

impl CommitDeadline {
    pub(crate) fn new(deadline: u64) -> Self {
        Self(Arc::new(AtomicU64::new(deadline)))
    }

    /// For a command whose sender waits as long as it takes.
    pub(crate) fn ever() -> Self {
        Self::new(STORING - 1)
    }

    /// Changes the deadline, unless the command stores its result already. Returns whether it does not.
    fn change(&self, deadline: u64) -> bool {
        let is_open = |before: u64| (before != STORING).then_some(deadline);
        self.0.fetch_update(Relaxed, Relaxed, is_open).is_ok()
    }

    pub(crate) fn extend(&self, deadline: u64) {
        self.change(deadline);
    }

    /// Keeps the command from storing its result. Returns false if it is too late for that.
    pub(crate) fn end(&self) -> bool {
        self.change(0)
    }

    fn is_over(&self) -> bool {
        clock::boot_millis() >= self.0.load(Relaxed)
    }

    /// Must be called before the result is stored. Returns false if it must not be stored any more.
    fn begin_to_store(&self) -> bool {
        let now = clock::boot_millis();
        let is_open = |deadline: u64| (now < deadline).then_some(STORING);
        self.0.fetch_update(Relaxed, Relaxed, is_open).is_ok()
    }
}

/// Runs a command on these slots, and returns its reply. Must be called on a worker.
pub(crate) async fn run(
    node: &Arc<Node>,
    command: KeysCommand,
    slots: Slots,
    args: OwnedArgs,
    (db, version): (Db, Version),
    until: &CommitDeadline,
) -> (Ran, BytesMut) {
    // Held until the command has run, so that the cache does not evict them.
    let _scripts = scripts::fetch(node, scripts_named_by(args.as_args())).await;
    let command = command.at_any_length();
    let (node, until) = (Arc::clone(node), until.clone());
    let long = Long { node, command, slots, db, version, until };
    match command.occupies() {
        true => long.run_in_place(args).await,
        false => long.run_on_copies(args).await,
    }
}

/// Waits until another node owns one of the slots.
async fn has_left(node: &Node, slots: &[Slot]) {
    let mut changes = node.changes();
    let is_elsewhere = || matches!(locked_slots::lock(node, slots, false), Lock::Elsewhere);
    while !is_elsewhere() {
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// A command that takes long.
#[derive(Clone)]
struct Long {
    node: Arc<Node>,
    command: KeysCommand,
    slots: Slots,
    db: Db,
    version: Version,
    until: CommitDeadline,
}

impl Long {
    /// Runs a command that occupies its slots, on a thread for such commands.
    async fn run_in_place(self, args: OwnedArgs) -> (Ran, BytesMut) {
        let (long, first) = (self.clone(), self.slots.first().copied().unwrap_or(Slot::FIRST));
        let work = move || {
            let mut out = BytesMut::new();
            let ran = long.occupy(args.as_args(), &mut out);
            (ran, out)
        };
        let not_run = |ran| (ran, BytesMut::new());
        let mut work = pin!(self.node.workers.computing.run(first, work));
        let done = tokio::select! {
            biased;
            done = &mut work => done,
            () = has_left(&self.node, &self.slots) => match self.until.end() {
                true => return not_run(Ran::Elsewhere),
                false => work.await,
            },
        };
        if let Some((Ran::Done(CallStats { published: last @ 1.., .. }), _)) = done {
            // The client may publish more as soon as it has the reply.
            self.node.channels.arrived(last).await;
        }
        done.unwrap_or_else(|| not_run(Ran::Wait))
    }

    fn occupy(&self, args: Args<'_>, out: &mut BytesMut) -> Ran {
        let (node, command) = (&*self.node, self.command);
        let has_room = !command.grows
            || memory::has_room(node, self.db, Some(args))
            || memory::evict_to_fit(node, self.db, Some(args));
        let Some(command) = command.admitted(has_room) else {
            return self.fail(&Error::OutOfMemory, out);
        };
        // This thread serves no client and holds no lock. The simulator has no other thread that could empty the queue.
        while command.is_throttled(node) && !cfg!(annulet_sim) && !*node.stop.borrow() {
            task::spin_wait(u32::MAX);
        }
        let mut unit = match locked_slots::occupy(node, &self.slots, command.write) {
            Lock::Ready(unit) => unit,
            Lock::Wait | Lock::Occupied => return Ran::Wait,
            Lock::Elsewhere => return Ran::Elsewhere,
        };
        let must_wait = command.write && node.held.has(&self.slots);
        if must_wait || !self.until.begin_to_store() {
            unit.finish();
            return Ran::Wait;
        }
        let at = (self.db, UnixMillis(clock::unix_millis()));
        let lookups = unit.run(command, at, args, &mut Reply::new(out, self.version));
        let lookups = CallStats { published: unit.finish(), ..lookups };
        if lookups.slow_micros > 0 {
            node.log_slow(args, lookups.slow_micros.into(), command.client);
        }
        Ran::Done(lookups)
    }

    /// Runs a command on copies of its values, on a thread for long work.
    async fn run_on_copies(self, args: OwnedArgs) -> (Ran, BytesMut) {
        let (node, number) = (&self.node, self.command.number);
        let turn = tokio::select! {
            biased;
            turn = Arc::clone(&node.turns_for_long).acquire_owned() => turn,
            () = has_left(node, &self.slots) => return (Ran::Elsewhere, BytesMut::new()),
        };
        let began = node.stats.calls.begin(number, true);
        let long = self.clone();
        let mut work = task::blocking(move || {
            let mut out = BytesMut::new();
            let ran = long.run(args.as_args(), &mut out);
            // The thread is busy until here, even if nobody waits for the reply any more.
            drop(turn);
            (ran, out, args)
        });
        let done = tokio::select! {
            biased;
            done = &mut work => done,
            // This node may be about to stop: the new owner runs the command.
            () = has_left(node, &self.slots) => match self.until.end() {
                true => {
                    node.stats.calls.take_back(number);
                    return (Ran::Elsewhere, BytesMut::new());
                }
                false => work.await,
            },
        };
        let Ok((ran, out, args)) = done else {
            // The node stops.
            return (Ran::Wait, BytesMut::new());
        };
        match ran {
            Ran::Done(_) => {
                let slow_micros = node.stats.took(number, true, began);
                if slow_micros > 0 {
                    node.log_slow(args.as_args(), slow_micros, self.command.client);
                }
            }
            Ran::Long | Ran::Wait | Ran::Elsewhere => node.stats.calls.take_back(number),
        }
        (ran, out)
    }

    fn run(&self, args: Args<'_>, out: &mut BytesMut) -> Ran {
        let (node, command) = (&*self.node, self.command);
        if command.grows
            && !memory::has_room(node, self.db, Some(args))
            && !memory::evict_to_fit(node, self.db, Some(args))
        {
            return self.fail(&Error::OutOfMemory, out);
        }
        let mut hold = None;
        loop {
            let began_ms = clock::boot_millis();
            let at = (self.db, UnixMillis(clock::unix_millis()));
            let mut unit = match self.lock() {
                Ok(unit) => unit,
                Err(ran) => return ran,
            };
            let mut copies = unit.copy_values(command, at, args);
            // A command that stores its result changes the copies.
            let stores = command.stored_key(args).is_some();
            let before = stores.then(|| unit.copy_values(command, at, args));
            unit.finish();
            out.clear();
            let reply = &mut Reply::new(out, self.version);
            let lookups = locked_slots::read_copies(node, &mut copies, command, at, args, reply);
            let has_failed = out.starts_with(b"-");
            let Some(mut before) = before.filter(|_| !has_failed) else {
                return Ran::Done(lookups);
            };
            let mut unit = match self.lock() {
                Ok(unit) => unit,
                Err(ran) => return ran,
            };
            let now = (self.db, UnixMillis(clock::unix_millis()));
            let is_current = unit.has_sources(command, (at, now), args, &mut before);
            if is_current {
                if !self.until.begin_to_store() {
                    unit.finish();
                    return Ran::Wait;
                }
                unit.store_result(command, now, args, &mut copies);
            }
            unit.finish();
            if is_current {
                return Ran::Done(lookups);
            }
            if clock::boot_millis() - began_ms > HOLD_MS_MAX {
                let reason =
                    "The keys changed while they were combined. Combine copies of them (COPY)";
                return self.fail(&Error::TryAgain { reason: reason.to_owned() }, out);
            }
            hold.get_or_insert_with(|| BusyGuard::new(node, &node.held, &self.slots));
        }
    }

    fn fail(&self, error: &Error, out: &mut BytesMut) -> Ran {
        out.clear();
        Reply::new(out, self.version).error(error);
        self.node.stats.errors.add(error);
        self.node.stats.calls.fail(self.command.number, 1);
        Ran::Done(CallStats::default())
    }

    fn lock(&self) -> Result<LockedSlots<'_>, Ran> {
        match locked_slots::lock(&self.node, &self.slots, self.command.write) {
            Lock::Ready(unit) if self.until.is_over() => {
                unit.finish();
                Err(Ran::Wait)
            }
            Lock::Ready(unit) => Ok(unit),
            Lock::Wait | Lock::Occupied => Err(Ran::Wait),
            Lock::Elsewhere => Err(Ran::Elsewhere),
        }
    }
}
