//! Transactions, each on a dedicated connection to a client port.
//!
//! The commands are sent after the reply to MULTI: if that were refused, they would run one by one.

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
    /// `None` after the transaction.
    connection: Option<DedicatedConnection>,
}

impl Client {
    /// Watches keys (WATCH) on a connection of their own. Read them through the client afterwards, then call
    /// [`WatchedKeys::exec`].
    ///
    /// # Errors
    /// See [`Error`].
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
        let slot = self.shared.database_slot().or(watch.at(1).map(Slot::of_key));
        let connection = traced(self.command_span(&watch), async {
            let mut budget = RetryBudget::new(self.timeout);
            let (connection, reply) = self.checkout(Port::Client, slot, watch, &mut budget).await?;
            reply.into_result().map(|_| connection)
        })
        .await?;
        Ok(WatchedKeys { client: self.clone(), connection: Some(connection) })
    }

    /// Runs a transaction without WATCH. It is sent again only when a reply says that it did not run.
    pub(crate) async fn run_transaction(
        &self,
        commands: Vec<Command>,
    ) -> Result<CommandResults, Error> {
        let first_slot = first_slot(&commands)?;
        let slot = self.shared.database_slot().or(first_slot);
        let mut budget = RetryBudget::new(self.timeout);
        let permit = budget.prepare("other transactions", self.shared.pool.transactions.acquire());
        let _permit = permit.await?.map_err(|_| Error::Closed)?;
        loop {
            let (connection, reply) =
                self.checkout(Port::Client, slot, Command::new("MULTI"), &mut budget).await?;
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

/// Checks the commands, and returns the slot of their first key. Its owner saves a round trip, but any node can run the transaction.
fn first_slot(commands: &[Command]) -> Result<Option<Slot>, Error> {
    commands.iter().try_fold(None, |first, command| {
        command.check()?;
        let mut keys = command.shareable_route()?.keys.positions(command);
        Ok(first.or_else(|| command.at(keys.next()?).map(Slot::of_key)))
    })
}

impl WatchedKeys {
    /// Runs the commands as a transaction, and returns one result for each. Returns `None` when nothing has run, because a
    /// watched key has changed or the WATCH was lost with its node: watch and read the keys again.
    ///
    /// # Errors
    /// See [`Pipeline::exec`].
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
        first_slot(&pipeline.commands)?;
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
