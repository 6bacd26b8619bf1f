//! Converts a command to requests: a single one, or one for each slot of its keys.

use std::collections::HashMap;

use annulet_catalogue::{CommandRoute, Keys, MergePolicy, Route};
use annulet_ring::Slot;

use super::{Access, Command, EncodedCommand};
use crate::Error;
use crate::router::{Port, Target};

/// The requests for a command.
#[derive(Debug)]
pub(crate) enum CommandRequests {
    /// One request.
    One(Target, EncodedCommand),
    /// One request per slot, and how to merge their replies.
    Split { parts: Vec<SlotRequest>, keys: usize, merge: MergePolicy },
}

/// The part of a split command for one slot.
#[derive(Debug)]
pub(crate) struct SlotRequest {
    pub(crate) slot: Slot,
    pub(crate) encoded: EncodedCommand,
    /// The indices of the part's keys among all keys of the command.
    pub(crate) positions: Vec<usize>,
}

/// The properties of commands that neither Redis 7.2 nor annulet has.
const UNKNOWN: CommandRoute =
    CommandRoute { name: "", keys: Keys::At(1), writes: true, route: Route::Owner, tips: &[] };

const BLOCKS: &str =
    "it blocks, and would hold up everything behind it; give it a Connection of its own";
const CHANGES_CONNECTION: &str =
    "it changes the state of the connection, which is shared; use a Connection of your own";

impl Command {
    /// Determines where the command has to be sent.
    ///
    /// # Errors
    /// [`Error::CrossSlot`] and [`Error::Refused`].
    pub(crate) fn into_requests(self) -> Result<CommandRequests, Error> {
        self.check()?;
        let known = annulet_catalogue::find(&self).unwrap_or(&UNKNOWN);
        let access = if known.writes { Access::Write } else { Access::Read };
        let one = |target, command: Self| Ok(CommandRequests::One(target, command.encode(access)));
        let refused = |reason| Err(Error::Refused { command: self.name(), reason });
        match known.route {
            Route::Waiting => refused(BLOCKS),
            Route::Connection => refused(CHANGES_CONNECTION),
            Route::Whole => one(Target::Any(Port::Sharded), self),
            Route::Anywhere => one(Target::Any(Port::Cluster), self),
            Route::Owner if self.waits_for_streams(known.keys) => refused(BLOCKS),
            Route::Owner | Route::Owners(_) => {
                match (self.slot_of(known.keys.positions(&self)), known.route) {
                    (Ok(Some(slot)), _) => one(Target::Slot(slot), self),
                    // Without a key a server replies with the error for the missing argument.
                    (Ok(None), _) => one(Target::Any(Port::Cluster), self),
                    (Err(_), Route::Owners(merge)) => self.split(known.keys, access, merge),
                    (Err(error), _) => Err(error),
                }
            }
        }
    }

    /// Whether this is XREAD or XREADGROUP with the option BLOCK.
    fn waits_for_streams(&self, keys: Keys) -> bool {
        let options = (1..self.len()).filter_map(|index| self.at(index));
        let mut options = options.take_while(|arg| !arg.eq_ignore_ascii_case(b"streams"));
        matches!(keys, Keys::Streams(_)) && options.any(|arg| arg.eq_ignore_ascii_case(b"block"))
    }

    /// Returns one request per slot, in the order in which the slots first occur; keys of one slot keep their order.
    fn split(
        self,
        keys: Keys,
        access: Access,
        merge: MergePolicy,
    ) -> Result<CommandRequests, Error> {
        let stride = if let Keys::Every { step, .. } = keys { usize::from(step) } else { 1 };
        if !(self.len() - 1).is_multiple_of(stride) {
            let reason = "a key without a value; give it one value for each key";
            return Err(Error::Refused { command: self.name(), reason });
        }
        let name = self.at(0).unwrap_or_default();
        let mut parts: Vec<(Slot, Command, Vec<usize>)> = Vec::new();
        let mut part_of = HashMap::new();
        let keys = keys.positions(&self);
        for (position, at) in keys.clone().enumerate() {
            let slot = Slot::of_key(self.at(at).unwrap_or_default());
            let part = *part_of.entry(slot).or_insert_with(|| {
                parts.push((slot, Command::new(name), Vec::new()));
                parts.len() - 1
            });
            let (_, command, positions) = &mut parts[part];
            for arg in (at..at + stride).filter_map(|at| self.at(at)) {
                command.push(arg);
            }
            positions.push(position);
        }
        let parts = parts.into_iter().map(|(slot, command, positions)| SlotRequest {
            slot,
            encoded: command.encode(access),
            positions,
        });
        Ok(CommandRequests::Split { parts: parts.collect(), keys: keys.len(), merge })
    }
}
