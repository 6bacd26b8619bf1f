//! The state of the scheduled backups of `annulet server`, which each NameNode reports for its machine.

use serde::{Deserialize, Serialize};

use super::NameNodeLocation;

use super::describe_age;

/// The last backup is too old after this many intervals.
const OVERDUE_INTERVALS: u64 = 2;

/// What one machine knows about its scheduled backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackupReport {
    /// The time between two backups, in seconds.
    pub interval_s: u64,
    /// The newest complete backup on this machine.
    pub newest: Option<BackupFile>,
    /// Why this machine's last attempt has failed.
    pub failure: Option<String>,
}

/// A complete backup.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackupFile {
    /// The machine and the path, as in `10.0.0.1:/var/lib/annulet/backups/…`.
    pub location: String,
    /// The id of the cluster whose keys it has.
    pub cluster_id: String,
    /// The seconds since it was begun.
    pub age_s: u64,
}

impl BackupReport {
    /// Returns the leader's report with the newest backup of this cluster on the machine of any running NameNode; `None` if no
    /// machine schedules backups. The leader is the first of `namenodes`.
    pub fn of_cluster(cluster_id: &str, namenodes: &[NameNodeLocation]) -> Option<Self> {
        let files = namenodes.iter().filter_map(|it| it.backups.as_ref()?.newest.as_ref());
        let newest =
            files.filter(|it| it.cluster_id == cluster_id).min_by_key(|it| it.age_s).cloned();
        let mut report = namenodes.iter().find_map(|it| it.backups.clone())?;
        if let Some(leader) = namenodes.first().filter(|it| it.backups.is_none()) {
            report.failure = Some(format!(
                "no backups are made, because the machine of the leading NameNode {} has no backup_interval; add it there, and restart annulet",
                leader.address
            ));
        }
        Some(Self { newest, ..report })
    }

    /// Returns whether the next backup should begin.
    pub fn is_due(&self) -> bool {
        self.is_older_than(self.interval_s)
    }

    /// Returns whether the newest backup is missing or too old.
    pub fn is_overdue(&self) -> bool {
        self.is_older_than(self.interval_s.saturating_mul(OVERDUE_INTERVALS))
    }

    fn is_older_than(&self, age_s: u64) -> bool {
        self.newest.as_ref().is_none_or(|it| it.age_s >= age_s)
    }

    /// Returns the line of the status that names the newest backup.
    pub(crate) fn note(&self) -> Option<String> {
        let BackupFile { location, age_s, .. } = self.newest.as_ref()?;
        Some(format!("the last backup is {location}, and is {} old", describe_age(*age_s)))
    }

    /// Returns the warnings of the status.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let overdue = self.is_overdue().then(|| match &self.newest {
            Some(file) => format!(
                "the last backup is too old: it is from {} ago, and backup_interval is {}",
                describe_age(file.age_s),
                describe_age(self.interval_s)
            ),
            None => "no running machine has a backup yet".to_owned(),
        });
        overdue.into_iter().chain(self.failure.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster_with(ages_s: &[Option<u64>]) -> BackupReport {
        let location = |age_s: &Option<u64>| {
            let newest = age_s.map(|age_s| BackupFile {
                location: "a:/b".to_owned(),
                cluster_id: if age_s == 0 { "other" } else { "own" }.to_owned(),
                age_s,
            });
            let backups = Some(BackupReport { interval_s: 100, newest, failure: None });
            NameNodeLocation { backups, ..Default::default() }
        };
        BackupReport::of_cluster("own", &Vec::from_iter(ages_s.iter().map(location))).unwrap()
    }

    #[test]
    fn the_newest_backup_of_any_running_machine_counts() {
        for (ages_s, is_due, warnings) in [
            (&[None, Some(99), Some(500)][..], false, 0),
            (&[Some(199), None], true, 0),
            (&[Some(200)], true, 1),
            (&[None, Some(0)], true, 1),
        ] {
            let report = cluster_with(ages_s);
            assert_eq!((report.is_due(), report.warnings().count()), (is_due, warnings));
        }
    }

    #[test]
    fn a_leader_without_a_schedule_does_not_hide_that_backups_are_missing() {
        let mut namenodes = [NameNodeLocation::default(), NameNodeLocation::default()];
        assert_eq!(BackupReport::of_cluster("own", &namenodes), None);
        namenodes[1].backups = Some(BackupReport { interval_s: 100, ..Default::default() });
        let report = BackupReport::of_cluster("own", &namenodes).unwrap();
        assert!(report.is_overdue() && report.failure.unwrap().contains("has no backup_interval"));
    }
}
