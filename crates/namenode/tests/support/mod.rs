//! A DataNode without data and a client that reads replies, both over real sockets.

// Each test binary uses its own part of this.
#![allow(dead_code)]
#![allow(clippy::unwrap_used)]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use annulet_cluster::message::{
    Addresses, Load, MigrationOrder, PROTOCOL_VERSION, Registration, SlotsAtEpoch, ToNameNode,
    ToNode,
};
use annulet_cluster::view::View;
use annulet_net::secret::{ClientHandshake, Secret, node_identity};
use annulet_net::tcp::TcpListener;
use annulet_net::{FrameReader, FrameWriter, random, tcp};
use annulet_resp::{Limits, write_request};
use annulet_ring::{Incarnation, NodeId, NodeRef, SlotSet};
use bytes::BytesMut;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// A test that waits for something for this long is taken to hang.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// The cluster secret of [`patient_config`] and of the fake nodes.
pub(crate) const SECRET: &str = "the secret of this cluster";

/// Returns the settings of a NameNode on a free port that does not declare a slow node dead.
pub(crate) fn patient_config() -> annulet_namenode::Config {
    annulet_namenode::Config {
        listen: "127.0.0.1:0".to_owned(),
        secret: Secret::new(SECRET).ok(),
        bootstrap_ms: 60_000,
        cluster_node_timeout: 3_600_000,
        ..Default::default()
    }
}

/// A reply.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    Text(String),
    Error(String),
    Integer(i64),
    Null,
    Array(Vec<Value>),
    Map(Vec<Value>),
    Push(Vec<Value>),
    Verbatim(String),
}

impl Value {
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Text(text) | Self::Error(text) | Self::Verbatim(text) => text,
            other => panic!("no text: {other:?}"),
        }
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(self.text()).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub(crate) fn items(&self) -> &[Value] {
        match self {
            Self::Array(items) | Self::Map(items) | Self::Push(items) => items,
            other => panic!("no items: {other:?}"),
        }
    }
}

/// A client.
pub(crate) struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    pub(crate) async fn connect(address: &str) -> Self {
        let stream = tcp::connect(address, HANG_TIMEOUT).await.expect("the NameNode listens");
        Self { stream: BufReader::new(stream) }
    }

    /// Connects, and authenticates with the cluster secret.
    pub(crate) async fn admin(address: &str) -> Self {
        let mut client = Self::connect(address).await;
        assert_eq!(client.call(&["AUTH", SECRET]).await.text(), "OK");
        client
    }

    pub(crate) async fn call(&mut self, words: &[&str]) -> Value {
        let mut request = BytesMut::new();
        write_request(&mut request, words.iter().map(|word| word.as_bytes()));
        self.write(&request).await;
        self.read().await
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.expect("the connection is open");
    }

    /// Writes to a connection that may have been closed.
    pub(crate) async fn try_write(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes).await;
    }

    pub(crate) async fn read(&mut self) -> Value {
        let reply = tokio::time::timeout(HANG_TIMEOUT, Box::pin(self.read_value()));
        reply.await.expect("a reply in time").expect("the connection is open")
    }

    /// Whether the connection ends.
    pub(crate) async fn is_closed(&mut self) -> bool {
        let end = tokio::time::timeout(HANG_TIMEOUT, self.stream.read_u8()).await;
        end.expect("an end in time").is_err()
    }

    async fn read_value(&mut self) -> std::io::Result<Value> {
        let mut line = String::new();
        if self.stream.read_line(&mut line).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let (kind, rest) = line.trim_end_matches(['\r', '\n']).split_at(1);
        Ok(match kind {
            "+" => Value::Text(rest.to_owned()),
            "-" => Value::Error(rest.to_owned()),
            ":" => Value::Integer(rest.parse().expect("a number")),
            "_" => Value::Null,
            "$" if rest == "-1" => Value::Null,
            "$" => Value::Text(self.read_bulk(rest).await?),
            "=" => Value::Verbatim(self.read_bulk(rest).await?),
            "*" => Value::Array(self.read_items(rest, 1).await?),
            "%" => Value::Map(self.read_items(rest, 2).await?),
            ">" => Value::Push(self.read_items(rest, 1).await?),
            _ => panic!("no reply: {line:?}"),
        })
    }

    async fn read_bulk(&mut self, length: &str) -> std::io::Result<String> {
        let mut bytes = vec![0; length.parse::<usize>().expect("a length") + 2];
        self.stream.read_exact(&mut bytes).await?;
        bytes.truncate(bytes.len() - 2);
        Ok(String::from_utf8(bytes).expect("text"))
    }

    async fn read_items(&mut self, count: &str, times: usize) -> std::io::Result<Vec<Value>> {
        let mut items = Vec::new();
        for _ in 0..count.parse::<usize>().expect("a count") * times {
            items.push(Box::pin(self.read_value()).await?);
        }
        Ok(items)
    }
}

/// The state of a fake DataNode, as tests see it.
#[derive(Debug, Default)]
pub(crate) struct FakeNodeState {
    pub(crate) view: Arc<View>,
    pub(crate) welcomes: u32,
    pub(crate) migrations: u32,
    pub(crate) leaving: Option<ToNode>,
    pub(crate) drained: bool,
    pub(crate) refused: Option<String>,
    /// Bytes of the configurations that were received; counted only with a [`ViewCache`].
    pub(crate) config_bytes: usize,
}

/// The views of several fake nodes, by version. With it, only one of hundreds of nodes has to parse and apply a configuration.
pub(crate) type ViewCache = Arc<Mutex<std::collections::BTreeMap<u64, Arc<View>>>>;

/// Returns the number after a key such as `"version":` near the start of a JSON message, without parsing the rest.
pub(crate) fn leading_number(json: &[u8], key: &str) -> Option<u64> {
    let start = String::from_utf8_lossy(&json[..json.len().min(160)]);
    start.split_once(key)?.1.split(',').next()?.parse().ok()
}

/// A fake DataNode: answers probes, commits every migration at once, and reconnects when its link breaks.
pub(crate) struct FakeNode {
    pub(crate) node: NodeRef,
    pub(crate) seen: Arc<Mutex<FakeNodeState>>,
    say: mpsc::Sender<ToNameNode>,
    tasks: Vec<JoinHandle<()>>,
}

impl FakeNode {
    /// Starts a node whose peer port is `peer`, or any free one.
    pub(crate) async fn start(name_node: &str, id: &str, peer: &str) -> Self {
        Self::start_with_cache(name_node, id, peer, None)
    }

    /// Starts a node that shares its views with others.
    pub(crate) fn start_with_cache(
        name_node: &str,
        id: &str,
        peer: &str,
        views: Option<ViewCache>,
    ) -> Self {
        let node =
            NodeRef { id: NodeId::new(id).expect("an id"), inc: Incarnation(random::u128()) };
        let listener = tcp::listen(peer).expect("a free port");
        let peer = listener.local_addr().expect("it listens").to_string();
        let seen = Arc::new(Mutex::new(FakeNodeState::default()));
        let (say, said) = mpsc::channel(16);
        let link = Link {
            name_node: name_node.to_owned(),
            node: node.clone(),
            peer,
            seen: Arc::clone(&seen),
            said,
            views,
        };
        let tasks =
            vec![tokio::spawn(answer_probes(listener, node.clone())), tokio::spawn(link.run())];
        Self { node, seen, say, tasks }
    }

    pub(crate) async fn say(&self, message: ToNameNode) {
        self.say.send(message).await.expect("the node runs");
    }

    pub(crate) fn owned(&self) -> usize {
        let seen = self.seen.lock().expect("no panic");
        annulet_ring::Slot::all().filter(|&slot| seen.view.owner(slot) == Some(&self.node)).count()
    }
}

impl Drop for FakeNode {
    /// Ends the node without notice, like `kill -9`.
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

async fn answer_probes(listener: TcpListener, node: NodeRef) {
    while let Ok((stream, _)) = listener.accept().await {
        let (read, write) = stream.into_split();
        let mut reader = FrameReader::new(read, Limits::default());
        let mut writer = FrameWriter::new(write);
        if let Ok(Some(frame)) = reader.next().await {
            assert_eq!(frame.name(), b"PROBE");
            let id = node.id.to_string();
            let inc = node.inc.to_string();
            let _ = writer.send([b"ALIVE".as_slice(), id.as_bytes(), inc.as_bytes()]).await;
        }
    }
}

struct Link {
    name_node: String,
    node: NodeRef,
    peer: String,
    seen: Arc<Mutex<FakeNodeState>>,
    said: mpsc::Receiver<ToNameNode>,
    views: Option<ViewCache>,
}

impl Link {
    async fn run(mut self) {
        loop {
            if let Ok(stream) = tcp::connect(&self.name_node, HANG_TIMEOUT).await {
                self.serve(stream).await;
            }
            if self.is_over() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn is_over(&self) -> bool {
        let seen = self.seen.lock().expect("no panic");
        seen.drained || seen.refused.is_some()
    }

    fn registration(&self) -> Registration {
        let view = self.seen.lock().expect("no panic").view.clone();
        let [client, cluster, drain] = [1, 2, 3].map(|port| format!("127.0.0.1:{port}"));
        Registration {
            disk: None,
            large_slots: Vec::new(),
            unix_ms: None,
            domain: Default::default(),
            protocol: PROTOCOL_VERSION,
            is_reconnect: false,
            is_suspended: false,
            cluster_id: None,
            node: self.node.clone(),
            addresses: Addresses {
                sentinel: String::new(),
                client,
                cluster,
                peer: self.peer.clone(),
                drain,
            },
            weight: None,
            maxmemory: 0,
            pid: std::process::id(),
            release: "fake".to_owned(),
            namenodes: String::new(),
            local_ip: String::new(),
            proxied_address: None,
            hash_seed: None,
            epoch_max: view.epoch_max(),
            generation_max: view.generation(),
            instance: view.instance(),
            timelines: view.timelines().clone(),
            known: view.decisions(),
            members: view.members().to_vec(),
            settings: view.settings().clone(),
            version: view.version(),
        }
    }

    async fn serve(&mut self, stream: TcpStream) {
        let (read, write) = stream.into_split();
        let mut reader = FrameReader::new(read, Limits::default());
        let mut writer = FrameWriter::new(write);
        let identity = node_identity(None, &self.node.id, self.node.inc);
        let mut caller = ClientHandshake::new(Secret::new(SECRET).unwrap(), identity);
        let Ok(()) = writer.send(caller.challenge().map(str::as_bytes)).await else { return };
        let Ok(Some(answer)) = reader.next().await else { return };
        let proof = caller.prove(&Vec::from_iter(answer.iter())).expect("a challenge");
        let Ok(()) = writer.send(proof.each_ref().map(String::as_bytes)).await else { return };
        let Ok(Some(answer)) = reader.next().await else { return };
        caller.check(&Vec::from_iter(answer.iter())).expect("the same secret");
        let mut outbox = vec![ToNameNode::Register(self.registration())];
        let mut beats = tokio::time::interval(Duration::from_millis(200));
        let mut sequence = 0;
        loop {
            for message in outbox.drain(..) {
                let (verb, body) = message.encode();
                if writer.send([verb.as_bytes(), body.as_bytes()]).await.is_err() {
                    return;
                }
            }
            tokio::select! {
                frame = reader.next() => match frame {
                    Ok(Some(frame)) => self.receive(frame.name(), frame.get(1).unwrap_or_default(), &mut outbox),
                    _ => return,
                },
                Some(message) = self.said.recv() => outbox.push(message),
                _ = beats.tick() => {
                    sequence += 1;
                    outbox.push(self.heartbeat(sequence));
                }
            }
        }
    }

    fn heartbeat(&self, sequence: u64) -> ToNameNode {
        let version = self.seen.lock().expect("no panic").view.version();
        ToNameNode::Heartbeat {
            sequence,
            version,
            load: Load { keys: 5, replicates_synchronously: true, ..Load::default() },
        }
    }

    fn receive(&self, verb: &[u8], body: &[u8], outbox: &mut Vec<ToNameNode>) {
        let mut obey = || self.obey(ToNode::decode(verb, body).expect("a message"), outbox);
        let Some(views) = self.views.as_ref().filter(|_| verb == b"CONFIG") else { return obey() };
        let version = leading_number(body, "\"version\":").expect("a version");
        let mut views = views.lock().expect("no panic");
        let view = views.entry(version).or_insert_with(|| {
            obey();
            Arc::clone(&self.seen.lock().expect("no panic").view)
        });
        let mut seen = self.seen.lock().expect("no panic");
        seen.view = Arc::clone(view);
        seen.config_bytes += body.len();
    }

    fn obey(&self, message: ToNode, outbox: &mut Vec<ToNameNode>) {
        let mut seen = self.seen.lock().expect("no panic");
        match message {
            ToNode::Welcome { config, .. } => {
                seen.welcomes += 1;
                if let Some(config) = config {
                    seen.view = seen.view.apply(&config).expect("a usable configuration").into();
                }
            }
            ToNode::Config(config) => seen.view = seen.view.apply(&config).expect("no gap").into(),
            ToNode::Migrate(MigrationOrder { attempt, target, slots, .. }) => {
                seen.migrations += 1;
                let at = |slot| SlotsAtEpoch {
                    slots: SlotSet::from_iter([slot]),
                    epoch: seen.view.epoch(slot),
                };
                let slots = slots.iter().map(at).collect();
                outbox.push(ToNameNode::Commit { attempt, target, slots });
            }
            ToNode::Refused { reason, .. } => seen.refused = Some(reason),
            leaving @ ToNode::Leaving { .. } => seen.leaving = Some(leaving),
            ToNode::ListRestored | ToNode::Discard { .. } => {}
            ToNode::Drained => seen.drained = true,
            ToNode::Grant { .. } | ToNode::Changed { .. } => {}
        }
    }
}

/// Waits until a condition holds, for about a minute at most.
pub(crate) async fn eventually(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    for _ in 0..6000 {
        if is_so().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("never came true: {what}");
}

/// Waits until the cluster reports that it is settled and has this many members.
pub(crate) async fn settled(client: &mut Client, members: u64) {
    let mut last = serde_json::Value::Null;
    for _ in 0..1200 {
        last = client.call(&["STATUS"]).await.json();
        if last["settled"] == true && last["members"] == members {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("not settled: {last}");
}
