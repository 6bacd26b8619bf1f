//! Nodes for tests over real sockets, in which the test plays the NameNode.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::{
    AttemptId, Config as Topology, MemberInfo, MemberState, MemberUpdate, SlotsConfig, ToNameNode,
};
use annulet_cluster::policy::ClusterPolicy;
use annulet_cluster::settings::Settings;
use annulet_cluster::slot::SlotState;
use annulet_commands::{ChannelKind, Mode, Session};
use annulet_net::secret::ServerHandshake;
use annulet_net::tcp::{self, TcpListener};
use annulet_resp::{OwnedArgs, Progress, RequestParser, write_request};
use annulet_ring::{Epoch, Generation, Slot, SlotSet};
use annulet_store::{Db, UnixMillis};
use bytes::Buf;
use tokio::sync::mpsc;

use crate::config::Config;
use crate::node::Node;
use crate::peer::wire::{LIMITS, LinkPurpose};
use crate::pubsub::broker::{Mailbox, PubSubBroker};
use crate::reconfiguration::assignment;
use crate::state::clients::Clients;
use crate::state::network::ControlLinkState;
use crate::state::workers::Workers;
use crate::util::socket::{IoOutcome, Socket};

const FAR_FUTURE: UnixMillis = UnixMillis(4_000_000_000_000);

/// A node that is a member of the cluster, and its messages to the NameNode.
pub(crate) struct Member {
    pub(crate) node: Arc<Node>,
    pub(crate) said: mpsc::Receiver<ToNameNode>,
    pub(crate) info: MemberInfo,
}

impl Member {
    /// Creates a member whose peer port is not served yet.
    pub(crate) fn new(number: u16, config: Config) -> (Member, TcpListener) {
        let peer = tcp::listen("127.0.0.1:0").expect("a port");
        let listen = format!("127.0.0.1:{}", 20_000 + number);
        let config = Config { listen, shares_process: true, ..config };
        let mut resolved = config.resolve().expect("settings");
        resolved.announce.peer = peer.local_addr().expect("an address").to_string();
        let (control, said) = mpsc::channel(64);
        let addresses = resolved.announce.clone();
        let workers = Workers::start(1).expect("a thread");
        let node = Arc::new(Node::new(config, resolved, Default::default(), workers, control));
        assignment::join(&node, "c".repeat(32), 7);
        node.network.control_link.send_replace(ControlLinkState::Linked);
        node.network.lease.extend(0, u64::MAX);
        let state = MemberState::Active;
        let info = MemberInfo {
            domain: Default::default(),
            node: node.topology.me(),
            addresses,
            state,
            weight: 100,
            has_fixed_weight: false,
            maxmemory: 0,
            pid: 1,
            is_persistent: false,
            is_out_of_service: false,
            is_restarting: false,
        };
        (Member { node, said, info }, peer)
    }

    /// Creates a member that accepts copies.
    pub(crate) fn serving(number: u16, config: Config) -> Member {
        let (member, peer) = Member::new(number, config);
        member.node.lifecycle.has_opened_ports.store(true, std::sync::atomic::Ordering::Relaxed);
        crate::server::handshake::listen(&member.node, peer);
        member
    }

    /// Gives this member the next topology version. Slots should have as many replicas as the decision names.
    pub(crate) fn configure(&self, members: &[&Member], decision: &SlotsConfig) {
        self.configure_with(members, decision, Settings::default());
    }

    /// Gives this member the next topology version, with these cluster settings.
    pub(crate) fn configure_with(
        &self,
        members: &[&Member],
        decision: &SlotsConfig,
        settings: Settings,
    ) {
        let config = Topology {
            generation: Generation(1),
            instance: 1,
            timelines: Default::default(),
            from_version: None,
            version: self.node.topology.view().version() + 1,
            slots: vec![decision.clone()],
            members: MemberUpdate::All(members.iter().map(|member| member.info.clone()).collect()),
            settings,
            replication: ClusterPolicy { replicas: decision.replicas.len(), ..Default::default() },
        };
        drop(assignment::configure(&self.node, &config).expect("a configuration"));
        // These members exchange no batches of messages, which would show that they know each other.
        for peer in self.node.pubsub.broker.state.lock().peers.values_mut() {
            peer.note_contact(true, 0);
        }
    }

    pub(crate) fn put(&self, key: &str, value: &[u8]) {
        let mut guard = self.node.slots.keyspace().lock(Slot::of_key(key.as_bytes()));
        guard.entries().put(UnixMillis(1), Db::default(), key.as_bytes(), value, Some(FAR_FUTURE));
    }

    pub(crate) fn get(&self, key: &str) -> Option<Vec<u8>> {
        let mut guard = self.node.slots.keyspace().lock(Slot::of_key(key.as_bytes()));
        let mut entries = guard.entries();
        let entry = entries.get(UnixMillis(1), Db::default(), key.as_bytes())?;
        entry.value().as_string().map(<[u8]>::to_vec)
    }

    pub(crate) fn state(&self, slot: Slot) -> SlotState {
        self.node.slots.keyspace().lock(slot).companion().state().clone()
    }

    pub(crate) fn keys(&self) -> usize {
        Slot::all().map(|slot| self.node.slots.keyspace().lock(slot).entries().total_len()).sum()
    }

    /// Returns the node's next message to the NameNode.
    pub(crate) async fn says(&mut self) -> ToNameNode {
        let said = tokio::time::timeout(Duration::from_secs(20), self.said.recv()).await;
        said.expect("the node says something").expect("the node lives")
    }

    /// Waits for an ABORT and returns its reason.
    pub(crate) async fn aborts(&mut self) -> String {
        match self.says().await {
            ToNameNode::Abort { reason, .. } => reason,
            other => panic!("{other:?} instead of ABORT"),
        }
    }
}

/// Tells all members that `owner` owns these slots.
pub(crate) fn decide(
    members: &[&Member],
    slots: &SlotSet,
    (epoch, owner, by): (u64, &Member, Option<AttemptId>),
) {
    let decision = SlotsConfig { attempt: by, ..decision(slots, epoch, Some(owner), &[]) };
    members.iter().for_each(|member| member.configure(members, &decision));
}

/// Returns a decision about slots that have had no migration and no failover.
pub(crate) fn decision(
    slots: &SlotSet,
    epoch: u64,
    owner: Option<&Member>,
    replicas: &[&Member],
) -> SlotsConfig {
    SlotsConfig {
        replicas: replicas.iter().map(|it| it.node.topology.me()).collect(),
        failover: Epoch(0),
        waiting_since: None,
        slots: slots.clone(),
        epoch: Epoch(epoch),
        owner: owner.map(|it| it.node.topology.me()),
        attempt: None,
        began: Epoch(1),
    }
}

/// Subscribes a new client to the channel `news`.
pub(crate) fn subscribe(channels: &PubSubBroker) -> Arc<Mailbox> {
    let session = Session::new(1, String::new(), String::new(), 0);
    let client = Clients::new(1, 1, Arc::default()).admit(&session).expect("a free connection");
    let subscriber = Arc::new(Mailbox::new(client, Mode::Standalone));
    channels.subscribe(ChannelKind::Named, b"news", &subscriber);
    subscriber
}

/// Waits until a condition holds.
pub(crate) async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let wait = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait).await.expect(what);
}

/// One side of a connection, which the test controls.
pub(crate) struct FakePeer(pub(crate) Socket);

impl FakePeer {
    /// Connects to a member as another one does.
    pub(crate) async fn call(caller: &Member, member: &Member, purpose: LinkPurpose) -> FakePeer {
        FakePeer(crate::peer::open(&caller.node, &member.info, purpose).await.expect("a greeting"))
    }

    /// Accepts a connection as a target does.
    pub(crate) async fn answer(listener: &TcpListener, member: &Member) -> FakePeer {
        let (stream, _) = listener.accept().await.expect("a call");
        let mut peer = FakePeer(Socket::new(annulet_net::Stream::plaintext(stream)));
        let mut handshake = ServerHandshake::new(member.node.network.secret.clone());
        while !handshake.is_authenticated() {
            let frame = peer.next().await.expect("a frame of the handshake");
            assert_eq!(handshake.handle_frame(frame.as_args(), &mut peer.0.output), Some(Ok(())));
            peer.flush().await;
        }
        let greeting = peer.next().await.expect("a greeting");
        assert_eq!(greeting.as_args().name(), b"PEER");
        let id = member.info.node.id.to_string();
        let inc = member.info.node.inc.to_string();
        peer.send(&["PEER", "ok", &id, &inc]).await;
        peer
    }

    pub(crate) async fn send(&mut self, args: &[&str]) {
        write_request(&mut self.0.output, args.iter().map(|arg| arg.as_bytes()));
        self.flush().await;
    }

    pub(crate) async fn flush(&mut self) {
        while self.0.unsent_bytes() > 0 {
            self.0.turn(false, 0).await.expect("a connection");
        }
    }

    /// Returns the next frame, or `None` when the other side has closed the connection.
    pub(crate) async fn next(&mut self) -> Option<OwnedArgs> {
        let next = async {
            let mut parser = RequestParser::new(LIMITS);
            loop {
                if let Progress::Request { length, .. } = parser.parse(&self.0.input).expect("RESP")
                {
                    let frame = parser.args(&self.0.input).to_owned();
                    self.0.input.advance(length);
                    return Some(frame);
                }
                if self.0.turn(true, 0).await.ok()? == IoOutcome::Closed {
                    return None;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(20), next).await.expect("a frame in time")
    }

    /// Skips frames up to one with this verb.
    pub(crate) async fn until(&mut self, verb: &str) -> OwnedArgs {
        loop {
            let frame = self.next().await.expect("a frame");
            if frame.as_args().name() == verb.as_bytes() {
                return frame;
            }
        }
    }
}
