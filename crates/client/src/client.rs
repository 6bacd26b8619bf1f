//! The client: finds the cluster, follows its changes, and sends each command to the node that runs it.

mod keys;
mod scan;
mod strings;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use annulet_ring::{DATABASES, Slot};
use tokio::sync::watch;

use crate::addresses::{Addresses, apply_urls};
use crate::command::{CommandRequests, EncodedCommand};
use crate::options::Options;
use crate::reply_channel::{self, CancelOutcome, ReplyFuture};
use crate::router::{Request, Target};
use crate::span::traced;
use crate::state::ClientState;
use crate::{Command, Error, Pipeline, ServerError, Stats, Topology, Value, Watch, discovery};

pub use keys::Ttl;
pub use strings::SetOptions;

/// Added to the length of a request for the queue limit, for its bookkeeping.
const REQUEST_OVERHEAD_BYTES: usize = 512;

/// A handle to a cluster. Cloning it is cheap, and any number of tasks may share one: their commands go out together
/// over one connection per node.
///
/// See the [crate documentation](crate) for the guarantees on order, retries and failures.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<ClientState>,
    pub(crate) timeout: Duration,
    /// Ends the tasks of this client when the last handle is dropped.
    _open: Arc<watch::Sender<()>>,
}

impl Client {
    /// Finds the cluster through one address or a list of addresses; one that answers is enough. Must be called inside a tokio
    /// runtime.
    ///
    /// An address is that of any DataNode or NameNode. It has the form `redis://USER:PASSWORD@HOST:PORT/DATABASE`, in which only
    /// the host is required, or the form `HOST:PORT`. With `rediss://`, all connections use TLS and trust the system's
    /// certificates. The default port is 6379, as in Redis. In a password, write `%`, `?` and `#` as `%25`, `%3F` and `%23`.
    /// [`Options`] has the other settings.
    ///
    /// # Errors
    /// [`Error::NoCluster`] when no address belongs to a cluster, when an address is malformed, or when two URLs differ in more
    /// than their host and port. [`Error::Refused`] when the database does not exist.
    ///
    /// # Examples
    /// ```no_run
    /// # use annulet_client::Client;
    /// # async fn example() -> Result<(), annulet_client::Error> {
    /// let cache = Client::connect("redis://127.0.0.1:7001").await?;
    /// let queues = Client::connect(["rediss://:secret@a:7001/1", "rediss://:secret@b:7001/1"]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect(addresses: impl Addresses) -> Result<Self, Error> {
        Options::default().connect(addresses).await
    }

    pub(crate) async fn open(mut addresses: Vec<String>, options: Options) -> Result<Self, Error> {
        let options = apply_urls(&mut addresses, options)?;
        if options.database >= DATABASES {
            let reason = "the databases have the numbers 0 to 15";
            return Err(Error::Refused { command: "SELECT".to_owned(), reason });
        }
        let (open, closed) = watch::channel(());
        let timeout = options.timeout;
        let shared = Arc::new(ClientState::new(options, closed));
        let sources = discovery::find(&shared, addresses).await?;
        shared.spawn(shared.clone().run_ticks());
        shared.spawn(discovery::listen(shared.clone(), sources.clone()));
        shared.spawn(discovery::poll_when_stale(shared.clone(), sources));
        Ok(Self { shared, timeout, _open: Arc::new(open) })
    }

    /// Returns a handle to the same connections whose calls have this timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Runs a command given as its name and arguments, and returns the reply unconverted.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: annulet_client::Client) -> Result<(), annulet_client::Error> {
    /// let length = client.cmd(["APPEND", "greeting", ", world"]).await?;
    /// assert_eq!(length.as_integer(), Some(12));
    /// # Ok(()) }
    /// ```
    pub async fn cmd<A: AsRef<[u8]>>(
        &self,
        args: impl IntoIterator<Item = A>,
    ) -> Result<Value, Error> {
        self.run(Command::from_args(args)).await
    }

    /// Runs a command. In a sharded database, MGET, MSET, DEL, UNLINK, EXISTS and TOUCH with keys in several slots go to a client port,
    /// whose node runs them atomically. So do SINTER, BITOP, COPY and the other commands that only read their sources.
    ///
    /// A blocking command, such as BLPOP, waits on a connection of its own, for its own timeout plus that of the client.
    /// Dropping its future closes that connection and ends the wait, but an element that the node pops before it notices is
    /// lost. Use BLMOVE or XREADGROUP for elements that must not be lost.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Examples
    /// ```no_run
    #[doc = include_str!("../examples/blocking.rs")]
    /// ```
    pub async fn run(&self, command: Command) -> Result<Value, Error> {
        traced(self.command_span(&command), self.run_untraced(command)).await
    }

    async fn run_untraced(&self, command: Command) -> Result<Value, Error> {
        let database = self.shared.database_slot();
        match self.requests(command, database)? {
            CommandRequests::One(target, encoded) => self.request(target, encoded, database).await,
            // Boxed, to keep the futures of all other commands small.
            CommandRequests::Blocking(request) => Box::pin(self.run_blocking(request)).await,
        }
    }

    /// Converts a command to requests for the database and the ports that this client has. `database` is the slot of the client's
    /// database, if that database is unsharded.
    pub(crate) fn requests(
        &self,
        command: Command,
        database: Option<Slot>,
    ) -> Result<CommandRequests, Error> {
        let has_client_port = || self.shared.route(|router| !router.client_ports().is_empty());
        command.into_requests(database, has_client_port)
    }

    /// Starts a pipeline: commands that are sent together, or run as a transaction.
    pub fn pipeline(&self) -> Pipeline {
        Pipeline::new(self.clone())
    }

    /// Returns the topology as this client knows it now.
    pub fn topology(&self) -> Arc<Topology> {
        self.shared.topology.borrow().clone()
    }

    /// Returns a stream of all changes of the topology from now on.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: annulet_client::Client) {
    /// let mut watch = client.watch();
    /// while let Some(change) = watch.recv().await {
    ///     for moved in &change.moved {
    ///         println!("version {}: {:?} -> {:?}", change.to_version, moved.slots, moved.to);
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch(&self) -> Watch {
        Watch::new(self.shared.topology.subscribe())
    }

    /// Returns the counters of this client.
    pub fn stats(&self) -> Stats {
        self.shared.route(|router| router.counts)
    }

    /// Sends one request and waits for its reply.
    async fn request(
        &self,
        target: Target,
        encoded: EncodedCommand,
        database: Option<Slot>,
    ) -> Result<Value, Error> {
        let mut ticket = None;
        let reply = tokio::time::timeout(self.timeout, async {
            ticket.insert(self.submit(target, encoded, database).await?).await
        });
        match reply.await {
            Ok(outcome) => outcome,
            Err(_) => self.timed_out(target, ticket),
        }
    }

    /// Adds a request to the queue when there is room for it. `database` is the value with which [`Self::requests`] made it.
    ///
    /// # Errors
    /// `TRYAGAIN` if the mode of the database has changed since the request was made.
    pub(crate) async fn submit(
        &self,
        target: Target,
        encoded: EncodedCommand,
        database: Option<Slot>,
    ) -> Result<ReplyFuture, Error> {
        let EncodedCommand { wire, access } = encoded;
        let cost = (wire.len() + REQUEST_OVERHEAD_BYTES).min(self.shared.options.queue_bytes);
        let cost = u32::try_from(cost).unwrap_or(u32::MAX);
        let room = self.shared.room.clone().acquire_many_owned(cost).await;
        let room = room.map_err(|_| Error::Closed)?;
        // The barrier of a later switch waits for this room. After an earlier switch, the request would be in the wrong slot queue.
        if target.slot().is_some() && database != self.shared.database_slot() {
            let reason = "TRYAGAIN the mode of the database was switched; the command did not run";
            return Err(Error::Server(ServerError::new(reason)));
        }
        let (ticket, reply_sender) = reply_channel::pair();
        let request = Request::new(target, access, wire, reply_sender, Some(room));
        self.shared.route(|router| router.submit(request));
        Ok(ticket)
    }

    /// Returns the outcome of a request that has timed out; without a ticket it was never added to the queue.
    pub(crate) fn timed_out(
        &self,
        target: Target,
        ticket: Option<ReplyFuture>,
    ) -> Result<Value, Error> {
        let after = self.timeout;
        let cancellation = ticket.map(ReplyFuture::cancel);
        let (sent, waiting_for) = match cancellation {
            Some(CancelOutcome::Done(outcome)) => return outcome,
            Some(CancelOutcome::Sent) => {
                (true, self.shared.route(|router| router.waiting_for(target)))
            }
            Some(CancelOutcome::NeverSent) => {
                (false, self.shared.route(|router| router.waiting_for(target)))
            }
            None => (false, "room in the queue".to_owned()),
        };
        Err(Error::TimedOut { after, sent, waiting_for })
    }

    /// Runs requests concurrently, with one timeout for all. Returns one outcome for each, in their order.
    ///
    /// The router keeps no order between a request without a slot and those for other targets, so they wait for each other.
    pub(crate) async fn run_all(
        &self,
        requests: Vec<(Target, EncodedCommand)>,
        database: Option<Slot>,
    ) -> Vec<Result<Value, Error>> {
        let targets: Vec<Target> = requests.iter().map(|(target, _)| *target).collect();
        let mut tickets = Vec::with_capacity(targets.len());
        let mut outcomes = Vec::with_capacity(targets.len());
        let all = async {
            let mut requests = requests.into_iter();
            for stage in targets.chunk_by(|a, b| a == b || a.slot().and(b.slot()).is_some()) {
                for (target, encoded) in requests.by_ref().take(stage.len()) {
                    tickets.push(Some(self.submit(target, encoded, database).await));
                }
                for ticket in &mut tickets[outcomes.len()..] {
                    let outcome = match ticket.as_mut() {
                        Some(Ok(waiting)) => waiting.await,
                        Some(Err(error)) => Err(error.clone()),
                        None => Err(Error::Closed),
                    };
                    *ticket = None;
                    outcomes.push(outcome);
                }
            }
        };
        if tokio::time::timeout(self.timeout, all).await.is_err() {
            let mut rest = tickets.into_iter().skip(outcomes.len());
            for target in &targets[outcomes.len()..] {
                outcomes.push(match rest.next().flatten() {
                    Some(Err(error)) => Err(error),
                    Some(Ok(ticket)) => self.timed_out(*target, Some(ticket)),
                    None => self.timed_out(*target, None),
                });
            }
        }
        outcomes
    }
}

impl fmt::Debug for Client {
    /// Shows the topology version only; keys and values that are in progress may be private.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let topology = self.topology();
        f.debug_struct("Client")
            .field("cluster_id", &topology.cluster_id())
            .field("version", &topology.version())
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// The longest part of a reply in an error message, in bytes.
const SHOWN_BYTES_MAX: usize = 80;

/// The error for a reply of an unexpected type.
pub(crate) fn unexpected(reply: &Value) -> Error {
    let reply: String = format!("{reply:?}").chars().take(SHOWN_BYTES_MAX).collect();
    Error::UnexpectedReply { reply }
}
