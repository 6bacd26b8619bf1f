//! What a node keeps in its memory about transactions across slots. The intents and decisions themselves are in the slots.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use annulet_net::clock;
use annulet_ring::Slot;
use annulet_store::TransactionId;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// A slot becomes the preferred anchor from this heat on.
const HOT_MIN: u8 = 2;

/// The number of signals among which the transactions that wait for keys are spread.
const TURNS: u64 = 256;

/// A workspace is dropped when its coordinator has shown no sign of life for this many milliseconds.
pub(crate) const WORKSPACE_LEASE_MS: u64 = 1500;

/// What the coordinator of a slow interactive transaction says about it, in order to keep its workspaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Renewal {
    Running,
    /// The transaction has a script that has exceeded `busy-reply-threshold`.
    BusyScript,
}

/// The state of a node as a coordinator and as the owner of anchors, and its counters.
pub(crate) struct Transactions {
    /// The number of this node's latest attempt.
    last_number: AtomicU64,
    /// For each origin, the highest number of an attempt for which ASK has found no decision here. An origin is never removed,
    /// because its DECIDE may arrive at any later time. It takes 16 bytes for each process that has had such an attempt.
    denied: ArcSwap<BTreeMap<u64, u64>>,
    /// The latest renewal of each slow attempt, and when it ends in milliseconds since boot.
    renewals: Mutex<BTreeMap<TransactionId, (Renewal, u64)>>,
    /// For each slot, roughly how many recent attempts of this node have met a lock there. Concurrent updates may be lost.
    heat: Box<[AtomicU8]>,
    /// The signals on which AWAIT waits, by its arrival.
    turns: Box<[watch::Sender<u64>]>,
    /// How much longer than usual the participants have lately needed for their votes, in milliseconds.
    pub(crate) vote_delay_ms: AtomicU64,
    /// The transactions that this node has coordinated and committed.
    pub(crate) commits: AtomicU64,
    /// The attempts of this node that were followed by another attempt.
    pub(crate) restarts: AtomicU64,
    /// The reads of this node's clients that were repeated, because a key was locked or had changed meanwhile.
    pub(crate) repeated_reads: AtomicU64,
    /// The intents in the slots that this node owns, when they were last counted.
    pub(crate) open_intents: AtomicU64,
    /// An anchor that does not answer, so that intents of this node stay in doubt.
    pub(crate) silent_anchor: Mutex<Option<Slot>>,
}

impl Default for Transactions {
    fn default() -> Self {
        Self {
            last_number: AtomicU64::new(0),
            denied: ArcSwap::default(),
            renewals: Mutex::default(),
            heat: Slot::all().map(|_| AtomicU8::new(0)).collect(),
            turns: (0..TURNS).map(|_| watch::Sender::new(0)).collect(),
            vote_delay_ms: AtomicU64::new(0),
            commits: AtomicU64::new(0),
            restarts: AtomicU64::new(0),
            repeated_reads: AtomicU64::new(0),
            open_intents: AtomicU64::new(0),
            silent_anchor: Mutex::default(),
        }
    }
}

impl Transactions {
    /// Returns a number that is higher than all that this process has returned before. It identifies an attempt or a WATCH.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Relaxed) + 1
    }

    /// Keeps an attempt from being decided by this process. The caller must have the anchor's entries, as DECIDE does when it checks.
    ///
    /// This also stops the earlier attempts of the same origin, which then start again. In return, one number for each origin is enough.
    pub(crate) fn deny(&self, id: TransactionId) {
        if !self.has_denied(id) {
            self.denied.rcu(|denied| {
                let mut denied = BTreeMap::clone(denied);
                let number = denied.entry(id.origin).or_default();
                *number = id.number.max(*number);
                denied
            });
        }
    }

    /// Returns whether an attempt was [denied](Self::deny).
    pub(crate) fn has_denied(&self, id: TransactionId) -> bool {
        self.denied.load().get(&id.origin) >= Some(&id.number)
    }

    /// Keeps the workspaces of an attempt for another lease.
    pub(crate) fn renew(&self, id: TransactionId, renewal: Renewal) {
        let now_ms = clock::boot_millis();
        let mut renewals = self.renewals.lock();
        renewals.retain(|_, (_, until_ms)| *until_ms > now_ms);
        renewals.insert(id, (renewal, now_ms + WORKSPACE_LEASE_MS));
    }

    /// Returns the renewal of an attempt, unless it has ended.
    pub(crate) fn renewal(&self, id: TransactionId) -> Option<Renewal> {
        let (renewal, until_ms) = *self.renewals.lock().get(&id)?;
        (until_ms > clock::boot_millis()).then_some(renewal)
    }

    /// Returns the signal that tells the transaction with this arrival to look at its keys again. Few others share it.
    pub(crate) fn turn(&self, arrival: u64) -> &watch::Sender<u64> {
        &self.turns[(arrival % TURNS) as usize]
    }

    /// Notes that an attempt has met a lock in `slot`.
    pub(crate) fn note_conflict(&self, slot: Slot) {
        let heat = &self.heat[slot.index()];
        heat.store(heat.load(Relaxed).saturating_add(1), Relaxed);
    }

    /// Returns the slot among `slots` that had the most conflicts, if any had several. The keys of an anchor are never locked, so its
    /// conflicts end. It therefore stays hot for as long as it is chosen.
    pub(crate) fn hottest(&self, slots: &[Slot]) -> Option<Slot> {
        let heats = slots.iter().map(|slot| (self.heat[slot.index()].load(Relaxed), *slot));
        let (_, slot) = heats.filter(|(heat, _)| *heat >= HOT_MIN).max()?;
        self.note_conflict(slot);
        Some(slot)
    }

    /// Halves the heat of all slots, and the delay of votes.
    pub(crate) fn cool_down(&self) {
        for heat in self.heat.iter().filter(|heat| heat.load(Relaxed) > 0) {
            heat.store(heat.load(Relaxed) / 2, Relaxed);
        }
        self.vote_delay_ms.store(self.vote_delay_ms.load(Relaxed) / 2, Relaxed);
    }
}
