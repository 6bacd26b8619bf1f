//! `annulet restore`: loads RDB files of annulet, Redis or Valkey.

use std::fs::File;
use std::path::Path;

use annulet_net::clock;

use crate::error::{CliError, CliResult};
use crate::output::{self, count};
use crate::transfer::args::{KeyspaceName, RestoreArgs};
use crate::transfer::load::{self, LoadedKeys, RdbFile};
use crate::transfer::target::Target;
use crate::transfer::{BACKUP_ID_FACT, KEYSPACE_FACT, StopRequest, deadlines, unsharded_file};

pub(crate) async fn run(args: &RestoreArgs) -> CliResult {
    let (stop, mut jobs) = (StopRequest::listen()?, Vec::new());
    for (keyspace, files) in files_by_keyspace(args)? {
        let mut target = Target::connect(&args.load.node, keyspace).await?;
        if !args.load.flush {
            target.check_empty().await?;
        }
        jobs.push((keyspace, files));
    }
    let files = jobs.iter().flat_map(|(_, files)| files);
    let checked = load::check_all(files, args.load.skip_unsupported, &stop)?;
    let mut lines = Vec::new();
    for (keyspace, files) in jobs {
        // A new connection, since the check may take longer than the node's `timeout`.
        let mut target = Target::connect(&args.load.node, keyspace).await?;
        let loaded = fill(&mut target, &files, args.load.flush, &stop).await;
        let loaded = deadlines::resume(&args.load.node, keyspace, loaded).await?;
        let keys = count(loaded.counts.iter().sum(), "key");
        let mut line = format!("restored {keys} to the {keyspace} port {}", target.address);
        if loaded.expired > 0 {
            line += &format!("; {} had expired", count(loaded.expired, "more key"));
        }
        lines.push(line);
    }
    output::print(&(lines.join("\n") + &load::skipped_note(checked.unsupported)))
}

async fn fill(
    target: &mut Target,
    files: &[RdbFile],
    flushes: bool,
    stop: &StopRequest,
) -> CliResult<LoadedKeys> {
    if flushes {
        target.call(0, "FLUSHALL").await?;
    }
    let mut loaded = LoadedKeys::default();
    for file in files {
        file.load(target, clock::unix_millis().cast_signed(), &mut loaded, stop).await?;
    }
    let checked = target.check_counts(&loaded.counts).await;
    checked.map(|()| loaded).map_err(|error| match files.len() {
        1 => error,
        _ => CliError::Failed(format!("{error}. Or several files have the same key")),
    })
}

/// Opens the files. A backup of annulet brings its second file, unless `--keyspace` is given.
fn files_by_keyspace(args: &RestoreArgs) -> CliResult<Vec<(KeyspaceName, Vec<RdbFile>)>> {
    let files = args.files.iter().map(|path| open(path, "")).collect::<CliResult<Vec<_>>>()?;
    if let Some(keyspace) = args.keyspace {
        return Ok(vec![(keyspace, files)]);
    }
    let facts = files.iter().map(RdbFile::facts).collect::<CliResult<Vec<_>>>()?;
    let Some(keyspace) = facts.iter().find_map(|facts| facts.get(KEYSPACE_FACT)) else {
        return Ok(vec![(KeyspaceName::Sharded, files)]);
    };
    if files.len() > 1 {
        let text =
            "give only the first file of a backup, which brings the second; or add --keyspace";
        return Err(CliError::Usage(text.to_owned()));
    }
    if keyspace == "unsharded" {
        return Ok(vec![(KeyspaceName::Unsharded, files)]);
    }
    let Some(id) = facts[0].get(BACKUP_ID_FACT) else {
        return Ok(vec![(KeyspaceName::Sharded, files)]);
    };
    let advice = "; to restore the sharded keyspace alone, add --keyspace sharded";
    let second = open(&unsharded_file(&args.files[0]), advice)?;
    if second.facts()?.get(BACKUP_ID_FACT) != Some(id) {
        let (first, second) = (&files[0].name, second.name);
        return Err(CliError::Failed(format!(
            "{first} and {second} are not of the same backup{advice}"
        )));
    }
    Ok(vec![(KeyspaceName::Sharded, files), (KeyspaceName::Unsharded, vec![second])])
}

fn open(path: &Path, advice: &str) -> CliResult<RdbFile> {
    let name = path.display().to_string();
    match File::open(path) {
        Ok(file) => Ok(RdbFile { name, file }),
        Err(error) => Err(CliError::Failed(format!("cannot open {name}: {error}{advice}"))),
    }
}
