//! `annulet restore`: loads backups, and the RDB files and append-only files of Redis or Valkey.

use std::collections::BTreeSet;

use annulet_net::clock;

use crate::error::{CliError, CliResult};
use crate::output::{self, count};
use crate::transfer::aof::{self, RestoreSource};
use crate::transfer::args::{LoadArgs, RestoreArgs};
use crate::transfer::compression::CompressionPacer;
use crate::transfer::databases::DatabaseMap;
use crate::transfer::load::{self, CheckReport, LoadedKeys};
use crate::transfer::loss::{LossCounters, eviction_error};
use crate::transfer::target::Target;
use crate::transfer::{DATABASES_AUX_FIELD, StopRequest, deadlines};

pub(crate) async fn run(args: &RestoreArgs) -> CliResult {
    let stop = StopRequest::listen(deadlines::RESUME_ADVICE)?;
    let sources = args.files.iter().map(|path| RestoreSource::open(path, &stop));
    let sources = sources.collect::<CliResult<Vec<_>>>()?;
    sources.iter().filter_map(|it| it.caveat.as_deref()).for_each(output::announce);
    let RestoreArgs { load: args, allow_evictions, .. } = args;
    let databases = choose_databases(&sources, args.db.as_ref())?;
    let mut target = Target::connect(&args.node, databases).await?;
    if !args.flush {
        target.check_empty().await?;
    }
    let snapshots = sources.iter().filter_map(|source| source.snapshot.as_ref());
    let mut report = load::check_all(snapshots, &target.databases, args, &stop)?;
    aof::check_commands(&sources, &target, args, &mut report, &stop)?;
    report.check_supported(args)?;
    report.check_chosen(&target.databases, "restore")?;
    report.prepare(&mut target, args).await?;
    let loaded = fill(&mut target, &sources, &report, args, *allow_evictions, &stop).await;
    let loaded = deadlines::resume(&args.node, &mut target, loaded).await?;
    let mut text = target.summary("restored", &loaded.counts);
    if sources.iter().any(RestoreSource::has_commands) {
        text += "; those that have expired since the files were written are being removed";
    } else if loaded.expired > 0 {
        text += &format!("; {} had expired", count(loaded.expired, "more key"));
    }
    if loaded.may_be_evicted {
        text += "; some of them may have been evicted";
    }
    output::print(&(text + &load::skipped_note(report.unsupported)))
}

/// Returns the earlier of this machine's time and the target's, in milliseconds since 1970. So a clock that is ahead costs no key.
async fn earliest_time(target: &mut Target) -> i64 {
    // The user may lack the permission for TIME. A broken connection fails the next request.
    let reply = target.call_words(&[b"TIME"]).await.ok();
    let seconds = || reply.as_ref()?.as_elements()?.first()?.as_str()?.parse().ok();
    let theirs = seconds().map_or(i64::MAX, |it: i64| it.saturating_add(1).saturating_mul(1000));
    theirs.min(clock::unix_millis().cast_signed())
}

/// Loads the snapshots, checks that the target has all their keys, and replays the commands.
async fn fill(
    target: &mut Target,
    sources: &[RestoreSource],
    report: &CheckReport,
    args: &LoadArgs,
    allow_evictions: bool,
    stop: &StopRequest,
) -> CliResult<LoadedKeys> {
    if args.flush {
        target.flush().await?;
    }
    let counters = LossCounters::read(&args.node, target).await?;
    let mut loaded = LoadedKeys::default();
    let mut pacer = CompressionPacer::new(&args.node, &counters);
    for file in sources.iter().filter_map(|source| source.snapshot.as_ref()) {
        // A later command may have removed a deadline before it passed.
        let now_ms = if file.has_later_writes { i64::MIN } else { earliest_time(target).await };
        file.load(report, target, &mut pacer, now_ms, &mut loaded, stop).await?;
    }
    let mut has_all_keys = Ok(());
    let has_commands = sources.iter().any(RestoreSource::has_commands);
    if has_commands {
        has_all_keys = target.check_counts(&loaded.counts, false).await;
        let skipped = report.skipped_keys.clone();
        let replayed = aof::replay_commands(sources, target, &mut pacer, skipped, stop).await;
        replayed.map_err(|error| match stop.is_requested() {
            true => error,
            false => CliError::Failed(format!("{error}\nIf annulet does not support that command, restore a file without commands. {}", aof::REWRITE_ADVICE)),
        })?;
        // Only the target knows which keys the commands have left.
        loaded.counts = target.key_counts().await?;
    }
    LossCounters::wait_for_delayed_evictions(&args.node, target).await?;
    let evicting = counters.evicting_node(&args.node, target).await?;
    match &evicting {
        None => {}
        Some(node) if has_commands || loaded.has_values_in_parts => {
            return Err(eviction_error(
                node,
                ". --allow-evictions cannot help, because a value that took several commands may be incomplete",
            ));
        }
        Some(node) if !allow_evictions => {
            return Err(eviction_error(
                node,
                ", or add --allow-evictions if these keys are a cache",
            ));
        }
        Some(_) => loaded.may_be_evicted = true,
    }
    let checked =
        has_all_keys.and(target.check_counts(&loaded.counts, loaded.may_be_evicted).await);
    checked.map(|()| loaded).map_err(|error| match sources.len() {
        1 => error,
        _ => CliError::Failed(format!("{error}. Or several files have the same key")),
    })
}

/// Returns the databases to restore. A backup of some databases says nothing about the others, so `--flush` must not delete those.
fn choose_databases(
    sources: &[RestoreSource],
    chosen: Option<&DatabaseMap>,
) -> CliResult<DatabaseMap> {
    let mut covered = BTreeSet::new();
    let mut covers_all = sources.iter().any(|source| source.snapshot.is_none());
    for file in sources.iter().filter_map(|source| source.snapshot.as_ref()) {
        let fields = file.aux_fields()?;
        if let Some(list) = fields.get(DATABASES_AUX_FIELD) {
            let listed = DatabaseMap::parse_numbers(list).map_err(|reason| file.failed(reason))?;
            covered.extend(listed.targets().into_iter().map(u64::from));
        } else {
            covers_all = true;
        }
    }
    let Some(chosen) = chosen else {
        return Ok(if covers_all { DatabaseMap::default() } else { DatabaseMap::of(covered) });
    };
    match chosen.pairs().into_iter().find(|(db, _)| !covers_all && !covered.contains(db)) {
        Some((db, _)) => Err(CliError::Failed(format!(
            "database {db} is not in the backup, so nothing was changed; leave it out of --db"
        ))),
        None => Ok(chosen.clone()),
    }
}
