//! Runs many seeds, some concurrently, each in a process of its own. So a run does not depend on others: when a host
//! crashes, tokio drops its tasks in the order of their ids, which are unique in a process.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use annulet_cluster::mutant::Mutant;
use annulet_sim::{Report, RunOptions};

/// The beginning of the report of a seed that has not run to its end.
pub(crate) const NOT_RUN: &str = "not run";

/// The seeds to run.
#[derive(Debug, Clone)]
pub(crate) struct SeedRunner {
    pub(crate) range: Range<u64>,
    /// No further seed is started after this time.
    pub(crate) time: Option<Duration>,
    /// What is fixed for all seeds.
    pub(crate) options: RunOptions,
    /// Number of concurrent runs.
    pub(crate) jobs: usize,
    /// The wrong variant of the protocol to run, if any.
    pub(crate) mutant: Option<Mutant>,
}

impl SeedRunner {
    /// Starts the runs. Returns the reports in the order in which the runs end. Dropping the iterator ends the runs.
    ///
    /// # Errors
    /// When there is no thread for them, or this program cannot be found.
    pub(crate) fn run(&self) -> io::Result<impl Iterator<Item = Report> + use<>> {
        let program: Arc<Path> = std::env::current_exe()?.into();
        let until = self.time.map(|time| Instant::now() + time);
        let next = Arc::new(AtomicU64::new(self.range.start));
        let (reports, ended) = mpsc::sync_channel(0);
        for _ in 0..self.jobs {
            let seeds = self.clone();
            let program = Arc::clone(&program);
            let reports = reports.clone();
            let next = Arc::clone(&next);
            thread::Builder::new().spawn(move || seeds.work(&program, &next, until, &reports))?;
        }
        Ok(ended.into_iter())
    }

    fn work(
        &self,
        program: &Path,
        next: &AtomicU64,
        until: Option<Instant>,
        reports: &SyncSender<Report>,
    ) {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            let is_over = until.is_some_and(|until| Instant::now() >= until);
            if seed >= self.range.end || is_over {
                return;
            }
            let report = self.one(program, seed).unwrap_or_else(|error| Report {
                seed,
                violations: vec![format!("{NOT_RUN}: {error}")],
                ..Report::default()
            });
            if reports.send(report).is_err() {
                return;
            }
        }
    }

    fn one(&self, program: &Path, seed: u64) -> io::Result<Report> {
        let faults: Vec<&str> = self.options.faults.iter().map(|kind| kind.name()).collect();
        let mut command = Command::new(program);
        command.args(["--report", "--seed", &seed.to_string(), "--faults", &faults.join(",")]);
        if let Some(replicas) = self.options.replicas {
            command.args(["--replicas", &replicas.to_string()]);
        }
        if let Some(mode) = self.options.replication {
            command.args(["--replication", &mode.to_string()]);
        }
        if let Some(data_dirs) = self.options.data_dirs {
            command.args(["--data-dirs", &data_dirs.to_string()]);
        }
        if let Some(etcd) = self.options.etcd {
            command.args(["--etcd", &etcd.to_string()]);
        }
        if let Some(spill) = self.options.spill {
            command.args(["--spill", &spill.to_string()]);
        }
        if let Some(compress) = self.options.compress {
            command.args(["--compress", &compress.to_string()]);
        }
        if let Some(near_cache) = self.options.near_cache {
            command.args(["--near-cache", &near_cache.to_string()]);
        }
        if let Some(switches) = self.options.switches {
            command.args(["--switches", &switches.to_string()]);
        }
        if let Some(full) = self.options.full {
            command.args(["--full", &full.to_string()]);
        }
        if let Some(mutant) = self.mutant {
            command.args(["--mutants", &format!("{mutant:?}")]);
        }
        let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output()?;
        serde_json::from_slice(&output.stdout)
            .map_err(|error| io::Error::other(format!("{}, {error}", output.status)))
    }
}
