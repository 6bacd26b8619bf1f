//! Converts a command to a request, and finds where it has to be sent.

use std::time::Duration;

use annulet_catalogue::{CommandRoute, Keys, Route};
use annulet_ring::Slot;

use super::{Access, Command, EncodedCommand};
use crate::Error;
use crate::router::{Port, Target};

/// The request for a command.
#[derive(Debug)]
pub(crate) enum CommandRequests {
    /// A request on a shared connection.
    One(Target, EncodedCommand),
    /// A request that needs a connection of its own.
    Blocking(BlockingRequest),
}

/// A command that waits for an element, such as BLPOP.
#[derive(Debug)]
pub(crate) struct BlockingRequest {
    pub(crate) command: Command,
    pub(crate) slot: Option<Slot>,
    /// The command's own timeout; [`Duration::MAX`] if it has none.
    pub(crate) timeout: Duration,
    /// The position of the timeout among the arguments, and its units per second.
    timeout_argument: (usize, f64),
    /// Whether the command reads from the current end of a stream, so that a retry could skip entries.
    pub(crate) reads_from_end: bool,
}

impl BlockingRequest {
    /// Returns the command with what is left of its timeout after `elapsed`: at least a millisecond, since 0 means no timeout.
    pub(crate) fn command_after(&self, elapsed: Duration) -> Command {
        if elapsed.is_zero() || self.timeout == Duration::MAX {
            return self.command.clone();
        }
        let (position, units_per_second) = self.timeout_argument;
        let left_ms = self.timeout.saturating_sub(elapsed).as_millis().max(1);
        let left = (left_ms as f64 / (1000.0 / units_per_second)).to_string();
        let argument =
            |index| if index == position { Some(left.as_bytes()) } else { self.command.at(index) };
        Command::from_args((0..).map_while(argument))
    }
}

/// The properties of commands that neither Redis 7.2 nor annulet has.
const UNKNOWN: CommandRoute =
    CommandRoute { name: "", keys: Keys::At(1), writes: true, route: Route::Owner, tips: &[] };

const USES_CONNECTION: &str = "it uses the state of the connection, which is shared; \
    use Pipeline::exec, Client::watch_keys, Client::subscriber or a Connection of your own";
pub(crate) const NO_CLIENT_PORT: &str =
    "no client port of a DataNode is known; connect by a NameNode or a client port";

impl Command {
    /// Determines where the command has to be sent. `database` is the slot of the client's unsharded database.
    ///
    /// # Errors
    /// [`Error::CrossSlot`] and [`Error::Refused`].
    pub(crate) fn into_requests(
        self,
        database: Option<Slot>,
        has_client_port: impl Fn() -> bool,
    ) -> Result<CommandRequests, Error> {
        self.check()?;
        let known = self.shareable_route()?;
        let access = if known.writes { Access::Write } else { Access::Read };
        // Commands without an owner, such as DBSIZE and PUBLISH, take the same route in both modes.
        let database = database.filter(|_| !matches!(known.route, Route::Whole | Route::Anywhere));
        let (slot, is_spread) = self.slot(known.keys, database);
        if let Some(timeout_argument) = self.timeout_argument(known) {
            let timeout = self.blocking_timeout(timeout_argument);
            let reads_from_end = known.name == "xread"
                && (1..self.len()).any(|index| matches!(self.at(index), Some(b"$" | b"+")));
            let request =
                BlockingRequest { command: self, slot, timeout, timeout_argument, reads_from_end };
            return Ok(CommandRequests::Blocking(request));
        }
        let is_pubsub =
            || matches!(known.name.split('|').next(), Some("publish" | "spublish" | "pubsub"));
        let target = match (known.route, slot) {
            _ if is_spread && has_client_port() => Target::Any(Port::Client),
            _ if is_spread => return Err(Error::CrossSlot { command: self.name() }),
            // A cluster port takes a repeated change of functions for a success, and shows only its own running function.
            (Route::Anywhere, _) if known.name.starts_with("function") && has_client_port() => {
                Target::Any(Port::Client)
            }
            (Route::Anywhere, _) if !is_pubsub() => Target::Any(Port::Cluster),
            (_, Some(slot)) => Target::Slot(slot),
            // A cluster port counts the keys and subscribers of its own node only.
            (Route::Whole | Route::Anywhere, None) if has_client_port() => {
                Target::Any(Port::Client)
            }
            (Route::Whole, None) => return Err(self.refused(NO_CLIENT_PORT)),
            (_, None) => Target::Any(Port::Cluster),
        };
        Ok(CommandRequests::One(target, self.encode(access)))
    }

    /// Looks the command up in the catalogue.
    ///
    /// # Errors
    /// [`Error::Refused`] when the command reads or changes the state of its connection.
    pub(crate) fn shareable_route(&self) -> Result<&'static CommandRoute, Error> {
        let known = annulet_catalogue::find(self).unwrap_or(&UNKNOWN);
        match (known.route, known.keys) {
            // WAIT and WAITAOF are about the writes of their connection.
            (Route::Connection, _) | (Route::Waiting, Keys::None) => {
                Err(self.refused(USES_CONNECTION))
            }
            _ => Ok(known),
        }
    }

    /// Returns the timeout of a command that blocks. It is [`Duration::MAX`] for 0, and for an invalid number, which the
    /// server refuses.
    fn blocking_timeout(&self, (index, units_per_second): (usize, f64)) -> Duration {
        let number = self.at(index).and_then(|arg| str::from_utf8(arg).ok()?.parse::<f64>().ok());
        let timeout = number.and_then(|it| Duration::try_from_secs_f64(it / units_per_second).ok());
        timeout.filter(|timeout| !timeout.is_zero()).unwrap_or(Duration::MAX)
    }

    /// Returns the position of the timeout of a command that blocks, and its units per second.
    fn timeout_argument(&self, known: &CommandRoute) -> Option<(usize, f64)> {
        match (known.route, known.keys) {
            (Route::Waiting, Keys::Counted(_)) => Some((1, 1.0)),
            (Route::Waiting, _) => Some((self.len() - 1, 1.0)),
            (_, Keys::Streams(_)) => Some((self.block_option()? + 1, 1000.0)),
            _ => None,
        }
    }

    /// Returns the position of the option BLOCK of XREAD or XREADGROUP.
    fn block_option(&self) -> Option<usize> {
        let mut index = 1;
        loop {
            index += match self.at(index)?.to_ascii_lowercase().as_slice() {
                b"block" => return Some(index),
                b"streams" => return None,
                b"group" => 3,
                _ => 1,
            };
        }
    }
}
