//! Describes the key groups for the status.

use super::Snapshot;
use crate::coordinator::api::Status;
use crate::key_groups::{Group, GroupRow, KeyGroups, list};

/// Adds the groups of the sharded databases to a status, with a note for each group and a warning for one that is large.
pub(super) fn describe_groups(snapshot: &Snapshot<'_>, status: &mut Status) {
    let Snapshot { cluster, learner, .. } = *snapshot;
    let groups = KeyGroups::of(&cluster.settings);
    status.refused_patterns = learner.refused(cluster, &groups);
    let is_used = |(db, group): &(&u8, &Group)| {
        cluster.settings.sharded_databases().contains(**db) && !group.members.is_empty()
    };
    for (&db, group) in groups.0.iter().filter(is_used) {
        let node = cluster.group_holders(db).next();
        let loads = || cluster.group_loads(db).filter(|(_, it)| it.changes == group.changes);
        for (index, (pattern, origin)) in group.members.iter().enumerate() {
            status.groups.push(GroupRow {
                db,
                pattern: pattern.clone(),
                learned_at_rate: origin.learned_at_rate,
                age_s: cluster.unix_seconds(learner.now_ms).saturating_sub(origin.since_s),
                node: node.cloned(),
                size: loads().next().and_then(|(_, it)| it.patterns.get(index).copied()),
                commands_per_second: learner
                    .usage
                    .get(&(db, pattern.clone()))
                    .map_or(0, |it| it.rate),
            });
        }
        let members = |is_learned| {
            list(
                group
                    .members
                    .iter()
                    .filter(|it| it.1.learned_at_rate.is_some() == is_learned)
                    .map(|it| it.0),
            )
        };
        let parts = [
            (members(true), "learned, because transactions use them together"),
            (members(false), "added by an operator"),
        ];
        let parts = parts
            .iter()
            .filter(|(it, _)| !it.is_empty())
            .map(|(it, reason)| format!("{it} ({reason})"));
        let place = node.map(|id| format!(" on {id}")).unwrap_or_default();
        status.notes.push(format!(
            "database {db} keeps these keys together{place}: {}",
            Vec::from_iter(parts).join("; ")
        ));

        if let Some((id, load)) = loads().find(|(_, it)| it.bytes() > it.bytes_max() / 2) {
            let [now, most] =
                [load.bytes(), load.bytes_max()].map(|bytes| bytes.div_ceil(1_000_000));
            let advice = match learner
                .removal_obstacle()
                .filter(|_| load.bytes() > load.bytes_max())
            {
                Some(obstacle) => format!("it is not spread yet: {obstacle}"),
                None => format!(
                    "learned prefixes are spread again from about {most} MB on, and others with \"annulet group remove\""
                ),
            };
            status
                .warnings
                .push(format!("the key group of database {db} takes {now} MB on {id}; {advice}"));
        }
    }
}
