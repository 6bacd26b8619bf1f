//! `annulet import --check`: watches a running Redis with MONITOR, and reports which databases can be sharded (docs/decisions/0091).
//! With `--duration`, an import begins with the same check.

mod classifier;
mod monitor;
mod report;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use annulet_client::Connection;
use annulet_net::{Stream, clock};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::classifier::TrafficClassifier;
use self::monitor::{MonitorLine, MonitorParser};
use self::report::TrafficReport;
use crate::error::{CliError, CliResult};
use crate::output::{self, ProgressReporter, count, size};
use crate::transfer::StopRequest;
use crate::transfer::args::ImportArgs;
use crate::transfer::source::{SOURCE_TIMEOUT, Source, SourceMemory, SourceState};
use crate::transfer::target::Target;

/// The default duration of `--check`, in seconds.
const CHECK_S: u64 = 60;
/// The least free memory with which a source is watched, and the most that counts, in bytes. A check may use a quarter of it.
/// The least is well above the 32 MiB at which Redis disconnects a subscriber by default.
const ROOM_BYTES_MIN: u64 = 48 << 20;
const ROOM_BYTES_MAX: u64 = 256 << 20;
/// How often the memory of a source is read, and how long an answer may take.
const GUARD_PAUSE: Duration = Duration::from_millis(20);
const GUARD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(100);
const READ_BYTES: usize = 64 * 1024;
/// The longest line of the replies to MONITOR and SUBSCRIBE, in bytes.
const REPLY_BYTES_MAX: u64 = 1024;

pub(crate) async fn run(source: Source, args: &ImportArgs) -> CliResult {
    let stop = StopRequest::listen("nothing was changed")?;
    let duration_s = args.duration.unwrap_or(CHECK_S);
    let primaries = source.primaries().await?;
    let (report, seconds) = observe(primaries, duration_s, &stop, "Ctrl-C ends earlier").await?;
    output::print(&report.render(&args.load.db.clone().unwrap_or_default(), seconds))
}

/// Runs the check with which an import begins, and prints its report. Returns the proposed commands, if there are any.
///
/// # Errors
/// Fails only if the user interrupts the check. An import does not depend on MONITOR.
pub(super) async fn propose_modes(
    primaries: Vec<Source>,
    duration_s: u64,
    target: &Target,
    stop: &StopRequest,
) -> CliResult<Option<String>> {
    let outcome = observe(primaries, duration_s, stop, "the import begins after that").await;
    stop.check()?;
    let (report, seconds) = match outcome {
        Ok(it) => it,
        Err(error) => {
            output::announce(&format!(
                "The import goes on without checking which databases can be sharded: {error}"
            ));
            return Ok(None);
        }
    };
    output::announce(&report.render_findings(&target.databases, seconds));
    let proposal = report.proposal(&target.databases, target.sharded);
    output::announce(&match &proposal {
        Some(proposal) => format!(
            "{proposal}If an unshard is needed, press Ctrl-C and run it first, because a refused write makes the import fail. Run the other commands after the import."
        ),
        None => "The check has found no reason to shard or unshard a database.".to_owned(),
    });
    Ok(proposal)
}

/// Watches the primaries for `duration_s`, or until `stop`. Returns the report and the seconds that it covers. `hint` tells the user
/// how the wait ends.
async fn observe(
    primaries: Vec<Source>,
    duration_s: u64,
    stop: &StopRequest,
    hint: &str,
) -> CliResult<(TrafficReport, u64)> {
    let report = Arc::new(Mutex::new(TrafficReport::default()));
    let (end, has_ended) = watch::channel(());
    let mut monitors = JoinSet::new();
    for source in primaries {
        let (link, guard) = start_monitor(&source, &report).await?;
        let report = Arc::clone(&report);
        let has_ended = has_ended.clone();
        monitors.spawn(async move {
            // Dropping the link frees the source's buffer at once.
            let outcome = tokio::select! {
                outcome = read_commands(link, &report, has_ended) => outcome,
                error = guard => Err(error),
            };
            outcome.map_err(|error| format!("cannot watch {}: {error}", source.address))
        });
    }
    output::announce(&format!(
        "Watching {} for {duration_s} s to find out which databases can be sharded; {hint}. MONITOR slows the source, and can halve the throughput of a busy one.",
        count(monitors.len() as u64, "server")
    ));
    let began_ms = clock::boot_millis();
    let seconds = || clock::boot_millis().saturating_sub(began_ms) / 1000;
    let mut progress = ProgressReporter::new();
    // A monitor that fails drops its receiver.
    drop(has_ended);
    while seconds() < duration_s && !stop.is_requested() && end.receiver_count() == monitors.len() {
        let commands = count(lock(&report).commands(), "command");
        progress.show(seconds(), duration_s, &format!("{commands} with keys"));
        sleep(POLL_PAUSE).await;
    }
    drop((progress, end));
    let seconds = seconds();
    for outcome in monitors.join_all().await {
        outcome.map_err(|reason| CliError::Failed(format!("{reason}; run the check again")))?;
    }
    let report = std::mem::take(&mut *lock(&report));
    Ok((report, seconds))
}

fn lock(report: &Mutex<TrafficReport>) -> MutexGuard<'_, TrafficReport> {
    report.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Adds the source's numbers of keys to the report. Returns a connection on which the source has accepted MONITOR, and its
/// [`guard_memory`].
async fn start_monitor(
    source: &Source,
    report: &Mutex<TrafficReport>,
) -> CliResult<(BufReader<Stream>, impl Future<Output = io::Error> + use<>)> {
    let failed = |error| source.failed(&error);
    let mut connection = Connection::over(source.connect().await.map_err(failed)?);
    let state = SourceState::of(&mut connection).await.map_err(failed)?;
    source.check_role(&state)?;
    let room_bytes = state.memory.room_bytes().min(ROOM_BYTES_MAX);
    if room_bytes < ROOM_BYTES_MIN {
        return Err(CliError::Failed(format!(
            "the source {} is within {} of its maxmemory, so MONITOR could make it evict keys or refuse writes; check a test server that runs the same application",
            source.address,
            size(ROOM_BYTES_MIN)
        )));
    }
    let guard = guard_memory(connection, state.memory.used_bytes + room_bytes / 4);
    for (db, keys) in state.counts {
        lock(report).database(db).keys += keys;
    }
    let mut link = BufReader::with_capacity(READ_BYTES, source.connect().await.map_err(failed)?);
    let exchange = async {
        // Redis limits the unread output of a subscriber, but not that of MONITOR. Only that limit helps while the link is down.
        link.write_all(b"MONITOR\r\nSUBSCRIBE annulet-check\r\n").await?;
        link.flush().await?;
        let replies = [read_line(&mut link).await?, read_line(&mut link).await?];
        // The confirmation of a subscription has five more lines.
        for _ in 0..if replies[1] == "*3" { 5 } else { 0 } {
            read_line(&mut link).await?;
        }
        Ok::<_, io::Error>(replies)
    };
    let [monitor, subscribe] = exchange.await.map_err(|error| failed(error.into()))?;
    if monitor != "+OK" {
        return Err(CliError::Failed(format!(
            "the source {} refuses MONITOR ({monitor}); allow +monitor, or check a test server that runs the same application",
            source.address
        )));
    }
    if subscribe != "*3" {
        output::announce(&format!(
            "{} refuses SUBSCRIBE, so it will collect MONITOR's output without a limit if the link fails; allow +subscribe &annulet-check to prevent that.",
            source.address
        ));
    }
    Ok((link, guard))
}

async fn read_line(link: &mut BufReader<Stream>) -> io::Result<String> {
    let mut line = String::new();
    timeout(SOURCE_TIMEOUT, link.take(REPLY_BYTES_MAX).read_line(&mut line)).await??;
    Ok(line.trim_end().to_owned())
}

/// Waits until the source uses more than `used_bytes_max`, or does not say. Redis counts the unread output of MONITOR
/// towards `maxmemory`.
async fn guard_memory(connection: Connection, used_bytes_max: u64) -> io::Error {
    let mut connection = connection.with_call_timeout(GUARD_TIMEOUT);
    let reason = loop {
        match connection.call(&["INFO", "memory"]).await.map(|info| SourceMemory::of(&info)) {
            Ok(memory) if memory.used_bytes <= used_bytes_max => sleep(GUARD_PAUSE).await,
            Ok(_) => {
                break "its memory grows, as it does when MONITOR's output piles up".to_owned();
            }
            Err(error) => break format!("its memory is unknown ({error})"),
        }
    };
    io::Error::other(format!("{reason}, so the check has stopped. A faster link may help"))
}

/// Classifies all commands that the source runs until the sender of `has_ended` is dropped.
async fn read_commands(
    mut link: BufReader<Stream>,
    report: &Mutex<TrafficReport>,
    mut has_ended: watch::Receiver<()>,
) -> io::Result<()> {
    let mut parser = MonitorParser::default();
    let mut classifier = TrafficClassifier::default();
    let mut is_ending = false;
    loop {
        let mut bytes = tokio::select! {
            bytes = link.fill_buf() => bytes?,
            _ = has_ended.changed(), if !is_ending => {
                // The reply is an error of one line, and follows all commands so far. It also shows that a silent source was still connected.
                link.write_all(b"ECHO\r\n").await?;
                link.flush().await?;
                is_ending = true;
                continue;
            }
            () = sleep(SOURCE_TIMEOUT), if is_ending => return Err(io::ErrorKind::TimedOut.into()),
        };
        let length = bytes.len();
        if length == 0 {
            return Err(io::Error::other("the source has closed the connection"));
        }
        while let Some(line) = parser.next_line(&mut bytes) {
            match line {
                MonitorLine::Command(command) => {
                    classifier.add(&command, lock(report).database(command.db.into()))
                }
                MonitorLine::Reply if is_ending => return Ok(()),
                MonitorLine::Reply | MonitorLine::Malformed => {
                    return Err(io::Error::other("its MONITOR has an unknown format"));
                }
            }
        }
        link.consume(length);
    }
}
