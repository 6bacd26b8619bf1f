//! Errors of commands: the exit code and the text on stderr.

use std::path::Path;
use std::{fmt, io};

/// The reason for an exit code other than 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CliError {
    /// Wrong usage or a wrong setting: the same command would fail again. Exit code 2.
    Usage(String),
    /// The command is valid and did not succeed. Exit code 1.
    Failed(String),
    /// The reader of the output has closed it. Exit code 1, without a text.
    OutputClosed,
}

impl CliError {
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::Failed(_) | Self::OutputClosed => 1,
        }
    }
}

impl fmt::Display for CliError {
    /// Leaves out the user and the password of a URL, which may have been given in place of a file, a node or a setting.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(text) | Self::Failed(text) => {
                text.split_inclusive('\n').try_for_each(|line| {
                    match line
                        .split_once("://")
                        .and_then(|(start, rest)| Some((start, rest.rsplit_once('@')?.1)))
                    {
                        Some((start, end)) => write!(f, "{start}://***@{end}"),
                        None => f.write_str(line),
                    }
                })
            }
            Self::OutputClosed => f.write_str("the output was closed"),
        }
    }
}

/// Returns the error of a server that cannot start.
pub(crate) fn cannot_start(reason: impl fmt::Display) -> CliError {
    CliError::Failed(format!("cannot start: {reason}"))
}

/// Returns the error for a file or directory that cannot be written.
pub(crate) fn cannot_write(path: &Path, error: &io::Error) -> CliError {
    CliError::Failed(format!("cannot write {}: {error}", path.display()))
}

/// The result of a command.
pub(crate) type CliResult<T = ()> = Result<T, CliError>;
