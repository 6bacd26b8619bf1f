//! Restores the commands of append-only files (AOF), in two passes as with RDB files: the first changes nothing, the second writes.

mod manifest;
mod source;

use annulet_commands::{CommandArgs, Flags, OwnedArgs, Run, Spec, find, resolve};
use annulet_ring::Slot;

pub(crate) use self::source::RestoreSource;
use super::StopRequest;
use super::args::LoadArgs;
use super::compression::CompressionPacer;
use super::load::{self, CheckReport};
use super::replay::{ReplayAction, ReplayStep, ReplayTranslator};
use super::skipped_keys::SkippedKeys;
use super::target::{Target, describe};
use crate::error::{CliError, CliResult};

/// How to get files without the commands that annulet cannot replay.
pub(crate) const REWRITE_ADVICE: &str = "To get a file without commands, run SAVE in a Redis that has this data, and restore its dump.rdb";

/// Checks that all commands can be replayed, lists those that annulet cannot hold, and applies those for function libraries to
/// `report`, which has the findings in the snapshots.
pub(crate) fn check_commands(
    sources: &[RestoreSource],
    target: &Target,
    args: &LoadArgs,
    report: &mut CheckReport,
    stop: &StopRequest,
) -> CliResult {
    let mut skipped = report.skipped_keys.clone();
    for source in sources {
        let mut used_slots = report.used_slots.remove(&source.name).unwrap_or_default();
        for file in &source.command_files {
            skipped.check_complete()?;
            // Each file begins in database 0.
            let mut translator = ReplayTranslator::new(sources.len() > 1);
            let mut pass = file.pass("checking")?;
            while let Some(words) = pass.next(stop)? {
                let shown = describe(&words);
                let refused = |reason: String| {
                    CliError::Failed(format!(
                        "cannot restore `{shown}` of {}: {reason}\nNothing was changed. {REWRITE_ADVICE}",
                        file.name
                    ))
                };
                if words.first().and_then(|name| find(name)).is_some_and(Spec::is_write) {
                    report.databases_with_keys.insert(translator.db);
                }
                let step = translator.translate(words, &target.databases, &mut skipped);
                let ReplayStep { action, unsupported } = step.map_err(refused)?;
                if let Some(reason) = unsupported {
                    report.unsupported += 1;
                    let description = format!("`{shown}` in database {}: {reason}", translator.db);
                    load::report_unsupported(&pass.progress, &file.name, &description);
                }
                match action {
                    ReplayAction::Ignore | ReplayAction::FlushAll => {}
                    ReplayAction::Function(_) if args.skip_functions => {}
                    ReplayAction::Function(words) => {
                        report.libraries.replay(&source.name, &words).map_err(refused)?
                    }
                    ReplayAction::Write { db, requests, .. } => {
                        for request in &requests {
                            let slots = check_request(request).map_err(refused)?;
                            used_slots.extend(slots.into_iter().map(|slot| (db, slot)));
                        }
                    }
                }
            }
        }
        report.used_slots.insert(source.name.clone(), used_slots);
    }
    check_disjoint(sources, report)
}

/// Returns the slots of the keys of a request. Fails if the request is not about keys.
fn check_request(request: &CommandArgs<'_>) -> Result<Vec<Slot>, String> {
    let owned = OwnedArgs::from_iter(request);
    let args = owned.as_args();
    let spec = resolve(args).map_err(|_| "annulet has no such command with these arguments")?;
    // A file from an untrusted place must not change users or settings.
    let uses_keys = [Flags::WRITE, Flags::READ].into_iter().any(|it| spec.flags.contains(it));
    let is_for_scripts = spec.is_script() || spec.name == "script|load";
    if !uses_keys && !is_for_scripts || matches!(spec.run, Run::Blocking(_)) {
        return Err("Redis writes no such command to an append-only file".to_owned());
    }
    Ok(spec.keys.positions(args).map(|at| Slot::of_key(args.at(at))).collect())
}

/// Fails if the commands of a source may change the keys of another source. Their number would not show that, as it does for snapshots.
fn check_disjoint(sources: &[RestoreSource], report: &CheckReport) -> CliResult {
    let slots = |source: &RestoreSource| &report.used_slots[&source.name];
    for (index, one) in sources.iter().enumerate() {
        for other in sources[..index].iter().filter(|it| it.has_commands() || one.has_commands()) {
            if !slots(one).is_disjoint(slots(other)) {
                return Err(CliError::Failed(format!(
                    "{} and {} have keys in the same slots, so the order of their writes is unknown; give only one of them\nNothing was changed. {REWRITE_ADVICE}",
                    other.name, one.name
                )));
            }
        }
    }
    Ok(())
}

/// Runs the commands that [`check_commands`] has accepted, with suspended deadlines. `skipped` has the skipped keys of the snapshots.
pub(crate) async fn replay_commands(
    sources: &[RestoreSource],
    target: &mut Target,
    pacer: &mut CompressionPacer<'_>,
    mut skipped: SkippedKeys,
    stop: &StopRequest,
) -> CliResult {
    for file in sources.iter().flat_map(|source| &source.command_files) {
        let mut translator = ReplayTranslator::new(sources.len() > 1);
        let mut pass = file.pass("replaying")?;
        while let Some(words) = pass.next(stop)? {
            let bytes = words.iter().map(|word| word.len() as u64).sum();
            let step = translator.translate(words, &target.databases, &mut skipped);
            step.map_err(|reason| file.failed(reason))?.action.queue(target).await?;
            pacer.pace(target, bytes, stop).await?;
        }
    }
    target.send_queue().await.map(drop)
}
