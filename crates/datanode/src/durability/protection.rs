//! Reports this node's [protected slots](annulet_cluster::protection), and holds the reply to a write until the report covers its slot.
//!
//! A write that leaves an unevictable key in a slot adds the slot to the report. Its reply then waits at the reply gate until the
//! NameNode or a majority of the members has that report. A periodic scan of all slots takes the slots out again.
//!
//! The scan misses no key. It first clears `skipped`, and then locks each slot. A write reads `skipped` under its slot's lock, after its
//! changes. So either the scan sees the key, or the write sees the cleared value and adds its slot to `used`, which the scan keeps.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::gate::{PROTECTION_STREAM, Ticket};
use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::protection::{ProtectedSlots, ProtectionReport};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::gate::ReplyGate;
use super::positions::StreamOffsets;

/// The protected slots of this node.
#[derive(Debug)]
pub(crate) struct Protection {
    /// The confirmed slots whose writes need not be noted, as [bits](ProtectedSlots::to_bits). Written while `state` is locked.
    skipped: AtomicU32,
    state: Mutex<ProtectionState>,
    /// Its offsets are the numbers of the reports. Appended to and acknowledged while `state` is locked.
    stream: StreamOffsets,
    gate: Arc<ReplyGate>,
    /// Notified when a reply waits for a new report.
    pub(crate) awaited: Notify,
}

#[derive(Debug)]
struct ProtectionState {
    report: ProtectionReport,
    /// The slots that the latest confirmed report and all later ones have.
    confirmed: ProtectedSlots,
    /// The slots that the previous scan has found, and those that writes have needed since.
    used: ProtectedSlots,
    /// The number of the latest report for which a reply has waited.
    awaited_number: u64,
}

impl Protection {
    /// Creates the state of a new node, of which the NameNode assumes that all its slots are protected.
    pub(super) fn new(gate: Arc<ReplyGate>) -> Self {
        let stream = StreamOffsets::new(PROTECTION_STREAM);
        gate.open_stream(&stream);
        let state = ProtectionState {
            report: ProtectionReport::default(),
            confirmed: ProtectedSlots::ALL,
            used: ProtectedSlots::NONE,
            awaited_number: 0,
        };
        let skipped = AtomicU32::new(ProtectedSlots::ALL.to_bits());
        Self { skipped, state: Mutex::new(state), stream, gate, awaited: Notify::new() }
    }

    /// Returns whether a write that needs these slots protected has nothing to do. The write's slot must be locked.
    #[inline(always)]
    pub(crate) fn covers(&self, slots: ProtectedSlots) -> bool {
        ProtectedSlots::from_bits(self.skipped.load(Relaxed)).includes(slots)
    }

    /// Protects slots for a write whose slot is locked. Returns what the write's reply has to wait for.
    #[cold]
    pub(crate) fn require(&self, slots: ProtectedSlots) -> Ticket {
        let mut ticket = Ticket::default();
        let mut state = self.state.lock();
        state.used = state.used.union(slots);
        if state.confirmed.includes(slots) {
            self.skipped.fetch_or(slots.to_bits(), Relaxed);
            return ticket;
        }
        let wanted = state.report.slots.union(slots);
        self.change_report(&mut state, wanted);
        let number = state.report.number;
        if std::mem::replace(&mut state.awaited_number, number) != number {
            self.awaited.notify_one();
        }
        let awaited = self.stream.unacknowledged(number);
        debug_assert!(awaited.is_some(), "the slots of an acknowledged report are confirmed");
        if let Some(report) = awaited.filter(|_| !mutant::is(Mutant::M46)) {
            ticket.wait_for_replica(report);
        }
        ticket
    }

    fn change_report(&self, state: &mut ProtectionState, slots: ProtectedSlots) {
        if state.report.slots != slots {
            state.report.slots = slots;
            state.report.number = self.stream.append(1);
            state.confirmed = state.confirmed.intersection(slots);
        }
    }

    /// Runs a scan, which locks all slots of topology `version` in turn and returns the protected ones. Scans must not overlap.
    pub(crate) fn scan(&self, version: u64, scan: impl FnOnce() -> ProtectedSlots) {
        let state = self.state.lock();
        self.skipped.store(ProtectedSlots::NONE.to_bits(), Relaxed);
        drop(state);
        let found = scan();
        let mut state = self.state.lock();
        let slots = std::mem::replace(&mut state.used, found).union(found);
        self.change_report(&mut state, slots);
        state.report.version = version;
        self.skipped.store(state.confirmed.intersection(found).to_bits(), Relaxed);
    }

    /// Returns whether the next scan may take slots out of the report, even if no key changes until then.
    pub(crate) fn may_shrink(&self) -> bool {
        let state = self.state.lock();
        state.report.slots != state.used
    }

    /// Returns the latest report.
    pub(crate) fn report(&self) -> ProtectionReport {
        self.state.lock().report
    }

    /// Notes that the NameNode or a majority of the members has the report with this number, and releases the replies that wait for it.
    /// Returns whether that is news.
    pub(crate) fn confirm(&self, number: u64) -> bool {
        let mut state = self.state.lock();
        let is_news = !self.stream.has_acknowledged(number);
        if is_news {
            if number == state.report.number {
                state.confirmed = state.report.slots;
            }
            self.gate.acknowledge(&self.stream, number);
        }
        is_news
    }

    /// Returns whether the latest report is not confirmed yet.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.stream.backlog_bytes() > 0
    }

    /// Returns whether the writes that need these slots protected may still wait for a report.
    #[cfg(annulet_sim)]
    pub(crate) fn holds_writes(&self, slots: ProtectedSlots) -> bool {
        self.is_unconfirmed() && !self.state.lock().confirmed.includes(slots)
    }

    /// Fails the replies that wait for a report, until the next confirmation.
    pub(crate) fn time_out(&self) {
        self.gate.note_unresponsive(&self.stream);
    }

    /// Fails the replies that wait for a report for good, because this node loses a slot. The caller must hold that slot's lock.
    pub(crate) fn revoke(&self) {
        if self.is_unconfirmed() {
            self.gate.revoke(&self.stream);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use annulet_cluster::gate::NotAcknowledged;

    use super::*;

    const QUEUE: ProtectedSlots = ProtectedSlots::of_database(1);

    /// Returns the state of a node that has found no protected slot.
    fn of_pure_cache() -> Protection {
        let protection = Protection::new(Arc::new(ReplyGate::new(None)));
        protection.scan(1, || ProtectedSlots::NONE);
        protection.confirm(protection.report().number);
        protection
    }

    #[test]
    fn the_first_write_waits_for_its_own_report_and_later_ones_wait_for_nothing() {
        let protection = of_pure_cache();
        let earlier = protection.report().number;
        let ticket = protection.require(QUEUE);
        protection.confirm(earlier);
        assert_eq!(protection.gate.check(&ticket), Poll::Pending);
        protection.confirm(protection.report().number);
        assert_eq!(protection.gate.check(&ticket), Poll::Ready(Ok(())));
        assert!(protection.require(QUEUE).is_empty() && protection.covers(QUEUE));
        assert!(!protection.require(ProtectedSlots::ALL).is_empty());
    }

    #[test]
    fn a_write_behind_the_scan_stays_protected_until_a_later_scan_finds_its_key_gone() {
        let protection = of_pure_cache();
        protection.scan(1, || {
            assert!(!protection.covers(QUEUE) && !protection.require(QUEUE).is_empty());
            ProtectedSlots::NONE
        });
        assert!(protection.report().slots == QUEUE && protection.may_shrink());
        protection.scan(1, || ProtectedSlots::NONE);
        assert!(protection.report().slots == ProtectedSlots::NONE && !protection.may_shrink());
    }

    #[test]
    fn a_write_whose_slot_was_lost_is_not_acknowledged_when_its_report_arrives() {
        let protection = of_pure_cache();
        let ticket = protection.require(QUEUE);
        protection.revoke();
        protection.confirm(protection.report().number);
        assert_eq!(protection.gate.check(&ticket), Poll::Ready(Err(NotAcknowledged::Revoked)));
    }
}
