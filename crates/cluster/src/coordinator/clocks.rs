//! Finds the members whose wall clocks are wrong, and keeps slots from moving to or from them (decision 0096).
//!
//! Deadlines are Unix times, which a migration copies unchanged. So a key that moved to a node whose clock is ahead would expire early.
//! A clock is *wrong* if it is far from the median of the members' clocks. That median may be wrong itself, so no slot moves because of a
//! clock: a member with a wrong clock only keeps what it has.

use annulet_ring::{NodeId, Ring, balance};

use super::{Coordinator, Member};
use crate::message::MigrationKind;

/// A clock is wrong if it is further than this from the median, in milliseconds. It counts as right again within half that distance.
const OFFSET_MS_MAX: u64 = 2_000;
/// A reading that is lower than the last one by more than this may have been delayed on its way, in milliseconds.
const DELAY_MS_MIN: i64 = 200;
/// Lower readings count only when they have gone on for this long, in milliseconds.
const CONFIRMATION_MS: u64 = 1_000;

/// What the NameNode knows about the wall clock of a member.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct MemberClock {
    /// The latest [`reading`] that counts.
    reading: Option<i64>,
    /// Since when the readings have been lower than `reading`.
    lower_since_ms: Option<u64>,
    /// By how many milliseconds the clock is ahead of the median.
    offset_ms: i64,
    pub(super) is_wrong: bool,
}

/// Returns the distance of a wall clock from the NameNode's boot clock. It stays the same until the wall clock is set.
fn reading(now_ms: u64, unix_ms: u64) -> i64 {
    unix_ms.wrapping_sub(now_ms).cast_signed()
}

impl MemberClock {
    /// Records the wall time in a message that has just arrived.
    pub(super) fn record(&mut self, now_ms: u64, unix_ms: Option<u64>) {
        let Some(new) = unix_ms.map(|unix_ms| reading(now_ms, unix_ms)) else { return };
        let is_lower = self.reading.is_some_and(|old| old.saturating_sub(new) > DELAY_MS_MIN);
        if !is_lower || now_ms >= *self.lower_since_ms.get_or_insert(now_ms) + CONFIRMATION_MS {
            (self.reading, self.lower_since_ms) = (Some(new), None);
        }
    }
}

impl Coordinator {
    /// Records the NameNode's own wall time, in milliseconds since 1970. It decides between two equally large groups of clocks.
    pub fn record_wall_clock(&mut self, now_ms: u64, unix_ms: u64) {
        self.clock_reading = Some(reading(now_ms, unix_ms));
    }

    /// Determines which members have wrong clocks. Returns whether that has changed, in which case the caller makes a new plan.
    pub(super) fn check_clocks(&mut self) -> bool {
        let mut readings: Vec<i64> =
            self.members.values().filter_map(|member| member.clock.reading).collect();
        if readings.len().is_multiple_of(2) {
            readings.extend(self.clock_reading);
        }
        readings.sort_unstable();
        let Some(&median) = readings.get(readings.len() / 2) else { return false };
        let mut changed = Vec::new();
        for member in self.members.values_mut() {
            let clock = &mut member.clock;
            clock.offset_ms = clock.reading.map_or(0, |it| it.saturating_sub(median));
            let limit_ms = if clock.is_wrong { OFFSET_MS_MAX / 2 } else { OFFSET_MS_MAX };
            let is_wrong = clock.offset_ms.unsigned_abs() > limit_ms;
            if std::mem::replace(&mut clock.is_wrong, is_wrong) != is_wrong {
                changed.push((member.node().clone(), warning(member)));
            }
        }
        let has_changed = !changed.is_empty();
        for (node, warning) in changed {
            let Some(warning) = warning else {
                self.log_info(format!("{node}: its clock agrees with the other nodes again"));
                continue;
            };
            self.log_warning(warning);
            self.abort_where(|batch| batch.target == node && batch.kind != MigrationKind::FullSync);
        }
        has_changed
    }

    /// Returns `ring` without the moves to and from members with wrong clocks. A slot that needs a new owner goes to such a
    /// member only if no member with a right clock can take it.
    pub(super) fn with_right_clocks(&self, ring: Ring) -> Ring {
        if !self.members.values().any(|member| member.clock.is_wrong) {
            return ring;
        }
        let mut others = self.ring_members(&Default::default());
        others.retain(|member| !self.has_wrong_clock(&member.id));
        let among_others = balance(&ring, &others);
        Ring::of_owners(|slot| {
            let planned = ring.owner(slot)?;
            let owner = self.slots.get(slot).owner.as_ref().and_then(|it| self.members.get(&it.id));
            let chosen = match owner.filter(|it| it.has_share()) {
                Some(owner) if owner.clock.is_wrong || self.has_wrong_clock(planned) => {
                    &owner.node().id
                }
                None if self.has_wrong_clock(planned) => {
                    among_others.owner(slot).unwrap_or(planned)
                }
                Some(_) | None => planned,
            };
            Some(chosen.clone())
        })
    }

    /// Returns whether a node is a member with a wrong clock.
    pub(super) fn has_wrong_clock(&self, id: &NodeId) -> bool {
        self.members.get(id).is_some_and(|member| member.clock.is_wrong)
    }

    /// Returns for each member by how many milliseconds its wall clock is ahead of the median.
    pub fn clock_offsets_ms(&self) -> Vec<(NodeId, i64)> {
        self.members.iter().map(|(id, member)| (id.clone(), member.clock.offset_ms)).collect()
    }

    /// Returns a warning for each member with a wrong clock.
    pub(super) fn clock_warnings(&self) -> impl Iterator<Item = String> {
        self.members.values().filter_map(warning)
    }
}

fn warning(member: &Member) -> Option<String> {
    let MemberClock { offset_ms, is_wrong, .. } = member.clock;
    let seconds = (offset_ms.unsigned_abs() + 500) / 1000;
    let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
    is_wrong.then(|| format!(
        "the clock of {} is {seconds} s {direction} the cluster's other clocks, so its keys may expire at the wrong time, and it gets no further slots; synchronize the clocks of all machines",
        member.node().id
    ))
}
