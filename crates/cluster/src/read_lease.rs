//! The rules of read leases, which keep the near caches of other nodes consistent (R28, R29,
//! docs/internals/client-features.md#the-near-cache).
//!
//! A *read lease* is an owner's promise that a key does not change for a short time. The node that gets it is the *holder*, and
//! answers repetitions of one read from its near cache meanwhile. Before the owner changes the key, it *recalls* the key's leases. It then
//! waits until each holder has acknowledged the recall, or until the lease has ended by itself.
//!
//! ```text
//! holder                                 owner
//! asks for GET k as lease 7  --------->  registers lease 7, runs GET k
//! caches the reply           <---------  replies through the reply gate
//! renews lease 7             <-------->  extends it, unless it has ended or was recalled
//!                                        SET k arrives, and waits
//! forgets lease 7 for good   <---------  recalls lease 7
//! acknowledges               --------->  SET k runs
//! ```
//!
//! A holder never uses a number twice. So no late reply, renewal or acknowledgement can affect another lease.
//!
//! Source: Gray and Cheriton, "Leases: An Efficient Fault-Tolerant Mechanism for Distributed File Cache Consistency" (1989).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulet_ring::{Epoch, Slot};

use crate::slot::SlotState;

/// How long a holder uses a read lease, from before it has asked for the lease or its renewal, in milliseconds.
pub const READ_LEASE_MS: u64 = 200;
/// How long an owner honours a read lease, from its grant or renewal, in milliseconds. The margin covers clocks that run at
/// different rates.
pub const READ_LEASE_GRACE_PERIOD_MS: u64 = 250;
/// A key gets no lease if it expires within this many milliseconds. So its leases have ended and are swept before it expires.
const TIME_TO_LIVE_MS_MIN: u64 = 2 * READ_LEASE_GRACE_PERIOD_MS;
/// After a recall, no new lease is granted for this many milliseconds, so that the write which waits cannot starve.
const RESERVATION_MS: u64 = 1000;
/// The memory of a lease, or of a key's record, without the key itself, in bytes.
const RECORD_BYTES: usize = 256;

/// Identifies a read lease in the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadLeaseId {
    /// The random number that identifies the holder's process.
    pub holder: u64,
    /// The number that the holder has chosen.
    pub number: u64,
}

/// The key for which a read lease is granted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LeasedKey {
    /// The key's slot.
    pub slot: Slot,
    /// The epoch of the slot at the grant.
    pub epoch: Epoch,
    /// The code of the key's database. Recalls ignore it, so that they cover commands such as MOVE.
    pub db: u8,
    /// The key's name.
    pub name: Arc<[u8]>,
    /// The key's deadline in Unix milliseconds, or `u64::MAX`.
    pub expires_at: u64,
}

impl LeasedKey {
    /// Returns whether a lease on this key may be granted or renewed now, given the state of its locked slot.
    ///
    /// `has_replica_leases` says whether each replica of the slot has promised not to take over yet (R16).
    pub fn may_lease(
        &self,
        slot: &crate::slot::Slot,
        has_replica_leases: bool,
        unix_ms: u64,
    ) -> bool {
        *slot.state() == SlotState::Owner
            && slot.epoch() == self.epoch
            && has_replica_leases
            && self.expires_at.saturating_sub(unix_ms) >= TIME_TO_LIVE_MS_MIN
    }
}

/// The read leases that an owner has granted. Every `now_ms` is a time since boot, which must not fall from one call to the next.
#[derive(Debug, Clone, Default, Hash)]
pub struct ReadLeaseTable {
    leases: BTreeMap<ReadLeaseId, ReadLease>,
    slots: BTreeMap<Slot, SlotLeases>,
    /// The recalls that have not been sent yet.
    recalls: Vec<ReadLeaseId>,
    /// An upper bound for the memory of the table. It falls only in a [sweep](Self::sweep).
    bytes: usize,
}

#[derive(Debug, Clone, Hash)]
struct ReadLease {
    key: LeasedKey,
    until_ms: u64,
    is_recalled: bool,
}

#[derive(Debug, Clone, Default, Hash)]
struct SlotLeases {
    keys: BTreeMap<Arc<[u8]>, KeyLeases>,
    /// No key of the slot gets a lease before this time.
    reserved_until_ms: u64,
}

#[derive(Debug, Clone, Default, Hash)]
struct KeyLeases {
    ids: BTreeSet<ReadLeaseId>,
    /// The key gets no lease before this time.
    reserved_until_ms: u64,
    /// A write ends the reservation, but not before this time. A command with several keys may still wait for another key until then.
    kept_until_ms: u64,
}

impl ReadLeaseTable {
    /// Registers a new lease on a key that [may be leased](LeasedKey::may_lease). Returns false if the key is reserved for a write.
    pub fn grant(&mut self, now_ms: u64, id: ReadLeaseId, key: LeasedKey) -> bool {
        let slot = self.slots.entry(key.slot).or_default();
        if now_ms < slot.reserved_until_ms || self.leases.contains_key(&id) {
            return false;
        }
        let known = slot.keys.entry(Arc::clone(&key.name)).or_default();
        if now_ms < known.reserved_until_ms {
            return false;
        }
        known.ids.insert(id);
        self.bytes += 2 * (RECORD_BYTES + key.name.len());
        let until_ms = now_ms + READ_LEASE_GRACE_PERIOD_MS;
        self.leases.insert(id, ReadLease { key, until_ms, is_recalled: false });
        true
    }

    /// Returns the key of a lease, or `None` if the lease is unknown.
    pub fn key_of(&self, id: ReadLeaseId) -> Option<&LeasedKey> {
        self.leases.get(&id).map(|lease| &lease.key)
    }

    /// Extends a lease on a key that [may be leased](LeasedKey::may_lease). Returns false if the lease has ended or was recalled,
    /// because the key may have changed then.
    pub fn renew(&mut self, now_ms: u64, id: ReadLeaseId) -> bool {
        let lease = self.leases.get_mut(&id).filter(|it| now_ms < it.until_ms && !it.is_recalled);
        lease.map(|it| it.until_ms = now_ms + READ_LEASE_GRACE_PERIOD_MS).is_some()
    }

    /// Returns whether a key has a lease that has not ended.
    pub fn is_leased(&self, now_ms: u64, slot: Slot, key: &[u8]) -> bool {
        let known = self.slots.get(&slot).and_then(|it| it.keys.get(key));
        known.is_some_and(|it| it.ids.iter().any(|id| now_ms < self.leases[id].until_ms))
    }

    /// Recalls the leases of a key for a write. Returns whether the write has to wait, and then reserves the key.
    pub fn recall_key(&mut self, now_ms: u64, slot: Slot, key: &[u8]) -> bool {
        let Some(known) = self.slots.get_mut(&slot).and_then(|it| it.keys.get_mut(key)) else {
            return false;
        };
        let waits = recall(now_ms, known.ids.iter(), &mut self.leases, &mut self.recalls);
        if waits {
            known.reserved_until_ms = now_ms + RESERVATION_MS;
        }
        waits
    }

    /// Keeps a key that has had leases from getting new ones, for a write that may still wait for another of its keys. Other writes do
    /// not end this reservation.
    pub fn keep_reserved(&mut self, now_ms: u64, slot: Slot, key: &[u8]) {
        if let Some(known) = self.slots.get_mut(&slot).and_then(|it| it.keys.get_mut(key)) {
            known.reserved_until_ms = now_ms + RESERVATION_MS;
            known.kept_until_ms = known.reserved_until_ms;
        }
    }

    /// Recalls all leases of a slot. Returns whether a change of the slot has to wait, and then reserves the slot.
    pub fn recall_slot(&mut self, now_ms: u64, slot: Slot) -> bool {
        let Some(known) = self.slots.get_mut(&slot) else { return false };
        let ids = known.keys.values().flat_map(|it| &it.ids);
        let waits = recall(now_ms, ids, &mut self.leases, &mut self.recalls);
        if waits {
            known.reserved_until_ms = now_ms + RESERVATION_MS;
        }
        waits
    }

    /// Recalls the leases of a slot's keys that have expired by `unix_ms`. There are such leases only if the wall clock has jumped
    /// forward. Returns whether all commands of the slot have to wait, because even a read would show that a key is gone.
    pub fn recall_expired(&mut self, now_ms: u64, slot: Slot, unix_ms: u64) -> bool {
        let ids = self
            .slots
            .get(&slot)
            .into_iter()
            .flat_map(|it| it.keys.values())
            .flat_map(|it| &it.ids);
        let expired: Vec<_> = ids.filter(|id| self.leases[id].key.expires_at <= unix_ms).collect();
        recall(now_ms, expired.into_iter(), &mut self.leases, &mut self.recalls)
    }

    /// Ends the reservation of a key, because a write to it has run.
    pub fn note_write(&mut self, slot: Slot, key: &[u8]) {
        if let Some(known) = self.slots.get_mut(&slot).and_then(|it| it.keys.get_mut(key)) {
            known.reserved_until_ms = known.kept_until_ms;
        }
    }

    /// Returns whether there are recalls that have not been taken.
    pub fn has_recalls(&self) -> bool {
        !self.recalls.is_empty()
    }

    /// Returns the recalls that have to be sent to their holders. Each is returned once.
    pub fn take_recalls(&mut self) -> Vec<ReadLeaseId> {
        std::mem::take(&mut self.recalls)
    }

    /// Ends a lease that its holder has given up. Returns false if its key still waits for other recalls, so that no write can run yet.
    pub fn release(&mut self, now_ms: u64, id: ReadLeaseId) -> bool {
        let Some(ReadLease { key, .. }) = self.leases.remove(&id) else { return true };
        let Some(known) = self.slots.get_mut(&key.slot).and_then(|it| it.keys.get_mut(&key.name))
        else {
            return true;
        };
        known.ids.remove(&id);
        !known
            .ids
            .iter()
            .map(|id| &self.leases[id])
            .any(|it| it.is_recalled && now_ms < it.until_ms)
    }

    /// Forgets the leases and reservations that have ended. Calls `on_unused` for each slot that has none left.
    pub fn sweep(&mut self, now_ms: u64, mut on_unused: impl FnMut(Slot)) {
        for (id, ReadLease { key, .. }) in self.leases.extract_if(.., |_, it| it.until_ms <= now_ms)
        {
            if let Some(known) =
                self.slots.get_mut(&key.slot).and_then(|it| it.keys.get_mut(&key.name))
            {
                known.ids.remove(&id);
            }
        }
        self.bytes = 0;
        self.slots.retain(|slot, known| {
            known.keys.retain(|_, it| !it.ids.is_empty() || now_ms < it.reserved_until_ms);
            let bytes = known
                .keys
                .iter()
                .map(|(name, it)| (1 + it.ids.len()) * (RECORD_BYTES + name.len()));
            self.bytes += bytes.sum::<usize>();
            let is_used = !known.keys.is_empty() || now_ms < known.reserved_until_ms;
            if !is_used {
                on_unused(*slot);
            }
            is_used
        });
    }

    /// Returns the slots that have leases or reservations.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.slots.keys().copied()
    }

    /// Returns the keys of all leases that have not been swept or released.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &LeasedKey> {
        self.leases.values().map(|lease| &lease.key)
    }

    /// Returns an estimate of the table's memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.slots.len() * 4 * RECORD_BYTES
    }
}

/// Queues a recall for each of these leases that has not ended, unless it has one already. Returns whether there is such a lease.
fn recall<'a>(
    now_ms: u64,
    ids: impl Iterator<Item = &'a ReadLeaseId>,
    leases: &mut BTreeMap<ReadLeaseId, ReadLease>,
    recalls: &mut Vec<ReadLeaseId>,
) -> bool {
    let mut is_leased = false;
    for id in ids {
        if let Some(lease) = leases.get_mut(id).filter(|it| now_ms < it.until_ms) {
            is_leased = true;
            if !std::mem::replace(&mut lease.is_recalled, true) {
                recalls.push(*id);
            }
        }
    }
    is_leased
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_ends_a_reservation_unless_that_is_for_a_command_with_several_keys() {
        let slot = Slot::FIRST;
        let key =
            LeasedKey { slot, epoch: Epoch(1), db: 0, name: b"k"[..].into(), expires_at: u64::MAX };
        let [first, second] = [1, 2].map(|number| ReadLeaseId { holder: 1, number });
        for is_only_key in [true, false] {
            let mut table = ReadLeaseTable::default();
            assert!(table.grant(0, first, key.clone()) && table.recall_key(0, slot, b"k"));
            if !is_only_key {
                table.keep_reserved(0, slot, b"k");
            }
            assert!(table.release(1, first) && !table.grant(1, second, key.clone()));
            table.note_write(slot, b"k");
            assert_eq!(table.grant(1, second, key.clone()), is_only_key);
            // Writes that find no lease reserve nothing.
            assert!(!table.recall_slot(900, slot) && !table.recall_key(900, slot, b"k"));
            table.sweep(RESERVATION_MS, drop);
            assert_eq!(table.memory_bytes(), 0);
        }
    }
}
