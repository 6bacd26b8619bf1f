//! A connection of an export to one server, and the errors that end an attempt.

use annulet_client::{CallError, Connection, ServerError, Value};

use crate::error::CliError;
use crate::transfer::source::SOURCE_TIMEOUT;

/// The codes of error replies that another attempt would get too.
const FATAL_CODES: [&str; 3] = ["ERR", "NOPERM", "OOM"];

/// Why an attempt has ended.
pub(super) enum ExportError {
    /// The copy may be wrong now, but another attempt may succeed.
    Transient(String),
    /// The export fails.
    Fatal(CliError),
}

pub(super) type ExportResult<T = ()> = Result<T, ExportError>;

impl ExportError {
    pub(super) fn fatal(reason: String) -> Self {
        Self::Fatal(CliError::Failed(reason))
    }
}

impl From<CliError> for ExportError {
    fn from(error: CliError) -> Self {
        Self::Fatal(error)
    }
}

impl From<ExportError> for CliError {
    fn from(error: ExportError) -> Self {
        match error {
            ExportError::Transient(reason) => Self::Failed(reason),
            ExportError::Fatal(error) => error,
        }
    }
}

/// A connection whose errors name the server.
pub(super) struct Link {
    pub(super) address: String,
    pub(super) connection: Connection,
}

impl Link {
    pub(super) fn new(address: &str, connection: Connection) -> Self {
        Self {
            address: address.to_owned(),
            connection: connection.with_call_timeout(SOURCE_TIMEOUT),
        }
    }

    /// Sends requests, and returns their replies, which may be errors.
    pub(super) async fn pipeline<A: AsRef<[u8]>>(
        &mut self,
        requests: &[Vec<A>],
    ) -> ExportResult<Vec<Value>> {
        self.connection.pipeline(requests).await.map_err(|error| self.broken(&error))
    }

    /// Sends one request, and returns its reply, which may be an error.
    pub(super) async fn try_call<A: AsRef<[u8]>>(&mut self, words: &[A]) -> ExportResult<Value> {
        let request = Vec::from_iter(words.iter().map(AsRef::as_ref));
        Ok(self.pipeline(&[request]).await?.pop().unwrap_or(Value::Null))
    }

    /// Sends one request, and returns its reply. Fails for an error reply.
    pub(super) async fn call<A: AsRef<[u8]>>(&mut self, words: &[A]) -> ExportResult<Value> {
        match self.try_call(words).await? {
            Value::Error(error) => Err(self.refusal(&words[0].as_ref().escape_ascii(), &error)),
            reply => Ok(reply),
        }
    }

    /// Selects a database. Returns false if the server has no database with this number.
    pub(super) async fn try_select(&mut self, db: u8) -> ExportResult<bool> {
        match self.try_call(&["SELECT", &db.to_string()]).await? {
            Value::Error(error) if error.message.contains("out of range") => Ok(false),
            Value::Error(error) => Err(self.refusal(&"SELECT", &error)),
            _ => Ok(true),
        }
    }

    /// Selects a database. SELECT is never pipelined: if it failed, the next commands would change another database.
    pub(super) async fn select(&mut self, db: u8) -> ExportResult {
        match self.try_select(db).await? {
            true => Ok(()),
            false => Err(ExportError::fatal(format!(
                "{} has no database {db}; choose or renumber the databases with --db",
                self.address
            ))),
        }
    }

    /// Returns the number of keys in a database; 0 if the server has no such database.
    pub(super) async fn key_count(&mut self, db: u8) -> ExportResult<u64> {
        if !self.try_select(db).await? {
            return Ok(0);
        }
        let reply = self.call(&["DBSIZE"]).await?;
        reply.as_integer().map(i64::unsigned_abs).ok_or_else(|| self.unexpected(&"DBSIZE", &reply))
    }

    pub(super) fn broken(&self, error: &CallError) -> ExportError {
        ExportError::Transient(format!("the connection to {} has failed: {error}", self.address))
    }

    /// Returns the error for an error reply to the command `what`.
    pub(super) fn refusal(&self, what: &dyn std::fmt::Display, error: &ServerError) -> ExportError {
        let reason = format!("{} has refused {what}: {error}", self.address);
        match FATAL_CODES.contains(&&*error.code) {
            true => ExportError::fatal(reason),
            false => ExportError::Transient(reason),
        }
    }

    /// Returns the error for a reply to the command `what` that is an error, or has the wrong form.
    pub(super) fn unexpected(&self, what: &dyn std::fmt::Display, reply: &Value) -> ExportError {
        match reply {
            Value::Error(error) => self.refusal(what, error),
            _ => ExportError::fatal(format!("unexpected reply of {} to {what}", self.address)),
        }
    }
}
