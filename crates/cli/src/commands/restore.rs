//! `annulet restore`: loads RDB files of annulet, Redis or Valkey.

use std::fs::File;
use std::path::Path;

use annulet_net::clock;

use crate::error::{CliError, CliResult};
use crate::output::{self, count};
use crate::transfer::args::{KeyspaceName, LoadArgs, RestoreArgs};
use crate::transfer::load::{self, LoadedKeys, RdbFile};
use crate::transfer::loss::LossCounters;
use crate::transfer::target::Target;
use crate::transfer::{
    BACKUP_ID_AUX_FIELD, KEYSPACE_AUX_FIELD, StopRequest, deadlines, unsharded_file,
};

pub(crate) async fn run(args: &RestoreArgs) -> CliResult {
    let stop = StopRequest::listen(deadlines::RESUME_ADVICE)?;
    let mut jobs = Vec::new();
    for (keyspace, files) in files_by_keyspace(args)? {
        let mut target = Target::connect(&args.load.node, keyspace).await?;
        if !args.load.flush {
            target.check_empty().await?;
        }
        jobs.push((keyspace, files));
    }
    let node = &args.load.node;
    let mut unsupported = 0;
    let mut libraries = Vec::new();
    for (keyspace, files) in &jobs {
        let report = load::check_all(files, args.load.skip_unsupported, &stop)?;
        // A new connection, since the check may take longer than the node's `timeout`.
        let mut target = Target::connect(node, *keyspace).await?;
        report.check_capacity(LossCounters::read(node, &mut target).await?.capacity_bytes)?;
        report.libraries.check(&mut target, args.load.flush).await?;
        libraries.push((*keyspace, report.libraries));
        unsupported += report.unsupported;
    }
    for (keyspace, mut libraries) in libraries {
        libraries.write(&mut Target::connect(node, keyspace).await?, args.load.flush).await?;
    }
    let mut lines = Vec::<String>::new();
    let mut earlier = None::<(LossCounters, KeyspaceName)>;
    for (keyspace, files) in jobs {
        let restored = async {
            let mut target = Target::connect(node, keyspace).await?;
            let loaded = fill(&mut target, &files, &args.load, &stop).await;
            let (loaded, counters) = deadlines::resume(node, keyspace, loaded).await?;
            // The second keyspace may have taken the memory of the first.
            if let Some((counters, first)) = earlier.replace((counters, keyspace)) {
                counters.check(node, &mut Target::connect(node, first).await?).await?;
            }
            Ok::<_, CliError>((loaded, target))
        };
        let (loaded, target) = restored.await.map_err(|error| match lines.len() {
            0 => error,
            _ => CliError::Failed(format!(
                "{error}\nThe sharded keyspace was already replaced by the backup, and may have lost keys since."
            )),
        })?;
        let keys = count(loaded.counts.iter().sum(), "key");
        let mut line = format!("restored {keys} to the {keyspace} port {}", target.address);
        if loaded.expired > 0 {
            line += &format!("; {} had expired", count(loaded.expired, "more key"));
        }
        lines.push(line);
    }
    output::print(&(lines.join("\n") + &load::skipped_note(unsupported)))
}

/// Loads the files. Returns their keys, and the counters from before the first write.
async fn fill(
    target: &mut Target,
    files: &[RdbFile],
    args: &LoadArgs,
    stop: &StopRequest,
) -> CliResult<(LoadedKeys, LossCounters)> {
    if args.flush {
        target.call(0, "FLUSHALL").await?;
    }
    let counters = LossCounters::read(&args.node, target).await?;
    let mut loaded = LoadedKeys::default();
    for file in files {
        file.load(target, clock::unix_millis().cast_signed(), &mut loaded, stop).await?;
    }
    counters.check(&args.node, target).await?;
    let checked = target.check_counts(&loaded.counts, false).await;
    checked.map(|()| (loaded, counters)).map_err(|error| match files.len() {
        1 => error,
        _ => CliError::Failed(format!("{error}. Or several files have the same key")),
    })
}

/// Opens the files. For a backup of annulet it opens the second file too, unless `--keyspace` is given.
fn files_by_keyspace(args: &RestoreArgs) -> CliResult<Vec<(KeyspaceName, Vec<RdbFile>)>> {
    let files = args.files.iter().map(|path| open(path, "")).collect::<CliResult<Vec<_>>>()?;
    let aux_fields = files.iter().map(RdbFile::aux_fields).collect::<CliResult<Vec<_>>>()?;
    if let Some(keyspace) = args.keyspace {
        for (path, fields) in args.files.iter().zip(&aux_fields) {
            // The file of a backup of one keyspace has no id, and may go to the other one.
            if let Some(other) =
                fields.get(KEYSPACE_AUX_FIELD).filter(|it| **it != keyspace.to_string())
                && fields.contains_key(BACKUP_ID_AUX_FIELD)
            {
                let wanted = match keyspace {
                    KeyspaceName::Unsharded => unsharded_file(path).display().to_string(),
                    KeyspaceName::Sharded => "the file without .unsharded in its name".to_owned(),
                };
                return Err(CliError::Failed(format!(
                    "{} has the {other} keyspace of a backup; for the {keyspace} one, give {wanted}",
                    path.display()
                )));
            }
        }
        return Ok(vec![(keyspace, files)]);
    }
    let Some(keyspace) =
        aux_fields.iter().find_map(|aux_fields| aux_fields.get(KEYSPACE_AUX_FIELD))
    else {
        return Ok(vec![(KeyspaceName::Sharded, files)]);
    };
    if files.len() > 1 {
        let text = "give only the first file of a backup; the second is found by its name. Or add --keyspace";
        return Err(CliError::Usage(text.to_owned()));
    }
    if keyspace == "unsharded" {
        return Ok(vec![(KeyspaceName::Unsharded, files)]);
    }
    let Some(id) = aux_fields[0].get(BACKUP_ID_AUX_FIELD) else {
        return Ok(vec![(KeyspaceName::Sharded, files)]);
    };
    let advice = "; to restore the sharded keyspace alone, add --keyspace sharded";
    let second = open(&unsharded_file(&args.files[0]), advice)?;
    if second.aux_fields()?.get(BACKUP_ID_AUX_FIELD) != Some(id) {
        let first = &files[0].name;
        let second = second.name;
        return Err(CliError::Failed(format!(
            "{first} and {second} are not of the same backup{advice}"
        )));
    }
    Ok(vec![(KeyspaceName::Sharded, files), (KeyspaceName::Unsharded, vec![second])])
}

fn open(path: &Path, advice: &str) -> CliResult<RdbFile> {
    let name = path.display().to_string();
    match File::open(path) {
        Ok(file) => Ok(RdbFile { name, file, is_import: false }),
        Err(error) => Err(CliError::Failed(format!("cannot open {name}: {error}{advice}"))),
    }
}
