//! One connection of a client, watcher or administrator.

mod authentication;
mod mode_switch;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::coordinator::{AdminReply, Event, NameNodeLocation, RequestId};
use annulet_cluster::message::{Refusal, Registration, ToNode};
use annulet_net::secret::{self, ServerHandshake};
use annulet_net::tcp::TcpStream;
use annulet_net::{
    FrameError, FrameReader, FrameWriter, LogRateLimiter, Permit, Stream, sanitize, tcp,
};
use annulet_resp::{Args, Error, ForeignProtocol, Limits, ProtocolError, Reply, Version};
use annulet_ring::NodeRef;
use bytes::Bytes;
use tokio::io::WriteHalf;
use tokio::sync::oneshot;

use crate::command::{CHANNEL, Command};
use crate::event_loop::{LoopInput, StateQuery};
use crate::info::MetricsSnapshot;
use crate::publisher::{TopologyPublisher, WATCHER_CHANGES_MAX, json};
use crate::server::ServerState;
use crate::watcher::TopologyWatcher;
use crate::{control_link, info};

/// How long the machine may take to answer: longer only when the store accepts no writes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take to read its replies.
const READING_TIMEOUT: Duration = Duration::from_secs(30);
/// A larger message is sent in parts of this size, so that thousands of new watchers do not each hold a copy of the topology.
const MESSAGE_PART_BYTES: usize = 16 * 1024;
/// How often the permission of a client without the cluster secret is checked while the connection is idle.
const REVOCATION_INTERVAL: Duration = Duration::from_secs(1);
/// Limits before authentication: enough for a password, or a part of the handshake.
const UNAUTHENTICATED_LIMITS: Limits =
    Limits { request_bytes_max: 32 << 10, ..Limits::unauthenticated() };
/// Limits after authentication: the messages of nodes and administrators are not longer.
const LIMITS: Limits = Limits {
    bulk_bytes_max: 4 << 20,
    args_max: 1024,
    inline_bytes_max: 64 << 10,
    request_bytes_max: 8 << 20,
};

/// What the session does after a request.
enum SessionAction {
    Continue,
    Close,
    ControlLink(Box<Registration>),
    /// Runs the switch of this database that the event begins.
    Switch(u8, RequestId, Box<Event>),
}

struct Session {
    shared: Arc<ServerState>,
    id: u64,
    handshake: ServerHandshake,
    /// Set if the client has authenticated as a user who may only watch the topology.
    watching_user: Option<Vec<u8>>,
    /// Whether the client has connected to a cluster without a password, and has not authenticated since. It may only read.
    is_anonymous: bool,
    admission: ConnectionPermit,
    /// Number of wrong secrets so far.
    wrong_tries: u32,
    /// The address of the client, for the log.
    caller: String,
    version: Version,
    watcher: Option<TopologyWatcher>,
    /// A large message that still has to be sent. Its header is already at the end of the writer's buffer.
    large_message: Option<Bytes>,
    writer: FrameWriter<WriteHalf<Stream>>,
}

/// Counts a connection as unauthenticated or authenticated, until it is dropped.
struct ConnectionPermit {
    shared: Arc<ServerState>,
    /// `None` once the connection counts as authenticated.
    permit: Option<Permit>,
}

impl ConnectionPermit {
    /// Counts the connection as authenticated, so that it is not closed for newer ones. False: `maxclients` is reached,
    /// which does not hold for DataNodes.
    fn promote(&mut self, is_node: bool) -> bool {
        let add = |count| (is_node || count < self.shared.authenticated_max).then_some(count + 1);
        self.permit
            .take_if(|_| self.shared.authenticated.try_update(Relaxed, Relaxed, add).is_ok());
        self.permit.is_none()
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        if self.permit.is_none() {
            self.shared.authenticated.fetch_sub(1, Relaxed);
        }
    }
}

/// Serves a connection to its end.
pub(crate) async fn run(shared: Arc<ServerState>, stream: TcpStream, permit: Permit) {
    let caller = stream.peer_addr().map_or_else(|_| "?".to_owned(), |address| address.to_string());
    // Fails only for a broken connection, which the next read notices.
    let _ = tcp::tune(&stream);
    let accepted = tokio::time::timeout(shared.auth_timeout, shared.tls_acceptor.accept(stream));
    let Ok(Some(stream)) = accepted.await else { return };
    let (read, write) = tokio::io::split(stream);
    let handshake = ServerHandshake::new(shared.secret.clone());
    let mut reader = FrameReader::new(read, UNAUTHENTICATED_LIMITS);
    let id = shared.next_session();
    let mut session = Session {
        admission: ConnectionPermit { shared: Arc::clone(&shared), permit: Some(permit) },
        is_anonymous: shared.allows_anonymous_reads(),
        shared,
        id,
        handshake,
        watching_user: None,
        wrong_tries: 0,
        caller,
        version: Version::default(),
        watcher: None,
        large_message: None,
        writer: FrameWriter::new(write),
    };
    let mut too_late = pin!(tokio::time::sleep(session.shared.auth_timeout));
    loop {
        let had_secret = session.handshake.is_authenticated();
        let was_open = session.is_authenticated();
        let next = tokio::select! {
            () = &mut too_late, if !was_open => return session.log_auth_timeout(),
            frame = reader.next() => match frame {
                Ok(Some(args)) => session.take(args).await,
                Ok(None) | Err(FrameError::Io(_)) => return,
                Err(FrameError::Protocol(ProtocolError::Foreign(protocol))) => {
                    return session.log_refusal(&protocol.to_string());
                }
                Err(FrameError::Protocol(error)) => {
                    session.reply().error(&Error::Protocol(error));
                    SessionAction::Close
                }
            },
            () = tokio::time::sleep(REVOCATION_INTERVAL), if was_open && !had_secret => SessionAction::Continue,
            Some(news) = next_topology_message(&mut session.watcher) => {
                session.send_pending_changes(news);
                SessionAction::Continue
            }
        };
        if session.is_revoked() {
            return;
        }
        let is_open = session.is_authenticated();
        let flushed = tokio::select! {
            biased;
            flushed = session.flush() => flushed.is_ok(),
            () = &mut too_late, if !is_open => false,
            () = tokio::time::sleep(READING_TIMEOUT) => false,
        };
        if !flushed {
            return;
        }
        if session.handshake.is_authenticated() && !had_secret {
            reader.set_limits(LIMITS);
        }
        match next {
            SessionAction::Continue => {}
            SessionAction::Switch(db, request, event) => {
                if !session.switch(db, request, *event, reader.next()).await {
                    return;
                }
            }
            SessionAction::Close => return,
            SessionAction::ControlLink(registration) => {
                let Some(leader) = session.shared.leader() else { return };
                let link = session.shared.next_link();
                return control_link::run(&leader, link, reader, session.writer, *registration)
                    .await;
            }
        }
    }
}

/// Waits for the next message to the watcher; forever, while there is none.
async fn next_topology_message(watcher: &mut Option<TopologyWatcher>) -> Option<Bytes> {
    match watcher {
        Some(watcher) => watcher.next().await,
        None => std::future::pending().await,
    }
}

impl Session {
    fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.writer.buffer_mut(), self.version)
    }

    /// Answers one request, and registers the connection when it has authenticated.
    async fn take(&mut self, args: Args<'_>) -> SessionAction {
        // The cluster may have got a password since the client has connected. A subscriber is closed instead.
        self.is_anonymous &= self.watcher.is_some() || self.shared.allows_anonymous_reads();
        let next = match self.handle_handshake(args) {
            Some(next) => next,
            None if annulet_resp::is_http(args.name()) => {
                self.log_refusal(&ForeignProtocol::Http.to_string());
                return SessionAction::Close;
            }
            None => {
                let command = Command::parse(args);
                // A node looks for the leader with a PING, which must not fail at `maxclients`.
                if self.is_anonymous && matches!(command, Ok(Command::Ping(_))) {
                    self.admission.promote(false);
                    return self.answer(command).await;
                }
                if self.is_authenticated() && !self.admission.promote(false) {
                    return self.reject();
                }
                self.answer(command).await
            }
        };
        match self.is_authenticated() && !self.admission.promote(self.handshake.is_node()) {
            true => self.reject(),
            false => next,
        }
    }

    fn reject(&mut self) -> SessionAction {
        self.writer.buffer_mut().clear();
        self.reply().error(&Error::TooManyClients);
        SessionAction::Close
    }

    /// Handles a frame of the handshake that proves the cluster secret; `None`: it is another frame.
    fn handle_handshake(&mut self, args: Args<'_>) -> Option<SessionAction> {
        let heard = self.handshake.handle_frame(args, self.writer.buffer_mut())?;
        Some(match heard {
            Ok(()) => {
                // The caller now counts as unauthenticated until its proof, so that a node is accepted even at `maxclients`.
                (self.is_anonymous, self.watcher) = (false, None);
                SessionAction::Continue
            }
            Err(reason) => {
                self.log_refusal(&reason.to_string());
                SessionAction::Close
            }
        })
    }

    fn log_refusal(&self, reason: &str) {
        static LOG: LogRateLimiter = LogRateLimiter::new();
        if let Some(suppressed) = LOG.check() {
            tracing::warn!(caller = %self.caller, suppressed, "refused: {}", sanitize(reason));
        }
    }

    fn log_auth_timeout(&self) {
        let seconds = self.shared.auth_timeout.as_secs_f64();
        tracing::debug!(caller = %self.caller, "closed: not authenticated within {seconds} s");
    }

    async fn answer(&mut self, command: Result<Command, Error>) -> SessionAction {
        match command.and_then(|it| self.check_allowed(&it).map(|()| it)) {
            Ok(command) => self.execute(command).await,
            Err(error) => {
                self.reply().error(&error);
                SessionAction::Continue
            }
        }
    }

    /// Returns the error reply if this connection may not run the command now.
    fn check_allowed(&self, command: &Command) -> Result<(), Error> {
        let name = command.name();
        // Before authentication, since that is how callers find the leader.
        if command.needs_leader() && self.shared.leader().is_none() {
            Err(self.shared.not_leader_error())
        } else if !self.is_authenticated() && !command.is_allowed_before_auth() {
            Err(Error::NoAuth)
        } else if self.watching_user.is_some() && !command.is_allowed_for_watchers() {
            Err(Error::Other(format!(
                "NOPERM '{name}' needs the cluster secret; a user may only watch the topology"
            )))
        } else if self.is_anonymous && !command.is_read_only() && !command.is_allowed_before_auth()
        {
            Err(Error::Other(format!(
                "NOAUTH '{name}' needs the cluster secret; send AUTH with the content of ~/.annulet/secret of the user who runs the NameNode"
            )))
        } else if self.is_resp2_subscriber() && !command.is_allowed_while_subscribed() {
            Err(Error::SubscribedContext { command: name })
        } else {
            Ok(())
        }
    }

    fn is_resp2_subscriber(&self) -> bool {
        self.watcher.is_some() && self.version == Version::Resp2
    }

    async fn execute(&mut self, command: Command) -> SessionAction {
        match command {
            Command::Ping(message) => self.pong(message.as_deref()),
            Command::Hello { version, credentials } => {
                // A caller that has proved the secret may send any password: it is meant for DataNodes.
                let logged_in = match credentials {
                    // As in Redis, a cluster without a password accepts any password here.
                    Some(it) if self.is_anonymous && !self.shared.secret.is(&it.password) => Ok(()),
                    Some(credentials) if !self.handshake.is_authenticated() => {
                        self.authenticate(credentials).await
                    }
                    _ if self.is_authenticated() => Ok(()),
                    _ => Err(Error::HelloWithoutAuth),
                };
                match logged_in {
                    Ok(()) => self.hello(version),
                    Err(error) => return self.refuse(&error),
                }
            }
            Command::Auth(credentials) => match self.authenticate(credentials).await {
                Ok(()) => self.reply().ok(),
                Err(error) => return self.refuse(&error),
            },
            Command::Info(sections) => {
                let text = info::text(&MetricsSnapshot::new(&self.shared), &sections);
                self.reply().verbatim("txt", &text);
            }
            Command::Topology => {
                let Some(leader) = self.shared.leader() else { return SessionAction::Close };
                let (_, document) = leader.publisher.document();
                self.reply().bulk(&document);
            }
            Command::Subscribe => match self.shared.leader() {
                Some(leader) => self.subscribe(leader.publisher),
                None => return SessionAction::Close,
            },
            Command::Unsubscribe => self.unsubscribe(),
            Command::Nodes => self.read(StateQuery::Nodes).await,
            Command::Departed => self.read(StateQuery::Departed).await,
            Command::Overview => self.read(StateQuery::Overview).await,
            Command::Access => {
                let Some(leader) = self.shared.leader() else { return SessionAction::Close };
                self.reply().bulk(&json(&leader.publisher.access()));
            }
            Command::Ring => self.read(StateQuery::Ring).await,
            Command::Status => self.decide(|request| Event::Status { request }).await,
            Command::Rebalance { weights, dry_run } => {
                self.decide(|request| Event::Rebalance { request, weights, dry_run }).await
            }
            Command::Drain { id, stay } => {
                self.decide(|request| Event::Drain { request, id, stay }).await
            }
            Command::Forget { id } => self.decide(|request| Event::Forget { request, id }).await,
            Command::ResetUsers => self.decide(|request| Event::ResetUsers { request }).await,
            Command::SwitchMode(switch) => {
                let request = self.shared.next_request();
                return SessionAction::Switch(
                    switch.db,
                    request,
                    Event::SwitchMode { request, switch }.into(),
                );
            }
            Command::ChangeGroup(change) => {
                let request = self.shared.next_request();
                return SessionAction::Switch(
                    change.db,
                    request,
                    Event::ChangeGroup { request, change }.into(),
                );
            }
            Command::SwitchProgress => self.read(StateQuery::Switch).await,
            Command::CancelSwitch(db) => self.cancel_switch(db).await,
            Command::Standby(location) => self.note_standby(*location),
            Command::ClientId => {
                let id = self.id as i64;
                self.reply().integer(id);
            }
            Command::ClientName => self.reply().null(),
            Command::Accepted => self.reply().ok(),
            Command::Commands => self.reply().array(0),
            Command::Quit => {
                self.reply().ok();
                return SessionAction::Close;
            }
            Command::Register(Ok(registration)) => return self.register(registration),
            Command::Register(Err(error)) => {
                let reason = error.to_string();
                self.log_refusal(&reason);
                return self.refuse_node(Refusal::OtherProtocol, reason);
            }
        }
        SessionAction::Continue
    }

    /// Has the coordinator decide about an administrator's request, and writes the reply.
    async fn decide(&mut self, event: impl FnOnce(RequestId) -> Event) {
        let (answer, decided) = oneshot::channel();
        let request = self.shared.next_request();
        let input = LoopInput::Request { request, event: event(request), answer };
        match self.shared.ask(input, decided).await {
            Ok(answer) => self.write_admin_reply(answer),
            Err(error) => self.reply().error(&error),
        }
    }

    fn write_admin_reply(&mut self, answer: AdminReply) {
        let written = match answer {
            AdminReply::Drain(result) | AdminReply::ResetUsers(result) => {
                result.map(|()| self.reply().ok())
            }
            AdminReply::Forget(lost_slots) => lost_slots.map(|it| self.reply().integer(it as i64)),
            AdminReply::SwitchMode(summary) => {
                summary.map(|it| self.reply().integer(it.map_or(-1, |it| it.keys as i64)))
            }
            AdminReply::Rebalance(plan) => plan.map(|it| self.reply().bulk(&json(&it))),
            AdminReply::Status(mut status) => {
                status.namenodes = self.shared.election().unwrap_or_default().namenodes;
                return self.reply().bulk(&json(&status));
            }
        };
        if let Err(error) = written {
            self.reply().error(&Error::Other(format!("{} {error}", error.code())));
        }
    }

    fn note_standby(&mut self, location: NameNodeLocation) {
        self.shared.locations.add_standby(location);
        self.reply().ok();
    }

    fn pong(&mut self, message: Option<&[u8]>) {
        let subscribed = self.is_resp2_subscriber();
        let mut reply = self.reply();
        match message {
            // RESP2 clients with subscriptions expect a message as the reply.
            _ if subscribed => {
                reply.array(2);
                reply.bulk(b"pong");
                reply.bulk(message.unwrap_or_default());
            }
            Some(message) => reply.bulk(message),
            None => reply.simple("PONG"),
        }
    }

    /// Opens a control link for a node that has proved its identity.
    fn register(&mut self, mut registration: Box<Registration>) -> SessionAction {
        let canonical = |it: SocketAddr| (it.ip().to_canonical(), it.port());
        let caller = self.caller.parse().ok().map(canonical);
        registration.proxied_address.take_if(|it| Some(canonical(*it)) == caller);
        let NodeRef { id, inc } = &registration.node;
        let identity = secret::node_identity(registration.cluster_id.as_deref(), id, inc);
        match self.handshake.admit(&identity) {
            Ok(()) => SessionAction::ControlLink(registration),
            Err(reason) => {
                self.log_refusal(&format!("{}: {reason}", registration.node));
                self.refuse_node(Refusal::NoProof, reason.to_string())
            }
        }
    }

    fn refuse_node(&mut self, refusal: Refusal, reason: String) -> SessionAction {
        let (verb, body) = ToNode::Refused { refusal, reason }.encode();
        self.writer.queue([verb.as_bytes(), body.as_bytes()]);
        SessionAction::Close
    }

    fn hello(&mut self, version: Option<Version>) {
        self.version = version.unwrap_or(self.version);
        let id = self.id as i64;
        let number = i64::from(self.version.number());
        let mut reply = self.reply();
        reply.map(7);
        reply.bulk(b"server");
        reply.bulk(b"annulet-namenode");
        reply.bulk(b"version");
        reply.bulk(env!("CARGO_PKG_VERSION").as_bytes());
        reply.bulk(b"proto");
        reply.integer(number);
        reply.bulk(b"id");
        reply.integer(id);
        reply.bulk(b"mode");
        reply.bulk(b"standalone");
        reply.bulk(b"role");
        reply.bulk(b"master");
        reply.bulk(b"modules");
        reply.array(0);
    }

    fn subscribe(&mut self, publisher: Arc<TopologyPublisher>) {
        self.confirm("subscribe", 1);
        let (watcher, document) = TopologyWatcher::new(publisher);
        self.watcher = Some(watcher);
        self.send_message(document);
    }

    fn unsubscribe(&mut self) {
        self.watcher = None;
        self.confirm("unsubscribe", 0);
    }

    fn confirm(&mut self, kind: &str, subscriptions: i64) {
        let mut reply = self.reply();
        reply.push(3);
        reply.bulk(kind.as_bytes());
        reply.bulk(CHANNEL.as_bytes());
        reply.integer(subscriptions);
    }

    /// Sends all pending changes to the watcher in one write: with a thousand watchers each write counts.
    fn send_pending_changes(&mut self, first: Bytes) {
        self.send_message(first);
        for _ in 1..WATCHER_CHANGES_MAX {
            let watcher = self.watcher.as_mut().filter(|_| self.large_message.is_none());
            match watcher.and_then(|watcher| watcher.next_ready()) {
                Some(news) => self.send_message(news),
                None => return,
            }
        }
    }

    fn send_message(&mut self, news: Bytes) {
        let mut reply = self.reply();
        reply.push(3);
        reply.bulk(b"message");
        reply.bulk(CHANNEL.as_bytes());
        if news.len() <= MESSAGE_PART_BYTES {
            return reply.bulk(&news);
        }
        self.writer.buffer_mut().extend_from_slice(format!("${}\r\n", news.len()).as_bytes());
        self.large_message = Some(news);
    }

    /// Sends the replies and messages that wait. If it is cancelled, the connection must be closed.
    async fn flush(&mut self) -> std::io::Result<()> {
        if let Some(message) = self.large_message.take() {
            for part in message.chunks(MESSAGE_PART_BYTES) {
                self.writer.buffer_mut().extend_from_slice(part);
                self.writer.flush().await?;
            }
            self.writer.buffer_mut().extend_from_slice(b"\r\n");
        }
        self.writer.flush().await
    }

    async fn read(&mut self, what: StateQuery) {
        let (answer, document) = oneshot::channel();
        match self.shared.ask(LoopInput::StateQuery { what, answer }, document).await {
            Ok(document) => self.reply().bulk(&document),
            Err(error) => self.reply().error(&error),
        }
    }
}

impl ServerState {
    /// Sends a question to the machine and waits for its answer, within [`ANSWER_TIMEOUT`].
    pub(crate) async fn ask<T>(
        &self,
        input: LoopInput,
        answer: oneshot::Receiver<T>,
    ) -> Result<T, Error> {
        let exchange = async {
            self.leader()?.inbox.send(input).await.ok()?;
            answer.await.ok()
        };
        match tokio::time::timeout(ANSWER_TIMEOUT, exchange).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err(Error::Other("ERR the NameNode is shutting down".to_owned())),
            Err(_) => Err(Error::Other(
                "ERR the NameNode is degraded: its store is not writable; see its log".to_owned(),
            )),
        }
    }
}
