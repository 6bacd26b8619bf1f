//! Runs SCAN. Each call scans a part of the cluster's slots, on this node or at their owners.
//!
//! Slots are scanned in ascending order. A call that meets a slot that it cannot scan now returns what it has, and the next call
//! continues at that slot. A call waits only if it has made no progress at all. No slot is therefore skipped, and an unreachable
//! node delays only the scans that have reached its slots.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use annulet_commands::{Mode, ScanArgs, ScanCursor, ScanPage};
use annulet_net::clock;
use annulet_resp::{Error, Reply};
use annulet_ring::Slot;

use crate::exec::call::{NotRun, OwnedCall};
use crate::exec::scan::scan_local;
use crate::exec::wait_reason::WaitReason;
use crate::node::Node;
use crate::peer::requests::{AskError, Scan};
use crate::session::barrier;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::session::retry::Retry;

/// For how long after a call a cluster client may go on with its scan, in milliseconds. The NameNode adds no key group meanwhile, because
/// a key could move to a node that the client has finished.
const CLUSTER_SCAN_MS: u64 = 3_600_000;

/// Starts a task that runs one call of SCAN. The connection's later requests wait until the task ends.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        let page = run(shared, &OwnedCall::new(command.head, command.args.clone())).await?;
        page.write(command.head.db, &mut Reply::new(out, command.head.version));
        Ok(())
    });
}

pub(super) async fn run(shared: &ConnectionState, command: &OwnedCall) -> Result<ScanPage, Error> {
    let scan = ScanArgs::parse(command.args.as_args())?;
    let start = scan.cursor.map(|cursor| cursor.resume_in(command.head.db));
    let mut scanned = ScanPage::at(start);
    // An unsharded database is in one slot.
    let last = command.head.db.slot().unwrap_or(Slot::LAST);
    let mut retry = Retry::new(&shared.node);
    while let Some(cursor) = scanned.next
        && !scan.is_done(&scanned)
    {
        let wait_reason = match shared.mode {
            Mode::Standalone => scan_at_owner(shared, command, &scan, last, &mut scanned).await?,
            Mode::Cluster => {
                scan_for_cluster_client(shared, command, &scan, last, &mut scanned).await?
            }
        };
        if scanned.next.is_some_and(|next| next.slot() > last) {
            scanned.next = None;
        }
        if scanned.next != Some(cursor) {
            continue;
        }
        if start != Some(cursor) {
            break;
        }
        retry.wait(cursor.slot(), &wait_reason).await?;
    }
    Ok(scanned)
}

/// Continues a SCAN on the node that owns the cursor's slot, at most up to slot `last`, and adds the keys to `scanned`. If the cursor
/// has not advanced, the returned value says why. Otherwise that value has no meaning.
async fn scan_at_owner(
    shared: &ConnectionState,
    command: &OwnedCall,
    scan: &ScanArgs<'_>,
    last: Slot,
    scanned: &mut ScanPage,
) -> Result<WaitReason, Error> {
    let Some(cursor) = scanned.next else { return Ok(WaitReason::Unavailable) };
    let view = shared.node.topology.view();
    if view.owner(cursor.slot()) == Some(&shared.node.topology.me()) {
        let obstacle = scan_local(
            &shared.node,
            &command.head.call(command.args.as_args()),
            scan,
            last,
            scanned,
        )
        .await?;
        return Ok(obstacle.map_or(WaitReason::Unavailable, WaitReason::from));
    }
    let Some(owner) = view.owner_member(cursor.slot()) else { return Ok(WaitReason::NoOwner) };
    let rest = scanned.rest(scan, command.args.as_args());
    let request = Scan { db: command.head.db, last, command: rest };
    let peers = shared.peers();
    match peers.send(owner, &request, peers.usual_deadline()).response().await {
        Ok(page) => match scanned.advance(&page) {
            true => Ok(WaitReason::Unavailable),
            false => Err(Error::Other("ERR unexpected reply from another node".to_owned())),
        },
        Err(AskError::Unsent(reason) | AskError::Unknown(reason)) => {
            Ok(WaitReason::Unreachable(reason))
        }
        Err(AskError::Expired) => Ok(WaitReason::Unavailable),
        Err(AskError::Failed(error)) => Err(error),
    }
}

/// Continues a SCAN for a Redis Cluster client, which scans each node separately. It covers this node's slots. So that no key is
/// missed, it also scans slots that have left this node within the last hour, on their new nodes.
async fn scan_for_cluster_client(
    shared: &ConnectionState,
    command: &OwnedCall,
    scan: &ScanArgs<'_>,
    last: Slot,
    scanned: &mut ScanPage,
) -> Result<WaitReason, Error> {
    let node = &shared.node;
    node.stats.scanned_until_ms.fetch_max(clock::boot_millis() + CLUSTER_SCAN_MS, Relaxed);
    let call = command.head.call(command.args.as_args());
    while let Some(obstacle) = scan_local(node, &call, scan, last, scanned).await?
        && let Some(cursor) = scanned.next
    {
        if obstacle != NotRun::NotOwner {
            return Ok(obstacle.into());
        }
        if let Some(end) = end_of_migrated(node, cursor.slot()) {
            return scan_at_owner(shared, command, scan, end.min(last), scanned).await;
        }
        scanned.next = cursor.next_slot().and_then(|next| first_covered(node, next.slot()));
    }
    Ok(WaitReason::Unavailable)
}

/// Returns the beginning of the first slot from `first` on that this node owns, or that has recently migrated away from it.
fn first_covered(node: &Node, first: Slot) -> Option<ScanCursor> {
    let now_ms = clock::boot_millis();
    // The migration of a slot is noted before the slot leaves these sets.
    let counts = node.slots.keyspace().served_counts();
    let is_covered = |&slot: &Slot| {
        counts.served().contains(slot)
            || counts.in_transition().contains(slot)
            || node.migration.recently_migrated.contains(slot, now_ms)
    };
    (first.get()..).map_while(Slot::new).find(is_covered).map(ScanCursor::at)
}

/// Returns the end of the range of consecutive slots, starting at `first`, that have recently migrated away from this node. Returns
/// `None` if `first` is not such a slot.
fn end_of_migrated(node: &Node, first: Slot) -> Option<Slot> {
    let now_ms = clock::boot_millis();
    let slots = (first.get()..).map_while(Slot::new);
    slots.take_while(|&slot| node.migration.recently_migrated.contains(slot, now_ms)).last()
}
