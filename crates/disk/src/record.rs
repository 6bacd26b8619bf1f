//! The records of log and snapshot files. A record is a kind and its fields; numbers and lengths are LEB128.

use annulet_ring::{Epoch, Slot};
use annulet_store::varint::{ByteReader, put_number};

const CHANGES: u64 = 1;
const RESET: u64 = 2;
const TERM: u64 = 3;
const TOPOLOGY: u64 = 4;
const CHECKPOINT: u64 = 5;
const SETTINGS: u64 = 6;

/// The term in a [`Record::Term`] that removes the term of a slot and keeps its entries. No slot has an owner in this epoch.
pub const NO_TERM: Epoch = Epoch(0);

/// One record. It is applied whole or not at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record<'a> {
    /// Changes a slot.
    Changes {
        /// The slot.
        slot: Slot,
        /// The slot's sequence number afterwards.
        sequence: u64,
        /// The encoded [effects](annulet_store::Effect).
        effects: &'a [u8],
    },
    /// Removes the entries and the term of a slot.
    Reset {
        /// The slot.
        slot: Slot,
        /// The number of keys that are expected to follow.
        keys: u64,
    },
    /// Gives a slot a term. Without one its entries are an unfinished import, and no copy of the slot.
    Term {
        /// The slot.
        slot: Slot,
        /// The term.
        term: Epoch,
        /// The slot's sequence number.
        sequence: u64,
    },
    /// A configuration of the NameNode that the node has applied, as JSON.
    Topology(&'a [u8]),
    /// The first record of a snapshot file. It gives a loading node its memory limit and its eviction policies.
    Settings {
        /// The number of members on the node's machine, among which `maxmemory auto` is divided.
        nodes_on_machine: u64,
        /// The cluster's settings for eviction, as JSON.
        json: &'a [u8],
    },
    /// Ends a slot in a snapshot.
    Checkpoint {
        /// The slot.
        slot: Slot,
        /// The snapshot contains the slot's records before this position of the log, and none after it.
        position: u64,
    },
}

impl<'a> Record<'a> {
    /// Appends the encoded record to `out`.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let body = self.encode_header(out);
        out.extend_from_slice(body);
    }

    /// Appends the encoded record without its effects or JSON, and returns these.
    #[inline]
    pub fn encode_header(&self, out: &mut Vec<u8>) -> &'a [u8] {
        let mut put = |numbers: &[u64], body| {
            numbers.iter().for_each(|&number| put_number(out, number));
            body
        };
        match *self {
            Self::Changes { slot, sequence, effects } => {
                put(&[CHANGES, slot.get().into(), sequence, effects.len() as u64], effects)
            }
            Self::Reset { slot, keys } => put(&[RESET, slot.get().into(), keys], &[]),
            Self::Term { slot, term, sequence } => {
                put(&[TERM, slot.get().into(), term.0, sequence], &[])
            }
            Self::Topology(json) => put(&[TOPOLOGY, json.len() as u64], json),
            Self::Settings { nodes_on_machine, json } => {
                put(&[SETTINGS, nodes_on_machine, json.len() as u64], json)
            }
            Self::Checkpoint { slot, position } => {
                put(&[CHECKPOINT, slot.get().into(), position], &[])
            }
        }
    }

    /// Takes the first record from `input`; `None` if it is malformed.
    pub(crate) fn decode(input: &mut ByteReader<'a>) -> Option<Self> {
        let kind = input.number()?;
        match kind {
            TOPOLOGY => return input.bytes().map(Self::Topology),
            SETTINGS => {
                return Some(Self::Settings {
                    nodes_on_machine: input.number()?,
                    json: input.bytes()?,
                });
            }
            _ => {}
        }
        let slot = Slot::new(u16::try_from(input.number()?).ok()?)?;
        Some(match kind {
            CHANGES => Self::Changes { slot, sequence: input.number()?, effects: input.bytes()? },
            RESET => Self::Reset { slot, keys: input.number()? },
            TERM => Self::Term { slot, term: Epoch(input.number()?), sequence: input.number()? },
            CHECKPOINT => Self::Checkpoint { slot, position: input.number()? },
            _ => return None,
        })
    }

    /// Returns the slot that the record concerns.
    pub fn slot(&self) -> Option<Slot> {
        match *self {
            Self::Changes { slot, .. }
            | Self::Reset { slot, .. }
            | Self::Term { slot, .. }
            | Self::Checkpoint { slot, .. } => Some(slot),
            Self::Topology(_) | Self::Settings { .. } => None,
        }
    }
}
