//! Runs a command that needs spilled values. They are read on another thread while its slots serve other clients, and stay pinned
//! until it has run on its worker.

use annulet_commands::Context;
use annulet_net::clock;
use annulet_resp::{Error, Reply};
use annulet_ring::Slot;
use annulet_store::{SpilledValue, ValuePin};
use bytes::BytesMut;
use tokio::sync::SemaphorePermit;

use super::admission::admit;
use super::call::{Call, NotRun, OwnedCall};
use super::invoke::Invocation;
use super::run::run_any;
use crate::state::memory::spill::{self, PINNED_BYTES_MAX, Spill};
use crate::state::node::Node;
use crate::state::stats::{CallReport, Completion};

/// A script or SORT finds its undeclared keys one by one, and starts over for each. After this many attempts it counts as slow.
const ATTEMPTS_MAX: usize = 256;
/// The most bytes of the declared keys of a script or a transaction that are read before it has asked for them.
const READ_AHEAD_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// While spilling frees no memory, values are loaded for reads up to 1/16 above the limit, and for other commands up to 1/8.
const READ_OVERDRAFT_SHARE: u64 = 16;
const OVERDRAFT_SHARE: u64 = 8;

/// The values that are pinned for one command, within the node's budget.
#[derive(Default)]
pub(super) struct PinnedValues<'n> {
    values: Vec<SpilledValue>,
    pins: Vec<ValuePin>,
    permit: Option<SemaphorePermit<'n>>,
}

impl<'n> PinnedValues<'n> {
    /// Pins further values, once the spiller has made room for them.
    ///
    /// # Errors
    /// `-OOM` if spilling is exhausted, and the command would take them into a memory that is over its limit.
    pub(super) async fn add(
        &mut self,
        node: &'n Node,
        call: &Call<'_>,
        missing: Vec<SpilledValue>,
    ) -> Result<(), Error> {
        let Some(spill) = &node.spill else { return Ok(()) };
        spill::until_room(node).await;
        if call.spec.loads_values()
            && !call.spec.can_run_on_snapshot()
            && !call.is_blocked
            && is_overdrawn(node, OVERDRAFT_SHARE)
        {
            return Err(Error::OutOfMemory);
        }
        self.values.extend(missing);
        self.values.sort_unstable_by_key(SpilledValue::id);
        self.values.dedup_by_key(|value| value.id());
        let bytes =
            self.values.iter().map(SpilledValue::bytes).sum::<u64>().min(PINNED_BYTES_MAX.into())
                as u32;
        self.permit = None;
        self.permit = match spill.pin_budget.try_acquire_many(bytes) {
            Ok(permit) => Some(permit),
            Err(_) => {
                // A command that waits holds nothing, so the budget limits the memory, and there is no deadlock.
                self.pins.clear();
                spill.pin_budget.acquire_many(bytes).await.ok()
            }
        };
        // The earlier pins are dropped only now, so their values are not read again.
        self.pins = spill::pin(node, self.values.clone()).await;
        Ok(())
    }
}

/// Runs a command on the calling worker, and reads the spilled values that it needs. It does not begin after the boot time in
/// milliseconds that `deadline` returns. The reply may still have to wait for its barrier.
///
/// # Errors
/// [`NotRun::NeedsOffload`] if the command is slow by itself.
pub(super) async fn run(
    node: &Node,
    spill: &Spill,
    call: &OwnedCall,
    slots: &[Slot],
    deadline: &impl Fn() -> u64,
) -> Result<Completion, NotRun> {
    let mut pinned = PinnedValues::default();
    for _ in 0..ATTEMPTS_MAX {
        if clock::boot_millis() >= deadline() {
            return Err(NotRun::Unavailable);
        }
        // A read must not cause evictions. It leaves its values on disk if no others can take their place there.
        let uses_snapshot = !pinned.pins.is_empty()
            && call.head.spec.can_run_on_snapshot()
            && (spill.lacks_candidates() || is_overdrawn(node, READ_OVERDRAFT_SHARE));
        let missing = match attempt(node, call, slots, uses_snapshot)? {
            Attempt::Done(done) => return Ok(done),
            Attempt::Missing(values) => values,
        };
        if let Err(error) = pinned.add(node, &call.call(), missing).await {
            return Ok(Completion::error(&error, CallReport::rejected()));
        }
    }
    Err(NotRun::NeedsOffload)
}

/// The outcome of one attempt to run a command.
enum Attempt {
    Done(Completion),
    /// The command has had no effect, and needs these values.
    Missing(Vec<SpilledValue>),
}

fn attempt(
    node: &Node,
    owned: &OwnedCall,
    slots: &[Slot],
    uses_snapshot: bool,
) -> Result<Attempt, NotRun> {
    let (call, mut out, mut invocation) = (owned.call(), BytesMut::new(), Invocation::new(node));
    let reply = &mut Reply::new(&mut out, owned.head.version);
    let result = match uses_snapshot {
        false => run_any(&mut invocation, &call, slots, reply),
        true => match admit(&mut invocation, &call, slots, |locked| locked.snapshot(&call)) {
            Ok(mut snapshot) => invocation.invoke_unlocked(&call, &mut snapshot, reply),
            Err(refusal) => refusal.answer(&mut invocation.report, &call, reply),
        },
    };
    let missing = invocation.deferred.as_mut().map(|it| std::mem::take(&mut it.missing_values));
    invocation.finish();
    match missing.filter(|values| !values.is_empty()) {
        Some(values) => Ok(Attempt::Missing(values)),
        None => {
            result.map(|()| Attempt::Done(Completion { reply: out, report: invocation.report }))
        }
    }
}

/// Returns the values that a command has missed. For a script or a transaction it adds those of the declared keys, which it would
/// probably miss next.
pub(super) fn missing_values(context: &mut Context<'_>, call: &Call<'_>) -> Vec<SpilledValue> {
    let (mut missing, mut bytes) = (context.take_missing_values(), 0);
    if !missing.is_empty() && call.spec.runs_other_commands() {
        let fits = |value: &&SpilledValue| {
            bytes += value.bytes();
            bytes <= READ_AHEAD_BYTES_MAX
        };
        missing
            .extend(call.keys().filter_map(|key| context.spilled(key)).take_while(fits).cloned());
    }
    missing
}

/// Returns whether spilling is exhausted, and the keys exceed the limit by more than this share of it.
fn is_overdrawn(node: &Node, share: u64) -> bool {
    let max = node.memory.max();
    max > 0
        && !spill::is_active(node)
        && node.keyspace().used_bytes() > max.saturating_add(max / share)
}
