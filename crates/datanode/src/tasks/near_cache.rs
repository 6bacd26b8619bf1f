//! Sends the messages of the [near cache](crate::state::near_cache). As a holder, this node acquires and renews leases. As an owner,
//! it recalls them.
//!
//! No message is ever repeated. If one is lost, its leases end by themselves.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_cluster::read_lease::{READ_LEASE_GRACE_PERIOD_MS, READ_LEASE_MS, ReadLeaseId};
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_resp::Version;
use annulet_ring::Slot;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::peer::requests::{
    AcquireLeases, LeasedRead, PeerRequest, Peers, RecallLeases, RenewLeases,
};
use crate::reconfiguration::settings::{ConfigChange, change_cluster};
use crate::state::near_cache::{Acquisition, TICK_MS};
use crate::state::stats;
use crate::state::workers::Worker;
use crate::util::notify;

/// The pause after an attempt to announce read leases to the cluster.
const ANNOUNCEMENT_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the node stops. While the near cache is off, this task sleeps without a timer.
pub(crate) async fn run(node: Arc<Node>, worker: Rc<Worker>) {
    let peers = Peers::new(&node, &worker);
    let cache = &node.network.near_cache;
    let leases = &node.slots.read_leases;
    let mut tick = pin!(sleep(Duration::ZERO));
    let mut announcement: Option<JoinHandle<()>> = None;
    let mut awaited_recalls = false;
    loop {
        tokio::select! {
            biased;
            () = node.lifecycle.stopped() => return,
            () = &mut tick, if cache.bytes_max() > 0 || leases.is_used() => {
                tick.set(sleep(Duration::from_millis(TICK_MS)));
                renew(&node, peers);
                leases.sweep();
                // A write may wait for memory although the recalls for an eviction are already over.
                if std::mem::replace(&mut awaited_recalls, node.memory.awaits_recalls()) {
                    node.slots.wake_waiting();
                }
                // A new cluster assigns its slots first, so that they do not wait for leases that cannot exist.
                let view = node.topology.view();
                if !view.settings().has_read_leases()
                    && Slot::all().any(|slot| view.owner(slot).is_some())
                    && announcement.as_ref().is_none_or(JoinHandle::is_finished)
                {
                    announcement = Some(spawn_local(announce(Arc::clone(&node))));
                }
            }
            () = leases.recalled.notified() => recall(&node, peers),
            () = cache.wanted.notified() => acquire(&node, peers),
        }
    }
}

/// Records in the cluster's settings that read leases are in use. No lease is granted before that, because a node that takes a slot over
/// has to know of the leases even if its own near cache is off (R29).
async fn announce(node: Arc<Node>) {
    if let Err(error) = change_cluster(&node, ConfigChange::of_read_leases()).await {
        tracing::debug!(%error, "the near cache cannot start yet");
    }
    sleep(ANNOUNCEMENT_PAUSE).await;
}

/// Asks the owners for the leases that the near cache wants.
fn acquire(node: &Arc<Node>, peers: Peers<'_>) {
    let reads = node.network.near_cache.take_acquisitions().into_iter().map(
        |Acquisition { number, key }| {
            (
                key.slot,
                LeasedRead {
                    number,
                    db: key.db,
                    is_resp3: key.version == Version::Resp3,
                    request: key.request,
                },
            )
        },
    );
    let asked_ms = clock::boot_millis();
    for (owner, reads) in by_owner(&node.topology.view(), reads) {
        let request = AcquireLeases { holder: node.topology.me().inc.0 as u64, reads };
        let response = ask(node, peers, owner, &request);
        let node = Arc::clone(node);
        spawn_local(async move {
            let mut replies = response.await.unwrap_or_default().into_iter();
            for read in request.reads {
                node.network.near_cache.complete(read.number, asked_ms, replies.next().flatten());
            }
        });
    }
}

/// Asks the owners to extend the leases of all entries that are still in use.
fn renew(node: &Arc<Node>, peers: Peers<'_>) {
    let asked_ms = clock::boot_millis();
    for (owner, leases) in by_owner(&node.topology.view(), node.network.near_cache.tick(asked_ms)) {
        let request = RenewLeases { holder: node.topology.me().inc.0 as u64, leases };
        let response = ask(node, peers, owner, &request);
        let node = Arc::clone(node);
        spawn_local(async move {
            let Some(refused) = response.await else { return };
            let cache = &node.network.near_cache;
            // The refused leases go first. Their numbers are then unknown, so they cannot be extended.
            refused.into_iter().for_each(|number| cache.release(number, asked_ms));
            request.leases.iter().for_each(|it| cache.extend(it.number, asked_ms));
        });
    }
}

/// Sends the pending recalls, and wakes the commands that wait for them when their leases have ended.
fn recall(node: &Arc<Node>, peers: Peers<'_>) {
    // A recalled lease is not renewed, so all of these have ended after one grace period.
    let (mut recalls, ended_ms) = node
        .slots
        .read_leases
        .with(|table, now_ms| (table.take_recalls(), now_ms + READ_LEASE_GRACE_PERIOD_MS));
    stats::add(&node.stats.lease_recalls, recalls.len() as u64);
    recalls.sort_unstable();
    let view = node.topology.view();
    for ids in recalls.chunk_by(|a, b| a.holder == b.holder) {
        let holder = ids[0].holder;
        let request = RecallLeases(ids.iter().map(|id| id.number).collect());
        let member = view.members().iter().find(|it| it.node.inc.0 as u64 == holder);
        // The request stays open after its leases have ended, so that a dead link is noticed and replaced.
        let call = member.map(|it| peers.send(it, &request, peers.usual_deadline()));
        let node = Arc::clone(node);
        spawn_local(async move {
            let mut response = pin!(async { call?.response().await.ok() });
            let outcome = timeout(notify::until(ended_ms), &mut response).await;
            if outcome != Ok(Some(())) {
                stats::add(&node.stats.lease_recall_timeouts, request.0.len() as u64);
                while clock::boot_millis() < ended_ms {
                    sleep(notify::until(ended_ms)).await;
                }
            }
            let leases = &node.slots.read_leases;
            let frees_a_key = leases.with(|table, now_ms| {
                request.0.iter().fold(false, |any, &number| {
                    any | table.release(now_ms, ReadLeaseId { holder, number })
                })
            });
            if frees_a_key {
                node.slots.wake_waiting();
            }
            if outcome.is_err() {
                leases.overdue_holders.lock().push(holder);
                response.await;
                leases.overdue_holders.lock().extract_if(.., |it| *it == holder).next();
            }
        });
    }
}

/// Sends a request to another member at once. The future returns `None` if there is no such member, or if the response takes longer than
/// a lease lasts.
fn ask<R: PeerRequest>(
    node: &Node,
    peers: Peers<'_>,
    member: Option<&MemberInfo>,
    request: &R,
) -> impl Future<Output = Option<R::Response>> + use<R> {
    let deadline = clock::boot_millis() + READ_LEASE_MS;
    let call = member
        .filter(|it| it.node != node.topology.me())
        .map(|it| peers.send(it, request, deadline));
    async move { timeout(notify::until(deadline), call?.response()).await.ok()?.ok() }
}

/// Groups items by the owners of their slots.
fn by_owner<T>(
    view: &View,
    items: impl IntoIterator<Item = (Slot, T)>,
) -> impl Iterator<Item = (Option<&MemberInfo>, Vec<T>)> {
    let mut groups = BTreeMap::new();
    for (slot, item) in items {
        groups
            .entry(*view.owner_index(slot))
            .or_insert_with(|| (view.owner_member(slot), Vec::new()))
            .1
            .push(item);
    }
    groups.into_values()
}
