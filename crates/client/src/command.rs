//! A command and its arguments, in encoded form.

mod parse;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;

use annulet_catalogue::{ArgList, Keys};
use annulet_ring::Slot;
use bytes::Bytes;

use crate::Error;
use crate::reply::BULK_BYTES_MAX;

pub(crate) use parse::{BlockingRequest, CommandRequests, NO_CLIENT_PORT};

/// Room for `*<count>\r\n`, which is written when the number of arguments is known.
const HEADER_BYTES: usize = 1 + 20 + 2;
/// The largest number of arguments, as in Redis.
const ARGUMENTS_MAX: usize = 1024 * 1024;

/// A command with its arguments; names, keys and values are bytes of any kind.
///
/// The keys of a command are found by its name. A command that the library does not know is treated as a write with one
/// key, its first argument.
///
/// ```
/// use annulet_client::Command;
///
/// let command = Command::new("SET").arg("greeting").arg([0xff, 0x00]).arg("EX").arg("60");
/// ```
#[derive(Clone)]
pub struct Command {
    /// Room for the header, then each argument as a bulk string.
    wire: Vec<u8>,
    /// The ranges of the arguments in `wire`, the name first.
    args: Vec<Range<usize>>,
    reads_only: bool,
}

/// Whether a command may be repeated when its reply is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// The command changes nothing.
    Read,
    /// The command may change something.
    Write,
}

/// An encoded command.
#[derive(Debug, Clone)]
pub(crate) struct EncodedCommand {
    pub(crate) wire: Bytes,
    pub(crate) access: Access,
}

impl Command {
    /// Creates a command without arguments.
    pub fn new(name: impl AsRef<[u8]>) -> Self {
        let mut command =
            Self { wire: Vec::with_capacity(64), args: Vec::with_capacity(4), reads_only: false };
        command.wire.resize(HEADER_BYTES, 0);
        command.arg(name)
    }

    /// Creates a command from its name and arguments.
    pub(crate) fn from_args<A: AsRef<[u8]>>(args: impl IntoIterator<Item = A>) -> Self {
        let mut args = args.into_iter();
        args.next().map_or_else(|| Self::new(""), Self::new).args(args)
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, arg: impl AsRef<[u8]>) -> Self {
        self.push(arg.as_ref());
        self
    }

    fn push(&mut self, arg: &[u8]) {
        self.wire.push(b'$');
        self.push_number(arg.len() as u64);
        let start = self.wire.len();
        self.wire.extend_from_slice(arg);
        self.args.push(start..start + arg.len());
        self.wire.extend_from_slice(b"\r\n");
    }

    /// Adds an integer argument.
    #[must_use]
    pub fn int(self, number: impl Into<i64>) -> Self {
        self.arg(number.into().to_string())
    }

    /// Adds several arguments.
    #[must_use]
    pub fn args<A: AsRef<[u8]>>(self, args: impl IntoIterator<Item = A>) -> Self {
        args.into_iter().fold(self, Self::arg)
    }

    /// Marks the command as one that changes nothing, so that it may be repeated when its reply is lost. Only needed
    /// for commands that the library does not know.
    #[must_use]
    pub fn reads_only(mut self) -> Self {
        self.reads_only = true;
        self
    }

    /// Returns the argument at `index`; 0 is the name.
    pub(crate) fn at(&self, index: usize) -> Option<&[u8]> {
        self.args.get(index).map(|range| &self.wire[range.clone()])
    }

    /// Returns the number of arguments, including the name.
    pub(crate) fn len(&self) -> usize {
        self.args.len()
    }

    /// Returns the name in upper case, for messages.
    pub(crate) fn name(&self) -> String {
        String::from_utf8_lossy(self.at(0).unwrap_or_default()).to_ascii_uppercase()
    }

    /// Completes the encoding.
    pub(crate) fn encode(mut self, access: Access) -> EncodedCommand {
        let header = format!("*{}\r\n", self.args.len());
        let start = HEADER_BYTES - header.len();
        self.wire[start..HEADER_BYTES].copy_from_slice(header.as_bytes());
        let access = if self.reads_only { Access::Read } else { access };
        EncodedCommand { wire: Bytes::from(self.wire).slice(start..), access }
    }

    /// Checks the name, and the limits for the number and the length of arguments.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let refused = |reason| Err(self.refused(reason));
        if self.at(0).is_none_or(<[u8]>::is_empty) {
            return refused("a command needs a name");
        }
        if self.args.len() > ARGUMENTS_MAX {
            return refused("more than a million arguments; split it");
        }
        if self.args.iter().any(|arg| arg.len() > BULK_BYTES_MAX) {
            return refused("an argument of more than 512 MB");
        }
        Ok(())
    }

    /// Returns the error that says why the command is not sent.
    pub(crate) fn refused(&self, reason: &'static str) -> Error {
        Error::Refused { command: self.name(), reason }
    }

    /// Returns the slot of the unsharded `database`, or else that of the first key. Also returns whether there are keys of other slots.
    pub(crate) fn slot(&self, keys: Keys, database: Option<Slot>) -> (Option<Slot>, bool) {
        if database.is_some() {
            return (database, false);
        }
        let mut slots = keys.positions(self).filter_map(|index| self.at(index)).map(Slot::of_key);
        let first = slots.next();
        (first, slots.any(|slot| Some(slot) != first))
    }

    fn push_number(&mut self, number: u64) {
        if number < 10 {
            self.wire.extend_from_slice(&[b'0' + number as u8, b'\r', b'\n']);
        } else {
            self.wire.extend_from_slice(number.to_string().as_bytes());
            self.wire.extend_from_slice(b"\r\n");
        }
    }
}

impl ArgList for &Command {
    fn count(&self) -> usize {
        self.args.len()
    }

    fn word(&self, index: usize) -> &[u8] {
        &self.wire[self.args[index].clone()]
    }
}

impl fmt::Debug for Command {
    /// Shows the name and the number of arguments; keys and values may be private.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Command({} with {} arguments)", self.name(), self.args.len() - 1)
    }
}
