//! WAIT in a cluster with replicas: asks the owners of the slots that the connection has written to how many replicas have those writes.

use std::rc::Rc;

use annulet_commands::{Group, Run};
use annulet_net::clock;
use annulet_resp::{Reply, write_request};
use annulet_ring::{Slot, SlotSet};
use smallvec::SmallVec;

use super::connection_state::{ConnectionState, Request};
use super::owners::{OwnerGroups, by_owner};
use super::{barrier, keyless};
use crate::exec::wait::count_acknowledgements;
use crate::peer::{PeerResponse, exchange};
use crate::util::notify;
use crate::util::parse::{number, words};

/// The number of slots that a connection remembers one by one. Beyond it, all slots count as written.
const WRITTEN_SLOTS_MAX: usize = 8;
/// How long an owner waits for all of its replicas before it answers with those that it has, in milliseconds.
const ROUND_MS_MAX: u64 = 100;
/// Pause before the owners are asked again, in milliseconds.
const PAUSE_MS: u64 = 10;

/// The writes of a connection since WAIT last found them on enough replicas.
pub(super) struct UnconfirmedWrites {
    /// `None`: they may be in any slot.
    slots: Option<SmallVec<[Slot; WRITTEN_SLOTS_MAX]>>,
    /// The topology version at the first of them.
    since_version: u64,
    /// Whether WAIT has found that they may be lost. It says so until the next write.
    are_lost: bool,
}

impl ConnectionState {
    /// Notes a write for WAIT. `first_slot` is the slot of its first key.
    #[inline(never)]
    pub(super) fn note_write(&self, request: &Request<'_>, first_slot: Option<Slot>) {
        let Request { spec, db, .. } = *request;
        let mut unconfirmed = self.unconfirmed.borrow_mut();
        unconfirmed.take_if(|writes| writes.are_lost);
        let since_version = || self.node.view().version();
        let writes = unconfirmed.get_or_insert_with(|| {
            Box::new(UnconfirmedWrites {
                slots: Some(SmallVec::new()),
                since_version: since_version(),
                are_lost: false,
            })
        });
        // The commands of a transaction were noted when they were queued.
        let Some(slots) = writes.slots.as_mut().filter(|_| spec.group != Group::Transactions)
        else {
            return;
        };
        let has_one_slot = match db.slot() {
            Some(_) => {
                !super::dispatch::is_transfer(request) && !matches!(spec.run, Run::Slots { .. })
            }
            None => {
                !matches!(spec.run, Run::Split { .. })
                    || spec.keys.positions(request.args).len() == 1
            }
        };
        match db.slot().or(first_slot).filter(|_| has_one_slot) {
            Some(slot) if slots.contains(&slot) => {}
            Some(slot) if slots.len() < WRITTEN_SLOTS_MAX => slots.push(slot),
            Some(_) | None => writes.slots = None,
        }
    }
}

/// Runs WAIT on an idle connection.
pub(super) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        let args = command.args.as_args();
        // The command itself only checks its arguments.
        keyless::run_on_connection(shared, command.head.spec, args).await?;
        let wanted = number(args.at(1)).unwrap_or(0);
        let deadline = match number(args.at(2)).unwrap_or(0) {
            0 => u64::MAX,
            timeout_ms => clock::boot_millis().saturating_add(timeout_ms),
        };
        let count = wait(shared, wanted, deadline).await;
        Reply::new(out, command.head.version).integer(count as i64);
        Ok(())
    });
}

/// Returns the number of replicas that have all writes of the connection, as soon as it is `wanted` or at the deadline.
async fn wait(shared: &ConnectionState, wanted: u64, deadline: u64) -> u64 {
    let (node, mut writes) = (&shared.node, shared.unconfirmed.take());
    let slots = match writes.as_ref().and_then(|it| it.slots.as_ref()) {
        Some(slots) if !slots.is_empty() => slots.iter().copied().collect(),
        Some(_) | None => SlotSet::all(),
    };
    let mut changes = node.changes();
    loop {
        let budget_ms = deadline.saturating_sub(clock::boot_millis()).min(ROUND_MS_MAX);
        let count = count_replicas(shared, &slots, budget_ms).await;
        // Checked afterwards: the answers may be from the successor of an owner that took the writes with it.
        if let Some(mut lost) =
            writes.take_if(|it| node.replication.may_have_lost_writes_since(it.since_version))
        {
            lost.are_lost = true;
            shared.unconfirmed.replace(Some(lost));
            return 0;
        }
        if count >= wanted && count > 0 {
            return count;
        }
        if wanted == 0 || clock::boot_millis() >= deadline || shared.client.is_closing() {
            shared.unconfirmed.replace(writes);
            return count;
        }
        notify::for_change(&mut changes, deadline.min(clock::boot_millis() + PAUSE_MS)).await;
    }
}

/// Returns the lowest number of replicas that have all present records of one of the slots. An owner that does not answer counts 0.
async fn count_replicas(shared: &ConnectionState, slots: &SlotSet, budget_ms: u64) -> u64 {
    let OwnerGroups::<SlotSet> { local, remote, unreachable } =
        by_owner(shared, slots.iter().map(|slot| (slot, slot)));
    let deadline = clock::boot_millis() + budget_ms + ROUND_MS_MAX;
    let answers: Vec<_> = remote
        .iter()
        .map(|(route, slots)| {
            exchange(&route.owner, deadline, |id, out| {
                let words =
                    ["WAIT".to_owned(), id.to_string(), budget_ms.to_string(), slots.to_string()];
                write_request(out, words.iter().map(String::as_bytes));
            })
        })
        .collect();
    let mut count = if unreachable.is_empty() { u64::MAX } else { 0 };
    if !local.is_empty() {
        count = count.min(count_acknowledgements(&shared.node, &local, budget_ms).await);
    }
    for answer in answers {
        let PeerResponse::Gathered(parts) = answer.response().await else { return 0 };
        count = count
            .min(parts.first().and_then(|(_, result)| words(result)).map_or(0, |[count]| count));
    }
    count
}
