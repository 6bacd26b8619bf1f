//! Runs a command on all slots of the cluster: on each exactly once, also if slots move meanwhile.

use std::rc::Rc;

use annulet_commands::{Mode, PartialResult, Run};
use annulet_net::clock;
use annulet_resp::{Error, Reply, write_request};
use annulet_ring::{Slot, SlotSet};
use annulet_store::Db;
use bytes::BytesMut;

use super::barrier::BarrierCommand;
use super::frame::RequestHead;
use super::owners::{OwnerGroups, by_owner};
use super::shared::{ConnectionState, Request};
use super::{barrier, forward};
use crate::exec::gather::gather_local;
use crate::peer::wire::GatherRequest;
use crate::peer::{PeerResponse, exchange};
use crate::state::settings::{ConfigChange, change_cluster};
use crate::util::notify;
use crate::util::time_slice::TimeSlice;

/// Items that are written between two reads of the clock.
const ITEMS_PER_STEP: usize = 1024;
/// The time limit for all slots together, in milliseconds.
const TIMEOUT_MS: u64 = 60_000;
/// Pause before slots that did not answer are asked again, unless the topology changes first.
const RETRY_PAUSE_MS: u64 = 5;

/// The slots that are left, and the results so far.
struct GatherProgress {
    todo: SlotSet,
    total: PartialResult,
    /// When a slot last answered, or all owners could be reached, in boot milliseconds.
    alive_at: u64,
}

/// Runs the command on all slots.
pub(super) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        let gather = run(shared, command).await?;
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

/// Changes settings of the whole cluster. Later requests of the client see the change.
pub(super) fn change_settings(
    shared: &Rc<ConnectionState>,
    request: Request<'_>,
    change: ConfigChange,
) {
    barrier::spawn(shared, request, async move |shared, command, out| {
        change_cluster(&shared.node, change).await?;
        Reply::new(out, command.head.version).ok();
        Ok(())
    });
}

/// Writes all items, in several parts if they are many.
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
            shared.send_part(command.place, out).await;
            pause.step().await;
        }
    }
}

async fn run(shared: &ConnectionState, command: &BarrierCommand) -> Result<PartialResult, Error> {
    let start = clock::boot_millis();
    let mut rounds = GatherProgress {
        todo: slots_of(&command.head),
        total: PartialResult::new(),
        alive_at: start,
    };
    let mut changes = shared.node.changes();
    loop {
        changes.mark_unchanged();
        let left = rounds.todo.len();
        let all_in_reach = match shared.mode {
            Mode::Standalone | Mode::Unsharded => round(shared, command, &mut rounds).await?,
            Mode::Cluster => round_here(shared, command, &mut rounds).await,
        };
        if rounds.todo.is_empty() {
            return Ok(rounds.total);
        }
        let now = clock::boot_millis();
        if all_in_reach || rounds.todo.len() < left {
            rounds.alive_at = now;
        }
        if now >= start + TIMEOUT_MS
            || now >= rounds.alive_at + shared.node.config.forward_timeout_ms
        {
            return Err(unfinished(&command.head, rounds.todo.len()));
        }
        notify::for_change(&mut changes, now + RETRY_PAUSE_MS).await;
    }
}

/// Returns the slots on which the command has to run.
fn slots_of(head: &RequestHead) -> SlotSet {
    let is_whole = |slots: SlotSet| if slots.is_empty() { SlotSet::all() } else { slots };
    match head.spec.name {
        "flushall" => is_whole(head.db.siblings().filter_map(Db::slot).collect()),
        _ => is_whole(head.db.slot().into_iter().collect()),
    }
}

/// Runs the command on the slots of this node. For cluster clients, which ask every node themselves.
async fn round_here(
    shared: &ConnectionState,
    command: &BarrierCommand,
    rounds: &mut GatherProgress,
) -> bool {
    rounds.todo = gather(shared, command, &rounds.todo.clone(), rounds).await;
    true
}

/// Sends the command to the owners of the remaining slots, and removes those that have answered. False: not every owner
/// could be reached.
async fn round(
    shared: &ConnectionState,
    command: &BarrierCommand,
    rounds: &mut GatherProgress,
) -> Result<bool, Error> {
    let OwnerGroups { here, there, nowhere } =
        by_owner::<SlotSet, Slot>(shared, rounds.todo.iter().map(|slot| (slot, slot)));
    let mut request = BytesMut::new();
    write_request(&mut request, command.args.as_args().iter());
    // Each part of an answer extends the time by as much again.
    let deadline = clock::boot_millis() + shared.node.config.forward_timeout_ms;
    let mut asked = Vec::new();
    for (route, slots) in there {
        let answer = exchange(&route.owner, deadline, |id, out| {
            GatherRequest { id, db: command.head.db, slots: slots.clone(), request: &request }
                .encode(out);
        });
        asked.push((answer, slots));
    }
    let (mut all_in_reach, mut in_doubt) = (nowhere.is_empty(), None);
    gather(shared, command, &here, rounds).await;
    for (answer, slots) in asked {
        match answer.word().await {
            PeerResponse::Gathered(parts) => take(parts, &slots, rounds)?,
            // A node that did not answer may still run the command; a retry would hide that from the client.
            PeerResponse::Unknown(reason, _) if command.head.spec.is_write() => {
                in_doubt = Some(forward::unknown(command.head.spec, &reason));
            }
            // Reads may run twice on a slot.
            PeerResponse::Unknown(_, parts) => {
                take(parts, &slots, rounds)?;
                all_in_reach = false;
            }
            PeerResponse::Unsent(_) => all_in_reach = false,
            PeerResponse::NotHere | PeerResponse::Reply(_) => {}
        }
    }
    // All other parts have ended: later requests of the client run after them.
    in_doubt.map_or(Ok(all_in_reach), Err)
}

/// Adds the results of another node.
fn take(
    parts: Vec<(SlotSet, Vec<u8>)>,
    asked: &SlotSet,
    rounds: &mut GatherProgress,
) -> Result<(), Error> {
    let garbled = || Error::Other("ERR unexpected reply from another node".to_owned());
    for (done, result) in parts {
        let gather = PartialResult::decode(&result)
            .filter(|_| done.iter().all(|slot| asked.contains(slot) && rounds.todo.contains(slot)));
        rounds.total.absorb(gather.ok_or_else(garbled)?);
        rounds.todo.difference_with(&done);
    }
    Ok(())
}

/// Runs the command on slots of this node. Returns those that are frozen or in doubt.
async fn gather(
    shared: &ConnectionState,
    command: &BarrierCommand,
    slots: &SlotSet,
    rounds: &mut GatherProgress,
) -> SlotSet {
    let (head, args) = (command.head, command.args.as_args());
    let mut closed = SlotSet::new();
    let mut take = |part: crate::exec::gather::PartialGather| {
        rounds.total.absorb(part.gather);
        shared.set_aside(rounds.total.items_bytes());
        rounds.todo.difference_with(&part.done);
        closed.union_with(&part.closed);
    };
    let rest = gather_local(&shared.node, head.spec, head.db, args, slots, &mut take).await;
    take(rest);
    closed
}

/// Returns the error for a timeout. For writes it is not `TRYAGAIN`, which clients may understand as "not run".
fn unfinished(head: &RequestHead, slots: usize) -> Error {
    let reason = format!("{slots} slots did not answer in time; the others did");
    match head.spec.is_write() {
        true => Error::Indeterminate { reason },
        false => Error::TryAgain { reason },
    }
}
