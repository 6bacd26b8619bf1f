//! `annulet restore`: loads RDB files of annulet, Redis or Valkey.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use annulet_net::clock;

use crate::error::{CliError, CliResult};
use crate::output::{self, count};
use crate::transfer::args::{LoadArgs, RestoreArgs};
use crate::transfer::compression::CompressionPacer;
use crate::transfer::databases::DatabaseMap;
use crate::transfer::load::{self, LoadedKeys, RdbFile};
use crate::transfer::loss::{LossCounters, eviction_error};
use crate::transfer::target::Target;
use crate::transfer::{DATABASES_AUX_FIELD, StopRequest, deadlines};

pub(crate) async fn run(args: &RestoreArgs) -> CliResult {
    let stop = StopRequest::listen(deadlines::RESUME_ADVICE)?;
    let files = args.files.iter().map(|path| open(path)).collect::<CliResult<Vec<_>>>()?;
    let RestoreArgs { load: args, allow_evictions, .. } = args;
    let databases = choose_databases(&files, args.db.as_ref())?;
    let mut target = Target::connect(&args.node, databases).await?;
    if !args.flush {
        target.check_empty().await?;
    }
    let mut report = load::check_all(&files, &target.databases, args, &stop)?;
    report.check_chosen(&target.databases, "restore")?;
    report.prepare(&mut target, args).await?;
    let loaded = fill(&mut target, &files, args, *allow_evictions, &stop).await;
    let loaded = deadlines::resume(&args.node, &mut target, loaded).await?;
    let mut text = target.summary("restored", &loaded.counts);
    if loaded.expired > 0 {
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

/// Loads the files, and checks that the target has all their keys.
async fn fill(
    target: &mut Target,
    files: &[RdbFile],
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
    for file in files {
        let now_ms = earliest_time(target).await;
        file.load(target, &mut pacer, now_ms, &mut loaded, stop).await?;
    }
    LossCounters::wait_for_delayed_evictions(&args.node, target).await?;
    let evicting = counters.evicting_node(&args.node, target).await?;
    match &evicting {
        None => {}
        Some(node) if loaded.has_values_in_parts => {
            return Err(eviction_error(
                node,
                ". --allow-evictions cannot help, because a value of more than 1 MiB may be incomplete",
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
    let checked = target.check_counts(&loaded.counts, loaded.may_be_evicted).await;
    checked.map(|()| loaded).map_err(|error| match files.len() {
        1 => error,
        _ => CliError::Failed(format!("{error}. Or several files have the same key")),
    })
}

/// Returns the databases to restore. A backup of some databases says nothing about the others, so `--flush` must not delete those.
fn choose_databases(files: &[RdbFile], chosen: Option<&DatabaseMap>) -> CliResult<DatabaseMap> {
    let mut covered = BTreeSet::new();
    let mut covers_all = false;
    for file in files {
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

fn open(path: &Path) -> CliResult<RdbFile> {
    let name = path.display().to_string();
    match File::open(path) {
        Ok(file) => Ok(RdbFile { name, file, is_import: false }),
        Err(error) => Err(CliError::Failed(format!("cannot open {name}: {error}"))),
    }
}
