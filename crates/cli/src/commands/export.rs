//! `annulet export`: copies a running cluster to a Redis, a Valkey or another annulet, and follows its writes until Ctrl-C.
//!
//! An *attempt* empties the target, copies every key, and copies a key again whenever CLIENT TRACKING reports a change. It ends as
//! soon as either side may have lost something, and the next attempt begins (docs/internals/persistence.md#export).

mod attempt;
mod changes;
mod keys;
mod libraries;
mod link;
mod servers;

use std::cell::RefCell;
use std::time::Duration;

use annulet_net::clock;

use self::attempt::Attempt;
use self::link::{ExportError, ExportResult};
use self::servers::Servers;
use crate::error::{CliError, CliResult};
use crate::output::{self, ProgressReporter, count};
use crate::transfer::StopRequest;
use crate::transfer::args::ExportArgs;

const INCOMPLETE_COPY: &str =
    "The target may have an incomplete copy. To start again, add --flush.";
const ROUND_PAUSE: Duration = Duration::from_millis(100);
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
/// How many attempts `--once` makes.
const ONCE_ATTEMPTS_MAX: u32 = 10;
/// The lag up to which the export advises to switch over, in milliseconds.
const READY_LAG_MS_MAX: u64 = 2000;
/// How long the cluster must be without writes after Ctrl-C, in milliseconds. This exceeds the 800 ms after which a node reports
/// that the invalidations of another node are late.
const IDLE_MS: u64 = 1000;
/// How many periods of [`IDLE_MS`] are tried. An expiring key looks like a write if another database has a key of its name.
const IDLE_PERIODS_MAX: u32 = 3;

/// The longest pauses of the writers at the end, in milliseconds. Each is tried if the one before was too short.
const PAUSES_MS: [u64; 2] = [5000, 25_000];

/// What the progress line shows.
#[derive(Default)]
struct ExportStatus {
    /// The moment of the cluster that the copy shows at least, in boot milliseconds. `None` while the copy is incomplete.
    copied_at: Option<u64>,
    copied_keys: u64,
    /// The number of keys in the cluster when the attempt began.
    total_keys: u64,
    skipped_keys: u64,
}

/// An export whose servers have been checked.
struct Export<'a> {
    args: &'a ExportArgs,
    stop: &'a StopRequest,
    status: &'a RefCell<ExportStatus>,
    progress: &'a RefCell<ProgressReporter>,
}

pub(crate) async fn run(args: &ExportArgs) -> CliResult {
    let stop = &StopRequest::listen("start again with --flush")?;
    let mut servers = Servers::check(args).await?;
    let status = &RefCell::default();
    let progress = RefCell::new(ProgressReporter::new());
    let export = Export { args, stop, status, progress: &progress };
    // The lag is shown independently, so that it grows while a server does not answer.
    let outcome = tokio::select! {
        outcome = export.repeat_attempts(&mut servers) => outcome,
        never = export.show_progress() => match never {},
    };
    drop(progress);
    output::print(&outcome.map_err(|error| match servers.has_written() {
        true => CliError::Failed(format!("{error}\n{INCOMPLETE_COPY}")),
        false => error,
    })?)
}

impl Export<'_> {
    /// Makes attempts until one succeeds. Returns its summary.
    async fn repeat_attempts(&self, servers: &mut Servers<'_>) -> CliResult<String> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let reason = match self.copy(servers).await {
                Ok(summary) => return Ok(summary),
                Err(ExportError::Fatal(error)) => return Err(error),
                Err(ExportError::Transient(reason)) => reason,
            };
            if self.stop.is_requested() || self.args.once && attempts == ONCE_ATTEMPTS_MAX {
                return Err(CliError::Failed(reason));
            }
            self.status.take();
            self.progress
                .borrow()
                .print(&format!("Do not switch over: {reason}. Beginning again."));
            tokio::time::sleep(ATTEMPT_PAUSE).await;
            self.stop.check()?;
        }
    }

    /// Makes one attempt, which succeeds after Ctrl-C. Returns its summary.
    async fn copy(&self, servers: &mut Servers<'_>) -> ExportResult<String> {
        let mut attempt = Attempt::begin(servers).await?;
        self.status.borrow_mut().total_keys = attempt.source_counts().await?.iter().sum();
        self.catch_up(&mut attempt, 0).await?;
        let is_idle = if self.args.once {
            self.is_idle(&mut attempt).await?
        } else {
            let following = "Following. To switch over: stop the application, press Ctrl-C, wait for the last line.";
            self.progress.borrow().print(&(attempt.keys.skipped.list() + following));
            while !self.stop.is_requested() {
                tokio::time::sleep(ROUND_PAUSE).await;
                self.catch_up(&mut attempt, 0).await?;
            }
            self.finish(&mut attempt).await?
        };
        if !is_idle {
            self.copy_in_pause(&mut attempt).await?;
        }
        attempt.summary().await
    }

    /// Copies until the target has all writes from before `moment`, in boot milliseconds.
    async fn catch_up(&self, attempt: &mut Attempt<'_, '_>, moment: u64) -> ExportResult {
        loop {
            if self.status.borrow().copied_at.is_none() {
                self.stop.check()?;
            }
            let copied_at = attempt.step().await?;
            self.status.borrow_mut().copied_keys = attempt.keys.copies;
            let Some(copied_at) = copied_at else { continue };
            let skipped_keys = attempt.keys.skipped.len();
            if skipped_keys > 0 && !self.args.skip_unsupported {
                return Err(ExportError::fatal(format!(
                    "the target cannot store {}; --skip-unsupported leaves out such keys\n{}",
                    count(skipped_keys, "key"),
                    attempt.keys.skipped.list().trim_end()
                )));
            }
            self.status.replace_with(|status| ExportStatus {
                copied_at: Some(copied_at),
                skipped_keys,
                ..*status
            });
            if copied_at >= moment {
                return Ok(());
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Follows the cluster for at least [`IDLE_MS`]. Returns whether no key has changed, in which case the target has no half of a transaction.
    async fn is_idle(&self, attempt: &mut Attempt<'_, '_>) -> ExportResult<bool> {
        let changes = attempt.keys.changes;
        self.catch_up(attempt, clock::boot_millis() + IDLE_MS / 4).await?;
        // Among writes, this would have to lock all slots, and would prove nothing.
        if attempt.keys.changes == changes {
            attempt.await_transactions().await?;
        }
        self.catch_up(attempt, clock::boot_millis() + IDLE_MS).await?;
        Ok(attempt.keys.changes == changes)
    }

    /// Pauses the writers until the copy shows one moment. Keys may expire meanwhile, which looks the same as a client's DEL.
    async fn copy_in_pause(&self, attempt: &mut Attempt<'_, '_>) -> ExportResult {
        let paused = async {
            for pause_ms in PAUSES_MS {
                let ends_ms = clock::boot_millis() + pause_ms;
                let pause = ["CLIENT", "PAUSE", &pause_ms.to_string(), "WRITE"];
                attempt.keys.source.call(&pause).await?;
                attempt.await_transactions().await?;
                let complete_ms = clock::boot_millis() + IDLE_MS;
                self.catch_up(attempt, clock::boot_millis() + 1).await?;
                // A further write shows that another client has ended the pause.
                let writes = attempt.keys.writes;
                self.catch_up(attempt, complete_ms).await?;
                if attempt.keys.writes == writes && clock::boot_millis() < ends_ms {
                    return Ok(());
                }
            }
            Err(ExportError::fatal(
                "the last changes take too long to copy; stop the application, or take a backup"
                    .to_owned(),
            ))
        };
        let outcome = paused.await;
        let resumed = attempt.keys.source.call(&["CLIENT", "UNPAUSE"]).await;
        outcome.and(resumed.map(drop))
    }

    /// Copies the last writes. Returns whether the cluster was [idle](Self::is_idle) after them. Fails if the application still writes, or
    /// if the numbers of keys differ.
    async fn finish(&self, attempt: &mut Attempt<'_, '_>) -> ExportResult<bool> {
        attempt.forget_functions();
        self.catch_up(attempt, clock::boot_millis() + 1).await?;
        let mut problem = String::new();
        for _ in 0..IDLE_PERIODS_MAX {
            let counts = attempt.source_counts().await?;
            let writes = attempt.keys.writes;
            let is_idle = self.is_idle(attempt).await?;
            problem = match attempt.keys.writes - writes {
                0 => match attempt.compare_counts(&counts).await? {
                    Some(difference) => difference,
                    None => return Ok(is_idle),
                },
                late => format!(
                    "the cluster is still in use ({} after Ctrl-C), and its further writes are not exported; to switch over, stop the application first",
                    count(late, "write")
                ),
            };
        }
        Err(ExportError::fatal(problem))
    }

    async fn show_progress(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(ROUND_PAUSE).await;
            let (done, total, text) = self.status.borrow().line(clock::boot_millis());
            self.progress.borrow_mut().show(done, total, &text);
        }
    }
}

impl ExportStatus {
    /// Returns the filled part of the bar, its whole length, and the text.
    fn line(&self, now_ms: u64) -> (u64, u64, String) {
        let copied = format!("{} copied", count(self.copied_keys, "key"));
        let Some(copied_at) = self.copied_at else {
            return (self.copied_keys, self.total_keys, format!("copy incomplete; {copied}"));
        };
        let lag_ms = now_ms.saturating_sub(copied_at);
        let advice = if lag_ms <= READY_LAG_MS_MAX { "ready to switch over" } else { "behind" };
        let mut text = format!("lag {:.1} s, {advice}; {copied}", lag_ms as f64 / 1000.0);
        if self.skipped_keys > 0 {
            text += &format!(", {} left out", self.skipped_keys);
        }
        (READY_LAG_MS_MAX, lag_ms.max(READY_LAG_MS_MAX), text)
    }
}
