//! Finds the members whose wall clocks are wrong. The planner moves no slot to or from them (docs/internals/store.md#deadlines).
//!
//! Deadlines are Unix times, which a migration copies unchanged. So a key that moved to a node whose clock is ahead would expire early.
//! A clock is *wrong* if it is far from the median of the members' clocks. That median may be wrong itself, so no slot moves because of a
//! clock: a member with a wrong clock only keeps what it has.

use crate::coordinator::state::{Cluster, Member, MemberClock};

/// A clock is wrong if it is further than this from the median, in milliseconds. It counts as right again within half that distance.
const OFFSET_MS_MAX: u64 = 2_000;

/// Determines which members have wrong clocks.
pub(crate) fn check_clocks(cluster: &mut Cluster) {
    let mut readings: Vec<i64> =
        cluster.members.values().filter_map(|member| member.clock.reading).collect();
    if readings.len().is_multiple_of(2) {
        readings.extend(cluster.observed.clock_reading);
    }
    readings.sort_unstable();
    let Some(&median) = readings.get(readings.len() / 2) else { return };
    let mut changed = Vec::new();
    for member in cluster.members.values_mut() {
        let clock = &mut member.clock;
        clock.offset_ms = clock.reading.map_or(0, |it| it.saturating_sub(median));
        let limit_ms = if clock.is_wrong { OFFSET_MS_MAX / 2 } else { OFFSET_MS_MAX };
        let is_wrong = clock.offset_ms.unsigned_abs() > limit_ms;
        if std::mem::replace(&mut clock.is_wrong, is_wrong) != is_wrong {
            changed.push((member.node().clone(), warning(member)));
        }
    }
    for (node, warning) in changed {
        match warning {
            Some(warning) => cluster.log_warning(warning),
            None => {
                cluster.log_info(format!("{node}: its clock agrees with the other nodes again"))
            }
        }
    }
}

/// Returns a warning for each member with a wrong clock.
pub(crate) fn clock_warnings(cluster: &Cluster) -> impl Iterator<Item = String> {
    cluster.members.values().filter_map(warning)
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
