//! Sends requests to the NameNode, with clear errors when it does not answer.

use std::io;
use std::time::Duration;

use annulet_client::{CallError, Connection, ServerError, Value};
use annulet_cluster::naming::DepartedRow;
use annulet_net::clock;
use serde::de::DeserializeOwned;

use crate::args::AdminArgs;
use crate::failure::{Failure, Outcome};
use crate::secret;

/// Time-out for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time-out for an answer; the NameNode probes its members for some of them.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the NameNode may be down while a verb follows a drain or a rebalance.
const SILENCE_MS_MAX: u64 = 30_000;
/// Pause between two attempts to connect again.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// The end of an error message about a process that does not know the commands of a NameNode.
const NOT_A_NAMENODE: &str =
    "not a NameNode of this release; name one with --namenode HOST:PORT (its port is usually 7000)";

/// A connection to the NameNode.
pub(crate) struct NameNode {
    address: String,
    connection: Connection,
}

impl NameNode {
    /// Connects to the NameNode that `args` name, and proves the cluster secret if there is one.
    ///
    /// # Errors
    /// When no connection can be opened, or one side does not know the secret; the text says what to do.
    pub(crate) async fn connect(args: &AdminArgs) -> Outcome<Self> {
        let address = &args.namenode;
        let secret = secret::of_verb(args.secret_file.as_deref())?;
        let connection = Connection::connect(address, CONNECT_TIMEOUT).await;
        let connection = connection.map_err(|error| unreachable(address, &error))?;
        let mut connection = connection.with_call_timeout(CALL_TIMEOUT);
        if let Some(secret) = secret {
            connection.prove(&secret).await.map_err(|error| {
                Failure::Failed(match error {
                    CallError::Server(error) if is_unknown_command(&error) => {
                        format!("{address} is {NOT_A_NAMENODE}")
                    }
                    error => format!("the NameNode at {address} refused: {error}"),
                })
            })?;
        }
        Ok(Self { address: address.clone(), connection })
    }

    /// Sends a command whose answer is a JSON document, and returns its text.
    ///
    /// # Errors
    /// When there is no answer, or an error.
    pub(crate) async fn document(&mut self, command: &[&str]) -> Outcome<String> {
        let value = self.call(command).await?;
        let document = value.as_str().map(str::to_owned);
        document.ok_or_else(|| {
            self.fault(command, &format!("no JSON in the reply; this is {NOT_A_NAMENODE}"))
        })
    }

    /// Sends a command and returns its answer.
    ///
    /// # Errors
    /// When there is no answer, or an error.
    pub(crate) async fn call(&mut self, command: &[&str]) -> Outcome<Value> {
        match self.connection.call(command).await {
            Ok(value) => Ok(value),
            Err(CallError::Server(error)) if is_unknown_command(&error) => {
                Err(self.fault(command, &format!("{error}; this is {NOT_A_NAMENODE}")))
            }
            Err(CallError::Server(error)) if error.code == "NOAUTH" => {
                Err(self.fault(command, secret::ADVICE))
            }
            Err(CallError::Server(error)) => Err(self.fault(command, &error.message)),
            Err(error) => Err(self.fault(command, &error.to_string())),
        }
    }

    /// Parses a document that [`Self::document`] has returned.
    ///
    /// # Errors
    /// When it has an unexpected structure.
    pub(crate) fn read<T: DeserializeOwned>(&self, command: &[&str], document: &str) -> Outcome<T> {
        serde_json::from_str(document)
            .map_err(|error| self.fault(command, &format!("unexpected document: {error}")))
    }

    /// Sends a command and parses its document.
    ///
    /// # Errors
    /// When there is no answer, or an error, or a document with an unexpected structure.
    pub(crate) async fn ask<T: DeserializeOwned>(&mut self, command: &[&str]) -> Outcome<T> {
        let document = self.document(command).await?;
        self.read(command, &document)
    }

    /// Repeats a command until there is an answer, over new connections if this one is lost, so that a verb survives a
    /// restart of the NameNode. `what` names what the verb follows.
    ///
    /// # Errors
    /// The last error, when the NameNode was down for too long.
    pub(crate) async fn insist<T>(
        &mut self,
        args: &AdminArgs,
        what: &str,
        ask: impl AsyncFn(&mut Self) -> Outcome<T>,
    ) -> Outcome<T> {
        let began_ms = clock::boot_millis();
        loop {
            let failure = match ask(self).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            if clock::boot_millis() - began_ms > SILENCE_MS_MAX {
                let reason = format!("cannot follow {what} any more: {failure}");
                return Err(Failure::Failed(reason));
            }
            tokio::time::sleep(RECONNECT_INTERVAL).await;
            if let Ok(anew) = Self::connect(args).await {
                *self = anew;
            }
        }
    }

    /// Returns how the process with this incarnation has left the cluster.
    ///
    /// # Errors
    /// When there is no answer, or an error.
    pub(crate) async fn departure(&mut self, incarnation: &str) -> Outcome<Departure> {
        let departed: Vec<DepartedRow> = self.ask(&["DEPARTED"]).await?;
        let row = departed.iter().rfind(|row| row.incarnation == incarnation);
        Ok(row.map_or(Departure::Unknown, |row| match row.dead {
            true => Departure::Died,
            false => Departure::Left,
        }))
    }

    /// Returns the connection, for a subscription.
    pub(crate) fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    fn fault(&self, command: &[&str], reason: &str) -> Failure {
        Failure::Failed(format!("{} at {}: {reason}", command.join(" "), self.address))
    }
}

/// How a former member has left the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The node was drained.
    Left,
    /// The node was declared dead, and its keys are lost.
    Died,
    /// The NameNode does not know, or cannot be asked.
    Unknown,
}

fn is_unknown_command(error: &ServerError) -> bool {
    error.message.starts_with("unknown command")
}

fn unreachable(address: &str, error: &io::Error) -> Failure {
    let reason = match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::TimedOut => format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()),
        _ => error.to_string(),
    };
    Failure::Failed(format!(
        "cannot reach the NameNode at {address}: {reason}; \
         start one with \"annulet namenode\" or name another with --namenode HOST:PORT"
    ))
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
             start one with \"annulet namenode\" or name another with --namenode HOST:PORT"
        );
    }
}
