//! Renews this node's [lease](annulet_cluster::node_lease) with the other members while the NameNode does not answer, renews theirs, and
//! turns clients away when the lease has ended. All of it runs on the control threads, which wait for no slot and no disk.
//!
//! | time without a lease | what clients see |
//! |---|---|
//! | at once | Commands that need the cluster wait. |
//! | [`CUT_OFF_MS`] | Subscribers and tracking clients are closed, because they miss messages. |
//! | `forward-timeout-ms` | The node refuses all commands that need the cluster, and is not ready. |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_cluster::node_lease::{RenewalRequest, node_lease_ms};
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_resp::write_request;
use annulet_ring::NodeRef;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::node::Node;
use crate::peer::connect;
use crate::peer::requests::codec;
use crate::peer::wire::LinkPurpose;
use crate::state::network::ControlLinkState;
use crate::util::socket::Socket;

/// The time between two looks at the lease, in milliseconds.
const TICK_MS: u64 = 100;
/// The time between two requests to the same member, in milliseconds.
const RENEWAL_MS: u64 = 200;
/// A node is cut off when it has tried for this many milliseconds to renew a lease that has ended.
const CUT_OFF_MS: u64 = 500;
/// The connection of a member that sends no request for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

const RENEW: &[u8] = b"RENEW";
const RENEWED: &[u8] = b"RENEWED";

/// A request for the lease that the NameNode or another member has granted.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Renewal {
    /// When the request was made, in milliseconds since boot.
    pub(super) sent_ms: u64,
    /// The number of the protection report in the request.
    pub(super) report_number: u64,
}

impl Renewal {
    /// Extends the lease, and releases the replies and messages that wait for the protection report.
    pub(super) fn apply(self, node: &Node) {
        extend(node, self.sent_ms);
        if node.durability.protection.confirm(self.report_number) {
            node.pubsub.release_messages();
        }
    }
}

/// Extends the lease as if it had been requested at `sent_ms`.
pub(super) fn extend(node: &Node, sent_ms: u64) {
    if node.network.lease.extend(sent_ms, node_lease_ms(node.topology.view().policy())) {
        node.slots.changed();
    }
}

/// Keeps the lease valid for as long as that is possible, until the node stops. Must be called inside the control runtime.
pub(crate) async fn run(node: Arc<Node>) {
    let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut peers = PeerRequests::default();
    let mut outage = Outage::default();
    loop {
        tokio::select! {
            biased;
            () = node.lifecycle.stopped() => return,
            _ = ticks.tick() => outage.tick(&node),
            () = node.durability.protection.awaited.notified() => {
                node.network.heartbeat_requested.notify_one();
            }
            Some(Ok((member, answer))) = peers.under_way.join_next() => peers.record(&member, answer),
        }
        let is_due = clock::boot_millis() >= node.network.lease.peers_due_ms.load(Relaxed);
        if has_joined(&node) && (is_due || !node.network.has_namenode()) {
            peers.renew(&node);
        } else {
            // This ends the requests and their connections.
            peers = PeerRequests::default();
        }
    }
}

fn has_joined(node: &Node) -> bool {
    *node.network.control_link.borrow() != ControlLinkState::New
}

/// For how long this node has waited in vain. It counts ticks, so that a pause of the process does not count.
/// Only its tick says whether the node is cut off, so a renewal on another thread cannot leave the flags wrong.
#[derive(Debug, Default)]
struct Outage {
    without_lease_ms: u64,
    unconfirmed_ms: u64,
}

impl Outage {
    fn tick(&mut self, node: &Node) {
        let lease = &node.network.lease;
        let protection = &node.durability.protection;
        lease.follow_wall_clock();
        let count = |waited_ms, is_waiting| if is_waiting { waited_ms + TICK_MS } else { 0 };
        self.without_lease_ms = count(self.without_lease_ms, has_joined(node) && !lease.is_valid());
        self.unconfirmed_ms = count(self.unconfirmed_ms, protection.is_unconfirmed());

        let is_cut_off = self.without_lease_ms > CUT_OFF_MS;
        match (lease.is_cut_off.swap(is_cut_off, Relaxed), is_cut_off) {
            (false, true) => tracing::warn!(
                "this node reaches neither the NameNode nor a majority of the members, and serves no slot until it does"
            ),
            (true, false) => tracing::info!("this node is in touch with the cluster again"),
            (false, false) | (true, true) => {}
        }
        if is_cut_off || node.lifecycle.suspension.is_refused() {
            // At each tick, because a client can turn on tracking without waiting.
            node.pubsub.broker.close_listeners();
        }
        let wait_ms = node.settings.initial.forward_timeout_ms.max(CUT_OFF_MS);
        if node.lifecycle.suspension.set_cut_off(self.without_lease_ms > wait_ms) {
            node.slots.changed();
        }
        if self.unconfirmed_ms > wait_ms {
            protection.time_out();
        }
    }
}

/// A member's renewal, with the connection for the next request.
type Answer = Option<(Renewal, Socket)>;

/// This node's requests to the other members.
#[derive(Default)]
struct PeerRequests {
    peers: BTreeMap<NodeRef, Peer>,
    under_way: JoinSet<(NodeRef, Answer)>,
}

#[derive(Default)]
struct Peer {
    socket: Option<Socket>,
    is_under_way: bool,
    requested: Option<Renewal>,
    granted: Option<Renewal>,
}

impl PeerRequests {
    fn record(&mut self, member: &NodeRef, answer: Answer) {
        let Some(peer) = self.peers.get_mut(member) else { return };
        peer.is_under_way = false;
        if let Some((renewal, socket)) = answer {
            (peer.granted, peer.socket) = (Some(renewal), Some(socket));
        }
    }

    /// Sends the requests that are due, and applies what a majority has granted so far.
    fn renew(&mut self, node: &Arc<Node>) {
        let view = node.topology.view();
        let me = node.topology.me();
        self.peers.retain(|member, _| view.knows(member));
        if !view.knows(&me) {
            return;
        }
        let protection = node.durability.protection.report();
        let request = RenewalRequest { version: view.version(), protection };
        let own = Renewal { sent_ms: clock::boot_millis(), report_number: protection.number };
        for member in view.members().iter().filter(|it| it.node != me) {
            let peer = self.peers.entry(member.node.clone()).or_default();
            let is_recent = |it: Renewal| {
                own.sent_ms < it.sent_ms + RENEWAL_MS && it.report_number == own.report_number
            };
            if peer.is_under_way || peer.requested.is_some_and(is_recent) {
                continue;
            }
            (peer.is_under_way, peer.requested) = (true, Some(own));
            let asked = ask(Arc::clone(node), member.clone(), peer.socket.take(), request);
            let member = member.node.clone();
            self.under_way.spawn(async move { (member, asked.await.map(|socket| (own, socket))) });
        }
        let granted = self.peers.values().filter_map(|it| it.granted).chain([own]);
        if let Some(renewal) = granted_by_majority(granted.collect(), &view) {
            renewal.apply(node);
        }
    }
}

/// Returns the latest renewal that a majority of the members has granted or surpassed.
fn granted_by_majority(mut granted: Vec<Renewal>, view: &View) -> Option<Renewal> {
    // A later request never has an earlier report.
    granted.sort_unstable_by_key(|it| std::cmp::Reverse((it.sent_ms, it.report_number)));
    granted.get(view.members().len() / 2).copied()
}

/// Asks a member to renew the lease. Returns the connection if the member has done so.
async fn ask(
    node: Arc<Node>,
    member: MemberInfo,
    socket: Option<Socket>,
    request: RenewalRequest,
) -> Option<Socket> {
    let exchange = async {
        let mut socket = match socket {
            Some(socket) => socket,
            None => connect::open(&node, &member, LinkPurpose::NodeLease).await.ok()?,
        };
        write_request(&mut socket.output, [RENEW, &codec::encode(&request)]);
        let answer = connect::next_frame(&mut socket).await.ok()?;
        (answer.as_args().name() == RENEWED).then_some(socket)
    };
    timeout(connect::OPEN_TIMEOUT, exchange).await.ok()?
}

/// Renews the lease of `member` at each of its requests. Closes the connection instead if the member must not serve.
pub(crate) async fn grant(node: &Node, mut socket: Socket, member: &NodeRef) {
    while let Ok(Ok(frame)) = timeout(IDLE_TIMEOUT, connect::next_frame(&mut socket)).await
        && let Some(body) = frame.as_args().get(1).filter(|_| frame.as_args().name() == RENEW)
        && let Some(request) = codec::decode(body)
        && renew_for(node, member, request)
    {
        write_request(&mut socket.output, [RENEWED]);
    }
}

fn renew_for(node: &Node, member: &NodeRef, request: RenewalRequest) -> bool {
    // A process that stops, or is no member any more, could not tell the NameNode.
    let view = node.topology.view();
    if node.lifecycle.is_stopped() || !view.knows(&node.topology.me()) || !view.knows(member) {
        return false;
    }
    let mut renewals = node.network.lease.peer_renewals.lock();
    let is_news = !renewals.is_unreported(member);
    let is_renewed = renewals.renew(clock::boot_millis(), member, request);
    if is_renewed && is_news {
        node.network.heartbeat_requested.notify_one();
    }
    is_renewed
}
