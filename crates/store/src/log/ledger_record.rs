//! The records that a slot keeps for transactions across slots, and their binary encoding.
//!
//! ```text
//! attempt = origin:8 number topology arrival:8 anchor patience-ms
//! record  = attempt is-slow:1 lock-count lock:8... payload effects
//! ```
//!
//! A field with a size is little endian. The other numbers are LEB128, and `payload` and `effects` begin with their length.

use annulet_ring::Slot;
use smallvec::SmallVec;
use twox_hash::XxHash3_64;

use crate::primitives::varint::{ByteReader, put_bytes, put_number};

/// Identifies one attempt to commit a transaction, in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// Identifies the process of the node to which the client is connected.
    pub origin: u64,
    /// Rises with each attempt of that process.
    pub number: u64,
}

/// One attempt to commit a transaction, with all that another node needs in order to finish it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitAttempt {
    /// The id of the attempt.
    pub id: TransactionId,
    /// The topology version in which the attempt began.
    pub topology: u64,
    /// When the transaction arrived. An older transaction has a lower value, and goes first in a conflict.
    pub arrival: u64,
    /// The slot that stores the decision.
    pub anchor: Slot,
    /// For how many milliseconds other nodes leave the attempt to its origin.
    pub patience_ms: u32,
    /// Whether the intents remove the original of what the anchor stores. They are then applied only when the decision is durable.
    pub is_move: bool,
}

/// A shared or an exclusive lock on one key, or on all keys of a slot.
///
/// It names its key by a hash that is the same in every release. Two keys with the same hash only share their lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyLock(u64);

/// The locks of one request in one slot, in ascending order.
pub type KeyLocks = SmallVec<KeyLock, 2>;

/// An *intent* or a *decision*. It is a decision if its slot is the anchor of its attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerRecord {
    /// The attempt that has stored the record.
    pub attempt: CommitAttempt,
    /// Whether the effects stem from a slow command, so that applying them may be slow too.
    pub is_slow: bool,
    /// The locks that an intent holds. A decision has none.
    pub locks: KeyLocks,
    /// Bytes that the store does not read: the messages of an intent, or the participants and the reply of a decision.
    pub payload: Vec<u8>,
    /// The encoded [effects](crate::Effect) that an intent has if its attempt commits.
    pub effects: Vec<u8>,
}

impl KeyLock {
    /// Returns the lock on a key name, in all databases of its slot. Without a key, it returns the lock on the whole slot.
    pub fn new(key: Option<&[u8]>, is_exclusive: bool) -> Self {
        let name = key.map_or(0, |key| XxHash3_64::oneshot(key).max(2) & !1);
        Self(name | u64::from(is_exclusive))
    }

    fn name(self) -> u64 {
        self.0 & !1
    }

    pub(crate) fn is_exclusive(self) -> bool {
        self.0 & 1 == 1
    }

    /// Returns whether one of `held`, which are in ascending order, allows all that this lock allows.
    pub(crate) fn is_covered_by(self, held: &[KeyLock]) -> bool {
        [self.0, self.0 | 1, self.0 & 1, 1].iter().any(|it| held.binary_search(&Self(*it)).is_ok())
    }

    /// Returns whether this lock and one of `others`, which are in ascending order, cannot be held at the same time.
    pub(crate) fn conflicts_with(self, others: &[KeyLock]) -> bool {
        let named = |name| {
            let first = others.partition_point(|it| it.name() < name);
            others[first..].iter().take_while(move |it| it.name() == name)
        };
        let excludes = |other: &KeyLock| (self.0 | other.0) & 1 == 1;
        match self.name() {
            0 => others.iter().any(excludes),
            name => named(0).chain(named(name)).any(excludes),
        }
    }
}

impl CommitAttempt {
    /// Appends the encoded attempt to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.origin.to_le_bytes());
        put_number(out, self.id.number);
        put_number(out, self.topology);
        out.extend_from_slice(&self.arrival.to_le_bytes());
        put_number(out, self.anchor.get().into());
        put_number(out, u64::from(self.is_move) << 32 | u64::from(self.patience_ms));
    }

    /// Reads an encoded attempt. Returns `None` if the bytes are malformed.
    pub fn decode(reader: &mut ByteReader<'_>) -> Option<Self> {
        let origin = u64::from_le_bytes(reader.array()?);
        let id = TransactionId { origin, number: reader.number()? };
        let topology = reader.number()?;
        let arrival = u64::from_le_bytes(reader.array()?);
        let anchor = Slot::new(reader.number()?.try_into().ok()?)?;
        let last = reader.number()?;
        Some(Self {
            id,
            topology,
            arrival,
            anchor,
            patience_ms: last as u32,
            is_move: last >> 32 != 0,
        })
    }
}

impl LedgerRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.memory_bytes());
        self.attempt.encode(&mut out);
        out.push(self.is_slow.into());
        put_number(&mut out, self.locks.len() as u64);
        out.extend(self.locks.iter().flat_map(|lock| lock.0.to_le_bytes()));
        put_bytes(&mut out, &self.payload);
        put_bytes(&mut out, &self.effects);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader(bytes);
        let attempt = CommitAttempt::decode(&mut reader)?;
        let is_slow = reader.byte()? != 0;
        let lock_bytes = reader.number()?.checked_mul(8)?;
        let (locks, _) = reader.take(lock_bytes)?.as_chunks();
        let locks: KeyLocks = locks.iter().map(|it| KeyLock(u64::from_le_bytes(*it))).collect();
        let payload = reader.bytes()?.to_vec();
        let effects = reader.bytes()?.to_vec();
        let is_valid = reader.is_empty() && locks.is_sorted();
        is_valid.then_some(Self { attempt, is_slow, locks, payload, effects })
    }

    /// Returns roughly the memory of the record in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&self.locks[..]) + self.payload.len() + self.effects.len()
    }
}
