//! Changes [key groups](crate::key_groups) without an operator: adds the patterns that are learned, and removes those that have grown or are caches.
//!
//! Nothing here is stored. A new NameNode learns again, and the measurement of a switch refuses a pattern that is still too large.

use std::collections::BTreeMap;

use annulet_ring::{DATABASES, GROUP_PATTERNS_MAX, KeyPattern};

use super::sharding::{PendingSwitch, begin_regroup};
use crate::coordinator::api::AdminError;
use crate::coordinator::state::{Cluster, Leader};
use crate::key_groups::learning::{Window, propose};
use crate::key_groups::{Group, GroupChange, GroupError, GroupSamples, KeyGroups, RefusedPattern};

/// The length of a window of samples, in milliseconds.
const WINDOW_MS: u64 = 5000;
/// A pattern is added when this many windows in a row have proposed it. Keys that are hot only for a moment do not last that long.
const WINDOWS_MIN: u32 = 3;
/// A learned prefix is spread when it was read like a cache in this many windows in a row.
const CACHE_WINDOWS_MIN: u32 = 12;
/// The pause after a change has succeeded.
const CHANGE_PAUSE_MS: u64 = 250;
/// The pause after an addition has failed is twice this. It doubles with each further failure, up to [`DOUBLINGS_MAX`] times.
const ADDITION_PAUSE_MS: u64 = 10_000;
/// The pause for a removal that has failed. It doubles likewise, because each attempt copies the keys again.
const REMOVAL_PAUSE_MS: u64 = 250;
/// Migrations give way to this many attempts of a removal. They may be what makes room for it.
const URGENT_REMOVALS_MAX: u32 = 3;
/// How long a pattern is refused at first. That doubles each further time.
const REFUSAL_MS: u64 = 3_600_000;
const DOUBLINGS_MAX: u32 = 6;
/// A full group gives up a learned pattern that has had no command for this long.
const UNUSED_MS: u64 = 86_400_000;
/// A pattern with less than this part of its group's memory is not worth spreading.
const WORTHWHILE_SHARE: u64 = 128;

/// A pattern with the number of its database.
type DbPattern = (u8, KeyPattern);

/// What the NameNode remembers in order to change groups.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct GroupLearner {
    /// The time of the latest tick.
    pub(crate) now_ms: u64,
    window: Window,
    window_began_ms: u64,
    /// The proposals of the latest window, each with the number of windows in a row that have made it, and its rate.
    proposals: BTreeMap<DbPattern, (u32, u64)>,
    refusals: BTreeMap<DbPattern, Refusal>,
    pub(crate) usage: BTreeMap<DbPattern, PatternUsage>,
    additions: Pacing,
    removals: Pacing,
    /// Why no change could begin at the latest tick.
    obstacle: Option<String>,
}

/// How clients use a pattern of a group.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct PatternUsage {
    /// The commands per second in the latest window.
    pub(crate) rate: u64,
    /// When it last had a command.
    used_ms: u64,
    /// The number of windows in a row in which it was a learned prefix that was read like a cache.
    cache_windows: u32,
}

#[derive(Debug, Clone, Copy, Hash)]
struct Refusal {
    reason: RefusalReason,
    until_ms: u64,
    count: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum RefusalReason {
    Cache,
    TooLarge,
    Grown,
}

/// When the next change of one kind may begin.
#[derive(Debug, Clone, Default, Hash)]
struct Pacing {
    next_ms: u64,
    failures: u32,
    /// Why the latest change has failed, if it has.
    error: Option<AdminError>,
}

impl GroupLearner {
    /// Takes the samples of a heartbeat.
    pub(crate) fn add_samples(&mut self, now_ms: u64, samples: GroupSamples) {
        self.window.add(samples, now_ms.saturating_sub(self.window_began_ms));
    }

    /// Ends the window if it is over, and begins a change if one is due. No other switch may be under way if `may_begin` holds.
    pub(crate) fn tick(
        &mut self,
        leader: &mut Leader<'_>,
        now_ms: u64,
        may_begin: bool,
    ) -> Option<PendingSwitch> {
        let cluster = &mut *leader.cluster;
        self.now_ms = now_ms;
        let mut groups = KeyGroups::of(&cluster.settings);
        let sharded = cluster.settings.sharded_databases();
        let databases = (0..DATABASES).filter(|db| sharded.contains(*db));
        let groups =
            Vec::from_iter(databases.map(|db| (db, groups.0.remove(&db).unwrap_or_default())));
        if now_ms >= self.window_began_ms + WINDOW_MS {
            self.end_window(cluster, &groups, now_ms);
        }
        let mut removals = groups.iter().filter(|_| now_ms >= self.removals.next_ms);
        let removal = removals.find_map(|(db, group)| {
            let is_cache = |it: &&KeyPattern| {
                self.has_become_cache(&(*db, (*it).clone()))
                    && cluster.policy().automatic_groups
                    && delay_of_additions(cluster).is_none()
            };
            let pattern = oversized_pattern(cluster, *db, group)
                .or_else(|| group.members.keys().find(is_cache))?;
            Some(GroupChange { db: *db, removed: vec![pattern.clone()], ..GroupChange::default() })
        });
        if removal.is_none() && now_ms >= self.removals.next_ms {
            self.removals = Pacing::default();
        }
        // A switch needs all members, and any migration would abort it.
        let silent = cluster.members.iter().find(|(_, it)| !it.is_reachable());
        leader.migrations.yields_to_switch = removal.is_some()
            && self.removals.failures < URGENT_REMOVALS_MAX
            && cluster.members.values().all(|it| it.is_reachable() && !it.load.is_stopping);
        let is_migrating = !leader.migrations.under_way.is_empty();
        self.obstacle = (silent.map(|(id, _)| format!("{id} does not answer")))
            .or_else(|| is_migrating.then(|| "slots are migrating".to_owned()));
        if !may_begin || self.obstacle.is_some() {
            return None;
        }
        let may_add = now_ms >= self.additions.next_ms
            && leader.migrations.planned() == 0
            && delay_of_additions(cluster).is_none();
        let mut additions = groups.iter().filter(|_| may_add && cluster.policy().automatic_groups);
        let change = removal
            .or_else(|| additions.find_map(|(db, group)| self.addition(*db, group, now_ms)))?;
        begin_regroup(cluster, now_ms, None, change).ok().flatten()
    }

    fn end_window(&mut self, cluster: &Cluster, groups: &[(u8, Group)], now_ms: u64) {
        let window = std::mem::take(&mut self.window);
        self.window_began_ms = now_ms;
        self.refusals.retain(|_, it| now_ms < it.until_ms + UNUSED_MS);
        let proposed = std::mem::take(&mut self.proposals);
        let used = std::mem::take(&mut self.usage);
        for &(db, ref group) in groups {
            for (pattern, origin) in &group.members {
                let key = (db, pattern.clone());
                let rate = window.commands_per_second(db, pattern);
                let used_ms = used.get(&key).filter(|_| rate == 0).map_or(now_ms, |it| it.used_ms);
                let is_cache =
                    origin.learned_at_rate.is_some() && window.is_grouped_cache(db, pattern);
                let cache_windows =
                    if is_cache { used.get(&key).map_or(0, |it| it.cache_windows) + 1 } else { 0 };
                self.usage.insert(key, PatternUsage { rate, used_ms, cache_windows });
            }
            if !cluster.policy().automatic_groups {
                continue;
            }
            for (pattern, rate) in propose(&window, db, |it| self.is_refused(db, group, it, now_ms))
            {
                if group.members.keys().any(|it| it.covers(&pattern)) {
                    continue;
                }
                if window.is_cache(db, &pattern, rate) {
                    self.refuse((db, pattern), RefusalReason::Cache, now_ms);
                    continue;
                }
                let key = (db, pattern);
                let windows = proposed.get(&key).map_or(0, |it| it.0).saturating_add(1);
                self.proposals.insert(key, (windows, rate));
            }
        }
    }

    fn has_become_cache(&self, key: &DbPattern) -> bool {
        self.usage.get(key).is_some_and(|it| it.cache_windows >= CACHE_WINDOWS_MIN)
    }

    /// Returns whether a pattern must not be learned. A part of a refused prefix may be, unless an operator has removed that prefix.
    fn is_refused(&self, db: u8, group: &Group, pattern: &KeyPattern, now_ms: u64) -> bool {
        self.refusals
            .iter()
            .any(|((of, refused), it)| *of == db && now_ms < it.until_ms && pattern.covers(refused))
            || group.barred.iter().any(|it| pattern.covers(it) || it.covers(pattern))
    }

    fn refuse(&mut self, key: DbPattern, reason: RefusalReason, now_ms: u64) {
        self.proposals.remove(&key);
        let count = self.refusals.get(&key).map_or(0, |it| (it.count + 1).min(DOUBLINGS_MAX));
        self.refusals
            .insert(key, Refusal { reason, until_ms: now_ms + (REFUSAL_MS << count), count });
    }

    /// Returns the change that adds the lasting proposals for a database, the busiest first, as far as its group has room.
    fn addition(&self, db: u8, group: &Group, now_ms: u64) -> Option<GroupChange> {
        let lasting = self.proposals.iter().filter(|((of, pattern), (windows, _))| {
            *of == db
                && *windows >= WINDOWS_MIN
                && !self.is_refused(db, group, pattern, now_ms)
                && !group.members.keys().any(|it| it.covers(pattern))
        });
        let mut lasting = Vec::from_iter(lasting.map(|((_, pattern), (_, rate))| (*rate, pattern)));
        lasting.sort_unstable_by(|a, b| b.cmp(a));
        let mut unused = self.usage.iter().filter(|((of, pattern), usage)| {
            *of == db
                && now_ms >= usage.used_ms + UNUSED_MS
                && group.members.get(pattern).is_some_and(|it| it.learned_at_rate.is_some())
        });
        let mut change = GroupChange { db, ..GroupChange::default() };
        for (rate, pattern) in lasting {
            if group.members.len() + change.added.len() - change.removed.len() >= GROUP_PATTERNS_MAX
            {
                let Some(((_, unused), _)) = unused.next() else { break };
                change.removed.push(unused.clone());
            }
            change.added.insert(pattern.clone(), Some(rate));
        }
        (!change.added.is_empty()).then_some(change)
    }

    /// Takes note that a change which [`Self::tick`] has begun has ended.
    pub(crate) fn change_ended(
        &mut self,
        now_ms: u64,
        change: GroupChange,
        error: Option<AdminError>,
    ) {
        let is_removal = change.added.is_empty();
        match &error {
            // The other patterns are tried again at once.
            Some(AdminError::Group(GroupError::TooLarge(pattern))) => {
                return self.refuse((change.db, pattern.clone()), RefusalReason::TooLarge, now_ms);
            }
            None if is_removal => {
                for key in change.removed.into_iter().map(|it| (change.db, it)) {
                    let reason = if self.has_become_cache(&key) {
                        RefusalReason::Cache
                    } else {
                        RefusalReason::Grown
                    };
                    self.refuse(key, reason, now_ms);
                }
            }
            Some(_) | None => {}
        }
        let (pacing, pause_ms) = match is_removal {
            true => (&mut self.removals, REMOVAL_PAUSE_MS),
            false => (&mut self.additions, ADDITION_PAUSE_MS),
        };
        let failures = if error.is_some() { (pacing.failures + 1).min(DOUBLINGS_MAX) } else { 0 };
        let pause_ms = if failures == 0 { CHANGE_PAUSE_MS } else { pause_ms << failures };
        *pacing = Pacing { next_ms: now_ms + pause_ms, failures, error };
    }

    /// Returns why no group can be spread now, or why the latest attempt has failed.
    pub(crate) fn removal_obstacle(&self) -> Option<String> {
        self.obstacle.clone().or_else(|| Some(self.removals.error.as_ref()?.to_string()))
    }

    /// Returns the patterns that are refused or have to wait, each with its reason.
    pub(crate) fn refused(&self, cluster: &Cluster, groups: &KeyGroups) -> Vec<RefusedPattern> {
        let now_ms = self.now_ms;
        let barred = groups.0.iter().flat_map(|(db, group)| {
            group.barred.iter().map(move |it| (*db, it, "an operator has removed it".to_owned()))
        });
        let refused = self.refusals.iter().filter(|(_, it)| now_ms < it.until_ms).map(
            |((db, pattern), it)| {
                let reason = match it.reason {
                    RefusalReason::Cache => "clients read it like a cache",
                    RefusalReason::TooLarge => "the group would take too much of one node's memory",
                    RefusalReason::Grown => {
                        "it had grown too large for one node, and was spread again"
                    }
                };
                (
                    *db,
                    pattern,
                    format!(
                        "{reason}; it is considered again in {} min",
                        (it.until_ms - now_ms).div_ceil(60_000)
                    ),
                )
            },
        );
        let waiting = self.proposals.iter().filter(|(_, it)| it.0 >= WINDOWS_MIN).filter_map(
            |((db, pattern), _)| {
                let is_full =
                    groups.0.get(db).is_some_and(|it| it.members.len() >= GROUP_PATTERNS_MAX);
                let reason = is_full.then(|| GroupError::TooManyPatterns.to_string());
                let reason = reason.or_else(|| delay_of_additions(cluster));
                Some((
                    *db,
                    pattern,
                    reason.or_else(|| Some(self.additions.error.as_ref()?.to_string()))?,
                ))
            },
        );
        let is_member = |db: &u8, pattern: &KeyPattern| {
            groups.0.get(db).is_some_and(|it| it.members.contains_key(pattern))
        };
        let all =
            barred.chain(refused).chain(waiting).filter(|(db, pattern, _)| !is_member(db, pattern));
        all.map(|(db, pattern, reason)| RefusedPattern { db, pattern: pattern.clone(), reason })
            .collect()
    }
}

/// Returns why no pattern is added now, and no cache is spread, if the change would disturb a backup.
fn delay_of_additions(cluster: &Cluster) -> Option<String> {
    let (id, _) = cluster.members.iter().find(|(_, it)| it.load.is_backed_up)?;
    Some(format!("a backup reads {id}"))
}

/// Returns the largest learned pattern of a group, if the group has grown too large for one of its nodes.
fn oversized_pattern<'g>(cluster: &Cluster, db: u8, group: &'g Group) -> Option<&'g KeyPattern> {
    let mut loads =
        cluster.group_loads(db).map(|(_, it)| it).filter(|it| it.changes == group.changes);
    let load = loads.find(|it| it.bytes() > it.bytes_max())?;
    let mut sizes = Vec::from_iter(load.patterns.iter().zip(&group.members));
    sizes.sort_by_key(|(size, _)| std::cmp::Reverse(size.bytes));
    // One key is on one node anyway, so the largest single key stays.
    if let Some(index) = sizes.iter().position(|(size, _)| size.keys == 1) {
        sizes.remove(index);
    }
    let is_worthwhile = |bytes| bytes > load.bytes() / WORTHWHILE_SHARE;
    let largest = sizes
        .into_iter()
        .find(|(size, (_, it))| it.learned_at_rate.is_some() && is_worthwhile(size.bytes));
    largest.map(|(_, (pattern, _))| pattern)
}
