//! The nodes to which requests are sent, each with a queue.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use tokio::sync::Notify;

use super::Request;

/// The largest number of known nodes; addresses of further ones in MOVED replies are ignored.
const NODES_MAX: usize = 4096;

/// Identifies a node for as long as the router knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct NodeIndex(u32);

/// A port of a DataNode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// For cluster clients: accepts keys that the node owns.
    Cluster,
    /// The client port: accepts every key.
    Client,
}

/// A new node, for which a task has to keep a connection.
#[derive(Debug)]
pub(crate) struct NewNode {
    pub(crate) index: NodeIndex,
    pub(crate) address: Arc<str>,
    /// Notified when there are requests to send, or the state of the node has changed.
    pub(crate) work: Arc<Notify>,
}

#[derive(Debug)]
struct Node {
    address: Arc<str>,
    port: Port,
    queue: VecDeque<Request>,
    member: bool,
    /// The reason why there is no connection.
    connect_error: Option<String>,
    connected: bool,
    work: Arc<Notify>,
}

/// All nodes. The index of a removed node is reused.
#[derive(Debug, Default)]
pub(crate) struct NodeTable {
    nodes: Vec<Option<Node>>,
    by_address: HashMap<Arc<str>, NodeIndex>,
    new: Vec<NewNode>,
    /// The client ports that take new requests.
    client_ports: Vec<String>,
    /// Requests for any node while there is none.
    stranded: Vec<(Port, Request)>,
    /// The client port that got the last request.
    last_client_port: Option<NodeIndex>,
    turn: usize,
}

impl NodeTable {
    /// Sets the members' cluster ports; returns their indices in this order.
    pub(crate) fn set_members<'a>(
        &mut self,
        addresses: impl Iterator<Item = &'a str>,
    ) -> Vec<NodeIndex> {
        self.set_port(Port::Cluster, addresses)
    }

    /// Sets the members' client ports. They are connected to when there is something to send.
    pub(crate) fn set_client_ports<'a>(&mut self, addresses: impl Iterator<Item = &'a str>) {
        self.client_ports =
            addresses.filter(|address| !address.is_empty()).map(str::to_owned).collect();
        let client_ports = std::mem::take(&mut self.client_ports);
        let known =
            client_ports.iter().filter(|address| self.by_address.contains_key(address.as_str()));
        let known: Vec<&str> = known.map(String::as_str).collect();
        self.set_port(Port::Client, known.into_iter());
        self.client_ports = client_ports;
    }

    fn set_port<'a>(
        &mut self,
        port: Port,
        addresses: impl Iterator<Item = &'a str>,
    ) -> Vec<NodeIndex> {
        let indexes: Vec<NodeIndex> =
            addresses.filter_map(|address| self.ensure(address, port)).collect();
        let members: HashSet<u32> = indexes.iter().map(|index| index.0).collect();
        for (index, node) in (0..).zip(&mut self.nodes) {
            if let Some(node) = node.as_mut().filter(|node| node.port == port) {
                let was_member = std::mem::replace(&mut node.member, members.contains(&index));
                // A node that is not a member may have lost the last route to it.
                if !(was_member && node.member) {
                    node.work.notify_one();
                }
            }
        }
        indexes
    }

    pub(crate) fn client_ports(&self) -> &[String] {
        &self.client_ports
    }

    /// Returns the node that a MOVED names; without a host it is that of the node that has replied.
    pub(crate) fn find_moved(&mut self, told_by: NodeIndex, address: &str) -> Option<NodeIndex> {
        let (host, port) = address.rsplit_once(':')?;
        match host {
            "" => {
                let host = self.address(told_by).rsplit_once(':').map_or("", |(host, _)| host);
                self.ensure(&format!("{host}:{port}"), Port::Cluster)
            }
            // Redis writes IPv6 hosts without brackets.
            _ if host.contains(':') && !host.starts_with('[') => {
                self.ensure(&format!("[{host}]:{port}"), Port::Cluster)
            }
            _ => self.ensure(address, Port::Cluster),
        }
    }

    fn ensure(&mut self, address: &str, port: Port) -> Option<NodeIndex> {
        if let Some(index) = self.by_address.get(address) {
            return Some(*index);
        }
        let vacant = self.nodes.iter().position(Option::is_none).unwrap_or(self.nodes.len());
        if vacant == NODES_MAX {
            return None;
        }
        let index = NodeIndex(u32::try_from(vacant).ok()?);
        let address = Arc::<str>::from(address);
        let work = Arc::new(Notify::new());
        let node = Node {
            address: address.clone(),
            port,
            queue: VecDeque::new(),
            member: true,
            connect_error: None,
            connected: false,
            work: work.clone(),
        };
        if vacant == self.nodes.len() {
            self.nodes.push(None);
        }
        self.nodes[vacant] = Some(node);
        self.by_address.insert(address.clone(), index);
        self.new.push(NewNode { index, address, work });
        Some(index)
    }

    pub(crate) fn take_new(&mut self) -> Vec<NewNode> {
        std::mem::take(&mut self.new)
    }

    pub(crate) fn push(&mut self, index: NodeIndex, request: Request) {
        if let Some(node) = self.node_mut(index) {
            node.queue.push_back(request);
            if node.queue.len() == 1 {
                node.work.notify_one();
            }
        }
    }

    /// Adds the request to the queue of some node with this port.
    pub(crate) fn push_to_any(&mut self, port: Port, request: Request) {
        self.turn = self.turn.wrapping_add(1);
        let chosen = match port {
            Port::Cluster => self.choose_cluster_port(),
            Port::Client => self.choose_client_port(),
        };
        match chosen {
            Some(index) => self.push(index, request),
            None => self.stranded.push((port, request)),
        }
    }

    /// Returns the cluster ports in turn, preferably connected ones.
    fn choose_cluster_port(&self) -> Option<NodeIndex> {
        let all = self.indexes().into_iter().filter_map(|index| Some((index, self.node(index)?)));
        let (connected, others): (Vec<_>, Vec<_>) = all
            .filter(|(_, node)| node.port == Port::Cluster && node.member)
            .partition(|(_, node)| node.connected);
        let candidates = if connected.is_empty() { others } else { connected };
        Some(candidates[self.turn.checked_rem(candidates.len())?].0)
    }

    /// Returns one client port for as long as it works, which keeps published messages in order.
    fn choose_client_port(&mut self) -> Option<NodeIndex> {
        let works = |node: &Node| {
            node.connect_error.is_none() && self.client_ports.iter().any(|it| **it == *node.address)
        };
        if !self.last_client_port.and_then(|index| self.node(index)).is_some_and(works) {
            let address =
                self.client_ports[self.turn.checked_rem(self.client_ports.len())?].clone();
            self.last_client_port = self.ensure(&address, Port::Client);
        }
        self.last_client_port
    }

    /// Sends no new requests to this client port, unless it is the last one. Those in progress go on.
    pub(crate) fn avoid_client_port(&mut self, address: &str) {
        if self.client_ports.iter().any(|it| it != address) {
            self.client_ports.retain(|it| it != address);
        }
    }

    pub(crate) fn push_stranded(&mut self) {
        for (port, request) in std::mem::take(&mut self.stranded) {
            self.push_to_any(port, request);
        }
    }

    pub(crate) fn has_stranded(&self) -> bool {
        !self.stranded.is_empty()
    }

    /// Drops stranded requests whose callers have cancelled.
    pub(crate) fn purge_stranded(&mut self) {
        self.stranded.retain(|(_, request)| !request.reply_sender.is_over());
    }

    pub(crate) fn pop(&mut self, index: NodeIndex) -> Option<Request> {
        self.node_mut(index)?.queue.pop_front()
    }

    /// Removes the requests from the queue for which `which` returns true.
    pub(crate) fn recall(
        &mut self,
        index: NodeIndex,
        which: impl Fn(&Request) -> bool,
    ) -> Vec<Request> {
        let Some(node) = self.node_mut(index) else { return Vec::new() };
        let (recalled, rest): (Vec<_>, VecDeque<_>) = {
            let mut recalled = Vec::new();
            let mut rest = VecDeque::new();
            for request in node.queue.drain(..) {
                if which(&request) { recalled.push(request) } else { rest.push_back(request) }
            }
            (recalled, rest)
        };
        node.queue = rest;
        recalled
    }

    /// Sets why there is no connection; `None`: there is one.
    pub(crate) fn set_connect_error(&mut self, index: NodeIndex, connect_error: Option<String>) {
        if let Some(node) = self.node_mut(index) {
            node.connected = connect_error.is_none();
            node.connect_error = connect_error;
        }
    }

    pub(crate) fn address(&self, index: NodeIndex) -> &str {
        self.node(index).map_or("", |node| &node.address)
    }

    pub(crate) fn is_member(&self, index: NodeIndex) -> bool {
        self.node(index).is_some_and(|node| node.member)
    }

    pub(crate) fn has_work(&self, index: NodeIndex) -> bool {
        self.node(index).is_some_and(|node| !node.queue.is_empty())
    }

    /// Returns what a request for this node is waiting for, as text.
    pub(crate) fn describe(&self, index: NodeIndex) -> String {
        match self.node(index).map(|node| (&node.address, &node.connect_error)) {
            Some((address, Some(connect_error))) => {
                format!("a connection to {address}: {connect_error}")
            }
            Some((address, None)) => format!("an answer of {address}"),
            None => "a node".to_owned(),
        }
    }

    /// Removes a node that is not a member and has no requests.
    pub(crate) fn retire(&mut self, index: NodeIndex) -> bool {
        let idle = |node: &Node| !node.member && node.queue.is_empty();
        let Some(place) = self.nodes.get_mut(index.0 as usize) else { return false };
        match place.take_if(|node| idle(node)) {
            Some(node) => self.by_address.remove(&node.address).is_some(),
            None => place.is_none(),
        }
    }

    pub(crate) fn indexes(&self) -> Vec<NodeIndex> {
        let all = (0..).map(NodeIndex).zip(&self.nodes);
        all.filter(|(_, node)| node.is_some()).map(|(index, _)| index).collect()
    }

    /// Returns the members' addresses for cluster clients, connected ones first.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let mut nodes: Vec<&Node> = self.nodes.iter().flatten().collect();
        nodes.retain(|node| node.port == Port::Cluster);
        nodes.sort_by_key(|node| (!node.connected, !node.member));
        nodes.into_iter().map(|node| node.address.to_string()).collect()
    }

    fn node(&self, index: NodeIndex) -> Option<&Node> {
        self.nodes.get(index.0 as usize)?.as_ref()
    }

    fn node_mut(&mut self, index: NodeIndex) -> Option<&mut Node> {
        self.nodes.get_mut(index.0 as usize)?.as_mut()
    }
}
