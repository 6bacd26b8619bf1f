//! Runs WAIT and WAITAOF. Both ask the nodes of the slots that the connection has written to how many copies of those writes
//! exist.

use std::time::Duration;

use annulet_net::clock;
use annulet_resp::{Args, Error, Reply, Version};
use annulet_ring::{NodeRef, SlotSet};
use bytes::BytesMut;

use crate::peer::requests::{CountReplicas, DiskRequest};
use crate::session::connection::state::ConnectionState;
use crate::session::connection::unconfirmed_writes::WriteTracker;
use crate::state::clients::BlockKind;
use crate::util::notify::{self, Cancellation};
use crate::util::parse::number;

/// WAIT and WAITAOF check at this interval whether their connection is being closed, in milliseconds.
const CLOSING_CHECK_MS: u64 = 100;
/// The milliseconds that WAIT and WAITAOF allow for another node's count of replicas to arrive, on top of the time that the other node
/// may spend waiting for those replicas.
const ANSWER_MS_MAX: u64 = 350;
/// The delay before WAIT or WAITAOF counts again after too few nodes had the client's writes, in milliseconds.
const PAUSE_MS: u64 = 10;

/// Runs WAIT: waits until enough replicas have the connection's writes or the timeout passes, and returns the reply. The caller has
/// checked the arguments.
pub(super) async fn for_replicas(
    shared: &ConnectionState,
    args: Args<'_>,
    version: Version,
) -> Result<BytesMut, Error> {
    let mut out = BytesMut::new();
    let wanted = number(args.at(1)).unwrap_or(0);
    let deadline = deadline_of(args.at(2));
    let count = async |slots: &SlotSet, budget_ms| {
        let replicas = count_replicas(shared, slots, wanted, budget_ms).await;
        // If a replica has the writes, their owner has them too. `wait` forgets writes only when all copies have them.
        CopyCounts { owners: replicas.min(1), replicas }
    };
    let counts = wait(
        shared,
        &shared.writes.unconfirmed,
        CopyCounts { owners: 0, replicas: wanted },
        deadline,
        count,
    )
    .await?;
    Reply::new(&mut out, version).integer(counts.replicas as i64);
    Ok(out)
}

/// Runs WAITAOF: waits until enough nodes have synced the connection's writes to disk or the timeout passes, and returns the reply.
/// The caller has checked the arguments, and that this node has a data directory.
pub(super) async fn for_disks(
    shared: &ConnectionState,
    args: Args<'_>,
    version: Version,
) -> Result<BytesMut, Error> {
    let mut out = BytesMut::new();
    let wanted = CopyCounts {
        owners: number(args.at(1)).unwrap_or(0),
        replicas: number(args.at(2)).unwrap_or(0),
    };
    let deadline = deadline_of(args.at(3));
    let count = async |slots: &SlotSet, budget_ms| {
        count_synced(shared, slots, wanted.replicas, budget_ms, deadline).await
    };
    let counts = wait(shared, &shared.writes.unsynced, wanted, deadline, count).await?;
    let mut reply = Reply::new(&mut out, version);
    reply.array(2);
    reply.integer(counts.owners as i64);
    reply.integer(counts.replicas as i64);
    Ok(out)
}

/// The numbers that WAIT and WAITAOF report: how many nodes have all writes of a connection. If the writes went to several slots, each
/// number is the minimum over those slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct CopyCounts {
    /// 1 if all nodes that own the written slots are known to have the writes, and 0 otherwise. WAITAOF needs them on disk.
    owners: u64,
    replicas: u64,
}

/// Converts a timeout argument in milliseconds to a deadline in milliseconds since boot. A timeout of 0 gives `u64::MAX`: no deadline.
fn deadline_of(timeout: &[u8]) -> u64 {
    match number(timeout).unwrap_or(0) {
        0 => u64::MAX,
        timeout_ms => clock::boot_millis().saturating_add(timeout_ms),
    }
}

/// Polls `count` until `wanted` nodes have the connection's writes, or the deadline passes. `tracker` lists the slots that the
/// connection has written to. Returns the latest counts, or zeros if a failover may have lost the writes.
///
/// `count` takes the slots and a timeout in milliseconds. Each owner waits at most that long for its replicas.
///
/// # Errors
/// Fails if CLIENT UNBLOCK has asked for an error.
async fn wait(
    shared: &ConnectionState,
    tracker: &WriteTracker,
    wanted: CopyCounts,
    deadline: u64,
    count: impl AsyncFn(&SlotSet, u64) -> CopyCounts,
) -> Result<CopyCounts, Error> {
    let node = &shared.node;
    let blocking = node.clients.begin_wait(&shared.client, BlockKind::Copies);
    let mut writes = tracker.take();
    let slots = match writes.as_ref().and_then(|it| it.slots.as_ref()) {
        Some(slots) if !slots.is_empty() => slots.iter().copied().collect(),
        Some(_) | None => SlotSet::all(),
    };
    let may_be_lost = |version| node.durability.replication.may_have_lost_writes_since(version);
    let mut changes = node.slots.changes();
    let mut previous = CopyCounts::default();
    loop {
        let left_ms = deadline.saturating_sub(clock::boot_millis());
        let counts = tokio::select! {
            biased;
            counts = count(&slots, left_ms.min(node.settings.initial.forward_timeout_ms)) => counts,
            () = until_ended(shared, &blocking.cancellation) => count(&slots, 0).await,
        };
        // This is checked after the count, because the answers may come from the successor of an owner that failed with the writes.
        if let Some(mut lost) = writes.take_if(|it| it.since_version.is_some_and(may_be_lost)) {
            lost.are_lost = true;
            tracker.set(Some(lost));
            return Ok(CopyCounts::default());
        }
        let is_enough = counts.owners >= wanted.owners && counts.replicas >= wanted.replicas;
        if is_enough && counts != CopyCounts::default() {
            let all_replicas = node.topology.view().policy().replicas as u64;
            if let Some(mut writes) = writes
                && (counts.owners == 0 || counts.replicas < all_replicas)
            {
                // A later command may ask for more copies of these writes, so their slots are kept. But the client has
                // its confirmation, and a failover before its next write must not make that write count as lost.
                writes.since_version = None;
                tracker.set(Some(writes));
            }
            return Ok(counts);
        }
        let is_ended = shared.client.is_closing() || blocking.cancellation.is_cancelled();
        if is_enough || clock::boot_millis() >= deadline || is_ended {
            tracker.set(writes);
            blocking.end_if_unblocked()?;
            // The last round may have been too short for any replica to answer.
            let owners = counts.owners.max(previous.owners);
            return Ok(CopyCounts { owners, replicas: counts.replicas.max(previous.replicas) });
        }
        previous = counts;
        notify::for_change(&mut changes, deadline.min(clock::boot_millis() + PAUSE_MS)).await;
    }
}

/// Returns soon after the node has begun to close the connection, or CLIENT UNBLOCK has cancelled the command.
async fn until_ended(shared: &ConnectionState, cancellation: &Cancellation) {
    loop {
        tokio::time::sleep(Duration::from_millis(CLOSING_CHECK_MS)).await;
        if shared.client.is_closing() || cancellation.is_cancelled() {
            return;
        }
    }
}

/// Asks the owners and the replicas of `slots` to fsync their logs, and returns the counts for the reply to WAITAOF.
async fn count_synced(
    shared: &ConnectionState,
    slots: &SlotSet,
    wanted: u64,
    budget_ms: u64,
    deadline: u64,
) -> CopyCounts {
    let node = &shared.node;
    // The replicas are counted before they are asked to sync, because a replica syncs only what it has received.
    let received = match node.durability.replication.is_enabled() {
        true => count_replicas(shared, slots, wanted, budget_ms).await,
        false => 0,
    };
    let view = node.topology.view();
    let holds = |node: &NodeRef| {
        slots.iter().any(|it| view.owner(it) == Some(node) || view.replicas(it).contains(node))
    };
    let members: Vec<_> = view.members().iter().filter(|member| holds(&member.node)).collect();
    // The disks get some time even if the replicas have used up the timeout, because the reply also counts the owners.
    let deadline =
        deadline.max(clock::boot_millis() + ANSWER_MS_MAX).min(shared.peers().usual_deadline());
    let replies = shared.peers().ask_members(&members, DiskRequest::Sync, deadline).await;
    let has_synced = |node: &NodeRef| {
        members
            .iter()
            .zip(&replies)
            .any(|(member, reply)| member.node == *node && matches!(reply, Ok(Some(_))))
    };
    let unsynced_replicas =
        |slot| view.replicas(slot).iter().filter(|it| !has_synced(it)).count() as u64;
    CopyCounts {
        owners: slots.iter().all(|slot| view.owner(slot).is_some_and(has_synced)).into(),
        replicas: received.saturating_sub(slots.iter().map(unsynced_replicas).max().unwrap_or(0)),
    }
}

/// Asks the owners of `slots` how many replicas have acknowledged all writes so far, and returns the minimum over the slots. Returns 0
/// if an owner does not answer. Each owner waits at most `budget_ms` for `wanted` replicas.
async fn count_replicas(
    shared: &ConnectionState,
    slots: &SlotSet,
    wanted: u64,
    budget_ms: u64,
) -> u64 {
    let deadline = clock::boot_millis() + budget_ms + ANSWER_MS_MAX;
    let request_for = |slots| CountReplicas { slots, wanted, budget_ms };
    let counts = shared.peers().ask_owners(slots, deadline, request_for).await;
    counts.into_iter().map(|count| count.unwrap_or_default().acknowledged).min().unwrap_or(0)
}
