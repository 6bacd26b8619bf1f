//! A connection to one keyspace of the cluster.

use std::time::Duration;

use annulet_client::{CallError, Connection, Value};
use annulet_commands::{CommandArgs, Flags, Spec, find, printable};
use annulet_net::tls::RESP_REFUSAL;
use annulet_store::DATABASES;

use super::args::{KeyspaceName, NodeArgs};
use super::info_field;
use crate::error::{CliError, CliResult};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a pipeline may take. Its commands may be slow, or wait for a slow one.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The distance from the sharded port of a node to its unsharded port.
const UNSHARDED_OFFSET: u16 = 400;
/// Queued commands are sent when they are this many, or have this many bytes.
const QUEUE_COMMANDS_MAX: usize = 1024;
const QUEUE_BYTES_MAX: usize = 1024 * 1024;

/// The number of keys in each database.
pub(crate) type KeyCounts = [u64; DATABASES as usize];

/// Sends commands to one keyspace, in pipelines.
pub(crate) struct Target {
    pub(crate) keyspace: KeyspaceName,
    pub(crate) address: String,
    connection: Connection,
    queue: Vec<Vec<Vec<u8>>>,
    queue_bytes: usize,
    /// The database that is selected after the queued commands.
    db: u8,
}

impl Target {
    /// Connects, and checks that the port belongs to annulet and serves `keyspace`.
    pub(crate) async fn connect(args: &NodeArgs, keyspace: KeyspaceName) -> CliResult<Self> {
        let (address, flag) = match (keyspace, &args.unsharded_node) {
            (KeyspaceName::Sharded, _) => (args.node.clone(), "--node"),
            (_, Some(address)) => (address.clone(), "--unsharded-node"),
            (_, None) => {
                let (host, port) = args.node.rsplit_once(':').unwrap_or_default();
                let port = port.parse().unwrap_or(0_u16).saturating_add(UNSHARDED_OFFSET);
                (format!("{host}:{port}"), "--unsharded-node")
            }
        };
        let failed = |reason: &str| {
            CliError::Failed(format!("cannot use the {keyspace} port at {address}: {reason}"))
        };
        // A bad file is a usage error, and no fault of the port.
        args.tls.client_context()?;
        let opened = open(&address, args).await;
        let (connection, info) = opened.map_err(|reason| match RESP_REFUSAL.contains(&reason) {
            true => failed("it requires TLS; add --tls-ca-cert-file"),
            false => failed(&format!("{reason}; the port is set by {flag}")),
        })?;
        if info_field(&info, "annulet_keyspace") != Some(&keyspace.to_string())
            || info_field(&info, "redis_mode") != Some("standalone")
        {
            return Err(failed(&format!("another port or server answers there; correct {flag}")));
        }
        // The sharded port need not be reachable for a command that uses only the other one.
        if keyspace == KeyspaceName::Unsharded
            && let Ok((_, sharded)) = open(&args.node, args).await
            && let Some(id) = info_field(&sharded, "annulet_cluster_id")
            && info_field(&info, "annulet_cluster_id") != Some(id)
        {
            return Err(failed(&format!(
                "it belongs to another cluster than {}; correct --node or --unsharded-node",
                args.node
            )));
        }
        let connection = connection.with_call_timeout(CALL_TIMEOUT);
        Ok(Self { keyspace, address, connection, queue: Vec::new(), queue_bytes: 0, db: 0 })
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
            let advice = match &*error.code {
                "OOM" => "; add nodes or raise maxmemory",
                "CROSSSLOT" => "; this application needs --keyspace unsharded",
                _ => "",
            };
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

    /// Counts the keys of all nodes, after the queued commands.
    pub(crate) async fn key_counts(&mut self) -> CliResult<KeyCounts> {
        let mut counts = KeyCounts::default();
        for (db, count) in (0..).zip(&mut counts) {
            *count = self.call(db, "DBSIZE").await?.as_integer().unwrap_or(0).unsigned_abs();
        }
        Ok(counts)
    }

    /// Fails if the keyspace has keys.
    pub(crate) async fn check_empty(&mut self) -> CliResult {
        match self.key_counts().await?.iter().sum() {
            0 => Ok(()),
            keys => Err(CliError::Failed(format!(
                "the {} keyspace at {} has {}; add --flush to delete them first",
                self.keyspace,
                self.address,
                crate::output::count(keys, "key")
            ))),
        }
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
pub(super) async fn open(address: &str, args: &NodeArgs) -> Result<(Connection, Value), String> {
    let tls = args.tls.client_context().map_err(|it| it.to_string())?;
    let mut connection = Connection::connect_with(address, &tls, CONNECT_TIMEOUT)
        .await
        .map_err(|it| it.to_string())?;
    if let Some((user, password)) = args.user.as_deref().zip(args.password.as_deref()) {
        connection.call(&["AUTH", user, password]).await.map_err(|error| error.to_string())?;
    }
    let mut info = connection.call(&["INFO"]).await;
    if matches!(&info, Err(CallError::Server(error)) if error.code == "NOAUTH") {
        let missing = "it needs a password; set ANNULET_DATANODE__REQUIREPASS";
        let password = args.password.as_deref().ok_or(missing)?;
        connection.call(&["AUTH", password]).await.map_err(|error| error.to_string())?;
        info = connection.call(&["INFO"]).await;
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
