//! Sends requests to the NameNode, with clear errors when it does not answer.

use std::io;
use std::path::Path;
use std::time::Duration;

use annulet_client::{CallError, Connection, ServerError, Value};
use annulet_cluster::coordinator::DepartedRow;
use annulet_net::{clock, leader};
use serde::de::DeserializeOwned;

use crate::args::{AdminArgs, WatchArgs};
use crate::config::{DEFAULT_PATH, FILE_NAME};
use crate::error::{CliError, CliResult};
use crate::secret;
use crate::supervisor::machine_state;

/// Timeout for opening a connection; longer than a change of leader with the default lease.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a reply; the NameNode probes its members for some of them.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the NameNode may be down while a command follows a drain or a rebalance.
const UNREACHABLE_MS_MAX: u64 = 30_000;
/// Pause between two attempts to connect again.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// The end of an error message about a process that does not know the commands of a NameNode.
const NOT_A_NAMENODE: &str =
    "not a NameNode of this release; name one with --namenode HOST:PORT (its port is usually 7000)";

/// A connection to the NameNode.
pub(crate) struct AdminClient {
    address: String,
    connection: Connection,
}

impl AdminClient {
    /// Connects to the NameNode that `args` name, and proves the cluster secret if there is one.
    ///
    /// # Errors
    /// When no connection can be opened, or one side does not know the secret; the text says what to do.
    pub(crate) async fn connect(args: &AdminArgs) -> CliResult<Self> {
        let address = args.namenode();
        let secret = secret::for_admin_command(args.secret_file.as_deref())?;
        let connection = connect_to_leader(args).await?;
        let mut connection = connection.with_call_timeout(CALL_TIMEOUT);
        if let Some(secret) = secret {
            connection.prove(&secret).await.map_err(|error| {
                CliError::Failed(match error {
                    CallError::Server(error) if is_unknown_command(&error) => {
                        format!("{address} is {NOT_A_NAMENODE}")
                    }
                    CallError::Server(_) if !secret::is_given(args.secret_file.as_deref()) => {
                        format!(
                            "the NameNode at {address} does not have the default secret of this user: {}",
                            secret::ADVICE
                        )
                    }
                    error => format!("the NameNode at {address} refused: {error}"),
                })
            })?;
        }
        Ok(Self { address: address.to_owned(), connection })
    }

    /// Connects as the user that `args` name, or else like [`Self::connect`].
    ///
    /// # Errors
    /// When no connection can be opened, or the NameNode refuses the credentials.
    pub(crate) async fn connect_watcher(args: &WatchArgs) -> CliResult<Self> {
        let Some((user, password)) = args.credentials() else {
            return Self::connect(&args.admin).await;
        };
        let address = args.admin.namenode().to_owned();
        let mut connection = connect_to_leader(&args.admin).await?;
        // Unlike AUTH, this also succeeds in a cluster without a password.
        match connection.call(&["HELLO", "2", "AUTH", user, password]).await {
            Ok(_) => Ok(Self { address, connection }),
            Err(error) => Err(CliError::Failed(format!(
                "the NameNode at {address} refused the user {user}, who needs +cluster|slots: {error}"
            ))),
        }
    }

    /// Lets replies take any time. The caller has to notice by other means that the NameNode is gone.
    pub(crate) fn without_timeout(self) -> Self {
        const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
        Self { connection: self.connection.with_call_timeout(YEAR), ..self }
    }

    /// Sends a command whose reply is a JSON document, and returns its text.
    ///
    /// # Errors
    /// When there is no reply, or an error.
    pub(crate) async fn query_json(&mut self, command: &[&str]) -> CliResult<String> {
        let value = self.call(command).await?;
        let document = value.as_str().map(str::to_owned);
        document.ok_or_else(|| {
            self.command_error(command, &format!("no JSON in the reply; this is {NOT_A_NAMENODE}"))
        })
    }

    /// Sends a command and returns its reply.
    ///
    /// # Errors
    /// When there is no reply, or an error.
    pub(crate) async fn call(&mut self, command: &[&str]) -> CliResult<Value> {
        self.try_call(command).await.map_err(|error| self.explain(command, error))
    }

    /// Sends a command like [`Self::call`], for a caller that handles some error codes itself.
    pub(crate) async fn try_call(&mut self, command: &[&str]) -> Result<Value, CallError> {
        self.connection.call(command).await
    }

    /// Returns the message for a command that has failed.
    pub(crate) fn explain(&self, command: &[&str], error: CallError) -> CliError {
        let reason = match error {
            CallError::Server(error) if is_unknown_command(&error) => {
                format!("{error}; this is {NOT_A_NAMENODE}")
            }
            CallError::Server(error) if error.code == "NOAUTH" => secret::ADVICE.to_owned(),
            CallError::Server(error) => error.message,
            error => error.to_string(),
        };
        self.command_error(command, &reason)
    }

    /// Parses a document that [`Self::query_json`] has returned.
    ///
    /// # Errors
    /// When it has an unexpected structure.
    pub(crate) fn parse<T: DeserializeOwned>(
        &self,
        command: &[&str],
        document: &str,
    ) -> CliResult<T> {
        serde_json::from_str(document)
            .map_err(|error| self.command_error(command, &format!("unexpected reply: {error}")))
    }

    /// Sends a command and parses its document.
    ///
    /// # Errors
    /// When there is no reply, or an error, or a document with an unexpected structure.
    pub(crate) async fn query<T: DeserializeOwned>(&mut self, command: &[&str]) -> CliResult<T> {
        let document = self.query_json(command).await?;
        self.parse(command, &document)
    }

    /// Repeats a command until there is a reply, over new connections if this one is lost, so that a command survives a
    /// restart of the NameNode. `what` names what the command follows.
    ///
    /// # Errors
    /// The last error, when the NameNode was down for too long.
    pub(crate) async fn retry<T>(
        &mut self,
        args: &AdminArgs,
        what: &str,
        request: impl AsyncFn(&mut Self) -> CliResult<T>,
    ) -> CliResult<T> {
        let began_ms = clock::boot_millis();
        loop {
            let error = match request(self).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if clock::boot_millis() - began_ms > UNREACHABLE_MS_MAX {
                let reason = format!("lost the NameNode while waiting for {what}: {error}");
                return Err(CliError::Failed(reason));
            }
            tokio::time::sleep(RECONNECT_INTERVAL).await;
            if let Ok(client) = Self::connect(args).await {
                *self = client;
            }
        }
    }

    /// Returns how the process with this incarnation has left the cluster.
    ///
    /// # Errors
    /// When there is no reply, or an error.
    pub(crate) async fn departure(&mut self, incarnation: &str) -> CliResult<DepartureReason> {
        let departed: Vec<DepartedRow> = self.query(&["DEPARTED"]).await?;
        let row = departed.iter().rfind(|row| row.incarnation == incarnation);
        Ok(row.map_or(DepartureReason::Unknown, |row| match row.dead {
            true => DepartureReason::Died,
            false => DepartureReason::Left,
        }))
    }

    /// Returns the connection, for a subscription.
    pub(crate) fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    fn command_error(&self, command: &[&str], reason: &str) -> CliError {
        CliError::Failed(format!("{} at {}: {reason}", command.join(" "), self.address))
    }
}

/// How a former member has left the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DepartureReason {
    /// The node was drained.
    Left,
    /// The node was declared dead, and its keys are lost.
    Died,
    /// The NameNode does not know, or cannot be asked.
    Unknown,
}

/// Opens a connection to the leader among the NameNodes that `args` name, and waits for an election that is under way.
///
/// # Errors
/// When none answers or leads; the text says what to do.
pub(crate) async fn connect_to_leader(args: &AdminArgs) -> CliResult<Connection> {
    let stream =
        leader::connect(args.namenode(), &args.tls.client_context()?, CONNECT_TIMEOUT).await;
    match (stream, &args.cluster) {
        (Ok(stream), _) => Ok(Connection::over(stream)),
        (Err(error), Some(cluster)) if error.kind() != io::ErrorKind::PermissionDenied => {
            let machines = machine_state::describe_machines(cluster).await;
            Err(CliError::Failed(format!("no NameNode leads the cluster\n{machines}")))
        }
        (Err(error), _) => Err(unreachable(args.namenode(), &error)),
    }
}

fn is_unknown_command(error: &ServerError) -> bool {
    error.message.starts_with("unknown command")
}

fn unreachable(address: &str, error: &io::Error) -> CliError {
    let reason = match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        // Starting a NameNode would not help, and one with an embedded store would do harm.
        io::ErrorKind::ResourceBusy => {
            return CliError::Failed(format!("no NameNode at {address} leads: {error}"));
        }
        io::ErrorKind::PermissionDenied => {
            return CliError::Failed(format!(
                "cannot connect to the NameNode at {address}: {error}"
            ));
        }
        io::ErrorKind::InvalidData => {
            return CliError::Failed(format!("{address} is {NOT_A_NAMENODE}"));
        }
        io::ErrorKind::TimedOut => format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()),
        _ => error.to_string(),
    };
    CliError::Failed(format!(
        "cannot reach the NameNode at {address}: {reason}; {}",
        namenode_advice()
    ))
}

/// Returns how to find a NameNode, for a command that has no file of `annulet init`.
pub(crate) fn namenode_advice() -> String {
    let beside = Path::new("annulet-cluster").join(FILE_NAME);
    if Path::new(DEFAULT_PATH).try_exists().is_err() {
        format!("to use {DEFAULT_PATH}, run this command as root")
    } else if beside.exists() {
        format!("to reach the cluster of \"annulet init\", add --config {}", beside.display())
    } else {
        "start one with \"annulet namenode\", name another with --namenode HOST:PORT, or name the file of \"annulet init\" with --config".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_connection_says_where_why_and_what_to_do() {
        let error = io::Error::from(io::ErrorKind::ConnectionRefused);
        assert_eq!(
            unreachable("127.0.0.1:7000", &error).to_string(),
            "cannot reach the NameNode at 127.0.0.1:7000: connection refused; \
             start one with \"annulet namenode\", name another with --namenode HOST:PORT, or name the file of \"annulet init\" with --config"
        );
    }
}
