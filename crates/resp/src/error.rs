//! Every error reply. Its exact text stands once, at its variant.

use std::fmt::{self, Write};

use memchr::memchr;

use crate::{Args, ProtocolError};

/// Longest part of a request that an error repeats, in bytes.
const QUOTED_BYTES_MAX: usize = 128;

/// An error reply. `Display` is the line without `-` and CR LF; its first word is the code that clients match.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The key holds another type.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The command needs memory, and there is none within the limit.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// The command is too slow for a worker thread and has changed nothing. The node runs it again on an offload
    /// thread, so no client sees this error.
    #[error("ERR the command has to run on an offload thread")]
    NeedsOffload,
    /// The command uses keys outside the slots that it has locked, and has changed nothing. The node of the client runs it again as an
    /// interactive transaction, so no client sees this error.
    #[error("ERR the command has to run as a transaction across slots")]
    NeedsOtherSlots,
    /// The key has to exist and does not.
    #[error("ERR no such key")]
    NoSuchKey,
    /// Options that do not fit together or are unknown.
    #[error("ERR syntax error")]
    Syntax,
    /// An argument or a value is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// An argument or a value is not a number.
    #[error("ERR value is not a valid float")]
    NotAFloat,
    /// The sum does not fit 64 bits.
    #[error("ERR increment or decrement would overflow")]
    IncrementOverflow,
    /// The negated decrement does not fit 64 bits.
    #[error("ERR decrement would overflow")]
    DecrementOverflow,
    /// The sum is infinite or not a number.
    #[error("ERR increment would produce NaN or Infinity")]
    NotFinite,
    /// A negative number where only positive ones are allowed.
    #[error("ERR value is out of range, must be positive")]
    NotPositive,
    /// An offset into a string that is negative or beyond the longest string.
    #[error("ERR offset is out of range")]
    OffsetOutOfRange,
    /// The string would become longer than the longest argument.
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    StringTooLong,
    /// `LCS` of strings whose table would be too large.
    #[error("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")]
    LcsTooLarge,
    /// `LCS` with `LEN` and `IDX`.
    #[error("ERR If you want both the length and indexes, please just use IDX.")]
    LengthAndRanges,
    /// `LCS` of keys that hold other types.
    #[error("ERR The specified keys must contain string values")]
    NotAString,
    /// A time to live that is zero, negative or beyond the calendar.
    #[error("ERR invalid expire time in '{command}' command")]
    InvalidExpireTime {
        /// The command's name in lower case.
        command: &'static str,
    },
    /// `EXPIRE` with `NX` and another condition.
    #[error("ERR NX and XX, GT or LT options at the same time are not compatible")]
    NxWithXxGtLt,
    /// `EXPIRE` with `GT` and `LT`.
    #[error("ERR GT and LT options at the same time are not compatible")]
    GtWithLt,
    /// An option that `EXPIRE` does not know.
    #[error("ERR Unsupported option {option}")]
    UnsupportedOption {
        /// The option as the client sent it.
        option: String,
    },
    /// A database number above the last.
    #[error("ERR DB index is out of range")]
    DbIndexOutOfRange,
    /// A number that has to fit 32 bits and does not.
    #[error("ERR value is out of range, value must between -2147483648 and 2147483647")]
    NotA32BitInteger,
    /// `COPY` or `MOVE` of a key onto itself.
    #[error("ERR source and destination objects are the same")]
    SameObject,
    /// A timeout that is not an integer.
    #[error("ERR timeout is not an integer or out of range")]
    TimeoutNotAnInteger,
    /// A timeout below zero.
    #[error("ERR timeout is negative")]
    NegativeTimeout,
    /// A timeout that ends beyond what 64 bits hold.
    #[error("ERR timeout is out of range")]
    TimeoutOutOfRange,
    /// A cursor that is not a number.
    #[error("ERR invalid cursor")]
    InvalidCursor,
    /// Too few or too many arguments.
    #[error("ERR wrong number of arguments for '{command}' command")]
    WrongArity {
        /// In lower case; `client|setname` for a subcommand.
        command: &'static str,
    },
    /// No such command; see [`Error::unknown_command`].
    #[error("ERR unknown command '{name}', with args beginning with: {args}")]
    UnknownCommand {
        /// The name as the client sent it, cut to 128 bytes.
        name: String,
        /// The first arguments, each in quotes and followed by a space.
        args: String,
    },
    /// No such subcommand; see [`Error::unknown_subcommand`].
    #[error("ERR unknown subcommand '{subcommand}'. Try {} HELP.", command.to_ascii_uppercase())]
    UnknownSubcommand {
        /// The command's name in any case.
        command: &'static str,
        /// The subcommand as the client sent it, cut to 128 bytes.
        subcommand: String,
    },
    /// `HELLO` with a version that is a number, but not 2 or 3.
    #[error("NOPROTO unsupported protocol version")]
    UnsupportedProtocol,
    /// `HELLO` with a version that is not a number.
    #[error("ERR Protocol version is not an integer or out of range")]
    ProtocolVersionNotAnInteger,
    /// An option that `HELLO` does not know, or one without its value.
    #[error("ERR Syntax error in HELLO option '{option}'")]
    HelloOption {
        /// The option as the client sent it.
        option: String,
    },
    /// A client of the cluster port has named keys of several slots.
    #[error(
        "CROSSSLOT Keys in request don't hash to the same slot. Give them one {{hash tag}}, or use the client port, which takes any keys"
    )]
    CrossSlot,
    /// The slot is served elsewhere.
    #[error("MOVED {slot} {address}")]
    Moved {
        /// The slot of the key: 0 to 16383.
        slot: u16,
        /// `host:port` of the owner.
        address: String,
    },
    /// The command did not run; sending it again may succeed.
    #[error("TRYAGAIN {reason}")]
    TryAgain {
        /// The reason, a sentence.
        reason: String,
    },
    /// The slot is served nowhere.
    #[error("CLUSTERDOWN {reason}")]
    ClusterDown {
        /// The reason, a sentence.
        reason: String,
    },
    /// Whether the command ran is not known.
    #[error("INDETERMINATE {reason}")]
    Indeterminate {
        /// The reason, a sentence.
        reason: String,
    },
    /// `CLIENT SETNAME` with bytes that would break `CLIENT LIST`.
    #[error("ERR Client names cannot contain spaces, newlines or special characters.")]
    InvalidClientName,
    /// `CLIENT SETINFO` with bytes that would break `CLIENT LIST`.
    #[error("ERR {attribute} cannot contain spaces, newlines or special characters.")]
    InvalidClientInfo {
        /// The attribute as the client sent it.
        attribute: String,
    },
    /// A client number that is not positive.
    #[error("ERR Invalid client ID")]
    InvalidClientId,
    /// `CLIENT KILL ID` with an id that is not a positive number.
    #[error("ERR client-id should be greater than 0")]
    ClientIdNotPositive,
    /// `CLIENT KILL MAXAGE` with an age that is not an integer.
    #[error("ERR maxage is not an integer or out of range")]
    MaxAgeNotAnInteger,
    /// `CLIENT KILL MAXAGE` with an age that is not positive.
    #[error("ERR maxage should be greater than 0")]
    MaxAgeNotPositive,
    /// `CLIENT KILL` with an address that no connection has.
    #[error("ERR No such client")]
    NoSuchClient,
    /// `CLIENT KILL USER` with a user that does not exist.
    #[error("ERR No such user '{name}'")]
    NoSuchUser {
        /// The name as the client sent it.
        name: String,
    },
    /// A known subcommand with too many arguments.
    #[error("ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {} HELP.", command.to_ascii_uppercase())]
    SubcommandArguments {
        /// The command's name in any case.
        command: &'static str,
        /// The subcommand as the client sent it.
        subcommand: String,
    },
    /// A blocking command that `CLIENT UNBLOCK` has ended.
    #[error("UNBLOCKED client unblocked via CLIENT UNBLOCK")]
    Unblocked,
    /// `CLIENT UNBLOCK` with a reason that does not exist.
    #[error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")]
    UnblockReason,
    /// A type of clients that does not exist.
    #[error("ERR Unknown client type '{name}'")]
    UnknownClientType {
        /// The name as the client sent it.
        name: String,
    },
    /// `CLIENT SETINFO` with an attribute that does not exist.
    #[error("ERR Unrecognized option '{option}'")]
    UnrecognizedOption {
        /// The option as the client sent it.
        option: String,
    },
    /// `COMMAND GETKEYS` of an unknown command.
    #[error("ERR Invalid command specified")]
    InvalidCommand,
    /// `COMMAND GETKEYS` of a command without keys.
    #[error("ERR The command has no key arguments")]
    NoKeyArguments,
    /// `COMMAND GETKEYS` of a command with too few or too many arguments.
    #[error("ERR Invalid number of arguments specified for command")]
    InvalidArgumentCount,
    /// `CONFIG SET` of a setting that does not exist.
    #[error("ERR Unknown option or number of arguments for CONFIG SET - '{name}'")]
    UnknownSetting {
        /// The name as the client sent it.
        name: String,
    },
    /// `CONFIG SET` of a setting that cannot change, or not to this value.
    #[error("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")]
    ConfigSet {
        /// The setting.
        name: String,
        /// Why the setting cannot change, or not to this value.
        reason: String,
    },
    /// `CONFIG REWRITE` where the server was started without a configuration file.
    #[error("ERR The server is running without a config file")]
    NoConfigFile,
    /// `CONFIG REWRITE` where the server was started with a configuration file, which annulet does not change.
    #[error(
        "ERR Rewriting config file: {path}: annulet does not write it; edit it and start the node again"
    )]
    ConfigRewrite {
        /// The file.
        path: String,
    },
    /// A slot number above the last.
    #[error("ERR Invalid slot")]
    InvalidSlot,
    /// A slot number above the last, or a count below zero.
    #[error("ERR Invalid slot or number of keys")]
    InvalidSlotOrCount,
    /// A `CLUSTER` command on the port that looks like a single server.
    #[error("ERR This instance has cluster support disabled")]
    ClusterDisabled,
    /// A command that RESP2 does not allow while the connection is subscribed.
    #[error(
        "ERR Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context"
    )]
    SubscribedContext {
        /// The command's name in lower case.
        command: &'static str,
    },
    /// `AUTH` with a password where none is set.
    #[error(
        "ERR AUTH <password> called without any password configured for \
         the default user. Are you sure your configuration is correct?"
    )]
    AuthWithoutPassword,
    /// Wrong user name or password.
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    /// A command on a connection that is not authenticated.
    #[error("NOAUTH Authentication required.")]
    NoAuth,
    /// `HELLO` without `AUTH` on a connection that is not authenticated.
    #[error(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
         <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
         the same time"
    )]
    HelloWithoutAuth,
    /// A client of another machine while no password is set; it is closed after this reply.
    ///
    /// The text begins like Redis's. Redis's advice (CONFIG SET, CONFIG REWRITE, a flag) does not work here and is replaced.
    #[error(
        "DENIED Redis is running in protected mode because protected mode is enabled and no \
         password is set for the default user. In this mode connections are only accepted from the loopback interface. If \
         you want to connect from external computers to annulet you may adopt one of the following solutions: 1) Set up an \
         authentication password: requirepass in the settings of each DataNode, or ANNULET_DATANODE__REQUIREPASS. 2) On a \
         network that you trust, set protected_mode = false there, or ANNULET_DATANODE__PROTECTED_MODE=false. Restart the \
         DataNode after either."
    )]
    ProtectedMode,
    /// The server has reached its limit of clients.
    #[error("ERR max number of clients reached")]
    TooManyClients,
    /// The bytes of the request cannot be read; the connection is closed after this reply.
    #[error("ERR Protocol error: {0}")]
    Protocol(ProtocolError),
    /// A whole line, its code included, for a request that a single Redis would have run. See [`Error::is_restriction`].
    #[error("{0}")]
    Restriction(String),
    /// A whole line, its code included: an error from another node, or a text that a single command uses.
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// Returns [`Error::Other`] with a copy of `line`, which includes the code.
    pub fn other(line: &str) -> Self {
        Self::Other(line.to_owned())
    }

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
        matches!(self, Self::Restriction(_))
    }

    /// Returns whether the command has stopped in order to run again elsewhere.
    #[inline]
    pub fn is_interruption(&self) -> bool {
        matches!(self, Self::NeedsOffload | Self::NeedsOtherSlots)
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

    /// Returns the error for a request whose subcommand exists, but does not take these arguments.
    pub fn subcommand_arguments(command: &'static str, request: Args<'_>) -> Self {
        Self::SubcommandArguments { command, subcommand: typed(request.at(1)) }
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

#[cfg(test)]
mod tests;
