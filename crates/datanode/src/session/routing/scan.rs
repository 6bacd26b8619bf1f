//! Runs SCAN. Each call scans a part of the cluster's slots, on this node or at their owners.
//!
//! Slots are scanned in ascending order. A call that meets a slot that it cannot scan now returns what it has, and the next call
//! continues at that slot. A call waits only if it has made no progress at all. No slot is therefore skipped, and an unreachable
//! node delays only the scans that have reached its slots.

use std::rc::Rc;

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

/// Runs one call of SCAN as a barrier, so the connection's later requests wait until it ends.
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
    if shared.mode == Mode::Cluster && command.head.db.group().is_some() {
        // Each node shows the grouped keys of its hash slots. So a change of the group takes no key to a node that the client has finished.
        let is_covered = covered_slots(&shared.node);
        scanned.gather.retain(|key| is_covered(Slot::of_key(key)));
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

/// Continues a SCAN for a Redis Cluster client, which scans each node separately. So that no key is missed, it also scans on other
/// nodes: the slots that have left this node within the last hour, and the slot of the key group.
async fn scan_for_cluster_client(
    shared: &ConnectionState,
    command: &OwnedCall,
    scan: &ScanArgs<'_>,
    last: Slot,
    scanned: &mut ScanPage,
) -> Result<WaitReason, Error> {
    let node = &shared.node;
    let call = command.head.call(command.args.as_args());
    let group_slot = call.db.group().map(|_| call.db.own_slot());
    while let Some(obstacle) = scan_local(node, &call, scan, last, scanned).await?
        && let Some(cursor) = scanned.next
    {
        if obstacle != NotRun::NotOwner {
            return Ok(obstacle.into());
        }
        let in_group = group_slot.filter(|it| *it == cursor.slot());
        if let Some(end) = end_of_migrated(node, cursor.slot()).or(in_group) {
            return scan_at_owner(shared, command, scan, end.min(last), scanned).await;
        }
        let is_covered = covered_slots(node);
        let mut later = (cursor.slot().get() + 1..).map_while(Slot::new);
        scanned.next =
            later.find(|it| is_covered(*it) || group_slot == Some(*it)).map(ScanCursor::at);
    }
    Ok(WaitReason::Unavailable)
}

/// Returns a test for the slots that this node owns, or that have recently migrated away from it.
fn covered_slots(node: &Node) -> impl Fn(Slot) -> bool {
    let now_ms = clock::boot_millis();
    // The migration of a slot is noted before the slot leaves these sets.
    let counts = node.slots.keyspace().served_counts();
    let mut slots = counts.served().clone();
    slots.union_with(counts.in_transition());
    move |slot| slots.contains(slot) || node.migration.recently_migrated.contains(slot, now_ms)
}

/// Returns the end of the range of consecutive slots, starting at `first`, that have recently migrated away from this node. Returns
/// `None` if `first` is not such a slot.
fn end_of_migrated(node: &Node, first: Slot) -> Option<Slot> {
    let now_ms = clock::boot_millis();
    let slots = (first.get()..).map_while(Slot::new);
    slots.take_while(|&slot| node.migration.recently_migrated.contains(slot, now_ms)).last()
}
