//! The table of back-offs, which delay migrations after aborted ones.

use std::collections::BTreeMap;

use annulet_ring::NodeId;

use crate::message::MigrationKind;

/// First backoff after a migration between two nodes was aborted; it doubles with each further one.
pub const MIGRATION_BACKOFF_FIRST_MS: u64 = 1000;
/// Longest backoff after a migration between two nodes was aborted.
pub const MIGRATION_BACKOFF_MAX_MS: u64 = 60_000;
/// Longest backoff of migrations during a drain, which may have little time.
pub const DRAIN_BACKOFF_MAX_MS: u64 = 4 * MIGRATION_BACKOFF_FIRST_MS;
/// A route is failing after this many aborted migrations in a row.
const FAILING_AFTER: u32 = 2;
/// Waiting for a full target no longer helps after this many refusals in a row.
const EXHAUSTED_AFTER: u32 = 3;

/// The two nodes and the kind of a migration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Route {
    pub(crate) source: NodeId,
    pub(crate) target: NodeId,
    pub(crate) kind: MigrationKind,
}

/// The migrations that a back-off delays.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum BackoffScope {
    /// The migrations on one route.
    Route(Route),
    /// All migrations that need memory on this node.
    FullTarget(NodeId),
    /// The full syncs to a fallback node. Their failures must not delay the planned migrations on the same route.
    Fallback(Route),
}

/// The aborted migrations of one scope since its last commit.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Backoff {
    /// The number of failures. Migrations that are aborted during a back-off have failed together, and count once.
    pub(crate) failures: u32,
    pub(crate) until_ms: u64,
    /// Why the migration was aborted, escaped for printing.
    pub(crate) error: String,
}

/// All back-offs. An entry stays after its delay, so that the next delay is longer.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Backoffs(BTreeMap<BackoffScope, Backoff>);

impl Backoffs {
    /// Begins a back-off that is twice as long as the last one of its scope, and at most `max_ms`.
    pub(crate) fn begin(
        &mut self,
        now_ms: u64,
        scope: BackoffScope,
        max_ms: u64,
        error: &str,
    ) -> &Backoff {
        let backoff = self.0.entry(scope).or_default();
        if now_ms >= backoff.until_ms {
            let length_ms =
                MIGRATION_BACKOFF_FIRST_MS.saturating_mul(2_u64.saturating_pow(backoff.failures));
            *backoff = Backoff {
                failures: backoff.failures.saturating_add(1),
                until_ms: now_ms + length_ms.min(max_ms),
                error: error.to_owned(),
            };
        }
        backoff
    }

    /// Removes the back-offs of a route on which a migration was committed.
    pub(crate) fn reset(&mut self, route: Route) {
        self.0.remove(&BackoffScope::FullTarget(route.target.clone()));
        self.0.remove(&BackoffScope::Fallback(route.clone()));
        self.0.remove(&BackoffScope::Route(route));
    }

    /// Removes the back-offs of the full syncs from `source` to fallback nodes.
    pub(crate) fn reset_fallbacks(&mut self, source: &NodeId) {
        self.0.retain(
            |scope, _| !matches!(scope, BackoffScope::Fallback(route) if route.source == *source),
        );
    }

    /// Removes the back-offs of the nodes that are no members.
    pub(crate) fn retain_members(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.0.retain(|scope, _| match scope {
            BackoffScope::Route(route) | BackoffScope::Fallback(route) => {
                is_member(&route.source) && is_member(&route.target)
            }
            BackoffScope::FullTarget(target) => is_member(target),
        });
    }

    /// Returns the back-offs that apply to a route. A switchover needs no memory, so a full target does not delay it.
    pub(crate) fn of(&self, route: &Route) -> impl Iterator<Item = &Backoff> + use<'_> {
        let full = self.of_full(&route.target).filter(|_| route.kind != MigrationKind::Switchover);
        full.into_iter().chain(self.0.get(&BackoffScope::Route(route.clone())))
    }

    /// Returns the back-off of the full syncs to a fallback node.
    pub(crate) fn of_fallback(&self, route: Route) -> Option<&Backoff> {
        self.0.get(&BackoffScope::Fallback(route))
    }

    fn of_full(&self, target: &NodeId) -> Option<&Backoff> {
        self.0.get(&BackoffScope::FullTarget(target.clone()))
    }

    /// Returns whether migrations on a route have to wait.
    pub(crate) fn is_paused(&self, now_ms: u64, route: &Route) -> bool {
        !self.0.is_empty() && self.of(route).any(|it| now_ms < it.until_ms)
    }

    /// Returns whether the migrations on a route are aborted again and again.
    pub(crate) fn is_failing(&self, route: &Route) -> bool {
        !self.0.is_empty() && self.of(route).any(|it| it.failures >= FAILING_AFTER)
    }

    /// Returns whether migrations to a node wait because it has refused one for lack of memory.
    pub(crate) fn is_full(&self, now_ms: u64, target: &NodeId) -> bool {
        self.of_full(target).is_some_and(|it| now_ms < it.until_ms)
    }

    /// Returns whether a node has refused migrations again and again for lack of memory, and has accepted none since.
    pub(crate) fn is_refusing(&self, target: &NodeId) -> bool {
        self.of_full(target).is_some_and(|it| it.failures >= FAILING_AFTER)
    }

    /// Returns the error of a node that has had no memory for so long that waiting does not help.
    pub(crate) fn lasting_refusal(&self, target: &NodeId) -> Option<&str> {
        Some(&self.of_full(target).filter(|it| it.failures >= EXHAUSTED_AFTER)?.error)
    }
}
