//! Loads RDB files in two passes: the first checks everything and changes nothing, the second writes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Seek, Write};

use annulet_commands::{RdbKey, RdbReader, RdbRecord, RestorePlan, printable};
use annulet_store::DATABASES;

use super::target::{KeyCounts, Target};
use super::{StopRequest, deadlines};
use crate::error::{CliError, CliResult};
use crate::output::{ProgressReporter, count, size};

/// Progress is shown after this many bytes of a file.
const PROGRESS_BYTES: u64 = 256 * 1024;
/// The most facts of a file that are kept.
const FACTS_MAX: usize = 64;

/// An open RDB file.
pub(crate) struct RdbFile {
    /// Its path or its server, for people.
    pub(crate) name: String,
    pub(crate) file: File,
}

/// What the first pass has found in a file.
#[derive(Default)]
pub(crate) struct CheckedFile {
    /// The number of records that annulet cannot hold.
    pub(crate) unsupported: u64,
    /// Whether keys of the first 16 databases are among them.
    pub(crate) lacks_keys: bool,
}

/// The keys that the second pass has written.
#[derive(Default)]
pub(crate) struct LoadedKeys {
    pub(crate) counts: KeyCounts,
    /// The number of keys that were left out because they have expired.
    pub(crate) expired: u64,
}

/// One pass over a file, which shows its progress.
struct Pass<'a> {
    source: &'a RdbFile,
    reader: RdbReader<BufReader<&'a File>>,
    verb: &'static str,
    progress: ProgressReporter,
    total_bytes: u64,
    shown_bytes: u64,
}

impl<'a> Pass<'a> {
    fn next(&mut self, stop: &StopRequest) -> CliResult<Option<RdbRecord>> {
        stop.check()?;
        let (done, total) = (self.reader.position(), self.total_bytes);
        if done >= self.shown_bytes + PROGRESS_BYTES {
            self.shown_bytes = done;
            let text =
                format!("{} {}: {} of {}", self.verb, self.source.name, size(done), size(total));
            self.progress.show(done, total, &text);
        }
        self.reader.next_record().map_err(|error| self.source.failed(error))
    }
}

impl RdbFile {
    fn failed(&self, error: impl std::fmt::Display) -> CliError {
        CliError::Failed(format!("cannot read {}: {error}", self.name))
    }

    fn pass(&self, verb: &'static str) -> CliResult<Pass<'_>> {
        (&self.file).rewind().map_err(|error| self.failed(error))?;
        let total_bytes = self.file.metadata().map_err(|error| self.failed(error))?.len();
        let reader = RdbReader::new(BufReader::with_capacity(64 * 1024, &self.file));
        let (reader, progress) = (reader.map_err(|it| self.failed(it))?, ProgressReporter::new());
        Ok(Pass { source: self, reader, verb, progress, total_bytes, shown_bytes: 0 })
    }

    /// Returns the facts at the beginning of the file, by name.
    pub(crate) fn facts(&self) -> CliResult<BTreeMap<String, String>> {
        let (mut pass, mut facts) = (self.pass("reading")?, BTreeMap::new());
        while facts.len() < FACTS_MAX
            && let Ok(Some(RdbRecord::Auxiliary { name, value })) = pass.reader.next_record()
        {
            facts.insert(printable(&name), printable(&value));
        }
        Ok(facts)
    }

    /// Reads the whole file, and lists on stderr what annulet cannot hold.
    pub(crate) fn check(&self, stop: &StopRequest) -> CliResult<CheckedFile> {
        let (mut pass, mut checked) = (self.pass("checking")?, CheckedFile::default());
        while let Some(record) = pass.next(stop)? {
            let (description, is_key) = match record {
                RdbRecord::Auxiliary { .. } => continue,
                RdbRecord::Unsupported { description, is_key } => (description, is_key),
                RdbRecord::Key(mut key) => {
                    let Err(reason) = plan(&mut key) else { continue };
                    let (name, db) = (printable(&key.key), key.db);
                    (format!("the key '{name}' of database {db}: {reason}"), db < DATABASES.into())
                }
            };
            checked.unsupported += 1;
            checked.lacks_keys |= is_key;
            name_unsupported(&pass.progress, &self.name, &description);
        }
        Ok(checked)
    }

    /// Writes the keys that [`check`](Self::check) has not listed, with suspended deadlines. Leaves out keys that expire before
    /// `expired_before`, in milliseconds since 1970.
    pub(crate) async fn load(
        &self,
        target: &mut Target,
        expired_before: i64,
        loaded: &mut LoadedKeys,
        stop: &StopRequest,
    ) -> CliResult {
        let mut pass = self.pass("loading")?;
        while let Some(record) = pass.next(stop)? {
            let RdbRecord::Key(mut key) = record else { continue };
            let Ok((db, plan)) = plan(&mut key) else { continue };
            if key.expires_at.is_some_and(|deadline| deadline < expired_before) {
                loaded.expired += 1;
                continue;
            }
            loaded.counts[usize::from(db)] += 1;
            for mut words in plan.commands(&key.key, key.expires_at) {
                deadlines::suspend(&mut words).map_err(|reason| self.failed(reason))?;
                target.push(db, words).await?;
            }
        }
        target.send_queue().await.map(drop)
    }
}

/// Takes the payload of a key, and returns its database and how to restore it, or the reason why annulet cannot hold it.
fn plan(key: &mut RdbKey) -> Result<(u8, RestorePlan), String> {
    let db = database(key.db)?;
    let plan = RestorePlan::new(std::mem::take(&mut key.payload));
    let plan = plan.and_then(|plan| plan.check().map(|()| plan)).map_err(|error| {
        format!(
            "its value is empty or damaged, or is a stream with entries released by XNACK ({error})"
        )
    })?;
    key.expires_at.map(|deadline| deadlines::suspended(deadline, false)).transpose()?;
    for deadline in plan.field_deadlines() {
        deadlines::suspended(deadline.cast_signed(), true)?;
    }
    Ok((db, plan))
}

/// Returns the number of a database, or the reason why annulet has no such database.
pub(crate) fn database(number: u64) -> Result<u8, &'static str> {
    u8::try_from(number).ok().filter(|db| *db < DATABASES).ok_or("annulet has databases 0 to 15")
}

/// Prints to stderr that annulet cannot hold something of `source`.
pub(crate) fn name_unsupported(progress: &ProgressReporter, source: &str, description: &str) {
    // stderr may be closed.
    let print = || _ = writeln!(std::io::stderr(), "unsupported in {source}: {description}");
    match progress {
        ProgressReporter::Bar(bar) => bar.suspend(print),
        ProgressReporter::Lines(_) => print(),
    }
}

/// Checks files. Fails if annulet cannot hold all of them, unless `skips` allows that.
pub(crate) fn check_all<'a>(
    files: impl IntoIterator<Item = &'a RdbFile>,
    skips: bool,
    stop: &StopRequest,
) -> CliResult<CheckedFile> {
    let mut all = CheckedFile::default();
    for file in files {
        let checked = file.check(stop)?;
        all.unsupported += checked.unsupported;
        all.lacks_keys |= checked.lacks_keys;
    }
    if all.unsupported > 0 && !skips {
        return Err(CliError::Failed(format!(
            "annulet cannot hold the {} listed above, and has changed nothing; add --skip-unsupported to load the rest",
            count(all.unsupported, "item")
        )));
    }
    Ok(all)
}

/// Returns the end of a summary that counts what was skipped; empty for 0.
pub(crate) fn skipped_note(unsupported: u64) -> String {
    match unsupported {
        0 => String::new(),
        _ => format!("; skipped {}", count(unsupported, "unsupported item")),
    }
}
