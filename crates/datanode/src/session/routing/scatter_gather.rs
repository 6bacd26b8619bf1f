//! Runs a command such as DBSIZE or KEYS on all slots of the cluster. Each slot counts exactly once, even if slots migrate
//! meanwhile.

use std::rc::Rc;

use annulet_commands::{Flags, Mode, PartialResult, Run, SlotSelection};
use annulet_resp::{Error, Reply};
use annulet_ring::SlotSet;
use bytes::BytesMut;

use super::cluster_flush::{slots_of_database, slots_to_flush};
use crate::exec::call::{OwnedCall, RequestHead, outcome_unknown};
use crate::exec::gather::gather_local;
use crate::exec::wait_reason::WaitReason;
use crate::peer::requests::{AskError, Gather, GatherPart, OwnerRequests};
use crate::session::barrier;
use crate::session::barrier::BarrierCommand;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::session::retry::Retry;
use crate::state::stall::Stall;
use crate::util::time_slice::TimeSlice;

/// While a long reply such as that of KEYS is written, the task checks after this many items whether it should send what it has so
/// far, or yield to other tasks.
const ITEMS_PER_STEP: usize = 1024;

/// The progress of a command that runs on all slots, such as DBSIZE: the remaining slots, and the combined result of the finished
/// slots.
struct GatherProgress {
    todo: SlotSet,
    /// If set, only the keys of these hash slots count.
    hash_slots: Option<SlotSet>,
    total: PartialResult,
    /// The most bytes of key names that KEYS accepts from one node in one attempt.
    key_list_bytes_max: u64,
    /// Why one of this node's own slots was unavailable in the command's latest attempt, if any was.
    stall: Option<Stall>,
}

/// Runs a command such as DBSIZE or KEYS on all slots, as a barrier. The connection's later requests wait until it ends.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        let gather = run(shared, &OwnedCall::new(command.head, command.args.clone())).await?;
        match command.head.spec.run {
            Run::Slots { finish: Some(finish), .. } => {
                let reply = &mut Reply::new(out, command.head.version);
                finish(&gather, command.args.as_args(), reply);
            }
            _ => list(shared, command, &gather, out).await,
        }
        Ok(())
    });
}

/// Writes the items of a result as an array. A long array is sent to the client in several parts.
async fn list(
    shared: &ConnectionState,
    command: &BarrierCommand,
    gather: &PartialResult,
    out: &mut BytesMut,
) {
    let version = command.head.version;
    let mut pause = TimeSlice::new();
    Reply::new(out, version).array(gather.items_len());
    for (index, item) in gather.items().enumerate() {
        Reply::new(out, version).bulk(item);
        if index % ITEMS_PER_STEP == ITEMS_PER_STEP - 1 {
            shared.send_part(command.reply_index, out).await;
            pause.step().await;
        }
    }
}

pub(super) async fn run(
    shared: &ConnectionState,
    command: &OwnedCall,
) -> Result<PartialResult, Error> {
    let RequestHead { spec, db, .. } = command.head;
    let Run::Slots { check, selection, .. } = spec.run else {
        unreachable!("it runs on all slots")
    };
    check(command.args.as_args())?;
    let is_for_all = spec.flags.contains(Flags::ALL_DATABASES);
    let mut slots = if is_for_all { SlotSet::all() } else { slots_of_database(db) };
    let mut total = PartialResult::new();
    if shared.mode == Mode::Cluster
        && db.group().is_some()
        && matches!(selection, SlotSelection::Occupied | SlotSelection::CountOnly)
    {
        // As in SCAN, each node shows the grouped keys of its hash slots. So a change of the group alters no node's reply.
        let group = SlotSet::from_iter([db.own_slot()]);
        slots.difference_with(&group);
        let owned = shared.node.topology.view().slots_of(&shared.node.topology.me());
        total = run_on(shared, command, group, Some(owned), total).await?;
    }
    run_on(shared, command, slots, None, total).await
}

/// Runs a command on the slots in `todo`, and adds the result to `total`. On the cluster port it skips the slots of other nodes,
/// unless `hash_slots` is set.
async fn run_on(
    shared: &ConnectionState,
    command: &OwnedCall,
    todo: SlotSet,
    hash_slots: Option<SlotSet>,
    total: PartialResult,
) -> Result<PartialResult, Error> {
    let members = shared.node.topology.view().members().len();
    let owners = if shared.mode == Mode::Cluster { 1 } else { members };
    let bytes_max = shared.node.memory.budget.key_list_bytes_max(owners);
    let key_list_bytes_max = bytes_max.saturating_sub(total.items_bytes() as u64);
    // Cluster clients ask every node themselves.
    let mut is_local = shared.mode == Mode::Cluster && hash_slots.is_none();
    let mut rounds = GatherProgress { todo, hash_slots, total, key_list_bytes_max, stall: None };
    let mut retry = Retry::new(&shared.node);
    let flushed = match is_local && command.head.spec.is_flush() {
        true => Some(slots_to_flush(shared, &command.head).await?),
        false => None,
    };
    loop {
        let left = rounds.todo.len();
        let mut has_reached_all = true;
        if is_local {
            let mut waiting = gather(shared, command, &rounds.todo.clone(), &mut rounds).await?;
            if let Some(flushed) = &flushed {
                // A flush follows the slots that leave meanwhile, because the client may have flushed their new owner already.
                rounds.todo.intersect_with(flushed);
                waiting.union_with(&rounds.todo);
                is_local = false;
            }
            rounds.todo = waiting;
        } else {
            has_reached_all = round(shared, command, &mut rounds).await?;
        }
        let stall = rounds.stall.take();
        let reason = match has_reached_all {
            true => stall.map_or(WaitReason::Unavailable, WaitReason::Stalled),
            false => WaitReason::NoOwner,
        };
        let Some(slot) = rounds.todo.iter().next() else { return Ok(rounds.total) };
        if rounds.todo.len() < left {
            retry.renew();
        }
        retry.wait(slot, &reason).await.map_err(|_| {
            shared.node.network.explain_wait(unfinished(&command.head, rounds.todo.len()))
        })?;
    }
}

/// Makes one attempt to run a command such as DBSIZE on the slots in `rounds.todo`, on the nodes that own them. Removes the finished
/// slots from that set. Returns false if a slot has no owner, or its owner could not be reached.
async fn round(
    shared: &ConnectionState,
    command: &OwnedCall,
    rounds: &mut GatherProgress,
) -> Result<bool, Error> {
    let request_for = |slots, topology| Gather {
        db: command.head.db,
        topology,
        slots,
        hash_slots: rounds.hash_slots.clone(),
        key_list_bytes_max: rounds.key_list_bytes_max,
        command: command.args.clone(),
    };
    let peers = shared.peers();
    let OwnerRequests { local, remote, are_all_owned } =
        peers.send_to_owners(&rounds.todo, peers.usual_deadline(), request_for);
    let mut all_in_reach = are_all_owned;
    let mut failure = gather(shared, command, &local, rounds).await.err();
    for (slots, call) in remote {
        let (parts, outcome) = call.parts().await;
        match outcome {
            Ok(()) => take(parts, &slots, rounds)?,
            // A node that did not answer may still run the command; a retry would hide that from the client.
            Err(AskError::Unknown(reason)) if command.head.spec.is_write() => {
                failure = Some(outcome_unknown(&shared.node.network, command.head.spec, &reason));
            }
            // Reads may run twice on a slot.
            Err(AskError::Unknown(_)) => {
                take(parts, &slots, rounds)?;
                all_in_reach = false;
            }
            Err(AskError::Unsent(_) | AskError::Expired) => all_in_reach = false,
            Err(AskError::Failed(error)) => failure = Some(partial_failure(&command.head, error)),
        }
    }
    // All other parts have ended: later requests of the client run after them.
    failure.map_or(Ok(all_in_reach), Err)
}

/// Adds another node's results for a command such as DBSIZE to `rounds.total`, and marks their slots as done. Fails if a result covers
/// a slot that is not in `asked`, or that is already done.
fn take(parts: Vec<GatherPart>, asked: &SlotSet, rounds: &mut GatherProgress) -> Result<(), Error> {
    for GatherPart { done, result } in parts {
        if !done.is_subset_of(asked) || !done.is_subset_of(&rounds.todo) {
            return Err(Error::Other("ERR unexpected reply from another node".to_owned()));
        }
        rounds.total.absorb(result);
        rounds.todo.difference_with(&done);
    }
    Ok(())
}

/// Runs a command such as DBSIZE on those of `slots` that this node owns, and adds the results to `rounds`. Returns this node's slots
/// that were temporarily unavailable, for example in the last step of a migration.
async fn gather(
    shared: &ConnectionState,
    command: &OwnedCall,
    slots: &SlotSet,
    rounds: &mut GatherProgress,
) -> Result<SlotSet, Error> {
    let head = command.head;
    let args = command.args.as_args();
    let mut closed = SlotSet::new();
    let hash_slots = rounds.hash_slots.as_ref();
    let bytes_max = rounds.key_list_bytes_max;
    let mut take = |part: crate::exec::gather::PartialGather| {
        rounds.total.absorb(part.gather);
        if shared.barrier.is_running.get() {
            shared.set_barrier_bytes(rounds.total.items_bytes());
        }
        rounds.todo.difference_with(&part.done);
        closed.union_with(&part.closed);
        rounds.stall = part.stall.or(rounds.stall);
    };
    let rest =
        gather_local(&shared.node, &head.call(args), slots, hash_slots, bytes_max, &mut take).await;
    take(rest.map_err(|error| partial_failure(&head, error))?);
    Ok(closed)
}

/// Returns the error for a command that has timed out on some slots. A write gets `-INDETERMINATE`, because clients take
/// `-TRYAGAIN` to mean that nothing has run.
fn unfinished(head: &RequestHead, slots: usize) -> Error {
    let reason = format!("{slots} slots did not answer in time; the others did");
    match head.spec.is_write() {
        true => Error::Indeterminate { reason },
        false => Error::TryAgain { reason },
    }
}

/// Returns the client's error for a command such as FLUSHALL that has failed with `error` on some slots. If a write was refused, the
/// error becomes `-INDETERMINATE`, because the write may have run on other slots.
fn partial_failure(head: &RequestHead, error: Error) -> Error {
    let obstacle = match &*error.code() {
        "BUSY" if head.spec.is_write() => "is busy running a script",
        "TRYAGAIN" if head.spec.is_write() => "has switched the mode of the selected database",
        "NOREPLICAS" => "has too few replicas",
        "MISCONF" => "is on a disk that is full or has failed",
        _ => return error,
    };
    Error::Indeterminate {
        reason: format!("The command ran on only some slots: another one {obstacle}"),
    }
}
