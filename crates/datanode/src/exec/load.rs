//! Runs a command that needs spilled values. They are read on another thread while its slots serve other clients, and stay pinned
//! until it has run.

use annulet_commands::{CommandTable, Flags, Spec, resolve_checked, visit_requests};
use annulet_net::clock;
use annulet_resp::{Args, Reply};
use annulet_ring::Slot;
use annulet_store::{SpilledValue, ValuePin};
use bytes::BytesMut;
use tokio::sync::SemaphorePermit;

use super::call::{NotRun, OwnedCall};
use super::invocation::Invocation;
use super::run::run_any;
use crate::gated::Gated;
use crate::memory::spill;
use crate::node::Node;
use crate::state::stall::Stall;
use crate::state::stats::{CauseKind, Completion};

/// A script or SORT finds its undeclared keys one by one, and starts over for each. After this many attempts it counts as slow.
const ATTEMPTS_MAX: usize = 256;
/// The most bytes of the declared keys of a script or a transaction that are read before it has asked for them.
const READ_AHEAD_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The most declared keys that are looked up for that, which takes a worker some milliseconds.
const READ_AHEAD_KEYS_MAX: usize = 32 * 1024;

/// The values that are pinned for one command, within the node's budget.
#[derive(Default)]
pub(super) struct PinnedValues<'n> {
    values: Vec<SpilledValue>,
    pins: Vec<ValuePin>,
    permit: Option<SemaphorePermit<'n>>,
}

impl<'n> PinnedValues<'n> {
    /// Pins further values. With `needs_room` it first waits until the spiller has made room for them.
    pub(super) async fn add(
        &mut self,
        node: &'n Node,
        missing: Vec<SpilledValue>,
        needs_room: bool,
    ) {
        let Some(spill) = &node.memory.spill else { return };
        self.values.extend(missing);
        self.values.sort_unstable_by_key(SpilledValue::id);
        self.values.dedup_by_key(|value| value.id());
        let bytes = self.values.iter().map(SpilledValue::bytes).sum::<u64>();
        let permits = spill::pin_permits(&node.memory, bytes);
        if needs_room {
            // Before further permits are taken, which reads can use meanwhile. The earlier permit stays, since its pins do.
            node.stats.delays.during(CauseKind::Memory, spill::until_room(&node.memory)).await;
        }
        self.permit = None;
        self.permit = match spill.pin_budget.try_acquire_many(permits) {
            Ok(permit) => Some(permit),
            Err(_) => {
                // A command that waits for permits holds nothing, so the budget limits the memory, and there is no deadlock.
                self.pins.clear();
                node.stats
                    .delays
                    .during(CauseKind::Disk, spill.pin_budget.acquire_many(permits))
                    .await
                    .ok()
            }
        };
        if needs_room {
            // Earlier holders of the permits may have taken the room. The spiller needs no permit.
            node.stats.delays.during(CauseKind::Memory, spill::until_room(&node.memory)).await;
        }
        if !self.values.is_empty() {
            // The earlier pins are dropped only now, so their values are not read again.
            let pins = spill::pin(&node.memory, self.values.clone());
            self.pins = node.stats.delays.during(CauseKind::Disk, pins).await;
        }
    }

    /// Pins what a slow command is known to need, so that its slots are not busy while the disk is read. One that `checks_out` its
    /// slots may also wait for the spiller, which has to skip them while it runs.
    pub(super) async fn prepare_offload(
        &mut self,
        node: &'n Node,
        call: &OwnedCall,
        slots: &[Slot],
        checks_out: bool,
    ) {
        if node.memory.spill.is_none() || slots.is_empty() {
            return;
        }
        let has_stubs =
            |&slot| node.slots.lock(slot).is_none_or(|mut it| it.entries().spilled_bytes() > 0);
        let values =
            if slots.iter().any(has_stubs) { declared_values(node, call) } else { Vec::new() };
        // A blocked client never waits here, since its slot is paused for all other clients. A read keeps no memory, so it waits only
        // if the spiller needs a slot that slow commands keep busy.
        let needs_room = checks_out
            && !call.is_blocked
            && (!call.head.spec.only_reads_values()
                || spill::is_blocked_by_busy_slots(&node.memory));
        self.add(node, values, needs_room).await;
        // A script may run for ever. What it loads counts towards the memory limit of running scripts.
        self.permit.take_if(|_| call.head.spec.runs_other_commands());
    }
}

/// Runs a command on the calling worker, and reads the spilled values that it needs. It does not begin after the boot time in
/// milliseconds that `deadline` returns.
///
/// # Errors
/// [`NotRun::NeedsOffload`] if the command is slow by itself. Then `pinned` holds no memory, but knows the values that were needed.
pub(super) async fn run<'n>(
    node: &'n Node,
    pinned: &mut PinnedValues<'n>,
    call: &OwnedCall,
    slots: &[Slot],
    deadline: &impl Fn() -> u64,
) -> Result<Gated<Completion>, NotRun> {
    let spec = call.head.spec;
    for attempt in 0..ATTEMPTS_MAX {
        if clock::boot_millis() >= deadline() {
            return Err(NotRun::Stalled(Stall::Spill));
        }
        let mut reply = BytesMut::new();
        let mut invocation = Invocation { is_readmitted: true, ..Invocation::new(node) };
        let result = run_any(
            &mut invocation,
            &call.call(),
            slots,
            &mut Reply::new(&mut reply, call.head.version),
        );
        let missing = invocation.deferred.as_mut().map(|it| std::mem::take(&mut it.missing_values));
        let hold = invocation.finish();
        let mut missing = missing.unwrap_or_default();
        match result {
            Err(NotRun::NeedsOffload) if missing.is_empty() => break,
            Err(NotRun::NeedsOffload) => {}
            result => {
                return result
                    .map(|()| Gated::new(Completion { reply, report: invocation.report }, hold));
            }
        }
        if attempt == 0 && spec.runs_other_commands() {
            missing.append(&mut declared_values(node, call));
        }
        // A read needs no room: it leaves its values on disk if there is none.
        pinned.add(node, missing, !spec.only_reads_values()).await;
    }
    (pinned.pins, pinned.permit) = (Vec::new(), None);
    Err(NotRun::NeedsOffload)
}

/// Returns the spilled values of the keys among a request's arguments that it will probably need, as far as the limits allow.
fn declared_values(node: &Node, call: &OwnedCall) -> Vec<SpilledValue> {
    let spec = call.head.spec;
    let db = call.head.db;
    let bytes_max = match spec.runs_other_commands() {
        true => READ_AHEAD_BYTES_MAX.min(node.memory.commands.load_bytes_max()),
        false => node.memory.commands.load_bytes_max(),
    };
    let mut values = Vec::new();
    let mut bytes = 0;
    let mut keys = 0;
    let mut visit = |spec: &Spec, args: Args<'_>| {
        keys += 1;
        if spec.needs_values(args) || spec.runs_other_commands() {
            for key in spec.keys.positions(args).map(|at| args.at(at)) {
                let guard = node.slots.lock(db.slot_of(key));
                let value = guard.and_then(|mut it| it.entries().spilled(db, key).cloned());
                (keys, bytes) = (keys + 1, bytes + value.as_ref().map_or(0, SpilledValue::bytes));
                if keys > READ_AHEAD_KEYS_MAX || bytes > bytes_max {
                    return false;
                }
                values.extend(value);
            }
        }
        keys <= READ_AHEAD_KEYS_MAX
    };
    if spec.flags.contains(Flags::TRANSACTION_PARTS) {
        visit_requests(call.args.as_args(), |args| {
            resolve_checked(&CommandTable, args).ok().is_none_or(|it| visit(it, args))
        });
    } else {
        visit(spec, call.args.as_args());
    }
    values
}
