//! Every error reply. Its exact text stands once, in `text`.

mod text;

use std::fmt::{self, Write};

use memchr::memchr;

use crate::{Args, ProtocolError};

/// Longest part of a request that an error repeats, in bytes.
const QUOTED_BYTES_MAX: usize = 128;

/// An error reply. `Display` is the line without `-` and CR LF; its first word is the code that clients match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The key holds another type.
    WrongType,
    /// The command needs memory, and there is none within the limit.
    OutOfMemory,
    /// The command is too slow for a worker thread and has changed nothing. The node runs it again on an offload
    /// thread, so no client sees this error.
    NeedsOffload,
    /// The key has to exist and does not.
    NoSuchKey,
    /// Options that do not fit together or are unknown.
    Syntax,
    /// An argument or a value is not a 64-bit integer.
    NotAnInteger,
    /// An argument or a value is not a number.
    NotAFloat,
    /// The sum does not fit 64 bits.
    IncrementOverflow,
    /// The negated decrement does not fit 64 bits.
    DecrementOverflow,
    /// The sum is infinite or not a number.
    NotFinite,
    /// A negative number where only positive ones are allowed.
    NotPositive,
    /// An offset into a string that is negative or beyond the longest string.
    OffsetOutOfRange,
    /// The string would become longer than the longest argument.
    StringTooLong,
    /// `LCS` of strings whose table would be too large.
    LcsTooLarge,
    /// `LCS` with `LEN` and `IDX`.
    LengthAndRanges,
    /// `LCS` of keys that hold other types.
    NotAString,
    /// A time to live that is zero, negative or beyond the calendar.
    InvalidExpireTime {
        /// The command's name in lower case.
        command: &'static str,
    },
    /// `EXPIRE` with `NX` and another condition.
    NxWithXxGtLt,
    /// `EXPIRE` with `GT` and `LT`.
    GtWithLt,
    /// An option that `EXPIRE` does not know.
    UnsupportedOption {
        /// The option as the client sent it.
        option: String,
    },
    /// A database number above the last.
    DbIndexOutOfRange,
    /// A number that has to fit 32 bits and does not.
    NotA32BitInteger,
    /// `COPY` or `MOVE` of a key onto itself.
    SameObject,
    /// A timeout that is not an integer.
    TimeoutNotAnInteger,
    /// A timeout below zero.
    NegativeTimeout,
    /// A timeout that ends beyond what 64 bits hold.
    TimeoutOutOfRange,
    /// A cursor that is not a number.
    InvalidCursor,
    /// Too few or too many arguments.
    WrongArity {
        /// In lower case; `client|setname` for a subcommand.
        command: &'static str,
    },
    /// No such command; see [`Error::unknown_command`].
    UnknownCommand {
        /// The name as the client sent it, cut to 128 bytes.
        name: String,
        /// The first arguments, each in quotes and followed by a space.
        args: String,
    },
    /// No such subcommand; see [`Error::unknown_subcommand`].
    UnknownSubcommand {
        /// The command's name in any case.
        command: &'static str,
        /// The subcommand as the client sent it, cut to 128 bytes.
        subcommand: String,
    },
    /// `HELLO` with a version that is a number, but not 2 or 3.
    UnsupportedProtocol,
    /// `HELLO` with a version that is not a number.
    ProtocolVersionNotAnInteger,
    /// An option that `HELLO` does not know, or one without its value.
    HelloOption {
        /// The option as the client sent it.
        option: String,
    },
    /// The keys are in several slots.
    CrossSlot {
        /// The number of the selected database.
        db: u8,
    },
    /// A script or a transaction in a sharded database has a command on all keys, such as SCAN.
    NeedsAllSlots {
        /// The name of the command.
        command: &'static str,
        /// The number of the selected database.
        db: u8,
    },
    /// A pattern of SORT may name keys of other slots.
    CrossSlotPattern {
        /// `BY` or `GET`.
        option: &'static str,
        /// The number of the selected database.
        db: u8,
    },
    /// The slot is served elsewhere.
    Moved {
        /// The slot of the key: 0 to 16383.
        slot: u16,
        /// `host:port` of the owner.
        address: String,
    },
    /// The command did not run; sending it again may succeed.
    TryAgain {
        /// The reason, a sentence.
        reason: String,
    },
    /// The slot is served nowhere.
    ClusterDown {
        /// The reason, a sentence.
        reason: String,
    },
    /// Whether the command ran is not known.
    Indeterminate {
        /// The reason, a sentence.
        reason: String,
    },
    /// `CLIENT SETNAME` with bytes that would break `CLIENT LIST`.
    InvalidClientName,
    /// `CLIENT SETINFO` with bytes that would break `CLIENT LIST`.
    InvalidClientInfo {
        /// The attribute as the client sent it.
        attribute: String,
    },
    /// A client number that is not positive.
    InvalidClientId,
    /// `CLIENT KILL ID` with an id that is not a positive number.
    ClientIdNotPositive,
    /// `CLIENT KILL MAXAGE` with an age that is not an integer.
    MaxAgeNotAnInteger,
    /// `CLIENT KILL MAXAGE` with an age that is not positive.
    MaxAgeNotPositive,
    /// `CLIENT KILL` with an address that no connection has.
    NoSuchClient,
    /// `CLIENT KILL USER` with a user that does not exist.
    NoSuchUser {
        /// The name as the client sent it.
        name: String,
    },
    /// A known subcommand with too many arguments.
    SubcommandArguments {
        /// The command's name in any case.
        command: &'static str,
        /// The subcommand as the client sent it.
        subcommand: String,
    },
    /// A blocking command that `CLIENT UNBLOCK` has ended.
    Unblocked,
    /// `CLIENT UNBLOCK` with a reason that does not exist.
    UnblockReason,
    /// A type of clients that does not exist.
    UnknownClientType {
        /// The name as the client sent it.
        name: String,
    },
    /// `CLIENT SETINFO` with an attribute that does not exist.
    UnrecognizedOption {
        /// The option as the client sent it.
        option: String,
    },
    /// `COMMAND GETKEYS` of an unknown command.
    InvalidCommand,
    /// `COMMAND GETKEYS` of a command without keys.
    NoKeyArguments,
    /// `COMMAND GETKEYS` of a command with too few or too many arguments.
    InvalidArgumentCount,
    /// `CONFIG SET` of a setting that does not exist.
    UnknownSetting {
        /// The name as the client sent it.
        name: String,
    },
    /// `CONFIG SET` of a setting that cannot change, or not to this value.
    ConfigSet {
        /// The setting.
        name: String,
        /// Why the setting cannot change, or not to this value.
        reason: String,
    },
    /// `CONFIG REWRITE` where the server was started without a configuration file.
    NoConfigFile,
    /// `CONFIG REWRITE` where the server was started with a configuration file, which annulet does not change.
    ConfigRewrite {
        /// The file.
        path: String,
    },
    /// A slot number above the last.
    InvalidSlot,
    /// A slot number above the last, or a count below zero.
    InvalidSlotOrCount,
    /// A `CLUSTER` command on the port that looks like a single server.
    ClusterDisabled,
    /// A command that RESP2 does not allow while the connection is subscribed.
    SubscribedContext {
        /// The command's name in lower case.
        command: &'static str,
    },
    /// `AUTH` with a password where none is set.
    AuthWithoutPassword,
    /// Wrong user name or password.
    WrongPassword,
    /// A command on a connection that is not authenticated.
    NoAuth,
    /// `HELLO` without `AUTH` on a connection that is not authenticated.
    HelloWithoutAuth,
    /// A client of another machine while no password is set; it is closed after this reply.
    ProtectedMode,
    /// The server has reached its limit of clients.
    TooManyClients,
    /// The bytes of the request cannot be read; the connection is closed after this reply.
    Protocol(ProtocolError),
    /// A whole line, its code included, for a request that a single Redis would have run. See [`Error::is_restriction`].
    Restriction(String),
    /// A whole line, its code included: an error from another node, or a text that a single command uses.
    Other(String),
}

impl Error {
    /// Returns the first word of the text, by which clients and `INFO errorstats` tell errors apart: `ERR`,
    /// `WRONGTYPE`.
    pub fn code(&self) -> String {
        let mut word = ErrorCodeWriter(String::new());
        // Writing fails at the first space, which is expected.
        let _ = write!(word, "{self}");
        word.0
    }

    /// Returns whether a single Redis would have run the command that has failed with this error. No script or transaction is
    /// prepared for such an error, so it must not leave one half applied.
    pub fn is_restriction(&self) -> bool {
        matches!(
            self,
            Self::Restriction(_)
                | Self::CrossSlot { .. }
                | Self::NeedsAllSlots { .. }
                | Self::CrossSlotPattern { .. }
        )
    }

    /// Returns the error for an unknown command, with the beginning of the request.
    pub fn unknown_command(request: Args<'_>) -> Self {
        let mut args = String::new();
        for arg in request.iter().skip(1) {
            if args.len() >= QUOTED_BYTES_MAX {
                break;
            }
            let room = QUOTED_BYTES_MAX - args.len();
            args.push('\'');
            args.push_str(&quoted(arg, room));
            args.push_str("' ");
        }
        Self::UnknownCommand { name: quoted(request.name(), QUOTED_BYTES_MAX), args }
    }

    /// Returns the error for a subcommand that `command` does not have.
    pub fn unknown_subcommand(command: &'static str, subcommand: &[u8]) -> Self {
        Self::UnknownSubcommand { command, subcommand: quoted(subcommand, QUOTED_BYTES_MAX) }
    }
}

/// Keeps the written text up to the first space.
struct ErrorCodeWriter(String);

impl fmt::Write for ErrorCodeWriter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        match text.split_once(' ') {
            Some((end, _)) => {
                self.0.push_str(end);
                Err(fmt::Error)
            }
            None => {
                self.0.push_str(text);
                Ok(())
            }
        }
    }
}

/// Returns an argument as text for an error message, up to the first NUL byte.
pub fn typed(word: &[u8]) -> String {
    quoted(word, word.len())
}

/// Returns the first `bytes_max` bytes as text, up to the first NUL byte. Invalid UTF-8 becomes the replacement
/// character.
fn quoted(bytes: &[u8], bytes_max: usize) -> String {
    let bytes = &bytes[..bytes.len().min(bytes_max)];
    let end = memchr(0, bytes).unwrap_or(bytes.len());
    String::from_utf8_lossy(&bytes[..end]).into_owned()
}

impl From<ProtocolError> for Error {
    fn from(error: ProtocolError) -> Self {
        Self::Protocol(error)
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests;
