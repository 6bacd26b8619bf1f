//! `annulet import`: copies a running Redis, Valkey or Redis Cluster, and follows its writes until Ctrl-C.
//!
//! After the snapshots it works in rounds. A round asks each source for its offset and its numbers of keys, and runs the spooled
//! commands up to exactly that offset. So the copy is that of a known moment after each round, and the numbers must be equal.

use std::io::{BufReader, Read};
use std::time::Duration;

use annulet_client::{CallError, Connection};
use annulet_net::clock;
use annulet_net::tls::TlsOptions;
use tokio::sync::watch;

use super::import_check;
use crate::error::{CliError, CliResult};
use crate::output::{self, ProgressReporter, count, size};
use crate::transfer::args::ImportArgs;
use crate::transfer::compression::CompressionPacer;
use crate::transfer::load::{self, CheckReport, LoadedKeys, RdbFile};
use crate::transfer::loss::LossCounters;
use crate::transfer::replay::{self, MODULE_COMMAND, ReplayAction, ReplayStep, ReplayTranslator};
use crate::transfer::replica::{self, ReplicaState};
use crate::transfer::source::{Source, SourceState};
use crate::transfer::spool::Spool;
use crate::transfer::target::{KeyCounts, Target, describe};
use crate::transfer::{StopRequest, deadlines, differences};

const ROUND_PAUSE: Duration = Duration::from_millis(100);
const POLL_PAUSE: Duration = Duration::from_millis(5);
/// How often evictions are looked for and the numbers of keys are compared, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 5000;
/// How often the last round is tried while a source cannot be reached.
const LAST_ROUNDS_MAX: u32 = 10;
/// How long after the last round the sources are watched for an application that has not stopped.
const LATE_WRITES_WAIT: Duration = Duration::from_millis(500);
/// The lag is shown after this many commands.
const PROGRESS_COMMANDS: u64 = 4096;

/// One source and the task that receives its data.
struct Upstream {
    source: Source,
    state: watch::Sender<ReplicaState>,
    spool: BufReader<Spool>,
    /// For INFO and CLUSTER NODES; `None` after a failure.
    connection: Option<Connection>,
    translator: ReplayTranslator,
}

/// An import whose snapshots have been checked.
struct Import<'a> {
    args: &'a ImportArgs,
    stop: &'a StopRequest,
    upstreams: Vec<Upstream>,
    target: Target,
    report: CheckReport,
    progress: ProgressReporter,
    /// The moment of the sources that the copy shows at least, in boot milliseconds.
    copied_at: u64,
    commands: u64,
    /// Those of `commands` that cannot stem from expiry or eviction.
    client_writes: u64,
}

pub(crate) async fn run(args: &ImportArgs) -> CliResult {
    let tls = TlsOptions {
        ca_cert_file: args.source_tls_ca_cert_file.clone(),
        cert_file: args.source_tls_cert_file.clone(),
        key_file: args.source_tls_key_file.clone(),
        server_name: args.source_tls_server_name.clone(),
    };
    let source = Source::parse(&args.url, args.source_password.as_deref(), tls)?;
    if args.check {
        return import_check::run(source, args).await;
    }
    let stop = &StopRequest::listen(deadlines::RESUME_ADVICE)?;
    let node = &args.load.node;
    let mut target = connect_target(args).await?;
    let primaries = source.clone().primaries().await?;
    for source in &primaries {
        check_source(source, args).await?;
    }
    output::announce(&differences::report(&source, &mut target).await?);
    let copied_at = clock::boot_millis();
    let is_one_of_many = primaries.len() > 1;
    let mut upstreams =
        Vec::from_iter(primaries.into_iter().map(|it| Upstream::start(it, is_one_of_many)));
    let snapshots = download(&mut upstreams, stop).await?;
    let mut report = load::check_all(&snapshots, &target.databases, &args.load, stop)?;
    report.check_supported(&args.load)?;
    // An empty database may be a queue that is idle now, so only an import that would delete keys is refused.
    if args.load.flush {
        report.check_chosen(&target.databases, "import")?;
    }
    report.skipped_keys.check_complete()?;
    report.prepare(&mut target, &args.load).await?;
    let progress = ProgressReporter::new();
    let mut import = Import {
        args,
        stop,
        upstreams,
        target,
        report,
        progress,
        copied_at,
        commands: 0,
        client_writes: 0,
    };
    let counts = import.copy(snapshots).await;
    let Import { mut target, report, progress, .. } = import;
    drop(progress);
    let counts = deadlines::resume(node, &mut target, counts).await?;
    let summary = target.summary("imported", &counts);
    output::print(&(summary + &load::skipped_note(report.unsupported)))
}

/// Connects to the cluster, and checks that the import may write to it.
async fn connect_target(args: &ImportArgs) -> CliResult<Target> {
    let databases = args.load.db.clone().unwrap_or_default();
    let mut target = Target::connect(&args.load.node, databases).await?;
    if !args.load.flush {
        target.check_empty().await?;
    }
    Ok(target)
}

/// Checks that a server can be imported, and that this does it no harm.
async fn check_source(source: &Source, args: &ImportArgs) -> CliResult {
    let stream = source.connect().await.map_err(|error| source.failed(&error))?;
    let mut connection = Connection::over(stream);
    source.check_slots(&mut connection).await?;
    let state = SourceState::of(&mut connection).await.map_err(|error| source.failed(&error))?;
    source.check_role(&state)?;
    if args.allow_source_evictions { Ok(()) } else { source.check_room(&state) }
}

/// Waits until all snapshots have arrived.
async fn download(upstreams: &mut [Upstream], stop: &StopRequest) -> CliResult<Vec<RdbFile>> {
    let mut progress = ProgressReporter::new();
    let mut snapshots = Vec::new();
    while snapshots.len() < upstreams.len() {
        stop.check()?;
        let mut done = 0;
        let mut total = 0;
        for upstream in &mut *upstreams {
            upstream.check_link()?;
            let mut snapshot = None;
            upstream.state.send_modify(|state| {
                (done, total) = (done + state.downloaded_bytes, total + state.snapshot_bytes);
                snapshot = state.snapshot.take();
            });
            if let Some(file) = snapshot {
                let snapshot =
                    RdbFile { name: upstream.source.address.clone(), file, has_later_writes: true };
                let db =
                    snapshot.aux_fields()?.get("repl-stream-db").and_then(|db| db.parse().ok());
                upstream.translator.db = db.unwrap_or(0);
                snapshots.push(snapshot);
            }
        }
        let sources = count(upstreams.len() as u64, "server");
        // A diskless sync does not announce its size. The bar is then half full at a GiB.
        let total = if total < done { done + (1 << 30) } else { total };
        progress.show(done, total, &format!("downloading from {sources}: {}", size(done)));
        tokio::time::sleep(ROUND_PAUSE).await;
    }
    Ok(snapshots)
}

impl Upstream {
    fn start(source: Source, is_one_of_many: bool) -> Self {
        let state = watch::Sender::default();
        let spool = Spool::default();
        tokio::spawn(replica::run(source.clone(), spool.clone(), state.clone()));
        let spool = BufReader::with_capacity(64 * 1024, spool);
        let translator = ReplayTranslator::new(is_one_of_many);
        Self { source, state, spool, connection: None, translator }
    }

    /// Fails if the link has ended for good.
    fn check_link(&self) -> CliResult {
        let Some(reason) = &self.state.borrow().failure else { return Ok(()) };
        Err(CliError::Failed(format!("cannot follow {}: {reason}", self.source.address)))
    }

    /// Asks for the state of the source. The inner error says why it is not known.
    async fn probe(&mut self) -> CliResult<Result<SourceState, String>> {
        let asked = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => Connection::over(self.source.connect().await?),
            };
            let state = SourceState::of(&mut connection).await?;
            self.connection = Some(connection);
            Ok::<_, CallError>(state)
        };
        let state = match asked.await {
            Ok(state) => state,
            Err(error) => return Ok(Err(error.to_string())),
        };
        self.source.check_role(&state)?;
        self.state.send_modify(|link| link.is_source_shutting_down = state.is_shutting_down);
        let link = self.state.borrow();
        Ok(match &link.outage {
            Some(reason) => Err(reason.clone()),
            None if state.replication_id != link.replication_id
                || state.offset < link.applied_offset =>
            {
                Err("its replication ID has changed".to_owned())
            }
            None => Ok(state),
        })
    }
}

impl Import<'_> {
    /// Loads the snapshots, and follows the sources until the user stops it. Returns the numbers of keys.
    async fn copy(&mut self, snapshots: Vec<RdbFile>) -> CliResult<KeyCounts> {
        if self.args.load.flush {
            self.target.flush().await?;
        }
        let counters = LossCounters::read(&self.args.load.node, &mut self.target).await?;
        let mut loaded = LoadedKeys::default();
        let mut pacer = CompressionPacer::new(&self.args.load.node, &counters);
        for snapshot in snapshots {
            snapshot
                .load(&self.report, &mut self.target, &mut pacer, i64::MIN, &mut loaded, self.stop)
                .await?;
        }
        LossCounters::wait_for_delayed_evictions(&self.args.load.node, &mut self.target).await?;
        counters.check(&self.args.load.node, &mut self.target).await?;
        self.target.check_counts(&loaded.counts, false).await?;
        if !self.args.once {
            output::announce(
                "Following. To switch over: stop the application, press Ctrl-C, wait for the last line.",
            );
        }
        let mut checked_at = clock::boot_millis();
        let mut last_rounds = 0;
        loop {
            // Read before the sources are asked, so that the last round has every write from before the signal.
            let is_last = self.args.once || self.stop.is_requested();
            let began = clock::boot_millis();
            last_rounds += u32::from(is_last);
            match self.round().await? {
                Ok(counts) => {
                    if is_last || self.report.libraries.is_ready() {
                        self.report.libraries.write(&mut self.target, self.args.load.flush).await?;
                    }
                    self.copied_at = began;
                    self.show_lag("");
                    if is_last || began >= checked_at + CHECK_INTERVAL_MS {
                        self.verify(&counts, &counters).await?;
                        checked_at = clock::boot_millis();
                    }
                    if is_last {
                        self.check_sources_are_idle().await?;
                        return self.target.key_counts().await;
                    }
                }
                Err(outage) if last_rounds == LAST_ROUNDS_MAX => {
                    let lag = self.lag();
                    return Err(CliError::Failed(format!(
                        "{outage}; its writes of the last {lag} may be missing"
                    )));
                }
                Err(outage) => self.show_lag(&format!("; {outage}; trying again")),
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Fails if the application still writes after the last round, since the user is about to switch over. A source that cannot
    /// be reached may have been stopped on purpose. Deletions do not count: a source also sends them for keys that expire.
    async fn check_sources_are_idle(&mut self) -> CliResult {
        if self.args.once {
            return Ok(());
        }
        let before = self.client_writes;
        tokio::time::sleep(LATE_WRITES_WAIT).await;
        if let Err(outage) = self.round().await? {
            output::announce(&format!("{outage}; writes after Ctrl-C, if any, are not imported"));
        }
        match self.client_writes - before {
            0 => Ok(()),
            late => Err(CliError::Failed(format!(
                "the source is still in use ({} after Ctrl-C), and its further writes are not imported; to switch over, stop the application first",
                count(late, "write")
            ))),
        }
    }

    /// Brings the copy to the present state of each source, and returns their numbers of keys. The inner error is an outage, after
    /// which another round may succeed.
    async fn round(&mut self) -> CliResult<Result<KeyCounts, String>> {
        let mut counts = KeyCounts::default();
        for index in 0..self.upstreams.len() {
            let upstream = &mut self.upstreams[index];
            upstream.check_link()?;
            let address = upstream.source.address.clone();
            let outage = |reason: &str| Ok(Err(format!("no link to {address}: {reason}")));
            let state = match upstream.probe().await? {
                Ok(state) => state,
                Err(reason) => return outage(&reason),
            };
            let link = upstream.state.clone();
            while link.borrow().received_offset < state.offset {
                self.upstreams[index].check_link()?;
                if let Some(reason) = &link.borrow().outage {
                    return outage(reason);
                }
                self.show_lag("");
                tokio::time::sleep(POLL_PAUSE).await;
            }
            self.apply(index, state.offset).await?;
            for (source, db) in self.target.databases.pairs() {
                counts[usize::from(db)] += state.counts.get(&source).unwrap_or(&0);
            }
        }
        Ok(Ok(counts))
    }

    async fn verify(&mut self, counts: &KeyCounts, counters: &LossCounters) -> CliResult {
        for upstream in &mut self.upstreams {
            if let Some(connection) = &mut upstream.connection {
                upstream.source.check_slots(connection).await?;
            }
        }
        counters.check(&self.args.load.node, &mut self.target).await?;
        // The source counts the skipped keys too.
        self.target.check_counts(counts, self.report.has_skipped_keys).await
    }

    /// Runs the spooled commands of one source up to `end`.
    async fn apply(&mut self, index: usize, end: u64) -> CliResult {
        let mut left = end - self.upstreams[index].state.borrow().applied_offset;
        while left > 0 {
            let upstream = &mut self.upstreams[index];
            let mut input = upstream.spool.by_ref().take(left);
            let words = replay::read_command(&mut input).map_err(|error| {
                CliError::Failed(format!(
                    "cannot read the commands of {}: {error}",
                    upstream.source.address
                ))
            })?;
            left = input.limit();
            if self.replay(index, words).await? {
                self.commands += 1;
                if self.commands.is_multiple_of(PROGRESS_COMMANDS) {
                    self.acknowledge(index, end - left).await?;
                    self.show_lag("");
                }
            }
        }
        self.acknowledge(index, end).await
    }

    /// Waits until the queued commands have run, and lets the source know.
    async fn acknowledge(&mut self, index: usize, offset: u64) -> CliResult {
        self.target.send_queue().await?;
        self.upstreams[index].state.send_modify(|state| state.applied_offset = offset);
        Ok(())
    }

    /// Queues what one command of a source does. Returns whether it is a write.
    async fn replay(&mut self, index: usize, words: Vec<Vec<u8>>) -> CliResult<bool> {
        let Upstream { source: Source { address, .. }, translator, .. } =
            &mut self.upstreams[index];
        let shown = describe(&words);
        let refused = |reason: &str| {
            CliError::Failed(format!("cannot import `{shown}` of {address}: {reason}"))
        };
        let ReplayStep { action, unsupported } = translator
            .translate(words, &self.target.databases, &mut self.report.skipped_keys)
            .map_err(|reason| refused(&reason))?;
        if let Some(reason) = unsupported {
            if !self.args.load.skip_unsupported {
                return Err(refused(&format!("{reason}; --skip-unsupported goes on without it")));
            }
            self.report.unsupported += 1;
            self.report.has_skipped_keys |= reason == MODULE_COMMAND;
            let description = format!("`{shown}` in database {}: {reason}", translator.db);
            load::report_unsupported(&self.progress, address, &description);
        }
        match &action {
            ReplayAction::Ignore => return Ok(false),
            ReplayAction::Function(_) if self.args.load.skip_functions => return Ok(false),
            ReplayAction::Function(words) => {
                self.report.libraries.replay(address, words).map_err(|reason| refused(&reason))?
            }
            ReplayAction::FlushAll | ReplayAction::Write { .. } => {}
        }
        self.client_writes +=
            u64::from(!matches!(action, ReplayAction::Write { may_be_expiry: true, .. }));
        action.queue(&mut self.target).await.map(|()| true)
    }

    /// Returns by how much the copy is behind at most, as text.
    fn lag(&self) -> String {
        format!("{:.1} s", (clock::boot_millis() - self.copied_at) as f64 / 1000.0)
    }

    fn show_lag(&mut self, note: &str) {
        let states = self.upstreams.iter().map(|upstream| upstream.state.borrow());
        let pending: u64 = states.map(|state| state.received_offset - state.applied_offset).sum();
        let lag = self.lag();
        let writes = count(self.commands, "write");
        let text = format!("lag {lag}, {} pending; {writes} replicated{note}", size(pending));
        // The bar is half full while a MiB is pending.
        self.progress.show(1 << 20, (1 << 20) + pending, &text);
    }
}
