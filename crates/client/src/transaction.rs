//! Transactions on one slot or unsharded database, each on a dedicated connection.
//!
//! The commands are sent after the reply to MULTI: if that were refused, they would run one by one.

use annulet_catalogue::Keys;

use crate::client::unexpected;
use crate::pool::DedicatedConnection;
use crate::retry::{RetryBudget, is_transient};
use crate::router::Port;
use crate::span::traced;
use crate::{Client, Command, Error, Pipeline, Slot, Value};

/// The results of the commands of a transaction that has run.
type CommandResults = Vec<Result<Value, Error>>;

/// Keys that must stay unchanged for one transaction to run; made by [`Client::watch_keys`]. Dropping it ends the WATCH.
#[derive(Debug)]
pub struct WatchedKeys {
    pub(crate) client: Client,
    /// The slot of the database, if it was unsharded at the time of WATCH.
    database: Option<Slot>,
    slot: Option<Slot>,
    /// `None` after the transaction.
    connection: Option<DedicatedConnection>,
}

impl Client {
    /// Watches keys (WATCH) on a connection of their own. Read them through the client afterwards, then call
    /// [`WatchedKeys::exec`].
    ///
    /// # Errors
    /// [`Error::CrossSlot`] unless the keys are in one slot or in an unsharded database; see [`Error`] for the others.
    ///
    /// # Examples
    /// ```no_run
    #[doc = include_str!("../examples/transaction.rs")]
    /// ```
    pub async fn watch_keys<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<WatchedKeys, Error> {
        let watch = Command::new("WATCH").args(keys);
        watch.check()?;
        let database = self.shared.database_slot();
        let slot = watch.slot(Keys::Every { first: 1, step: 1 }, database)?;
        let connection = traced(self.command_span(&watch), async {
            let mut budget = RetryBudget::new(self.timeout);
            let (connection, reply) = self.checkout(Port::Client, slot, watch, &mut budget).await?;
            reply.into_result().map(|_| connection)
        })
        .await?;
        Ok(WatchedKeys { client: self.clone(), database, slot, connection: Some(connection) })
    }

    /// Runs a transaction without WATCH. It is sent again only when a reply says that it did not run.
    pub(crate) async fn run_transaction(
        &self,
        commands: Vec<Command>,
    ) -> Result<CommandResults, Error> {
        let (port, slot) =
            match (transaction_slot(None, None, &commands), self.shared.database_slot()) {
                // If the database has just become sharded, the client port would split this transaction. The cluster port refuses it.
                (Err(Error::CrossSlot { .. }), database @ Some(_)) => {
                    (Port::Cluster, transaction_slot(database, None, &commands)?)
                }
                (slot, database) => (Port::Client, database.or(slot?)),
            };
        let mut budget = RetryBudget::new(self.timeout);
        let permit = budget.prepare("other transactions", self.shared.pool.transactions.acquire());
        let _permit = permit.await?.map_err(|_| Error::Closed)?;
        loop {
            let (connection, reply) =
                self.checkout(port, slot, Command::new("MULTI"), &mut budget).await?;
            reply.into_result()?;
            match budget.send(self.commit(connection, &commands)).await? {
                Err(error) if is_transient(&error) => budget.back_off(error.to_string()).await?,
                outcome => return outcome?.ok_or_else(|| unexpected(&Value::Null)),
            }
        }
    }

    /// Sends the commands and EXEC on a connection that has accepted MULTI. Returns `None` when a watched key has changed.
    async fn commit(
        &self,
        mut dedicated: DedicatedConnection,
        commands: &[Command],
    ) -> Result<Option<CommandResults>, Error> {
        for command in commands.iter().cloned().chain([Command::new("EXEC")]) {
            dedicated.connection.enqueue(command);
        }
        let mut refusal = None;
        for _ in commands {
            refusal = refusal.or(dedicated.receive().await?.into_result().err());
        }
        let results = match dedicated.receive().await? {
            Value::Array(replies) if replies.len() == commands.len() => {
                Some(replies.into_iter().map(Value::into_result).collect())
            }
            Value::Null => None,
            // EXECABORT does not say what was wrong.
            Value::Error(error) => {
                return Err(refusal.filter(|_| error.code == "EXECABORT").unwrap_or(error.into()));
            }
            reply => return Err(unexpected(&reply)),
        };
        self.shared.pool.release(dedicated);
        Ok(results)
    }
}

/// Checks the commands, and returns the slot that they and the watched keys have in common. The client port would accept several
/// slots, but not run them atomically. `database` is the slot of the client's database, if that database is unsharded.
fn transaction_slot(
    database: Option<Slot>,
    watched: Option<Slot>,
    commands: &[Command],
) -> Result<Option<Slot>, Error> {
    commands.iter().try_fold(watched, |common, command| {
        command.check()?;
        let keys = command.shareable_route()?.keys;
        match (common, command.slot(keys, database)?) {
            (Some(common), Some(slot)) if common != slot => {
                Err(Error::CrossSlot { command: "EXEC".to_owned() })
            }
            (common, slot) => Ok(common.or(slot)),
        }
    })
}

impl WatchedKeys {
    /// Runs the commands as a transaction, and returns one result for each. Returns `None` when nothing has run, because a
    /// watched key has changed or the WATCH was lost with its node: watch and read the keys again.
    ///
    /// # Errors
    /// See [`Pipeline::exec`]. The commands must be on the slot of the watched keys.
    pub async fn exec(mut self, pipeline: Pipeline) -> Result<Option<CommandResults>, Error> {
        self.exec_once(pipeline).await
    }

    /// Runs the transaction; a second one is refused, since it would not be protected.
    pub(crate) async fn exec_once(
        &mut self,
        pipeline: Pipeline,
    ) -> Result<Option<CommandResults>, Error> {
        let span = self.client.batch_span("MULTI", &pipeline.commands);
        traced(span, self.exec_untraced(pipeline)).await
    }

    async fn exec_untraced(&mut self, pipeline: Pipeline) -> Result<Option<CommandResults>, Error> {
        let multi = Command::new("MULTI");
        let Some(mut connection) = self.connection.take() else {
            return Err(multi.refused("a WATCH holds for one transaction; watch the keys again"));
        };
        transaction_slot(self.database, self.slot, &pipeline.commands)?;
        let mut budget = RetryBudget::new(self.client.timeout);
        let Ok(reply) = budget.prepare("the answer to MULTI", connection.call(multi)).await? else {
            return Ok(None);
        };
        reply.into_result()?;
        match budget.send(self.client.commit(connection, &pipeline.commands)).await? {
            Err(error) if is_transient(&error) => Ok(None),
            outcome => outcome,
        }
    }
}
