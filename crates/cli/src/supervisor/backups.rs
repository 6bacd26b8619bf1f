//! Makes the scheduled backups of `annulet server`. It runs in the process of each NameNode.
//!
//! The leader writes a backup when no running NameNode's machine has a recent one, so the duty fails over with the NameNode.
//! A backup is written to a directory of unfinished files, and gets its name when it is complete and synced. Only such names count.
//! The name has the id of the cluster, so that a new, empty cluster never deletes the backups from which it is about to be restored.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use annulet_cluster::coordinator::{BackupFile, BackupReport};
use annulet_namenode::Observer;
use annulet_net::{Backoff, clock, task, text_file};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::child::{ChildCommand, ChildProcess};
use crate::output::size;
use crate::secret::PASSWORD_VARIABLE;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A new leader waits this many milliseconds for the reports of the stand-bys.
const REPORTS_WAIT_MS: u64 = 2000;
/// How often the free space is checked during a backup.
const SPACE_INTERVAL: Duration = Duration::from_millis(20);
/// The first and the longest pause after a failure, in milliseconds.
const RETRY_FIRST_MS: u64 = 1000;
const RETRY_MAX_MS: u64 = 3_600_000;
/// A backup leaves this many bytes, or a quarter of a small disk, to etcd and the DataNode. It also leaves half of the free space.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// Where and how often one machine writes backups.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BackupSchedule {
    pub(crate) interval_s: u64,
    /// The number of backups that stay in the directory.
    pub(crate) keep: usize,
    pub(crate) directory: PathBuf,
    /// The name and the password file of an ACL user, instead of the user `default`.
    pub(crate) user: Option<(String, PathBuf)>,
    /// This machine's entry in the list of hosts.
    pub(crate) host: String,
    /// The path of `annulet.toml`.
    pub(crate) config: PathBuf,
    /// The client ports through which the keys can be read, this machine's first.
    pub(crate) nodes: Vec<String>,
}

impl BackupSchedule {
    /// Reads the value of the NameNode's hidden flag.
    pub(crate) fn parse(json: &str) -> serde_json::Result<Self> {
        serde_json::from_str(json)
    }

    /// Reports this machine's backups to the NameNode, and writes one whenever it is due. `annulet` is the path of this program.
    pub(crate) async fn run(self, namenode: Observer, annulet: PathBuf) -> Infallible {
        let schedule = Arc::new(self);
        let mut process = ChildProcess::new("backup", annulet.clone());
        let retry_max_ms = schedule.interval_s.saturating_mul(1000).min(RETRY_MAX_MS);
        let mut backoff = Backoff::new(RETRY_FIRST_MS, retry_max_ms);
        let mut failure = None;
        let mut failures = 0;
        let mut next_attempt_ms = clock::boot_millis() + REPORTS_WAIT_MS;
        // The report comes first, because a network disk may hang for ever.
        let interval_s = schedule.interval_s;
        namenode.report_backups(BackupReport { interval_s, ..Default::default() });
        let _ = schedule.on_disk(Self::remove_unfinished).await;
        loop {
            let cluster_id = namenode.cluster_id();
            let wanted = cluster_id.clone();
            let newest =
                schedule.on_disk(move |it| it.newest(wanted.as_deref())).await.ok().flatten();
            namenode.report_backups(BackupReport { interval_s, newest, failure: failure.clone() });
            if cluster_id.is_none() {
                next_attempt_ms = clock::boot_millis() + REPORTS_WAIT_MS;
            }
            if !namenode.backups().is_some_and(|it| it.is_due()) {
                (failure, failures) = (None, 0);
                backoff.reset();
            } else if let Some(cluster_id) = cluster_id
                && clock::boot_millis() >= next_attempt_ms
            {
                // This machine's DataNode may be down or drained.
                let node = &schedule.nodes[failures % schedule.nodes.len()];
                let outcome = schedule.write(&mut process, &annulet, node, cluster_id).await;
                let _ = schedule.on_disk(Self::remove_unfinished).await;
                failure = outcome.err().map(|reason| {
                    let reason = reason.replace(char::is_control, " ");
                    format!("the backup on {} has failed: {reason}", schedule.host)
                });
                if let Some(failure) = &failure {
                    tracing::warn!("{failure}");
                    failures += 1;
                    next_attempt_ms = clock::boot_millis() + backoff.next_wait().as_millis() as u64;
                }
                continue;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes one backup through the client port `node`, and deletes the oldest ones.
    async fn write(
        self: &Arc<Self>,
        process: &mut ChildProcess,
        annulet: &Path,
        node: &str,
        cluster_id: String,
    ) -> Result<(), String> {
        let name = BackupName { time_s: clock::unix_millis() / 1000, cluster_id };
        let unfinished = self.unfinished_directory().join(name.to_string());
        let mut command = ChildCommand { program: annulet.to_owned(), ..Default::default() };
        command.arguments = vec![
            "backup".to_owned(),
            unfinished.display().to_string(),
            format!("--config={}", self.config.display()),
            format!("--node={node}"),
        ];
        if let Some((user, file)) = &self.user {
            let password = text_file::read_password(file)
                .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
            command.arguments.push(format!("--user={user}"));
            command.default_variables.insert(PASSWORD_VARIABLE.to_owned(), password);
            // This process may have the password of the user `default` in that variable.
            command.is_isolated = true;
        }
        let next = name.clone();
        let free_bytes_min = self.on_disk(move |schedule| schedule.prepare(&next)).await?;
        let outcome = tokio::select! {
            outcome = process.run(&command) => outcome,
            reason = self.until_space_is_short(free_bytes_min) => Err(reason),
        };
        let _ = process.stop(Duration::ZERO).await;
        outcome.map_err(|reason| match reason.contains("password") {
            true => {
                format!("{reason} (see password_file and backup_user in {})", self.config.display())
            }
            false => reason,
        })?;
        self.on_disk(move |schedule| schedule.publish(&unfinished, &name)).await
    }

    /// Waits until the disk has less than `free_bytes_min`, and returns the reason for ending the backup.
    async fn until_space_is_short(self: &Arc<Self>, free_bytes_min: u64) -> String {
        loop {
            match self.on_disk(|it| annulet_net::fs::available_bytes(&it.directory)).await {
                Ok(bytes) if bytes >= free_bytes_min => sleep(SPACE_INTERVAL).await,
                Ok(_) => {
                    return format!(
                        "it must leave {} free on the disk of {}; free some space, lower backup_keep, or set backup_dir",
                        size(free_bytes_min),
                        self.directory.display()
                    );
                }
                Err(reason) => return reason,
            }
        }
    }

    /// Uses the directory on a thread that may block.
    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let schedule = Arc::clone(self);
        let outcome = task::spawn_on_disk(move || work(&schedule)).await;
        let outcome = outcome.unwrap_or_else(|error| Err(io::Error::other(error.to_string())));
        outcome.map_err(|error| format!("cannot use {}: {error}", self.directory.display()))
    }

    /// Returns this machine's directory of unfinished files. Other machines may share the directory of the backups.
    fn unfinished_directory(&self) -> PathBuf {
        self.directory.join(format!(".unfinished-{}", self.host))
    }

    fn remove_unfinished(&self) -> io::Result<()> {
        fs::remove_dir_all(self.unfinished_directory())
    }

    /// Creates the directories for the backup `name`, and returns how many bytes must stay free.
    fn prepare(&self, name: &BackupName) -> io::Result<u64> {
        annulet_net::fs::create_directory(&self.unfinished_directory())?;
        // An operator may have lowered `keep` to make room.
        self.prune(name, self.keep)?;
        let reserve_bytes =
            FREE_BYTES_MIN.min(annulet_net::fs::capacity_bytes(&self.directory)? / 4);
        Ok(reserve_bytes.max(annulet_net::fs::available_bytes(&self.directory)? / 2))
    }

    /// Makes a complete file a backup, and then deletes those of its cluster that are too many.
    fn publish(&self, unfinished: &Path, name: &BackupName) -> io::Result<()> {
        fs::rename(unfinished, self.path(name))?;
        File::open(&self.directory)?.sync_all()?;
        tracing::info!("wrote the backup {}", self.path(name).display());
        self.prune(name, self.keep - 1)
    }

    /// Deletes the backups of the same cluster that are older than `name`, except the `kept` newest of them.
    fn prune(&self, name: &BackupName, kept: usize) -> io::Result<()> {
        // A later leader may have written newer files to a shared directory meanwhile.
        let older = self.list(Some(&name.cluster_id))?.into_iter().rev().filter(|it| it < name);
        older.skip(kept).try_for_each(|old| fs::remove_file(self.path(&old)))
    }

    fn path(&self, name: &BackupName) -> PathBuf {
        self.directory.join(name.to_string())
    }

    /// Returns the backups of a cluster, the oldest first. A stand-by does not know its cluster, and gets those of any.
    fn list(&self, cluster_id: Option<&str>) -> io::Result<BTreeSet<BackupName>> {
        let names = annulet_net::fs::list(&self.directory)?;
        let names = names.iter().filter_map(|it| BackupName::parse(it));
        Ok(names.filter(|it| cluster_id.is_none_or(|id| it.cluster_id == id)).collect())
    }

    /// Returns the newest backup. One from the future does not count, or a wrong clock would end the backups unnoticed.
    fn newest(&self, cluster_id: Option<&str>) -> io::Result<Option<BackupFile>> {
        let now_s = clock::unix_millis() / 1000;
        let newest = self.list(cluster_id)?.into_iter().rfind(|it| it.time_s <= now_s);
        Ok(newest.map(|name| BackupFile {
            location: format!("{}:{}", self.host, self.path(&name).display())
                .replace(char::is_control, " "),
            age_s: now_s - name.time_s,
            cluster_id: name.cluster_id,
        }))
    }
}

/// The name of a backup, as in `annulet-2027-01-05T18.00.00Z_CLUSTER.rdb`. It has no colons, which `scp` takes for a host.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct BackupName {
    /// The Unix time at which it was begun, in seconds.
    time_s: u64,
    cluster_id: String,
}

impl BackupName {
    /// Returns `None` for the name of any other file.
    fn parse(text: &str) -> Option<Self> {
        let (time, id) = text.strip_prefix("annulet-")?.strip_suffix(".rdb")?.split_once('_')?;
        let time = humantime::parse_rfc3339(&time.replace('.', ":")).ok()?;
        let time_s = time.duration_since(UNIX_EPOCH).ok()?.as_secs();
        Some(Self { time_s, cluster_id: id.to_owned() }).filter(|it| it.to_string() == text)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(self.time_s));
        write!(f, "annulet-{}_{}.rdb", time.to_string().replace(':', "."), self.cluster_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_backups_of_the_same_cluster_are_deleted_and_none_from_the_future_counts() {
        let folder = tempfile::tempdir().unwrap();
        let schedule = BackupSchedule {
            interval_s: 1,
            keep: 2,
            directory: folder.path().to_owned(),
            user: None,
            host: "a".to_owned(),
            config: PathBuf::new(),
            nodes: Vec::new(),
        };
        let name = |time_s, id: &str| BackupName { time_s, cluster_id: id.to_owned() };
        let [other, oldest, old, future] = [(0, "y"), (1, "x"), (2, "x"), (9_000_000_000, "x")]
            .map(|(at, id)| name(at, id).to_string());
        for name in [&other, &oldest, &old, &future, "annulet-mine.rdb", "unfinished"] {
            fs::write(folder.path().join(name), "").unwrap();
        }
        schedule.publish(&folder.path().join("unfinished"), &name(3, "x")).unwrap();
        let mut left = annulet_net::fs::list(folder.path()).unwrap();
        left.sort();
        let new = "annulet-1970-01-01T00.00.03Z_x.rdb";
        assert_eq!(left, [&other, &old, new, &future, "annulet-mine.rdb"]);
        assert!(schedule.newest(Some("x")).unwrap().unwrap().location.ends_with(new));
        assert_eq!(schedule.newest(Some("z")).unwrap(), None);

        // A lower limit makes room before the next attempt.
        let schedule = BackupSchedule { keep: 1, ..schedule };
        schedule.prepare(&name(4, "x")).unwrap();
        let times_s = schedule.list(Some("x")).unwrap().into_iter().map(|it| it.time_s);
        assert_eq!(Vec::from_iter(times_s), [3, 9_000_000_000]);
    }
}
