//! Commands that are sent together.

use tracing::Instrument;

use crate::command::{CommandRequests, EncodedCommand};
use crate::router::Target;
use crate::span::{record_error, traced};
use crate::{Client, Command, Error, SetOptions, Slot, Value};

/// A list of commands that are sent without waiting for each other's replies; made by [`Client::pipeline`].
///
/// The replies have the order of the commands. Commands on one slot run in that order too. **Commands on different slots run
/// concurrently,** because each goes straight to its owner, so another client may see a later one before an earlier one. Use
/// [`Self::exec`] if that matters. A command without keys, such as PUBLISH, or with keys in several slots, such as MSET, keeps its
/// place, which costs a round trip. A command that fails does not stop the others.
///
/// ```no_run
/// # async fn example(client: annulet_client::Client) -> Result<(), annulet_client::Error> {
/// let replies = client.pipeline().set("a", "1").incr("a").get("a").cmd(["STRLEN", "a"]).run().await;
/// assert_eq!(replies[1].as_ref().ok().and_then(|reply| reply.as_integer()), Some(2));
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a pipeline sends nothing until it is run"]
pub struct Pipeline {
    client: Client,
    pub(crate) commands: Vec<Command>,
}

impl Pipeline {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, commands: Vec::new() }
    }

    /// Adds a command.
    pub fn command(mut self, command: Command) -> Self {
        self.commands.push(command);
        self
    }

    /// Adds a command given as its name and arguments.
    pub fn cmd<A: AsRef<[u8]>>(self, args: impl IntoIterator<Item = A>) -> Self {
        self.command(Command::from_args(args))
    }

    /// Adds a GET.
    pub fn get(self, key: impl AsRef<[u8]>) -> Self {
        self.command(Command::new("GET").arg(key))
    }

    /// Adds a SET.
    pub fn set(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.set_with(key, value, SetOptions::new())
    }

    /// Adds a SET with conditions or an expiry.
    pub fn set_with(
        self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions,
    ) -> Self {
        self.command(options.command(key, value))
    }

    /// Adds a DEL of one key.
    pub fn del(self, key: impl AsRef<[u8]>) -> Self {
        self.command(Command::new("DEL").arg(key))
    }

    /// Adds an INCR.
    pub fn incr(self, key: impl AsRef<[u8]>) -> Self {
        self.command(Command::new("INCR").arg(key))
    }

    /// Returns the number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether there are no commands.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Sends all commands and waits for all replies. Returns one result for each command, in their order. The client's
    /// timeout applies to the whole pipeline.
    ///
    /// A blocking command is refused. If a command such as MULTI or SELECT would change the meaning of the others, all are.
    pub async fn run(self) -> Vec<Result<Value, Error>> {
        let span = self.client.batch_span("PIPELINE", &self.commands);
        let results = self.run_untraced().instrument(span.clone()).await;
        if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
            record_error(&span, error);
        }
        results
    }

    async fn run_untraced(self) -> Vec<Result<Value, Error>> {
        let Self { client, commands } = self;
        if let Some(error) = commands.iter().find_map(|command| command.shareable_route().err()) {
            return vec![Err(error); commands.len()];
        }
        let database = client.shared.database_slot();
        let mut refused = Vec::new();
        let mut requests = Vec::with_capacity(commands.len());
        for command in commands {
            match request(&client, command, database) {
                Ok(request) => {
                    refused.push(None);
                    requests.push(request);
                }
                Err(error) => refused.push(Some(error)),
            }
        }
        let mut outcomes = client.run_all(requests, database).await.into_iter();
        let outcome = |refused: Option<Error>| match refused {
            Some(error) => Err(error),
            None => outcomes.next().unwrap_or(Err(Error::Closed)),
        };
        refused.into_iter().map(outcome).collect()
    }

    /// Runs the commands as a transaction (MULTI and EXEC) on keys in any slots, and returns one result for each. As in Redis, a command that
    /// fails while the transaction runs does not undo the others. For a condition, see [`Client::watch_keys`].
    ///
    /// # Errors
    /// See [`Error`]. After an error nothing has run, or, if [`Error::may_have_run`], possibly the whole transaction.
    pub async fn exec(self) -> Result<Vec<Result<Value, Error>>, Error> {
        let span = self.client.batch_span("MULTI", &self.commands);
        traced(span, self.client.run_transaction(self.commands)).await
    }
}

fn request(
    client: &Client,
    command: Command,
    database: Option<Slot>,
) -> Result<(Target, EncodedCommand), Error> {
    match client.requests(command, database)? {
        CommandRequests::One(target, encoded) => Ok((target, encoded)),
        CommandRequests::Blocking(request) => {
            Err(request.command.refused("it blocks; run it outside the pipeline"))
        }
    }
}
