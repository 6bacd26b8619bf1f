//! Error replies of a server.

use std::{error, fmt};

/// An error reply: `-CODE message`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerError {
    /// The first word: `ERR`, `WRONGTYPE`, `MOVED` and so on.
    pub code: String,
    /// The text after the code; empty when there is none.
    pub message: String,
}

impl ServerError {
    /// Splits an error line into code and message.
    pub(crate) fn new(line: &str) -> Self {
        let (code, message) = line.split_once(' ').unwrap_or((line, ""));
        Self { code: code.to_owned(), message: message.to_owned() }
    }

    /// Returns whether the server does not know the command.
    pub(crate) fn is_unknown_command(&self) -> bool {
        self.message.to_ascii_lowercase().starts_with("unknown command")
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.code)?;
        if self.message.is_empty() { Ok(()) } else { write!(f, " {}", self.message) }
    }
}

impl error::Error for ServerError {}
