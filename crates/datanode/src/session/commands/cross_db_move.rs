//! Runs MOVE and COPY from or to an unsharded database.
//!
//! If both databases are unsharded, and on one node without replicas or a log, the command runs there while both are locked.
//! Otherwise this node carries out the steps one by one.
//!
//! MOVE first stores the key in the new database. It then removes the key from the old database, provided that the key has not
//! changed meanwhile. If the key has changed, the copy is removed and the move starts again. So the move itself cannot lose the
//! key, but for a moment other clients see it in both databases.
//!
//! The two databases fail independently. So MOVE makes each of its changes to the new database durable before it takes the next step.

use std::cell::RefCell;
use std::rc::Rc;

use annulet_cluster::message::MemberInfo;
use annulet_cluster::view::View;
use annulet_commands::{COPY_TO, CrossDbTransfer, MOVE_FROM, MOVE_TO, Spec, WATCH_KEYS};
use annulet_net::clock;
use annulet_resp::{Error, OwnedArgs, Reply, Version};
use annulet_ring::{ShardedDatabases, Slot, SlotSet};
use annulet_store::{Db, WatchToken};
use bytes::BytesMut;

use super::value_fetch::ValueFetch;
use super::watch;
use super::watch::WatchRegistration;
use crate::exec::call::{OwnedCall, RequestHead, outcome_unknown, slots_of};
use crate::exec::wait_reason::WaitReason;
use crate::peer::PeerResponse;
use crate::peer::requests::{CountReplicas, DiskRequest};
use crate::session::barrier;
use crate::session::barrier::BarrierCommand;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::session::retry::Retry;
use crate::session::routing::split;
use crate::session::routing::split::SplitRequest;
use crate::util::notify;

/// MOVE between databases starts again if the key changes while it is being copied. It fails after this many attempts.
const TRIES_MAX: usize = 100;
/// MOVE makes no further attempt once its attempts have copied this many bytes.
const COPIED_BYTES_MAX: usize = 100 * 1024 * 1024;
/// The delay before MOVE asks the replicas and disks again, in milliseconds. A change of the topology ends the delay earlier.
const PAUSE_MS: u64 = 100;

/// Starts a task that runs MOVE or COPY between two databases, which may be on different nodes. The connection's later requests wait
/// until the task ends.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    // A transfer usually counts as a write to all slots already. But this request may have been noted as a write to one slot, just
    // before its target database was unsharded.
    shared.writes.include_all_slots();
    barrier::spawn(shared, request, async |shared, command, out| {
        let head = command.head;
        let args = command.args.as_args();
        let sharded = shared.node.memory.commands.databases.sharded();
        let transfer = CrossDbTransfer::parse(head.spec, args, head.db, sharded);
        // Each kind has its own memory rules, and only the separate steps apply those of the target.
        if transfer.is_some_and(|it| it.target.kind() != head.db.kind()) {
            return run_across_nodes(shared, command, sharded, out).await;
        }
        let slots = slots_of(head.spec, head.db, args);
        let mut retry = Retry::new(&shared.node);
        let done = loop {
            let view = shared.node.topology.view();
            let owner = view.owner(slots[0]);
            // Two slots have a change record each: a failover or a crash must not keep the deletion and lose the copy.
            let has_disks = view.members().iter().any(|member| member.is_persistent);
            let has_replicas = view.policy().replicas > 0
                || slots.iter().any(|slot| !view.replicas(*slot).is_empty());
            let has_change_records = slots.len() > 1 && (has_replicas || has_disks);
            if has_change_records || slots.iter().any(|slot| view.owner(*slot) != owner) {
                return run_across_nodes(shared, command, sharded, out).await;
            }
            let reason = match shared.route(&view, slots[0]) {
                None if owner != Some(&shared.node.topology.me()) => WaitReason::NoOwner,
                None => match split::run_local(shared, OwnedCall::new(head, command.args.clone()))
                    .await
                {
                    Ok(done) => break done,
                    Err(reason) => reason.into(),
                },
                Some(route) => {
                    match split::send(shared, route, head, retry.deadline(), args).response().await
                    {
                        PeerResponse::Reply(done) => break done,
                        PeerResponse::NotRun(reason) => reason,
                        PeerResponse::Answer(_) => WaitReason::Unavailable,
                        PeerResponse::Unknown { reason, .. } => {
                            return Err(outcome_unknown(&shared.node.network, head.spec, &reason));
                        }
                    }
                }
            };
            retry.wait(slots[0], &reason).await?;
        };
        command.report.replace(done.report);
        *out = done.reply;
        Ok(())
    });
}

/// Runs MOVE or COPY in separate steps: reads the value at the node of the source database, stores it at the node of the target
/// database, and for MOVE deletes the original.
async fn run_across_nodes(
    shared: &Rc<ConnectionState>,
    command: &BarrierCommand,
    sharded: ShardedDatabases,
    out: &mut BytesMut,
) -> Result<(), Error> {
    let head = command.head;
    let args = command.args.clone();
    let shared = Rc::clone(shared);
    // It goes on when the client has closed its connection: a key that is half moved would stay in both databases.
    let transfer = tokio::task::spawn_local(async move {
        let transfer = CrossDbTransfer::parse(head.spec, args.as_args(), head.db, sharded)
            .ok_or(Error::Syntax)?;
        match transfer.moves {
            true => {
                let watcher = WatchToken { is_strict: true, ..watch::new_watcher(&shared.node) };
                let moved = move_key(&shared, transfer, head.db, &watcher.encode()).await;
                let registration =
                    |db| WatchRegistration { db, key: transfer.key.to_vec(), watcher };
                watch::release(&shared, [head.db, transfer.target].map(registration).into());
                moved
            }
            false => copy_key(&shared, transfer, head.db).await,
        }
    });
    let ended = || Error::Indeterminate { reason: "The node is stopping".to_owned() };
    let is_done = transfer.await.map_err(|_| ended())??;
    Reply::new(out, head.version).integer(is_done.into());
    Ok(())
}

async fn copy_key(
    shared: &ConnectionState,
    transfer: CrossDbTransfer<'_>,
    source: Db,
) -> Result<bool, Error> {
    let replaces: &[u8] = if transfer.replaces { b"1" } else { b"" };
    Ok(copy_value(shared, transfer, source, &COPY_TO, replaces).await?.is_some())
}

/// Reads the value, and stores it in the target database with the internal command `store`, whose second argument is `option`. Returns
/// the length of the encoded value, or `None` if nothing was stored.
async fn copy_value(
    shared: &ConnectionState,
    transfer: CrossDbTransfer<'_>,
    source: Db,
    store: &'static Spec,
    option: &[u8],
) -> Result<Option<usize>, Error> {
    let report = RefCell::default();
    let mut fetch = ValueFetch::new(shared, source, &report);
    fetch.first_pass([transfer.key].into_iter()).await?;
    let mut pair = OwnedArgs::default();
    fetch.append_to(&mut pair).await?;
    let Some(value) = pair.as_args().get(1) else { return Ok(None) };
    let stored = ask(shared, store, transfer.target, &[transfer.new, option, value]).await?;
    Ok((!stored.is_empty()).then_some(value.len()))
}

async fn move_key(
    shared: &ConnectionState,
    transfer: CrossDbTransfer<'_>,
    source: Db,
    watcher: &[u8],
) -> Result<bool, Error> {
    let CrossDbTransfer { key, target, .. } = transfer;
    let target_slot = target.slot_of(key);
    let mut copied_bytes = 0;
    for _ in 0..TRIES_MAX {
        if copied_bytes >= COPIED_BYTES_MAX {
            break;
        }
        // The key is watched before its value is read, so that every change after the read is noticed.
        ask(shared, &WATCH_KEYS, source, &[key, watcher]).await?;
        let before = shared.node.topology.view();
        match copy_value(shared, transfer, source, &MOVE_TO, watcher).await? {
            Some(bytes) => copied_bytes += bytes,
            None => return Ok(false),
        }
        let removed = async {
            make_durable(shared, target_slot, &before).await?;
            ask(shared, &MOVE_FROM, source, &[key, watcher]).await.map(|reply| reply == b"1")
        };
        let removed = removed.await;
        match &removed {
            Ok(true) => return Ok(true),
            Err(Error::Indeterminate { .. }) => {
                let reason = format!(
                    "The key is in database {target}, and may still be in database {source}: its deletion there was not confirmed"
                );
                return Err(shared.node.network.explain_wait(Error::Indeterminate { reason }));
            }
            Ok(false) | Err(_) => {}
        }
        // A copy that has expired is as good as a removed copy. A copy that a client has changed must stay.
        let taken_back = ask(shared, &MOVE_FROM, target, &[key, watcher]).await;
        if taken_back.is_ok_and(|reply| reply != b"0")
            && make_durable(shared, target_slot, &before).await.is_ok()
        {
            removed?;
            continue;
        }
        let reason = format!(
            "The key has changed or a node has failed during the move. The key may be in both databases, {source} and {target}"
        );
        return Err(Error::Indeterminate { reason });
    }
    let reason = "The key changes too often to be moved to another node; it is where it was";
    Err(Error::TryAgain { reason: reason.to_owned() })
}

/// Waits until the acknowledged writes to `slot` are on all its in-sync replicas, and are synced by every node that keeps the slot on
/// disk. `before` is the topology from before those writes.
///
/// # Errors
/// `-TRYAGAIN` if that takes longer than `forward-timeout`, or if a failure may have lost the writes.
async fn make_durable(shared: &ConnectionState, slot: Slot, before: &View) -> Result<(), Error> {
    let node = &shared.node;
    let not_durable = || Error::TryAgain {
        reason:
            "A node of the destination database has failed or is too slow; the key is where it was"
                .to_owned(),
    };
    let deadline = shared.peers().usual_deadline();
    let mut changes = node.slots.changes();
    // A replica syncs only what it has received, so the replicas come first.
    while !(is_replicated(shared, slot, deadline).await && sync_disks(shared, slot, deadline).await)
    {
        if clock::boot_millis() >= deadline {
            return Err(not_durable());
        }
        notify::for_change(&mut changes, deadline.min(clock::boot_millis() + PAUSE_MS)).await;
    }
    // This is checked last, because the answers may come from the successor of an owner that failed with the writes. The node
    // records only that some slot may have lost writes, so the topology has to show that this slot has failed.
    let may_be_lost = node.topology.view().has_failed_since(slot, before.epoch(slot))
        && node.durability.replication.may_have_lost_writes_since(before.version());
    if may_be_lost { Err(not_durable()) } else { Ok(()) }
}

/// Returns whether the owner of `slot` confirms by `deadline` that all its replicas have its writes. The owner is always asked, because
/// this node may not know the latest replicas, or the replication mode in which the owner accepted the writes.
async fn is_replicated(shared: &ConnectionState, slot: Slot, deadline: u64) -> bool {
    let budget_ms = deadline.saturating_sub(clock::boot_millis());
    let request_for = |slots| CountReplicas { slots, wanted: u64::MAX, budget_ms };
    let counts =
        shared.peers().ask_owners(&SlotSet::from_iter([slot]), deadline, request_for).await;
    matches!(counts[..], [Ok(count)] if count.is_complete)
}

/// Asks every node that keeps `slot` on disk to fsync its log. Returns whether all have done so by `deadline`.
async fn sync_disks(shared: &ConnectionState, slot: Slot, deadline: u64) -> bool {
    let view = shared.node.topology.view();
    let holds = |member: &&MemberInfo| {
        view.owner(slot) == Some(&member.node) || view.replicas(slot).contains(&member.node)
    };
    let members: Vec<_> =
        view.members().iter().filter(|it| it.is_persistent).filter(holds).collect();
    let replies = shared.peers().ask_members(&members, DiskRequest::Sync, deadline).await;
    view.owner(slot).is_some() && replies.iter().all(|reply| matches!(reply, Ok(Some(_))))
}

/// Runs an internal command on the node that owns its key, and returns the bytes of its string reply. A null reply gives no bytes.
async fn ask(
    shared: &ConnectionState,
    spec: &'static Spec,
    db: Db,
    words: &[&[u8]],
) -> Result<Vec<u8>, Error> {
    let args: OwnedArgs =
        std::iter::once(spec.name.as_bytes()).chain(words.iter().copied()).collect();
    let head = RequestHead { spec, db, version: Version::Resp2 };
    let split = SplitRequest { head, args: args.as_args() };
    let [answer] =
        split::run_parts(shared, &split, &RefCell::default(), u64::MAX).await?.into_strings();
    Ok(answer)
}
