//! One connection to the Sentinel port: authentication, subscriptions, and the few commands that Redis Sentinel has beside SENTINEL.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use annulet_commands::{Glob, HelloOptions, REDIS_VERSION};
use annulet_net::secret::constant_time_eq;
use annulet_net::tcp::{DetachedTcpStream, TcpStream};
use annulet_net::{FrameError, FrameReader, FrameWriter, LogRateLimiter, Stream};
use annulet_resp::{Args, Error, Limits, ProtocolError, Reply, Version, is_http};
use bytes::BytesMut;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::assignments::{IncarnationTag, Service};
use super::directory::Sentinel;
use super::events::{Event, Subscriber};
use super::masters::Masters;
use super::subcommands::ClientView;
use crate::pubsub::write_change;

/// The limits of a request. The longest arguments are passwords.
const LIMITS: Limits =
    Limits { bulk_bytes_max: 4096, args_max: 128, inline_bytes_max: 4096, request_bytes_max: 8192 };
/// The most channels and patterns of one connection. Redis Sentinel has about 40 channels.
const SUBSCRIPTIONS_MAX: usize = 64;
/// The longest channel or pattern, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// How long a client may take to read a reply.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this many wrong passwords, each reply to a further one is delayed.
const QUICK_ATTEMPTS_MAX: u32 = 3;

/// Serves a connection until it ends, is displaced by newer ones, or the node stops.
pub(crate) async fn serve(sentinel: Arc<Sentinel>, stream: DetachedTcpStream) {
    // These fail only if the connection is broken already.
    let Ok(stream) = stream.attach() else { return };
    let Ok(peer) = stream.peer_addr() else { return };
    let client = peer.ip().to_canonical();
    tokio::select! {
        biased;
        () = sentinel.node.lifecycle.stopped() => {}
        _ = converse(&sentinel, stream, client) => {}
    }
}

/// Admits a connection, and serves it. Returns `None` when it is over.
async fn converse(sentinel: &Sentinel, stream: TcpStream, client: IpAddr) -> Option<()> {
    static DISPLACED: LogRateLimiter = LogRateLimiter::new();
    let mut connection = Connection::new(sentinel, client);
    let permit = sentinel.pending.acquire(client);
    let admission = async {
        let (read, write) = tokio::io::split(sentinel.tls.accept(stream).await?);
        let mut socket = Socket {
            reader: FrameReader::new(read, LIMITS),
            writer: FrameWriter::new(write),
            changes: sentinel.masters.subscribe(),
        };
        while !connection.is_authenticated {
            socket.exchange(&mut connection).await?;
        }
        Some(socket)
    };
    let mut socket = tokio::select! {
        biased;
        socket = admission => socket?,
        () = permit.revoked() => return None,
        () = sleep(Duration::from_millis(sentinel.node.settings.initial.auth_timeout_ms)) => return None,
    };
    drop(permit);
    let permit = sentinel.admitted.acquire(client);
    tokio::select! {
        biased;
        () = permit.revoked() => DISPLACED.log(|others| {
            tracing::warn!(%client, others, "the Sentinel port is full, and has closed a connection; raise the limit of open files, or maxmemory-clients");
        }),
        () = async { while socket.exchange(&mut connection).await.is_some() {} } => {}
    }
    None
}

/// What a connection waits for and writes to.
struct Socket {
    reader: FrameReader<ReadHalf<Stream>>,
    writer: FrameWriter<WriteHalf<Stream>>,
    changes: watch::Receiver<Arc<Masters>>,
}

impl Socket {
    /// Waits for a request or a change of the cluster, and sends the reply or the events. Returns `None` when the connection is over.
    async fn exchange(&mut self, connection: &mut Connection<'_>) -> Option<()> {
        let request = tokio::select! {
            biased;
            _ = self.changes.changed() => None,
            request = self.reader.next() => Some(request),
        };
        if request.is_some() {
            connection.sentinel.until_current(connection.client).await?;
        }
        let masters = Arc::clone(&self.changes.borrow());
        // An error reply would not do: some clients try their next Sentinel only after a closed connection.
        if masters.members.is_empty() {
            return None;
        }
        let output = self.writer.buffer_mut();
        let wrong_passwords = connection.wrong_passwords;
        let outcome = match request {
            None => {
                connection.send_events(&masters, output);
                Ok(())
            }
            Some(Ok(Some(args))) if !is_http(args.name()) => connection.run(&masters, args, output),
            Some(
                Ok(_) | Err(FrameError::Io(_) | FrameError::Protocol(ProtocolError::Foreign(_))),
            ) => return None,
            Some(Err(FrameError::Protocol(error))) => {
                connection.is_closing = true;
                Err(Error::Protocol(error))
            }
        };
        if let Err(error) = outcome {
            Reply::new(output, connection.version).error(&error);
        }
        drop(masters);
        if connection.wrong_passwords > wrong_passwords.max(QUICK_ATTEMPTS_MAX) {
            sleep(Duration::from_millis(
                connection.sentinel.node.settings.initial.auth_failure_delay_ms,
            ))
            .await;
        }
        timeout(WRITE_TIMEOUT, self.writer.flush()).await.ok()?.ok()?;
        if connection.is_closing {
            let _ = timeout(WRITE_TIMEOUT, self.writer.shutdown()).await;
            return None;
        }
        // A pipeline of requests must not keep the worker from its other clients.
        tokio::task::yield_now().await;
        Some(())
    }
}

/// Whether a subscription is to one channel, or to all that match a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SubscriptionKind {
    Channel,
    Pattern,
}

/// The state of one connection.
struct Connection<'a> {
    sentinel: &'a Sentinel,
    client: IpAddr,
    /// The masters that were last named on this connection, for the services that its address has asked for.
    assigned: BTreeMap<Service, IncarnationTag>,
    id: u64,
    name: Vec<u8>,
    version: Version,
    is_authenticated: bool,
    wrong_passwords: u32,
    is_closing: bool,
    subscriptions: BTreeSet<(SubscriptionKind, Vec<u8>)>,
    subscriber: Subscriber,
}

impl<'a> Connection<'a> {
    fn new(sentinel: &'a Sentinel, client: IpAddr) -> Self {
        Self {
            sentinel,
            client,
            assigned: BTreeMap::new(),
            id: sentinel.node.clients.next_id(),
            name: Vec::new(),
            version: Version::Resp2,
            is_authenticated: sentinel.node.settings.initial.sentinel_password.is_none(),
            wrong_passwords: 0,
            is_closing: false,
            subscriptions: BTreeSet::new(),
            subscriber: Subscriber::default(),
        }
    }

    /// Runs one request, and appends its replies to `output`. After an error nothing was appended.
    fn run(
        &mut self,
        masters: &Masters,
        args: Args<'_>,
        output: &mut BytesMut,
    ) -> Result<(), Error> {
        let reply = &mut Reply::new(output, self.version);
        // In RESP2 a subscriber could not tell other replies from messages.
        let is_restricted = self.version == Version::Resp2 && !self.subscriptions.is_empty();
        match args.name().to_ascii_lowercase().as_slice() {
            b"quit" => {
                self.is_closing = true;
                reply.ok();
            }
            b"auth" if !is_restricted => {
                self.auth(args)?;
                reply.ok();
            }
            b"hello" if !is_restricted => {
                self.hello(args)?;
                self.describe(&mut Reply::new(output, self.version));
            }
            _ if !self.is_authenticated => return Err(Error::NoAuth),
            b"ping" => ping(args, is_restricted, reply)?,
            b"subscribe" => self.subscribe(masters, SubscriptionKind::Channel, args, reply)?,
            b"psubscribe" => self.subscribe(masters, SubscriptionKind::Pattern, args, reply)?,
            b"unsubscribe" => self.unsubscribe(SubscriptionKind::Channel, args, reply),
            b"punsubscribe" => self.unsubscribe(SubscriptionKind::Pattern, args, reply),
            _ if is_restricted => {
                let text = "ERR only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context";
                return Err(Error::Other(text.to_owned()));
            }
            b"sentinel" => self.view(masters, Some(self.service(args))).sentinel(args, reply)?,
            b"role" => self.view(masters, None).role(reply),
            b"info" => self.view(masters, None).info(self.sentinel.unstored_clients(), reply),
            b"client" => self.client(args, reply)?,
            b"publish" => {
                let text = "ERR PUBLISH is not supported on the Sentinel port, because its messages send clients to other addresses";
                return Err(Error::Other(text.to_owned()));
            }
            _ => return Err(Error::unknown_command(args)),
        }
        Ok(())
    }

    /// Returns the service that a SENTINEL request names. A request without a name, such as MASTERS, counts for the plain master name.
    fn service(&self, args: Args<'_>) -> Service {
        let base = &self.sentinel.node.settings.initial.sentinel_master_name;
        let is_named = |service: &Service| args.get(2) == Some(service.name(base).as_bytes());
        Service::all().find(is_named).unwrap_or(Service::AnyNode)
    }

    /// Returns what the client is told now, and assigns it a master for the service that it has `asked` for.
    fn view<'m>(&mut self, masters: &'m Masters, asked: Option<Service>) -> ClientView<'m> {
        let node = &self.sentinel.node;
        ClientView {
            masters,
            named: self.sentinel.assign(masters, self.client, asked, &mut self.assigned),
            me: node.topology.me(),
            has_namenode: node.network.has_namenode(),
        }
    }

    fn auth(&mut self, args: Args<'_>) -> Result<(), Error> {
        match args.len() {
            1 => Err(Error::WrongArity { command: "auth" }),
            2 if self.sentinel.node.settings.initial.sentinel_password.is_none() => {
                Err(Error::AuthWithoutPassword)
            }
            2 => self.log_in(b"default", args.at(1)),
            3 => self.log_in(args.at(1), args.at(2)),
            _ => Err(Error::Syntax),
        }
    }

    /// Checks a password. The port has only the user `default`, who accepts any password if none is set.
    fn log_in(&mut self, user: &[u8], password: &[u8]) -> Result<(), Error> {
        let expected = self.sentinel.node.settings.initial.sentinel_password.as_ref();
        if user != b"default"
            || expected.is_some_and(|it| !constant_time_eq(it.reveal().as_bytes(), password))
        {
            self.wrong_passwords = self.wrong_passwords.saturating_add(1);
            return Err(Error::WrongPassword);
        }
        self.is_authenticated = true;
        Ok(())
    }

    fn hello(&mut self, args: Args<'_>) -> Result<(), Error> {
        let HelloOptions { version, credentials, name } = HelloOptions::parse(args)?;
        if let Some((user, password)) = credentials {
            self.log_in(user, password)?;
        }
        if !self.is_authenticated {
            return Err(Error::HelloWithoutAuth);
        }
        if let Some(name) = name {
            self.name = name.to_vec();
        }
        self.version = version.unwrap_or(self.version);
        Ok(())
    }

    /// Writes the reply to HELLO.
    fn describe(&self, reply: &mut Reply<'_>) {
        reply.map(6);
        ["server", "redis", "version", REDIS_VERSION, "proto"]
            .iter()
            .for_each(|it| reply.bulk(it.as_bytes()));
        reply.integer(self.version.number().into());
        reply.bulk(b"id");
        reply.integer(self.id.cast_signed());
        ["mode", "sentinel", "modules"].iter().for_each(|it| reply.bulk(it.as_bytes()));
        reply.array(0);
    }

    /// Answers the subcommands of CLIENT that libraries send when they connect.
    fn client(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
        let subcommand = args.get(1).ok_or(Error::WrongArity { command: "client" })?;
        match (subcommand.to_ascii_lowercase().as_slice(), args.len()) {
            (b"id", 2) => reply.integer(self.id.cast_signed()),
            (b"getname", 2) if self.name.is_empty() => reply.null(),
            (b"getname", 2) => reply.bulk(&self.name),
            (b"setname", 3) => {
                self.name = args.at(2).to_vec();
                reply.ok();
            }
            (b"setinfo", 4) => reply.ok(),
            _ => return Err(Error::unknown_subcommand("client", subcommand)),
        }
        Ok(())
    }

    fn subscribe(
        &mut self,
        masters: &Masters,
        kind: SubscriptionKind,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Error> {
        let command = match kind {
            SubscriptionKind::Channel => "subscribe",
            SubscriptionKind::Pattern => "psubscribe",
        };
        if args.len() < 2 {
            return Err(Error::WrongArity { command });
        }
        let names = || args.iter().skip(1);
        let new =
            names().filter(|name| !self.subscriptions.contains(&(kind, name.to_vec()))).count();
        if self.subscriptions.len() + new > SUBSCRIPTIONS_MAX
            || names().any(|name| name.len() > NAME_BYTES_MAX)
        {
            return Err(Error::Other(format!(
                "ERR too many subscriptions, or a name is too long; the limits are {SUBSCRIPTIONS_MAX} subscriptions and {NAME_BYTES_MAX} bytes"
            )));
        }
        if self.subscriptions.is_empty() {
            // The client is told only what changes from now on.
            self.events(masters);
        }
        for name in names() {
            self.subscriptions.insert((kind, name.to_vec()));
            self.confirm(command, Some(name), reply);
        }
        Ok(())
    }

    fn unsubscribe(&mut self, kind: SubscriptionKind, args: Args<'_>, reply: &mut Reply<'_>) {
        let command = match kind {
            SubscriptionKind::Channel => "unsubscribe",
            SubscriptionKind::Pattern => "punsubscribe",
        };
        let names: Vec<Vec<u8>> = match args.len() {
            1 => self
                .subscriptions
                .iter()
                .filter(|(it, _)| *it == kind)
                .map(|(_, name)| name.clone())
                .collect(),
            _ => args.iter().skip(1).map(<[u8]>::to_vec).collect(),
        };
        if names.is_empty() {
            self.confirm(command, None, reply);
        }
        for name in names {
            self.subscriptions.remove(&(kind, name.clone()));
            self.confirm(command, Some(&name), reply);
        }
    }

    fn confirm(&self, command: &str, name: Option<&[u8]>, reply: &mut Reply<'_>) {
        write_change(command.as_bytes(), name, self.subscriptions.len(), reply);
    }

    /// Returns the events since the last call.
    fn events(&mut self, masters: &Masters) -> Vec<Event> {
        let named = self.view(masters, Some(Service::AnyNode)).named;
        self.subscriber.update(masters, &named)
    }

    /// Appends a message for each new event and each subscription that covers it.
    fn send_events(&mut self, masters: &Masters, output: &mut BytesMut) {
        if self.subscriptions.is_empty() {
            return;
        }
        let mut reply = Reply::new(output, self.version);
        for Event { channel, message } in self.events(masters) {
            let channel = channel.as_bytes();
            for (kind, name) in &self.subscriptions {
                let head: &[&[u8]] = match kind {
                    SubscriptionKind::Channel if name == channel => &[b"message"],
                    SubscriptionKind::Pattern
                        if Glob::new(name).is_ok_and(|it| it.matches(channel)) =>
                    {
                        &[b"pmessage", name]
                    }
                    SubscriptionKind::Channel | SubscriptionKind::Pattern => continue,
                };
                reply.push(head.len() + 2);
                head.iter().chain(&[channel, message.as_bytes()]).for_each(|part| reply.bulk(part));
            }
        }
    }
}

/// Answers PING. A RESP2 client with subscriptions expects a reply in the shape of a message.
fn ping(args: Args<'_>, is_restricted: bool, reply: &mut Reply<'_>) -> Result<(), Error> {
    match args.get(1) {
        _ if args.len() > 2 => return Err(Error::WrongArity { command: "ping" }),
        message if is_restricted => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(message.unwrap_or_default());
        }
        Some(message) => reply.bulk(message),
        None => reply.simple("PONG"),
    }
    Ok(())
}
