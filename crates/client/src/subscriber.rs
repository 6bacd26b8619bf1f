//! A subscriber that reconnects, and reports each gap in its messages.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::Stream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Interval;

use crate::node::{SILENT_TICKS_MAX, ticks};
use crate::pool::DedicatedConnection;
use crate::retry::RetryBudget;
use crate::router::Port;
use crate::{CallError, Client, Command, Error, Message, Topology, Value};

/// The most memory for messages that arrive ahead of a confirmation, in bytes. More end the connection.
const BACKLOG_BYTES_MAX: usize = 32 * 1024 * 1024;

/// A source of messages for a [`Subscriber`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subscription {
    /// One channel of PUBLISH (SUBSCRIBE).
    Channel(Bytes),
    /// The channels that match a glob pattern (PSUBSCRIBE).
    Pattern(Bytes),
    /// One channel of SPUBLISH (SSUBSCRIBE).
    ShardChannel(Bytes),
}

impl Subscription {
    /// Returns the form of SUBSCRIBE or UNSUBSCRIBE for this subscription.
    fn command(&self, verb: &str) -> Command {
        match self {
            Self::Channel(name) => Command::new(verb).arg(name),
            Self::Pattern(pattern) => Command::new(format!("P{verb}")).arg(pattern),
            Self::ShardChannel(name) => Command::new(format!("S{verb}")).arg(name),
        }
    }
}

/// An item of a [`Subscriber`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubscriberEvent {
    /// A published message.
    Message(Message),
    /// The connection was lost, and **messages may have been missed**. All subscriptions are in effect again, so state that
    /// depends on the messages can be reloaded now.
    Reconnected,
}

impl SubscriberEvent {
    fn memory_bytes(&self) -> usize {
        let Self::Message(Message { channel, pattern, payload }) = self else {
            return size_of::<Self>();
        };
        size_of::<Self>() + channel.len() + pattern.as_ref().map_or(0, Bytes::len) + payload.len()
    }
}

/// A [`Stream`] of published messages; made by [`Client::subscriber`]. It has a connection of its own, which it replaces after a
/// failure. The items are the results of [`Subscriber::recv`], and the stream goes on after an error.
///
/// Unread messages wait at the node. It closes a subscriber that falls too far behind, which then gets
/// [`SubscriberEvent::Reconnected`].
///
/// ```no_run
#[doc = include_str!("../examples/subscriber.rs")]
/// ```
pub struct Subscriber {
    client: Client,
    /// The subscriptions that a node has confirmed.
    subscriptions: BTreeSet<Subscription>,
    link: Option<SubscriberLink>,
    /// Opens the next connection; a task, so that cancelled calls do not restart it.
    connecting: Option<JoinHandle<Result<SubscriberLink, Error>>>,
    backlog: VecDeque<SubscriberEvent>,
    backlog_bytes: usize,
}

impl Client {
    /// Returns a subscriber without subscriptions. It connects when it is first used.
    pub fn subscriber(&self) -> Subscriber {
        Subscriber {
            client: self.clone(),
            subscriptions: BTreeSet::new(),
            link: None,
            connecting: None,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
        }
    }
}

impl Subscriber {
    /// Adds a subscription, which is in effect when the call returns. Dropping the future adds none, and causes a reconnect.
    ///
    /// # Errors
    /// [`Error::Server`], [`Error::TimedOut`] or [`Error::Refused`]; the subscription is not added.
    pub async fn subscribe(&mut self, subscription: Subscription) -> Result<(), Error> {
        self.change(subscription.command("SUBSCRIBE")).await?;
        self.subscriptions.insert(subscription);
        Ok(())
    }

    /// Removes a subscription; its earlier messages are still delivered. Dropping the future causes a reconnect without it.
    ///
    /// # Errors
    /// [`Error::Server`], [`Error::TimedOut`] or [`Error::Refused`]; the subscriber then reconnects without the subscription.
    pub async fn unsubscribe(&mut self, subscription: &Subscription) -> Result<(), Error> {
        // A new connection must not ask for the subscription, which may not be allowed any more.
        self.subscriptions.remove(subscription);
        if let Some(connecting) = self.connecting.take() {
            connecting.abort();
        }
        if self.link.is_none() {
            return Ok(());
        }
        self.change(subscription.command("UNSUBSCRIBE")).await.inspect_err(|_| self.link = None)
    }

    /// Waits for the next message or reconnect, without a timeout. Cancel safe.
    ///
    /// # Errors
    /// [`Error::TimedOut`] when reconnecting takes longer than the client's timeout, [`Error::Server`] when a subscription is
    /// not allowed any more. The next call tries again.
    pub async fn recv(&mut self) -> Result<SubscriberEvent, Error> {
        loop {
            if let Some(event) = self.backlog.pop_front() {
                self.backlog_bytes -= event.memory_bytes();
                return Ok(event);
            }
            let Some(link) = &mut self.link else {
                self.link = Some(self.connect().await?);
                continue;
            };
            match link.receive(true).await.ok().and_then(|push| push.as_message()) {
                Some(message) => return Ok(SubscriberEvent::Message(message)),
                // Also an unrequested reply: the node may have ended a subscription.
                None => self.link = None,
            }
        }
    }

    /// Sends a command that changes the subscriptions, until a node answers it.
    async fn change(&mut self, command: Command) -> Result<(), Error> {
        command.check()?;
        let mut budget = RetryBudget::new(self.client.timeout);
        loop {
            let mut link = match self.link.take() {
                Some(link) => link,
                None => budget.prepare("a connection", self.connect()).await??,
            };
            link.dedicated.connection.enqueue(command.clone());
            match budget.prepare("a confirmation", self.confirmation(&mut link)).await? {
                Ok(reply) => {
                    self.link = Some(link);
                    return reply.into_result().map(drop);
                }
                Err(failure) => budget.back_off(failure.to_string()).await?,
            }
        }
    }

    /// Returns the next reply, and keeps the messages ahead of it.
    async fn confirmation(&mut self, link: &mut SubscriberLink) -> Result<Value, LinkError> {
        loop {
            let value = link.receive(false).await?;
            let Some(message) = value.as_message() else { return Ok(value) };
            if self.backlog_bytes >= BACKLOG_BYTES_MAX {
                return Err(LinkError::BacklogFull);
            }
            self.keep(SubscriberEvent::Message(message));
        }
    }

    /// Returns a new connection with all subscriptions, and notes the gap. Cancel safe.
    async fn connect(&mut self) -> Result<SubscriberLink, Error> {
        let open =
            || tokio::spawn(SubscriberLink::open(self.client.clone(), self.subscriptions.clone()));
        let opened = self.connecting.get_or_insert_with(open).await;
        self.connecting = None;
        let link = opened.map_err(|_| Error::Closed)??;
        if !self.subscriptions.is_empty()
            && self.backlog.back() != Some(&SubscriberEvent::Reconnected)
        {
            self.keep(SubscriberEvent::Reconnected);
        }
        Ok(link)
    }

    fn keep(&mut self, event: SubscriberEvent) {
        self.backlog_bytes += event.memory_bytes();
        self.backlog.push_back(event);
    }
}

impl Stream for Subscriber {
    type Item = Result<SubscriberEvent, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // A new future for each poll loses nothing, because `recv` is cancel safe. It loses no wake-up either, because the socket, the
        // interval, the departure and the connecting task each keep the waker themselves.
        pin!(self.get_mut().recv()).poll(cx).map(Some)
    }
}

impl fmt::Debug for Subscriber {
    /// Shows the number of subscriptions only; channels and messages may be private.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscriber({} subscriptions)", self.subscriptions.len())
    }
}

/// Why the connection of a subscriber must be dropped.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error(transparent)]
    Broken(#[from] CallError),
    #[error("{address} does not answer")]
    Silent { address: String },
    #[error("{address} has left the cluster, or is out of service")]
    Departed { address: String },
    #[error("too many unread messages")]
    BacklogFull,
}

/// One connection of a subscriber, checked with PING while it is quiet.
struct SubscriberLink {
    dedicated: DedicatedConnection,
    ticks: Interval,
    silent_ticks: u32,
    awaits_pong: bool,
    /// Ends when the node has left the cluster or is out of service. Such a node may still answer PING, but gets no messages.
    departure: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

impl SubscriberLink {
    /// Connects to any node and subscribes, within the client's timeout.
    async fn open(client: Client, subscriptions: BTreeSet<Subscription>) -> Result<Self, Error> {
        let mut budget = RetryBudget::new(client.timeout);
        loop {
            let before = client.topology();
            let (mut dedicated, _) =
                client.checkout(Port::Client, None, Command::new("PING"), &mut budget).await?;
            match budget
                .prepare("a confirmation", resubscribe(&mut dedicated, &subscriptions))
                .await?
            {
                Ok(()) => {
                    let ticks = ticks(client.shared.options.silence);
                    let topologies = client.shared.topology.subscribe();
                    let address = dedicated.address.clone();
                    let departure =
                        Box::pin(departure(before.is_in_service(&address), topologies, address));
                    return Ok(Self {
                        dedicated,
                        ticks,
                        silent_ticks: 0,
                        awaits_pong: false,
                        departure,
                    });
                }
                Err(error @ Error::Server(_)) => return Err(error),
                Err(error) => budget.back_off(error.to_string()).await?,
            }
        }
    }

    /// Returns the next push or reply, except those to PING. Cancel safe. After an error, the link must be dropped.
    ///
    /// `may_ping` must be false while a confirmation is outstanding, whose error would be taken for the reply to PING.
    async fn receive(&mut self, may_ping: bool) -> Result<Value, LinkError> {
        while self.silent_ticks <= SILENT_TICKS_MAX {
            tokio::select! {
                biased;
                value = self.dedicated.connection.receive() => {
                    let value = value?;
                    self.silent_ticks = 0;
                    if matches!(value, Value::Push(_)) || !std::mem::take(&mut self.awaits_pong) {
                        return Ok(value);
                    }
                }
                () = &mut self.departure => {
                    return Err(LinkError::Departed { address: self.dedicated.address.clone() });
                }
                _ = self.ticks.tick() => self.silent_ticks += 1,
            }
            // After the second tick a whole period has been quiet.
            if may_ping && self.silent_ticks > 1 && !std::mem::replace(&mut self.awaits_pong, true)
            {
                self.dedicated.connection.enqueue(Command::new("PING"));
            }
        }
        Err(LinkError::Silent { address: self.dedicated.address.to_string() })
    }
}

/// Waits until the node at `address` has left the cluster or is out of service. `was_in_service` says whether the node was in
/// service just before the subscriber connected.
async fn departure(
    was_in_service: bool,
    mut topologies: watch::Receiver<Arc<Topology>>,
    address: String,
) {
    // The subscriber keeps the client, and with it the sender of the topologies, so neither wait can fail.
    if !was_in_service {
        // An address that the user has given may be no member's, or the client does not know the members yet.
        drop(topologies.wait_for(|it| it.is_in_service(&address)).await);
    }
    drop(topologies.wait_for(|it| !it.is_in_service(&address)).await);
}

/// Subscribes on a new connection. Messages ahead of the last confirmation are dropped, as part of the reported gap.
async fn resubscribe(
    dedicated: &mut DedicatedConnection,
    subscriptions: &BTreeSet<Subscription>,
) -> Result<(), Error> {
    for subscription in subscriptions {
        dedicated.connection.enqueue(subscription.command("SUBSCRIBE"));
    }
    for _ in subscriptions {
        while dedicated.receive().await?.into_result()?.as_message().is_some() {}
    }
    Ok(())
}
