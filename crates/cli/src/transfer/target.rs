//! A connection to the client port of a DataNode.

use std::time::Duration;

use annulet_client::{CallError, Connection, Value};
use annulet_commands::{CommandArgs, Flags, Spec, find};
use annulet_net::tls::RESP_REFUSAL;
use annulet_ring::{ShardedDatabases, printable};
use annulet_store::DATABASES;

use super::args::NodeArgs;
use super::databases::DatabaseMap;
use super::info_field;
use crate::error::{CliError, CliResult};
use crate::output::count;

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a pipeline may take. Its commands may be slow, or wait for a slow one.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The field of INFO that changes whenever the mode of a database changes.
const SHARDING_VERSION: &str = "annulet_sharding_version";
pub(crate) const MODE_CHANGED: &str = "a database was sharded or unsharded meanwhile; start again";
/// Asks for the sections of INFO that are needed. The section `keyspace` would wait for other nodes.
const INFO: [&str; 6] = ["INFO", "server", "memory", "annulet", "compression", "spill"];
/// Queued commands are sent when they are this many, or have this many bytes.
pub(super) const QUEUE_COMMANDS_MAX: usize = 1024;
pub(super) const QUEUE_BYTES_MAX: usize = 1024 * 1024;

/// The number of keys in each database.
pub(crate) type KeyCounts = [u64; DATABASES as usize];

/// Sends commands to the cluster, in pipelines.
pub(crate) struct Target {
    /// The databases that are read or written. No other database is counted or flushed.
    pub(crate) databases: DatabaseMap,
    /// The modes at the time of the first connection.
    pub(crate) sharded: ShardedDatabases,
    sharding_version: String,
    address: String,
    connection: Connection,
    queue: Vec<Vec<Vec<u8>>>,
    queue_bytes: usize,
    /// The database that is selected after the queued commands.
    db: u8,
}

impl Target {
    /// Connects, and checks that the port is a client port of annulet.
    pub(crate) async fn connect(args: &NodeArgs, databases: DatabaseMap) -> CliResult<Self> {
        let address = args.address().to_owned();
        let failed = |reason: &str| {
            CliError::Failed(format!("cannot use the client port at {address}: {reason}"))
        };
        // A bad file is a usage error, and no fault of the port.
        args.tls.client_context()?;
        let opened = open(&address, args).await;
        let (connection, info) = opened.map_err(|reason| match RESP_REFUSAL.contains(&reason) {
            true => failed("it requires TLS; add --tls-ca-cert-file"),
            false if reason.contains("password") => failed(&reason),
            false => failed(&format!("{reason}; the port is set by --node or --config")),
        })?;
        if info_field(&info, "annulet_incarnation").is_none()
            || info_field(&info, "redis_mode") != Some("standalone")
        {
            return Err(failed("another port or server answers there; correct --node"));
        }
        let sharded = info_field(&info, "annulet_sharded_databases").and_then(|it| it.parse().ok());
        let Some((sharded, version)) = sharded.zip(info_field(&info, SHARDING_VERSION)) else {
            return Err(failed(
                "INFO does not say which databases are sharded; use the version of annulet that the nodes run",
            ));
        };
        Ok(Self {
            databases,
            sharded,
            sharding_version: version.to_owned(),
            address,
            connection: connection.with_call_timeout(CALL_TIMEOUT),
            queue: Vec::new(),
            queue_bytes: 0,
            db: 0,
        })
    }

    /// Replaces the connection, and drops the queued commands. Keeps the modes that the first connection has found.
    pub(crate) async fn reconnect(&mut self, args: &NodeArgs) -> CliResult {
        let new = Self::connect(args, self.databases.clone()).await?;
        *self =
            Self { sharded: self.sharded, sharding_version: self.sharding_version.clone(), ..new };
        Ok(())
    }

    /// Returns the reply to INFO, after the queued commands.
    ///
    /// # Errors
    /// If the mode of any database has changed since the first connection. Comparing the modes of the chosen databases would not
    /// be enough: a database that was switched twice has its old mode, but `--flush` may have deleted its keys.
    pub(crate) async fn checked_info(&mut self) -> CliResult<Value> {
        let info = self.call_words(&INFO.map(str::as_bytes)).await?;
        match info_field(&info, SHARDING_VERSION) == Some(&self.sharding_version) {
            true => Ok(info),
            false => Err(CliError::Failed(MODE_CHANGED.to_owned())),
        }
    }

    /// Returns `sharded` or `unsharded`.
    pub(crate) fn mode_name(&self, db: u8) -> &'static str {
        if self.sharded.contains(db) { "sharded" } else { "unsharded" }
    }

    /// Returns a line for each database that has got keys, and a last line with their sum that begins with `verb`.
    pub(crate) fn summary(&self, verb: &str, counts: &KeyCounts) -> String {
        let mut text = String::new();
        for (db, keys) in (0..).zip(counts).filter(|(_, keys)| **keys > 0) {
            text += &format!("database {db} ({}): {}\n", self.mode_name(db), count(*keys, "key"));
        }
        format!("{text}{verb} {} to {}", count(counts.iter().sum(), "key"), self.address)
    }

    /// Queues SELECT, unless the database is selected.
    pub(crate) fn select(&mut self, db: u8) {
        if std::mem::replace(&mut self.db, db) != db {
            self.queue.push(vec![b"SELECT".to_vec(), db.to_string().into_bytes()]);
        }
    }

    /// Queues a command, and sends the queue if it is full.
    pub(crate) async fn push(&mut self, db: u8, words: CommandArgs<'_>) -> CliResult {
        self.select(db);
        self.queue_bytes += words.iter().map(|word| word.len()).sum::<usize>();
        self.queue.push(words.into_iter().map(|word| word.into_owned()).collect());
        if self.queue.len() >= QUEUE_COMMANDS_MAX || self.queue_bytes >= QUEUE_BYTES_MAX {
            self.send_queue().await?;
        }
        Ok(())
    }

    /// Sends the queued commands and returns their replies.
    ///
    /// # Errors
    /// Names the first command that has failed. Later ones may have run.
    pub(crate) async fn send_queue(&mut self) -> CliResult<Vec<Value>> {
        let queue = std::mem::take(&mut self.queue);
        self.queue_bytes = 0;
        let replies = self.pipeline(&queue).await?;
        for (words, reply) in queue.iter().zip(&replies) {
            // A source replicates these only when they succeed.
            if let ([name, _, _, ..], Some(0)) = (&words[..], reply.as_integer())
                && find(name).is_some_and(changes_database)
            {
                return Err(CliError::Failed(format!(
                    "`{}` has no effect in annulet: its key was skipped or lost; delete skipped keys at the source, and start again",
                    describe(words)
                )));
            }
            let Value::Error(error) = reply else { continue };
            let advice = if error.code == "OOM" { "; add nodes or raise maxmemory" } else { "" };
            let outcome = if error.code == "INDETERMINATE" {
                "does not know the outcome of"
            } else {
                "has refused"
            };
            return Err(CliError::Failed(format!(
                "annulet {outcome} `{}`: {error}{advice}",
                describe(words)
            )));
        }
        Ok(replies)
    }

    /// Sends requests, and returns their replies, which may be errors. The queue must be empty.
    pub(crate) async fn pipeline(&mut self, requests: &[Vec<Vec<u8>>]) -> CliResult<Vec<Value>> {
        self.connection.pipeline(requests).await.map_err(|error| {
            CliError::Failed(format!("the connection to {} has failed: {error}", self.address))
        })
    }

    /// Runs a command without arguments after the queued ones, and returns its reply.
    pub(crate) async fn call(&mut self, db: u8, name: &str) -> CliResult<Value> {
        self.select(db);
        self.call_words(&[name.as_bytes()]).await
    }

    /// Runs a command after the queued ones, and returns its reply.
    pub(crate) async fn call_words(&mut self, words: &[&[u8]]) -> CliResult<Value> {
        self.queue.push(words.iter().map(|word| word.to_vec()).collect());
        Ok(self.send_queue().await?.pop().unwrap_or(Value::Null))
    }

    /// Deletes the keys of the chosen databases, after the queued commands.
    pub(crate) async fn flush(&mut self) -> CliResult {
        if self.databases.is_all() {
            return self.call(0, "FLUSHALL").await.map(drop);
        }
        for db in self.databases.targets() {
            self.call(db, "FLUSHDB").await?;
        }
        Ok(())
    }

    /// Counts the keys of the chosen databases on all nodes, after the queued commands.
    pub(crate) async fn key_counts(&mut self) -> CliResult<KeyCounts> {
        let mut counts = KeyCounts::default();
        for db in self.databases.targets() {
            counts[usize::from(db)] =
                self.call(db, "DBSIZE").await?.as_integer().unwrap_or(0).unsigned_abs();
        }
        Ok(counts)
    }

    /// Fails if a chosen database has keys.
    pub(crate) async fn check_empty(&mut self) -> CliResult {
        let used = self.key_counts().await?.into_iter().enumerate().filter(|(_, keys)| *keys > 0);
        let used = Vec::from_iter(
            used.map(|(db, keys)| format!("database {db} has {}", count(keys, "key"))),
        );
        if used.is_empty() {
            return Ok(());
        }
        Err(CliError::Failed(format!(
            "at {}, {}; choose empty databases with --db, or add --flush to delete these keys first",
            self.address,
            used.join(", ")
        )))
    }

    /// Fails unless the databases have these numbers of keys. With suspended expiry, only eviction and other clients change them.
    /// With `may_have_fewer` the numbers are upper bounds.
    pub(crate) async fn check_counts(
        &mut self,
        expected: &KeyCounts,
        may_have_fewer: bool,
    ) -> CliResult {
        let counts = self.key_counts().await?;
        let is_wrong = |db: &usize| {
            counts[*db] > expected[*db] || counts[*db] < expected[*db] && !may_have_fewer
        };
        let Some(db) = (0..counts.len()).find(is_wrong) else {
            return Ok(());
        };
        let reason = match counts[db] < expected[db] {
            true => {
                "another client has deleted keys, or annulet has lost them; see `annulet status`"
            }
            false => "another client writes to annulet; stop it",
        };
        Err(CliError::Failed(format!(
            "database {db} should have {} keys and has {}: {reason}",
            expected[db], counts[db]
        )))
    }
}

/// Connects to a port and authenticates. Returns the connection with its reply to INFO, or the reason for a failure.
pub(crate) async fn open(address: &str, args: &NodeArgs) -> Result<(Connection, Value), String> {
    let tls = args.tls.client_context().map_err(|it| it.to_string())?;
    let mut connection = Connection::connect_with(address, &tls, CONNECT_TIMEOUT)
        .await
        .map_err(|it| it.to_string())?;
    if let Some((user, password)) = args.user.as_deref().zip(args.password.as_deref()) {
        connection.call(&["AUTH", user, password]).await.map_err(|error| error.to_string())?;
    }
    let mut info = connection.call(&INFO).await;
    if matches!(&info, Err(CallError::Server(error)) if error.code == "NOAUTH") {
        let missing = "it needs a password; set ANNULET_DATANODE__REQUIREPASS";
        let password = args.password.as_deref().ok_or(missing)?;
        connection.call(&["AUTH", password]).await.map_err(|error| error.to_string())?;
        info = connection.call(&INFO).await;
    }
    Ok((connection, info.map_err(|error| error.to_string())?))
}

/// Returns whether a command may move or copy a key to another database.
pub(crate) fn changes_database(spec: &Spec) -> bool {
    spec.flags.contains(Flags::MOVES_TO_DATABASE) || spec.flags.contains(Flags::COPIES_TO_DATABASE)
}

/// Returns the name and the first argument of a command, for an error. Later arguments may be private values.
pub(crate) fn describe(words: &[Vec<u8>]) -> String {
    let shown: Vec<String> = words.iter().take(2).map(|word| printable(word)).collect();
    shown.join(" ") + if words.len() > 2 { " ..." } else { "" }
}
