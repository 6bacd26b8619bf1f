//! A node with a frozen slot: which commands wait for it, and how many may. The test plays the clients and the other
//! node.

mod closing_links;
mod fragments;
mod handshake;
mod key_counts;
mod large_replies;
mod large_requests;
mod late_requests;
pub(crate) mod member;
mod memory;
mod offload;
mod reachability;
pub(crate) mod recorded_frames;
mod scripts;
mod spill;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::{
    Addresses, AttemptId, Config as Topology, MemberInfo, MemberState, MemberUpdate,
    PROTOCOL_VERSION, SlotsConfig,
};
use annulet_cluster::policy::ClusterPolicy;
use annulet_cluster::settings::Settings;
use annulet_cluster::slot::SlotEvent;
use annulet_commands::Mode;
use annulet_net::secret::{ClientHandshake, node_identity};
use annulet_net::tcp;
use annulet_ring::{Epoch, Generation, Incarnation, NodeId, NodeRef, Slot};
use annulet_store::MemoryValueStore;
use bytes::Buf;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::config::Config;
use crate::node::Node;
use crate::node::NodeResources;
use crate::peer;
use crate::peer::wire::forward::ForwardRequest;
use crate::reconfiguration::assignment;
use crate::server::start::accept;
use crate::state::buffer_budget::BufferClass;
use crate::state::network::ControlLinkState;
use crate::state::slots::paused::WritePause;
use crate::state::stats;
use crate::state::workers::Workers;

const ATTEMPT: AttemptId = AttemptId { generation: Generation(1), number: 1 };
const EPOCH: Epoch = Epoch(1);
const TIMEOUT: Duration = Duration::from_secs(20);
/// A request on the frozen slot, and one on another slot.
const CLOSED: &[u8] = b"*3\r\n$6\r\nAPPEND\r\n$1\r\na\r\n$1\r\nx\r\n";
const OPEN: &[u8] = b"*2\r\n$3\r\nGET\r\n$1\r\nb\r\n";

struct Member {
    node: Arc<Node>,
    client: String,
    peer: String,
}

impl Member {
    /// A node that owns every slot and whose slot of `a` is frozen.
    fn new() -> Member {
        Self::with(Config::default())
    }

    fn with(config: Config) -> Member {
        let client = tcp::listen("127.0.0.1:0");
        let peer = tcp::listen("127.0.0.1:0");
        let client = client.expect("a port");
        let peer = peer.expect("a port");
        // The memory of other tests in this process must not count as the node's.
        let config = Config { listen: "127.0.0.1:1".to_owned(), shares_process: true, ..config };
        let resolved = config.resolve().expect("settings");
        let addresses = resolved.announce.clone();
        let workers = Workers::start(1).expect("a thread");
        // No spiller runs, as if the disk had stalled.
        let spill_store =
            config.spill_dir.as_ref().map(|_| Box::new(MemoryValueStore::new(u64::MAX)) as _);
        let resources = NodeResources { spill_store, ..NodeResources::default() };
        let node = Arc::new(Node::new(config, resolved, resources, workers, mpsc::channel(64).0));
        assignment::join(&node, "c".repeat(32), 7);
        node.network.lease.extend(0, u64::MAX);
        let address = |listener: &tcp::TcpListener| listener.local_addr().expect("it").to_string();
        let member = Member { client: address(&client), peer: address(&peer), node };
        member.own_everything(addresses);
        let slot = Slot::of_key(b"a");
        for event in [
            SlotEvent::StartExport { attempt: ATTEMPT, target: another(), epoch: EPOCH },
            SlotEvent::Freeze { attempt: ATTEMPT },
        ] {
            assert!(assignment::slot_event(&member.node, slot, event));
        }
        accept(&member.node, client, Mode::Standalone);
        crate::server::handshake::listen(&member.node, peer);
        member
    }

    fn own_everything(&self, addresses: Addresses) {
        self.configure(addresses, self.node.topology.me(), (1, EPOCH));
    }

    /// Lets a node own every slot.
    fn configure(&self, addresses: Addresses, node: NodeRef, at: (u64, Epoch)) {
        self.configure_replicated(addresses, node, at, Vec::new());
    }

    /// Lets a node own every slot, with replicas that never answer.
    fn configure_replicated(
        &self,
        addresses: Addresses,
        node: NodeRef,
        (version, epoch): (u64, Epoch),
        replicas: Vec<NodeRef>,
    ) {
        let state = MemberState::Active;
        let replication = ClusterPolicy { replicas: replicas.len(), ..Default::default() };
        let slots = SlotsConfig {
            replicas,
            failover: Epoch(0),
            waiting_since: None,
            slots: Slot::all().collect(),
            epoch,
            owner: Some(node.clone()),
            attempt: None,
            began: Epoch::default(),
        };
        let topology = Topology {
            generation: Generation(1),
            instance: 1,
            timelines: Default::default(),
            from_version: None,
            version,
            slots: vec![slots],
            members: MemberUpdate::All(vec![MemberInfo {
                is_persistent: false,
                is_out_of_service: false,
                is_restarting: false,
                domain: Default::default(),
                node,
                addresses,
                state,
                weight: 100,
                has_fixed_weight: false,
                maxmemory: 0,
                pid: 1,
            }]),
            settings: Settings::default(),
            replication,
        };
        drop(assignment::configure(&self.node, &topology).expect("a configuration"));
    }

    /// Gives the migration up, so that waiting commands run.
    fn thaw(&self) {
        assert!(assignment::slot_event(
            &self.node,
            Slot::of_key(b"a"),
            SlotEvent::Cancel { attempt: ATTEMPT }
        ));
    }

    /// Fills the room for waiting commands, or frees it.
    fn crowd(&self, is_crowded: bool) {
        let most = BufferClass::WaitingCommands.ceiling_bytes() as usize;
        let (before, now) = if is_crowded { (0, most) } else { (most, 0) };
        stats::adjust(&self.node.stats.peer_waiting_bytes, before, now);
    }

    /// Waits until this many clients are connected.
    async fn has_clients(&self, count: usize) {
        let has_clients = async {
            while self.node.clients.count() != count {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, has_clients).await.expect("a connection stays open");
    }

    /// Waits until this many commands wait, of clients and of the other node's frames.
    async fn waits(&self, commands: u64) {
        let waits = async {
            while stats::get(&self.node.stats.waiting) != commands {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, waits).await.unwrap_or_else(|_| {
            panic!("{} wait and not {commands}", stats::get(&self.node.stats.waiting))
        });
    }
}

fn another() -> NodeRef {
    NodeRef { id: NodeId::new("another").expect("an id"), inc: Incarnation(2) }
}

struct Wire(TcpStream);

impl Wire {
    async fn to(address: &str) -> Wire {
        Wire(TcpStream::connect(address).await.expect("a connection"))
    }

    /// Opens a link as another node does.
    async fn link(member: &Member) -> Wire {
        let mut wire = Wire::to(&member.peer).await;
        let identity = node_identity(Some(&"c".repeat(32)), another().id, another().inc);
        let mut caller = ClientHandshake::new(member.node.network.secret.clone(), identity);
        wire.send(&request(&caller.challenge())).await;
        let nonce = wire.second_word().await;
        let proof = caller.prove(&[b"CHALLENGE", nonce.as_bytes()]).expect("a nonce");
        wire.send(&request(&proof.each_ref().map(String::as_str))).await;
        caller.check(&[b"PROVED", wire.second_word().await.as_bytes()]).expect("the same secret");
        let version = PROTOCOL_VERSION.to_string();
        let hello =
            ["PEER", &version, &"c".repeat(32), "another", &another().inc.to_string(), "link"];
        wire.send(&request(&hello)).await;
        let welcome = ["PEER", "ok", "127.0.0.1:1", &member.node.topology.me().inc.to_string()];
        wire.receives(&request(&welcome)).await;
        wire
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.expect("a connection");
    }

    /// Reads a frame of two words, and returns the second one.
    async fn second_word(&mut self) -> String {
        for _ in 0..4 {
            self.line().await;
        }
        self.line().await.trim_end().to_owned()
    }

    /// Reads one line.
    async fn line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let byte = tokio::time::timeout(TIMEOUT, self.0.read_u8()).await;
            line.push(byte.expect("a line in time").expect("a connection"));
        }
        String::from_utf8(line).expect("text")
    }

    async fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).await.expect("a connection");
        bytes
    }

    /// Reads the first 13 bytes of the next answer. Skips the `DELAY` frames before it, because they depend on time.
    async fn start_of_answer(&mut self) -> Vec<u8> {
        loop {
            let start = self.bytes(13).await;
            if start != b"*5\r\n$5\r\nDELAY" {
                return start;
            }
            // The end of this line, and two lines for each of the four fields.
            for _ in 0..9 {
                self.line().await;
            }
        }
    }

    /// Reads the answer to a frame, without the reports behind its replies, which contain times.
    async fn answer_without_reports(&mut self) -> Vec<u8> {
        let header = self.start_of_answer().await;
        let mut fields = header.strip_prefix(b"RES").expect("a RES frame");
        let count = fields.get_u16_le();
        let id = fields.get_u64_le();
        // The tick depends on time.
        self.bytes(8).await;
        let mut table = Vec::new();
        let mut replies = Vec::new();
        let cells = self.bytes(4 * usize::from(count)).await;
        for cell in cells.as_chunks().0.iter().map(|it| i32::from_le_bytes(*it)) {
            let bytes = self.bytes(cell.max(0) as usize % (1 << 30)).await;
            let reply = if cell < 1 << 30 {
                &bytes
            } else {
                stats::CallReport::split(&bytes).expect("a report").0
            };
            table.push(cell.min(reply.len() as i32));
            replies.extend_from_slice(reply);
        }
        answer(id, &table, &replies)
    }

    /// Reads exactly these bytes.
    async fn receives(&mut self, mut bytes: &[u8]) {
        while bytes.starts_with(b"RES") {
            let read = self.answer_without_reports().await;
            bytes = bytes
                .strip_prefix(&read[..])
                .unwrap_or_else(|| panic!("{} instead of {}", text(&read), text(bytes)));
        }
        if bytes.starts_with(b"*4\r\n$6\r\nANSWER") {
            let start = self.start_of_answer().await;
            bytes = bytes.strip_prefix(&start[..]).expect("an ANSWER frame");
        }
        let mut read = vec![0; bytes.len()];
        let whole = tokio::time::timeout(TIMEOUT, self.0.read_exact(&mut read)).await;
        assert!(matches!(whole, Ok(Ok(_))), "{} instead of {}", text(&read), text(bytes));
        assert_eq!(text(&read), text(bytes));
    }
}

fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

fn request(words: &[&str]) -> Vec<u8> {
    let mut bytes = bytes::BytesMut::new();
    annulet_resp::write_request(&mut bytes, words.iter().map(|word| word.as_bytes()));
    bytes.to_vec()
}

fn forward(id: u64, requests: &[&[u8]]) -> Vec<u8> {
    forward_within(20_000, id, requests)
}

/// A frame whose sender waits for this many milliseconds.
fn forward_within(budget_ms: u64, id: u64, requests: &[&[u8]]) -> Vec<u8> {
    forward_routed_by(1, budget_ms, id, requests)
}

/// A frame whose sender has this version of the topology.
fn forward_routed_by(topology: u64, budget_ms: u64, id: u64, requests: &[&[u8]]) -> Vec<u8> {
    forward_with_window(u32::MAX, topology, budget_ms, id, requests)
}

/// A frame with a window of this many bytes.
fn forward_with_window(
    window_bytes: u32,
    topology: u64,
    budget_ms: u64,
    id: u64,
    requests: &[&[u8]],
) -> Vec<u8> {
    let mut bytes = bytes::BytesMut::new();
    let frame = ForwardRequest {
        window_bytes,
        priority: (crate::state::clients::reply_room::ReplyPriority::Early, 0),
        id,
        db: annulet_store::Db::default(),
        version: annulet_resp::Version::Resp2,
        budget_ms,
        topology,
        count: requests.len() as u32,
        requests: &requests.concat(),
        ids: &[],
        tracker_id: 0,
        step: &[],
        duplicates: &[],
    };
    frame.encode(&mut bytes);
    bytes.to_vec()
}

/// An answer to a frame: the table, and the replies behind it.
fn answer(id: u64, table: &[i32], replies: &[u8]) -> Vec<u8> {
    let count = (table.len() as u16).to_le_bytes();
    let table: Vec<u8> = table.iter().flat_map(|cell| cell.to_le_bytes()).collect();
    [b"RES", &count[..], &id.to_le_bytes(), &table, replies].concat()
}

#[tokio::test]
async fn when_too_much_waits_a_client_lets_one_command_wait_and_is_not_read_beyond_it() {
    let member = Member::new();
    let mut waiting = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    member.crowd(true);
    waiting.send(&[CLOSED, CLOSED, OPEN, CLOSED].concat()).await;
    member.waits(1).await;
    // Commands on other slots are served.
    other.send(&OPEN.repeat(3)).await;
    other.receives(&b"$-1\r\n".repeat(3)).await;
    member.waits(1).await;
    member.thaw();
    waiting.receives(b":1\r\n:2\r\n$-1\r\n:3\r\n").await;
    member.waits(0).await;
    member.crowd(false);
    assert_eq!(member.node.stats.waiting_bytes(), 0);
}

#[tokio::test]
async fn while_there_is_room_all_commands_of_a_client_wait_even_when_it_leaves() {
    let member = Member::new();
    let mut waiting = Wire::to(&member.client).await;
    waiting.send(&[CLOSED, CLOSED, OPEN, CLOSED].concat()).await;
    member.waits(4).await;
    assert_eq!(member.node.stats.waiting_bytes(), (3 * CLOSED.len() + OPEN.len()) as u64);
    drop(waiting);
    // What was sent before the link closed still runs, once.
    member.thaw();
    member.waits(0).await;
    let mut other = Wire::to(&member.client).await;
    other.send(b"*2\r\n$6\r\nSTRLEN\r\n$1\r\na\r\n").await;
    other.receives(b":3\r\n").await;
    assert_eq!(member.node.stats.waiting_bytes(), 0);
}

#[tokio::test]
async fn what_another_node_forwards_may_wait_however_much_this_node_has_forwarded() {
    let member = Member::new();
    let most = BufferClass::WaitingCommands.ceiling_bytes() as usize;
    stats::adjust(&member.node.stats.client_waiting_bytes, 0, most);
    let mut link = Wire::link(&member).await;
    link.send(&forward(1, &[CLOSED, OPEN])).await;
    link.receives(&answer(1, &[0, 5], b"$-1\r\n")).await;
    member.thaw();
    link.receives(&answer(1, &[4, 0], b":1\r\n")).await;
}

#[tokio::test]
async fn when_too_much_waits_what_another_node_forwards_goes_back_and_the_link_is_read_on() {
    let member = Member::new();
    let mut link = Wire::link(&member).await;
    link.send(&forward(1, &[CLOSED, OPEN])).await;
    link.receives(&answer(1, &[0, 5], b"$-1\r\n")).await;
    member.waits(1).await;
    assert_eq!(member.node.stats.waiting_bytes(), CLOSED.len() as u64);
    member.crowd(true);
    link.send(&forward(2, &[OPEN, CLOSED, CLOSED])).await;
    link.receives(&answer(2, &[5, -4, -4], b"$-1\r\n")).await;
    link.send(&request(&["PROBE"])).await;
    link.receives(&request(&["ALIVE", "127.0.0.1:1", &member.node.topology.me().inc.to_string()]))
        .await;
    member.thaw();
    link.receives(&answer(1, &[4, 0], b":1\r\n")).await;
    member.waits(0).await;
    member.crowd(false);
    assert_eq!(member.node.stats.waiting_bytes(), 0);
}

#[tokio::test]
async fn commands_wait_beyond_their_deadline_for_backpressure_and_for_a_namenode_that_is_up() {
    for is_backpressure in [false, true] {
        let member = Member::with(Config { forward_timeout_ms: 100, ..Config::default() });
        let node = &member.node;
        let pause = is_backpressure.then(|| WritePause::new(&node.slots, Slot::of_key(b"a")));
        match is_backpressure {
            true => member.thaw(),
            false => drop(node.network.control_link.send_replace(ControlLinkState::Linked)),
        }
        let mut client = Wire::to(&member.client).await;
        client.send(&[CLOSED, &request(&["DEL", "a", "b"]), CLOSED].concat()).await;
        member.waits(3).await;
        // The sender of a forwarded command is told to wait on, each time after half of the timeout.
        let mut link = Wire::link(&member).await;
        link.send(&forward_within(100, 1, &[&request(&["PERSIST", "a"])])).await;
        link.receives(&answer(1, &[0], b"").repeat(6)).await;
        pause.map_or_else(|| member.thaw(), drop);
        client.receives(b":1\r\n:1\r\n:1\r\n").await;
    }
}
