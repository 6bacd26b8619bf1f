//! Loads RDB files in two passes: the first checks everything and changes nothing, the second writes.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{BufReader, Seek};
use std::mem::take;

use annulet_commands::{
    CommandArgs, RdbKey, RdbReader, RdbRecord, RestorePlan, has_idempotent_ids,
};
use annulet_net::clock;
use annulet_ring::{Slot, printable};
use tokio::sync::mpsc;

use super::args::LoadArgs;
use super::compression::{CompressionEstimate, CompressionPacer};
use super::databases::{DatabaseMap, NO_SUCH_DATABASE};
use super::functions::SourceLibraries;
use super::loss::LossCounters;
use super::skipped_keys::SkippedKeys;
use super::target::{KeyCounts, QUEUE_BYTES_MAX, QUEUE_COMMANDS_MAX, Target};
use super::{StopRequest, deadlines, info_field};
use crate::error::{CliError, CliResult};
use crate::output::{ProgressReporter, count, size};

/// Progress is shown after this many bytes of a file.
pub(crate) const PROGRESS_BYTES: u64 = 256 * 1024;
/// The most aux fields of a file that are kept.
const AUX_FIELDS_MAX: usize = 64;

/// Why a stream with ids of `XADD IDMP` is listed.
pub(crate) const IDEMPOTENT_IDS: &str = "annulet keeps the stream, but not its ids of XADD IDMP";

/// An open RDB file.
pub(crate) struct RdbFile {
    /// Its path or its server, for people.
    pub(crate) name: String,
    pub(crate) file: File,
    /// Whether commands are replayed after it: those of an import, or of an append-only file.
    pub(crate) has_later_writes: bool,
}

/// What the first pass has found in the files.
#[derive(Default)]
pub(crate) struct CheckReport {
    /// The number of records that annulet cannot hold.
    pub(crate) unsupported: u64,
    /// Whether keys of the loaded databases may be among them, or have no elements. The second pass then decodes each value to find those keys.
    pub(crate) has_skipped_keys: bool,
    /// The skipped keys that do not belong to modules.
    pub(crate) skipped_keys: SkippedKeys,
    pub(crate) libraries: SourceLibraries,
    /// The databases that have keys in the files, chosen or not, by their numbers there.
    pub(crate) databases_with_keys: BTreeSet<u64>,
    /// The target databases and the slots in which each source has keys, by its name.
    pub(crate) used_slots: BTreeMap<String, HashSet<(u8, Slot)>>,
    /// A lower bound of the memory that the loaded keys take, in bytes.
    memory_bytes_min: u64,
    /// What compression may save, by target database and by whether the keys have a deadline.
    compression: BTreeMap<(u8, bool), CompressionEstimate>,
}

impl CheckReport {
    /// Checks that the target can take the keys, and then writes the function libraries. Changes no key.
    pub(crate) async fn prepare(&mut self, target: &mut Target, args: &LoadArgs) -> CliResult {
        // Reading the files may have taken longer than the node's `timeout`, and other clients may have written meanwhile.
        target.reconnect(&args.node).await?;
        if !args.flush {
            target.check_empty().await?;
        }
        self.check_capacity(target, args).await?;
        self.libraries.write(target, args.flush).await
    }

    /// Fails if annulet cannot hold everything, unless `--skip-unsupported` is given.
    pub(crate) fn check_supported(&self, args: &LoadArgs) -> CliResult {
        if self.unsupported == 0 || args.skip_unsupported {
            return Ok(());
        }
        Err(CliError::Failed(format!(
            "annulet cannot hold the {} listed above, and has changed nothing; add --skip-unsupported to load the rest",
            count(self.unsupported, "item")
        )))
    }

    /// Fails if only databases that are not chosen have keys, which suggests a mistake in `--db`. `verb` names the command.
    pub(crate) fn check_chosen(&self, databases: &DatabaseMap, verb: &str) -> CliResult {
        let found = &self.databases_with_keys;
        if found.is_empty() || found.iter().any(|db| !databases.excludes(*db)) {
            return Ok(());
        }
        Err(CliError::Failed(format!(
            "the chosen databases have no keys to {verb}, so nothing was changed; there are keys for --db {}",
            super::databases::list(found)
        )))
    }

    /// Fails if the keys cannot fit into the nodes, even with compression.
    async fn check_capacity(&self, target: &mut Target, args: &LoadArgs) -> CliResult {
        let LossCounters { capacity_bytes, compressing_nodes, .. } =
            LossCounters::read(&args.node, target).await?;
        let mut saved_bytes = 0;
        for (&(db, has_deadline), estimate) in &self.compression {
            // INFO shows the policy of the selected database. Only keys that it may evict are compressed.
            target.select(db);
            let info = target.checked_info().await?;
            let policy = info_field(&info, "maxmemory_policy").unwrap_or_default();
            if policy.starts_with("allkeys") || has_deadline && policy.starts_with("volatile") {
                saved_bytes += estimate.saved_bytes();
            }
        }
        let saved_bytes_max =
            compressing_nodes.iter().map(|node| node.saved_bytes_max).fold(0, u64::saturating_add);
        let needed_bytes = self.memory_bytes_min.saturating_sub(saved_bytes.min(saved_bytes_max));
        if needed_bytes <= capacity_bytes {
            return Ok(());
        }
        Err(CliError::Failed(format!(
            "the keys need at least {} and the nodes have {}, so nothing was changed; add nodes or raise maxmemory",
            size(needed_bytes),
            size(capacity_bytes)
        )))
    }
}

/// The keys that the second pass has written.
#[derive(Default)]
pub(crate) struct LoadedKeys {
    pub(crate) counts: KeyCounts,
    /// The number of keys that were left out because they have expired.
    pub(crate) expired: u64,
    /// Whether some key was written by several commands. An eviction between them would have left a part of its value.
    pub(crate) has_values_in_parts: bool,
    /// Whether a node has evicted keys meanwhile, which `--allow-evictions` permits.
    pub(crate) may_be_evicted: bool,
}

/// A command that creates a key, or a part of its value.
struct LoadCommand {
    db: u8,
    words: CommandArgs<'static>,
    /// Its size in bytes, or that of its string after decompression if that is larger.
    plain_bytes: u64,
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
        let done = self.reader.position();
        let total = self.total_bytes;
        if done >= self.shown_bytes + PROGRESS_BYTES {
            self.shown_bytes = done;
            let text =
                format!("{} {}: {} of {}", self.verb, self.source.name, size(done), size(total));
            self.progress.show(done, total, &text);
        }
        let record = self.reader.next_record().map_err(|error| self.source.failed(error))?;
        if record.is_none() && self.reader.position() < total && !self.source.has_later_writes {
            return Err(self.source.failed(
                "more data follows its end; if it is an append-only file, give it a name that ends with .aof",
            ));
        }
        Ok(record)
    }
}

impl RdbFile {
    pub(crate) fn failed(&self, error: impl std::fmt::Display) -> CliError {
        CliError::Failed(format!("cannot read {}: {error}", self.name))
    }

    fn pass(&self, verb: &'static str) -> CliResult<Pass<'_>> {
        (&self.file).rewind().map_err(|error| self.failed(error))?;
        let total_bytes = self.file.metadata().map_err(|error| self.failed(error))?.len();
        let reader = RdbReader::new(BufReader::with_capacity(64 * 1024, &self.file));
        let reader = reader.map_err(|it| self.failed(it))?;
        let progress = ProgressReporter::new();
        Ok(Pass { source: self, reader, verb, progress, total_bytes, shown_bytes: 0 })
    }

    /// Returns the aux fields at the beginning of the file, by name.
    pub(crate) fn aux_fields(&self) -> CliResult<BTreeMap<String, String>> {
        let mut pass = self.pass("reading")?;
        let mut aux_fields = BTreeMap::new();
        while aux_fields.len() < AUX_FIELDS_MAX
            && let Ok(Some(RdbRecord::Auxiliary { name, value })) = pass.reader.next_record()
        {
            aux_fields.insert(printable(&name), printable(&value));
        }
        Ok(aux_fields)
    }

    /// Returns the length of the RDB data in bytes. In an append-only file, commands follow it.
    pub(crate) fn length(&self, stop: &StopRequest) -> CliResult<u64> {
        let mut pass = self.pass("reading")?;
        while pass.next(stop)?.is_some() {}
        Ok(pass.reader.position())
    }

    /// Reads the whole file, and lists on stderr what annulet cannot hold. Returns a digest of the names of its keys, 0 for none.
    fn check(
        &self,
        databases: &DatabaseMap,
        args: &LoadArgs,
        report: &mut CheckReport,
        stop: &StopRequest,
    ) -> CliResult<u64> {
        let mut pass = self.pass("checking")?;
        let mut digest = 0_u64;
        let mut used_slots = HashSet::new();
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let now = clock::unix_millis();
        while let Some(record) = pass.next(stop)? {
            let description = match record {
                RdbRecord::Auxiliary { .. } => continue,
                RdbRecord::Library(_) if args.skip_functions => continue,
                RdbRecord::Library(code) => match report.libraries.add(&self.name, &code) {
                    Ok(()) => continue,
                    Err(description) => description,
                },
                RdbRecord::Unsupported { description, is_key } => {
                    report.has_skipped_keys |= is_key;
                    description
                }
                RdbRecord::Key(mut key) => {
                    report.databases_with_keys.insert(key.db);
                    if databases.excludes(key.db) {
                        continue;
                    }
                    let bytes = key.memory_bytes_min();
                    let is_live =
                        key.expires_at.is_none_or(|deadline| deadline > now.cast_signed());
                    if let Some(db) = databases.target(key.db).filter(|_| is_live) {
                        report
                            .compression
                            .entry((db, key.expires_at.is_some()))
                            .or_default()
                            .add(&key);
                    }
                    let has_ids = has_idempotent_ids(&key.payload);
                    let reason = match self.plan(&mut key, databases, true) {
                        Ok(None) => {
                            // A source that has written an empty key also counts it.
                            report.has_skipped_keys = true;
                            continue;
                        }
                        Ok(Some((db, _))) => {
                            used_slots.insert((db, Slot::of_key(&key.key)));
                            if is_live {
                                report.memory_bytes_min += bytes;
                                digest = digest.wrapping_add(hasher.hash_one((db, &key.key)));
                            }
                            if !has_ids {
                                continue;
                            }
                            IDEMPOTENT_IDS.to_owned()
                        }
                        Err(reason) => {
                            if let Some(db) = databases.target(key.db) {
                                report.has_skipped_keys = true;
                                report.skipped_keys.insert(db, key.key.clone());
                            }
                            reason
                        }
                    };
                    format!("the key '{}' of database {}: {reason}", printable(&key.key), key.db)
                }
            };
            report.unsupported += 1;
            report_unsupported(&pass.progress, &self.name, &description);
        }
        report.used_slots.insert(self.name.clone(), used_slots);
        Ok(digest)
    }

    /// Writes the chosen keys that [`check`](Self::check) has not listed, with suspended deadlines. Leaves out keys that expire before
    /// `expired_before`, in milliseconds since 1970.
    pub(crate) async fn load(
        &self,
        report: &CheckReport,
        target: &mut Target,
        pacer: &mut CompressionPacer<'_>,
        expired_before: i64,
        loaded: &mut LoadedKeys,
        stop: &StopRequest,
    ) -> CliResult {
        let databases = &target.databases.clone();
        let (sender, mut receiver) = mpsc::channel(1);
        let read = self.read_commands(report, databases, expired_before, loaded, stop, sender);
        let write = async move {
            while let Some(batch) = receiver.recv().await {
                for LoadCommand { db, words, plain_bytes } in batch {
                    target.push(db, words).await?;
                    pacer.pace(target, plain_bytes, stop).await?;
                }
            }
            target.send_queue().await.map(drop)
        };
        // The file is read while `write` waits for the node. `write` is never cancelled, so no command is under way when the caller resumes expiry.
        let (written, read) = tokio::join!(write, read);
        written.and(read)
    }

    /// Sends the commands that create the keys to a channel, in batches. Ends without an error if the receiver has gone.
    async fn read_commands(
        &self,
        report: &CheckReport,
        databases: &DatabaseMap,
        expired_before: i64,
        loaded: &mut LoadedKeys,
        stop: &StopRequest,
        sender: mpsc::Sender<Vec<LoadCommand>>,
    ) -> CliResult {
        let mut pass = self.pass("loading")?;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        while let Some(record) = pass.next(stop)? {
            // The receiver must also get its turn while many keys are left out, or its pipeline could time out.
            tokio::task::coop::consume_budget().await;
            let RdbRecord::Key(mut key) = record else { continue };
            // A string that the file has compressed takes more memory than its command.
            let mut string_bytes = key.string_length();
            let Ok(Some((db, plan))) = self.plan(&mut key, databases, report.has_skipped_keys)
            else {
                continue;
            };
            if key.expires_at.is_some_and(|deadline| deadline < expired_before) {
                loaded.expired += 1;
                continue;
            }
            loaded.counts[usize::from(db)] += 1;
            for (index, mut words) in plan.commands(&key.key, key.expires_at).enumerate() {
                loaded.has_values_in_parts |= index > 0;
                deadlines::suspend(&mut words, self.has_later_writes)
                    .map_err(|reason| self.failed(reason))?;
                let bytes: usize = words.iter().map(|word| word.len()).sum();
                let words = Vec::from_iter(words.into_iter().map(|it| it.into_owned().into()));
                let plain_bytes = string_bytes.take().unwrap_or(0).max(bytes as u64);
                batch.push(LoadCommand { db, words, plain_bytes });
                batch_bytes += bytes;
                if batch.len() >= QUEUE_COMMANDS_MAX || batch_bytes >= QUEUE_BYTES_MAX {
                    let Ok(()) = sender.send(take(&mut batch)).await else { return Ok(()) };
                    batch_bytes = 0;
                }
            }
        }
        _ = sender.send(batch).await;
        Ok(())
    }

    /// Takes the payload of a key, and returns its database and how to restore it, or the reason why annulet cannot hold it.
    /// If it `decodes` the value, it returns `None` for a collection without elements, which is left out as in Redis.
    fn plan(
        &self,
        key: &mut RdbKey,
        databases: &DatabaseMap,
        decodes: bool,
    ) -> Result<Option<(u8, RestorePlan)>, String> {
        let db = databases.target(key.db).ok_or(NO_SUCH_DATABASE)?;
        let invalid = |error| {
            format!(
                "its value is damaged, or in a format that annulet lacks, such as a stream after XNACK ({error})"
            )
        };
        let plan = RestorePlan::new(take(&mut key.payload)).map_err(invalid)?;
        if decodes && plan.check_is_empty().map_err(invalid)? {
            return Ok(None);
        }
        key.expires_at
            .map(|deadline| deadlines::suspended(deadline, false, self.has_later_writes))
            .transpose()?;
        for deadline in plan.field_deadlines() {
            deadlines::suspended(deadline.cast_signed(), true, self.has_later_writes)?;
        }
        Ok(Some((db, plan)))
    }
}

/// Prints to stderr that annulet cannot hold something of `source`.
pub(crate) fn report_unsupported(progress: &ProgressReporter, source: &str, description: &str) {
    progress.print(&format!("unsupported in {source}: {description}"));
}

/// Checks the files. Fails if two have the same keys.
pub(crate) fn check_all<'a>(
    files: impl IntoIterator<Item = &'a RdbFile>,
    databases: &DatabaseMap,
    args: &LoadArgs,
    stop: &StopRequest,
) -> CliResult<CheckReport> {
    let mut all = CheckReport::default();
    let mut names = BTreeMap::new();
    for file in files {
        let digest = file.check(databases, args, &mut all, stop)?;
        if let Some(other) = names.insert(digest, &file.name).filter(|_| digest != 0) {
            return Err(CliError::Failed(format!(
                "{other} and {} have the same keys, so nothing was changed; give only one of them",
                file.name
            )));
        }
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
