//! Runs the pub/sub commands, and keeps the subscriptions of a connection.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulet_commands::{
    ChannelKind, Flags, Group, Mode, PubSub, PubSubMessage, Run, Session, Spec, Transaction, User,
};
use annulet_resp::{Args, Error, Reply, Version};
use bytes::BytesMut;

use crate::exec::call::slots_of;
use crate::node::Node;
use crate::pubsub::broker::Mailbox;
use crate::pubsub::write_change;
use crate::session::barrier;
use crate::session::connection::Connection;
use crate::session::connection::request::{BatchFlow, Request};
use crate::state::clients::Client;
use crate::state::stats;
use crate::state::stats::CauseKind;
use crate::util::time_slice::TimeSlice;

/// When a client with many subscriptions leaves, this many are removed at a time. The thread serves its other clients in between.
const ENDED_AT_ONCE: usize = 128;

/// The channels to which a connection has subscribed, and the mailbox in which their messages arrive.
struct Subscriptions {
    mailbox: Arc<Mailbox>,
    channels: BTreeSet<(ChannelKind, Vec<u8>)>,
    /// The number of named channels, of patterns, and of sharded channels in `channels`, in this order.
    counts: [u32; 3],
    /// The memory that the channel names take here and in the node's table of channels, in bytes.
    names_bytes: usize,
    /// True if the pending UNSUBSCRIBE has already waited for the messages that were in flight from other nodes, and so need not wait
    /// again.
    has_caught_up: bool,
}

impl Subscriptions {
    fn new(client: &Arc<Client>, mode: Mode) -> Box<Self> {
        let mailbox = Arc::new(Mailbox::new(Arc::clone(client), mode));
        Box::new(Self {
            mailbox,
            channels: BTreeSet::new(),
            counts: [0; 3],
            names_bytes: 0,
            has_caught_up: false,
        })
    }

    /// Returns the subscription count for a reply to SUBSCRIBE, UNSUBSCRIBE or their variants. As in Redis, sharded channels are
    /// counted separately from other channels and patterns.
    fn count(&self, kind: ChannelKind) -> usize {
        let [channels, patterns, sharded] = self.counts;
        let count = match kind {
            ChannelKind::Sharded => sharded,
            ChannelKind::Monitor | ChannelKind::Tracking | ChannelKind::Redirect => 0,
            ChannelKind::Named | ChannelKind::Pattern => channels + patterns,
        };
        count as usize
    }

    /// Returns the fields `sub`, `psub` and `ssub` of CLIENT LIST, each capped at `u16::MAX`.
    fn shown_counts(&self) -> [u16; 3] {
        self.counts.map(|count| u16::try_from(count).unwrap_or(u16::MAX))
    }

    fn add(&mut self, node: &Node, kind: ChannelKind, channel: &[u8]) {
        if self.channels.insert((kind, channel.to_vec())) {
            self.counts[kind as usize] += 1;
            self.names_bytes += name_bytes(channel);
            node.pubsub.broker.subscribe(kind, channel, &self.mailbox);
        }
    }

    fn remove(&mut self, node: &Node, kind: ChannelKind, channel: &[u8]) {
        if self.channels.remove(&(kind, channel.to_vec())) {
            self.counts[kind as usize] -= 1;
            self.names_bytes -= name_bytes(channel);
            node.pubsub.broker.unsubscribe(kind, channel, &self.mailbox);
        }
    }

    /// Ends at most [`ENDED_AT_ONCE`] subscriptions. Returns true if there may be more.
    fn end_some(&mut self, node: &Node) -> bool {
        for _ in 0..ENDED_AT_ONCE {
            let Some((kind, channel)) = self.channels.pop_first() else { return false };
            node.pubsub.broker.unsubscribe(kind, &channel, &self.mailbox);
        }
        true
    }
}

/// Sets the numbers of subscriptions that CLIENT LIST shows for a connection, and updates the node's number of subscribed clients.
fn show_counts(connection: &mut Connection, counts: [u16; 3]) {
    let was_subscribed = connection.session.is_subscribed();
    connection.session.subscriptions = counts;
    let clients = &connection.shared.node.stats.subscribed_clients;
    stats::adjust(clients, was_subscribed.into(), connection.session.is_subscribed().into());
}

/// Returns the memory that a subscription to `channel` takes, in bytes.
fn name_bytes(channel: &[u8]) -> usize {
    2 * (size_of::<(ChannelKind, Vec<u8>)>() + channel.len())
}

/// The pub/sub state of one connection. It takes no memory beyond a pointer while the client has no subscription.
#[derive(Default)]
pub(crate) struct Subscriber {
    subscriptions: Option<Box<Subscriptions>>,
}

impl Subscriber {
    /// Returns whether the client has a subscription or has sent MONITOR.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.subscriptions.is_some()
    }

    /// Subscribes the client to the internal channel on which the lines of MONITOR are published.
    pub(super) fn add_monitor_channel(&mut self, connection: &Connection, channel: &[u8]) {
        let shared = &connection.shared;
        let subscriptions = self
            .subscriptions
            .get_or_insert_with(|| Subscriptions::new(&connection.record, shared.mode));
        subscriptions.channels.insert((ChannelKind::Monitor, channel.to_vec()));
        shared.node.pubsub.broker.subscribe(ChannelKind::Monitor, channel, &subscriptions.mailbox);
    }

    /// Runs a pub/sub command. Returns `BatchFlow::Hold` if the command cannot start yet and must be dispatched again later. The
    /// caller ensures that all earlier requests of the connection have finished.
    pub(crate) fn run(
        &mut self,
        connection: &mut Connection,
        node: &Node,
        command: PubSub,
        request: Request<'_>,
    ) -> BatchFlow {
        if self.has_to_wait(connection, command) {
            return BatchFlow::Hold;
        }
        let confirmation = match command {
            PubSub::Subscribe(kind) => self.subscribe(connection, node, kind, request),
            PubSub::Unsubscribe(kind) => self.unsubscribe(connection, node, kind, request),
            _ => {
                connection.respond(request, |it, reply| {
                    publish_or_inspect(it, command, request.args, reply)
                });
                // What is written for a request whose reply is not wanted is discarded.
                if connection.session.wants_every_reply() {
                    self.take_messages(connection);
                }
                return BatchFlow::Continue;
            }
        };
        confirm(connection, node, request, confirmation);
        BatchFlow::Continue
    }

    /// Returns whether a pub/sub command has to wait, and if so pauses the connection's requests until the command can run. PUBLISH
    /// waits while the message queues to other nodes are full. UNSUBSCRIBE waits for messages that are in flight from other nodes.
    fn has_to_wait(&mut self, connection: &Connection, command: PubSub) -> bool {
        let channels = &connection.shared.node.pubsub.broker;
        match (command, &mut self.subscriptions) {
            (PubSub::Publish(_), _) if channels.is_full() => {
                barrier::wait_for(
                    &connection.shared,
                    Some(CauseKind::Subscribers),
                    async |shared| shared.node.pubsub.broker.room().await,
                );
            }
            // PUBLISH on other nodes has counted this client as a receiver of the messages that are on their way.
            (PubSub::Unsubscribe(_), Some(it)) if !it.has_caught_up && channels.has_peers() => {
                it.has_caught_up = true;
                barrier::wait_for(
                    &connection.shared,
                    Some(CauseKind::Subscribers),
                    async |shared| shared.node.pubsub.broker.caught_up().await,
                );
            }
            _ => return false,
        }
        true
    }

    /// Subscribes to the channels in a request, and returns the encoded confirmations.
    fn subscribe(
        &mut self,
        connection: &mut Connection,
        node: &Node,
        kind: ChannelKind,
        request: Request<'_>,
    ) -> BytesMut {
        let mode = connection.shared.mode;
        let subscriptions =
            self.subscriptions.get_or_insert_with(|| Subscriptions::new(&connection.record, mode));
        let word = request.spec.name.as_bytes();
        let mut out = BytesMut::new();
        for channel in request.args.iter().skip(1) {
            subscriptions.add(node, kind, channel);
            let count = subscriptions.count(kind);
            write_change(word, Some(channel), count, &mut Reply::new(&mut out, request.version));
        }
        show_counts(connection, subscriptions.shown_counts());
        out
    }

    /// Unsubscribes from the channels in a request, or from all channels of this kind if it names none. Returns the encoded
    /// confirmations.
    fn unsubscribe(
        &mut self,
        connection: &mut Connection,
        node: &Node,
        kind: ChannelKind,
        request: Request<'_>,
    ) -> BytesMut {
        let word = request.spec.name.as_bytes();
        let named = request.args.iter().skip(1).map(<[u8]>::to_vec);
        let channels: Vec<_> = match (request.args.len(), &self.subscriptions) {
            (1, Some(subscriptions)) => {
                let of_kind = subscriptions.channels.iter().filter(|(other, _)| *other == kind);
                of_kind.map(|(_, channel)| channel.clone()).collect()
            }
            _ => named.collect(),
        };
        let mut out = BytesMut::new();
        for channel in &channels {
            let count = self.subscriptions.as_mut().map_or(0, |subscriptions| {
                subscriptions.remove(node, kind, channel);
                subscriptions.count(kind)
            });
            write_change(word, Some(channel), count, &mut Reply::new(&mut out, request.version));
        }
        if channels.is_empty() {
            let count = self.subscriptions.as_ref().map_or(0, |it| it.count(kind));
            write_change(word, None, count, &mut Reply::new(&mut out, request.version));
        }
        if let Some(subscriptions) = &mut self.subscriptions {
            subscriptions.has_caught_up = false;
            // The messages of these channels go before the confirmations, however much the client has yet to read.
            connection.shared.replies.borrow_mut().drain_into(&mut connection.socket.output);
            subscriptions.mailbox.take_all(&mut connection.socket.reply(request.version));
        }
        self.subscriptions.take_if(|subscriptions| subscriptions.channels.is_empty());
        show_counts(connection, self.subscriptions.as_ref().map_or([0; 3], |it| it.shown_counts()));
        out
    }

    /// Returns whether the permissions of `user` allow all subscriptions of this connection.
    pub(crate) fn is_allowed_for(&self, user: &User) -> bool {
        self.subscriptions.iter().flat_map(|it| &it.channels).all(|(kind, channel)| {
            *kind == ChannelKind::Monitor || user.allows_channel(*kind, channel)
        })
    }

    /// Returns whether pub/sub messages are waiting to be sent to this client, and the connection's output buffer has room for them.
    pub(crate) fn has_messages(&self, connection: &Connection) -> bool {
        self.subscriptions.as_ref().is_some_and(|subscriptions| subscriptions.mailbox.bytes() > 0)
            && connection.has_room_for_replies()
    }

    /// Returns the memory that the subscriptions and their unsent messages take, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.subscriptions.as_ref().map_or(0, |it| it.names_bytes + it.mailbox.bytes())
    }

    /// Moves the pub/sub messages that have arrived for this client to the connection's output, if the output has room.
    pub(crate) fn take_messages(&mut self, connection: &mut Connection) {
        if self.has_messages(connection)
            && let Some(subscriptions) = &self.subscriptions
        {
            let version = connection.session.version;
            let mut replies = connection.shared.replies.borrow_mut();
            let take =
                |out: &mut BytesMut| subscriptions.mailbox.take(&mut Reply::new(out, version));
            match replies.is_empty() {
                true => subscriptions.mailbox.take(&mut connection.socket.reply(version)),
                false if connection.shared.blocking.is_blocked.get() => replies.pass_with(take),
                false => replies.push_with(take),
            }
        }
    }

    /// Ends all subscriptions, so that the client gets no further message. If there are many, a background task removes them from this
    /// node's table of channels in steps.
    pub(crate) fn end(&mut self, connection: &mut Connection) {
        let Some(mut subscriptions) = self.subscriptions.take() else { return };
        show_counts(connection, [0; 3]);
        connection.session.is_monitor = false;
        subscriptions.mailbox.close();
        let node = Arc::clone(&connection.shared.node);
        if subscriptions.end_some(&node) {
            tokio::task::spawn_local(async move {
                let mut pause = TimeSlice::new();
                while subscriptions.end_some(&node) {
                    pause.step().await;
                }
            });
        }
    }
}

/// Checks that a client with subscriptions may send this command. In RESP2 most commands are refused, because the client could
/// not tell their replies from messages.
pub(crate) fn check(session: &Session, spec: &Spec) -> Result<(), Error> {
    let is_allowed = spec.flags.contains(Flags::ALLOW_SUBSCRIBED)
        || matches!(spec.run, Run::PubSub(PubSub::Subscribe(_) | PubSub::Unsubscribe(_)));
    if session.version == Version::Resp3 || !session.is_subscribed() || is_allowed {
        return Ok(());
    }
    Err(Error::Other(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        spec.name
    )))
}

/// Sends `confirmation` as the reply to SUBSCRIBE, UNSUBSCRIBE or MONITOR, once all other nodes know the client's new subscriptions. A
/// subscriber then misses no message that is published on any node after this reply.
pub(super) fn confirm(
    connection: &mut Connection,
    node: &Node,
    request: Request<'_>,
    confirmation: BytesMut,
) {
    if node.pubsub.broker.has_peers() {
        // Messages that arrive meanwhile are queued behind the confirmation.
        barrier::spawn(&connection.shared, request, async move |shared, _, out| {
            shared.node.pubsub.broker.replicated().await;
            *out = confirmation;
            Ok(())
        });
    } else {
        connection.respond(request, |_, reply| {
            reply.raw(&confirmation);
            Ok(())
        });
    }
}

/// Returns whether a request is a script or EXEC that may run on another node, where its messages could overtake those that the client
/// has published here. If so, pauses the connection's requests until the earlier messages have reached the other nodes.
#[cold]
pub(crate) fn waits_for_messages(
    connection: &Connection,
    Request { spec, args, db, .. }: Request<'_>,
) -> bool {
    let is_exec = matches!(spec.run, Run::Transaction(Transaction::Exec));
    if !is_exec && spec.group != Group::Scripting || connection.shared.redirects(db, db.own_slot())
    {
        return false;
    }
    let view = connection.shared.node.topology.view();
    let me = connection.shared.node.topology.me();
    let slots = slots_of(spec, db, args);
    let may_leave =
        is_exec && slots.is_empty() || slots.iter().any(|slot| view.owner(*slot) != Some(&me));
    if may_leave {
        let last = connection.shared.published.take();
        barrier::wait_for(&connection.shared, Some(CauseKind::Subscribers), async move |shared| {
            shared.node.pubsub.broker.arrived(last).await
        });
    }
    may_leave
}

/// Runs PUBLISH, SPUBLISH or a subcommand of PUBSUB, and writes the reply.
fn publish_or_inspect(
    connection: &Connection,
    command: PubSub,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Error> {
    let channels = &connection.shared.node.pubsub.broker;
    let mode = connection.shared.mode;
    match command {
        PubSub::Publish(kind) => {
            let channel = args.at(1).to_vec();
            let text = args.at(2).to_vec();
            let receipt = channels.publish(PubSubMessage { kind, channel, text }.into());
            connection.shared.note_published(receipt.number);
            // Redis Cluster counts the subscribers of one node, which for a sharded channel are all.
            let is_local = mode == Mode::Cluster && kind == ChannelKind::Named;
            reply.integer((receipt.local + if is_local { 0 } else { receipt.remote }) as i64);
        }
        _ => channels.inspect(command, args, mode, reply)?,
    }
    Ok(())
}
