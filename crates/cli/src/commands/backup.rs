//! `annulet backup`: writes the databases to one RDB file, with DUMPSLOT.
//!
//! One transaction begins the dumps of all slots, so the sharded databases are saved as they were at one moment. If one of those dumps
//! fails, all begin again. Each unsharded database has one dump, and its own moment. A key that MOVE carries between two moments would
//! be saved twice or not at all, so the whole backup then begins again.

use std::collections::{HashSet, VecDeque};
use std::io::{self, BufReader, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use annulet_client::{ServerError, Value};
use annulet_commands::{RdbDialect, RdbEncoder, read_libraries};
use annulet_net::clock;
use annulet_ring::{Slot, printable};
use annulet_store::{Db, DumpDecoder, DumpedEntry};
use tempfile::NamedTempFile;

use crate::error::{CliError, CliResult, cannot_write};
use crate::output::{self, ProgressReporter, count, size};
use crate::transfer::all_slots::Words;
use crate::transfer::args::{BackupArgs, ServerKind};
use crate::transfer::databases;
use crate::transfer::loss::{MoveCounts, ResetEpochSum};
use crate::transfer::target::{MODE_CHANGED, Target};
use crate::transfer::{DATABASES_AUX_FIELD, StopRequest, all_slots, functions, info_field};

/// The number of slots whose next chunks are requested together.
const PIPELINE_SLOTS: usize = 32;
/// How often the dumps may fail while the topology stays the same.
const ATTEMPTS_MAX: u32 = 8;
/// How often all dumps are made while MOVE interferes.
const MOVE_ATTEMPTS_MAX: u32 = 3;
/// The pause before the second attempt, in milliseconds. It doubles with each further one.
const FIRST_PAUSE_MS: u64 = 250;
const PAUSE_MS_MAX: u64 = 2500;
/// How often a backup that waits for an older one asks whether it has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(args: &BackupArgs) -> CliResult {
    let stop = StopRequest::listen("run the backup again")?;
    let mut target = Target::connect(&args.node, args.db.clone().unwrap_or_default()).await?;
    let mut file = BackupFile::create(args)?;
    stop.remove_on_exit(file.output.get_ref().path());
    let written = async {
        let resets = ResetEpochSum::read(&mut target).await?;
        file.write_libraries(&functions::dump(&mut target).await?)?;
        file.write_databases(&mut target, &stop).await?;
        resets.check(&mut target).await?;
        file.finish().map_err(|error| cannot_write(&file.path, &error))
    };
    written.await.map_err(|error| CliError::Failed(format!("{error}\nNo file was written.")))?;
    output::print(&file.persist()?)
}

/// A file that is being written, under a temporary name. Dropping it removes the file.
struct BackupFile {
    path: PathBuf,
    output: BufWriter<NamedTempFile>,
    written: WriteCheckpoint,
    /// When the backup began, in Unix microseconds. Of two backups, the nodes let the older one go first.
    began_micros: u64,
}

/// What a file has so far. A copy is a checkpoint.
#[derive(Clone, Copy)]
struct WriteCheckpoint {
    encoder: RdbEncoder,
    bytes: u64,
    keys: u64,
}

/// Shows the progress of a backup.
struct BackupProgress<'a> {
    reporter: ProgressReporter,
    /// The number of keys at the start.
    total_keys: u64,
    stop: &'a StopRequest,
    /// Whether the backup has said that it waits for another one.
    has_waited: bool,
}

/// The dump of one slot, which has more chunks.
struct OpenDump<'a> {
    key: &'a [u8],
    cursor: Vec<u8>,
    decoder: DumpDecoder,
}

/// Why an attempt to read some dumps has failed.
enum AttemptError {
    /// A node has answered with this error.
    Refused(ServerError),
    /// An older backup runs, and has kept these requests from beginning their dumps.
    Busy(Vec<Words>),
    Fatal(CliError),
}

impl From<CliError> for AttemptError {
    fn from(error: CliError) -> Self {
        Self::Fatal(error)
    }
}

/// A reply to DUMPSLOT.
struct DumpReply<'a> {
    cursor: &'a [u8],
    chunk: &'a [u8],
    /// The slots that should be read next.
    slots: &'a [Value],
}

fn parse_reply(reply: &Value) -> Result<DumpReply<'_>, AttemptError> {
    match (reply, reply.as_elements()) {
        (_, Some([Value::Bulk(cursor), Value::Bulk(chunk), Value::Array(slots)])) => {
            Ok(DumpReply { cursor, chunk, slots })
        }
        (Value::Error(error), _) => Err(AttemptError::Refused(error.clone())),
        _ => Err(malformed().into()),
    }
}

fn is_busy(reply: &Value) -> bool {
    matches!(reply, Value::Error(error) if error.message.starts_with("Another backup"))
}

/// Begins a few dumps until no older backup refuses them. The transaction that begins all dumps is not used for this, because it makes the
/// clients wait.
async fn wait_for_turn(
    target: &mut Target,
    probes: &[Words],
    progress: &mut BackupProgress<'_>,
) -> CliResult {
    while target.pipeline(probes).await?.iter().any(is_busy) {
        if !std::mem::replace(&mut progress.has_waited, true) {
            progress.reporter.print("Waiting until another backup has ended.");
        }
        progress.stop.check()?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn malformed() -> CliError {
    CliError::Failed(
        "a reply to DUMPSLOT is malformed; use the version of annulet that the nodes run"
            .to_owned(),
    )
}

async fn topology_version(target: &mut Target) -> CliResult<Option<String>> {
    Ok(info_field(&target.checked_info().await?, "annulet_topology_version").map(str::to_owned))
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

impl BackupFile {
    /// Begins the file.
    fn create(args: &BackupArgs) -> CliResult<Self> {
        let path = args.file.clone();
        if path.metadata().is_ok_and(|existing| !existing.is_file()) {
            return Err(CliError::Usage(format!("{} is not a regular file", path.display())));
        }
        let file =
            tempfile::Builder::new().prefix(".annulet-backup-").tempfile_in(folder_of(&path));
        let output =
            BufWriter::with_capacity(256 * 1024, file.map_err(|it| cannot_write(&path, &it))?);
        let encoder = RdbEncoder::new(match args.server {
            ServerKind::Redis => RdbDialect::Redis,
            ServerKind::Redis7 => RdbDialect::Redis7,
            ServerKind::Valkey => RdbDialect::Valkey,
        });
        let written = WriteCheckpoint { encoder, bytes: 0, keys: 0 };
        let mut file = Self { path, output, written, began_micros: clock::unix_micros() };
        file.append(encoder.header().as_bytes())?;
        file.append(&RdbEncoder::auxiliary("ctime", &(clock::unix_millis() / 1000).to_string()))?;
        if let Some(chosen) = &args.db {
            let list = databases::list(chosen.targets());
            file.append(&RdbEncoder::auxiliary(DATABASES_AUX_FIELD, &list))?;
        }
        Ok(file)
    }

    fn append(&mut self, bytes: &[u8]) -> CliResult {
        self.written.bytes += bytes.len() as u64;
        self.output.write_all(bytes).map_err(|error| cannot_write(&self.path, &error))
    }

    /// Writes the libraries in a payload of FUNCTION DUMP.
    fn write_libraries(&mut self, payload: &[u8]) -> CliResult {
        let failed = |error| CliError::Failed(format!("cannot read the functions: {error}"));
        for code in read_libraries(payload).map_err(failed)? {
            let record = self.written.encoder.library(&code);
            self.append(&record)?;
        }
        Ok(())
    }

    async fn write_databases(&mut self, target: &mut Target, stop: &StopRequest) -> CliResult {
        let total_keys = target.key_counts().await?.iter().sum();
        let mut progress = BackupProgress {
            reporter: ProgressReporter::new(),
            total_keys,
            stop,
            has_waited: false,
        };
        // One dump has all sharded databases of its slot. An unsharded database is one slot.
        let (sharded, unsharded): (Vec<u8>, Vec<u8>) =
            target.databases.targets().into_iter().partition(|db| target.sharded.contains(*db));
        let sharded = sharded.first().map(|db| (*db, all_slots::keys()));
        // The sharded databases come last. A younger backup of the same databases would otherwise meet this one in the slot of each
        // unsharded database, and would repeat its transaction on all slots each time.
        let dumps = unsharded.iter().map(|db| (*db, vec![b"any".to_vec()]));
        let dumps = Vec::from_iter(dumps.chain(sharded));
        if let [(db, keys)] = &dumps[..] {
            return self.write_dumps(target, *db, keys, &mut progress).await;
        }
        let checkpoint = self.written;
        let mut attempts = 0;
        while attempts < MOVE_ATTEMPTS_MAX {
            let before = MoveCounts::read(target, &unsharded).await?;
            for (db, keys) in &dumps {
                self.write_dumps(target, *db, keys, &mut progress).await?;
            }
            let after = MoveCounts::read(target, &unsharded).await?;
            if after == before {
                return Ok(());
            }
            // A migration ends by itself.
            attempts += u32::from(after.epochs == before.epochs);
            progress
                .reporter
                .print("Beginning again: MOVE may have carried a key between two databases");
            self.go_back_to(checkpoint)?;
        }
        Err(CliError::Failed("the backup could lack the keys that MOVE carries into or out of an unsharded database; pause those clients, or shard these databases".to_owned()))
    }

    /// Takes everything after a checkpoint out of the file.
    fn go_back_to(&mut self, checkpoint: WriteCheckpoint) -> CliResult {
        self.written = checkpoint;
        let position = self.output.seek(SeekFrom::Start(checkpoint.bytes));
        position.map(drop).map_err(|error| cannot_write(&self.path, &error))
    }

    /// Writes the slots of `keys` as they are at one moment. An attempt that fails is taken out of the file.
    async fn write_dumps(
        &mut self,
        target: &mut Target,
        db: u8,
        keys: &[Vec<u8>],
        progress: &mut BackupProgress<'_>,
    ) -> CliResult {
        let checkpoint = self.written;
        let what = match target.sharded.contains(db) {
            true => "the sharded databases".to_owned(),
            false => format!("unsharded database {db}"),
        };
        let mut attempts = 0;
        let mut pause_ms = FIRST_PAUSE_MS;
        target.select(db);
        let mut version = topology_version(target).await?;
        let cursor = format!("@{}", self.began_micros);
        let begin = all_slots::transaction(keys, cursor.as_bytes());
        let mut probes = begin[..keys.len().min(PIPELINE_SLOTS)].to_vec();
        loop {
            wait_for_turn(target, &probes, progress).await?;
            let error = match self.try_dumps(target, db, (keys, &begin), progress).await {
                Ok(()) => return Ok(()),
                Err(AttemptError::Fatal(error)) => return Err(error),
                Err(AttemptError::Refused(error)) => error,
                Err(AttemptError::Busy(refused)) => {
                    probes = refused;
                    continue;
                }
            };
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            pause_ms = PAUSE_MS_MAX.min(2 * pause_ms);
            let before = std::mem::replace(&mut version, topology_version(target).await?);
            // A migration ends by itself.
            attempts += u32::from(before == version);
            if attempts == ATTEMPTS_MAX || ["ERR", "NOPERM"].contains(&&*error.code) {
                return Err(CliError::Failed(
                    match error.message.starts_with("The dump has ended") {
                        true => format!(
                            "cannot read {what}: the dump was aborted {ATTEMPTS_MAX} times. Unless keys were flushed, large keys are written to and need too much memory meanwhile; pause their writers, or raise maxmemory"
                        ),
                        false => format!("cannot read {what}: {error}"),
                    },
                ));
            }
            progress.reporter.print(&format!("Beginning again: {}", error.message));
            self.go_back_to(checkpoint)?;
        }
    }

    /// Begins the dumps of the slots of `keys` with the transaction `begin`, and writes all their chunks.
    async fn try_dumps(
        &mut self,
        target: &mut Target,
        db: u8,
        (keys, begin): (&[Vec<u8>], &[Words]),
        progress: &mut BackupProgress<'_>,
    ) -> Result<(), AttemptError> {
        progress.stop.check()?;
        target.call(db, "MULTI").await?;
        let begun = match all_slots::outcome(target.pipeline(begin).await?) {
            Value::Array(replies) if replies.len() == keys.len() => replies,
            Value::Error(error) => return Err(AttemptError::Refused(error)),
            _ => return Err(malformed().into()),
        };
        if begun.iter().any(is_busy) {
            let refused = begin.iter().zip(&begun).filter(|(_, reply)| is_busy(reply));
            let requests = refused.map(|(request, _)| request.clone()).take(PIPELINE_SLOTS);
            return Err(AttemptError::Busy(requests.collect()));
        }
        let mut open = VecDeque::new();
        for (key, reply) in keys.iter().zip(&begun) {
            let cursor = parse_reply(reply)?.cursor.to_vec();
            open.extend((cursor != b"0").then(|| OpenDump {
                key,
                cursor,
                decoder: DumpDecoder::default(),
            }));
        }
        while !open.is_empty() {
            let batch = Vec::from_iter(open.drain(..open.len().min(PIPELINE_SLOTS)));
            let requests =
                Vec::from_iter(batch.iter().map(|it| all_slots::request(it.key, &it.cursor)));
            let mut urgent = HashSet::new();
            for (mut dump, mut reply) in batch.into_iter().zip(target.pipeline(&requests).await?) {
                loop {
                    progress.stop.check()?;
                    let DumpReply { cursor, chunk, slots } = parse_reply(&reply)?;
                    urgent.extend(slots.iter().filter_map(Value::as_integer));
                    dump.cursor = cursor.to_vec();
                    let entries =
                        dump.decoder.decode(chunk, cursor == b"0").map_err(|_| malformed())?;
                    entries.iter().try_for_each(|entry| self.write_entry(target, db, entry))?;
                    // A large value is finished first, so that only one at a time is in memory.
                    if !dump.decoder.is_within_entry() {
                        break;
                    }
                    let next = target.pipeline(&[all_slots::request(dump.key, cursor)]).await?;
                    reply = next.into_iter().next().unwrap_or(Value::Null);
                }
                if dump.cursor != b"0" {
                    open.push_front(dump);
                }
            }
            if !urgent.is_empty() {
                open.make_contiguous()
                    .sort_by_cached_key(|it| !urgent.contains(&Slot::of_key(it.key).get().into()));
            }
            let WriteCheckpoint { keys, bytes, .. } = self.written;
            let text = format!("{}, {}", count(keys, "key"), size(bytes));
            progress.reporter.show(keys, progress.total_keys, &text);
        }
        Ok(())
    }

    /// Writes an entry of a dump that was begun in the database `selected`.
    fn write_entry(&mut self, target: &Target, selected: u8, entry: &DumpedEntry) -> CliResult {
        if entry.db.is_unsharded() == target.sharded.contains(selected) {
            return Err(CliError::Failed(MODE_CHANGED.to_owned()));
        }
        let db = entry.db.number();
        // A slot may still hold keys from before a change of mode, which no client sees.
        if Db::select(db, target.sharded) != Some(entry.db) || target.databases.excludes(db.into())
        {
            return Ok(());
        }
        let records = self.written.encoder.key(db, &entry.key, entry.expires_at, entry.value());
        self.append(&records.map_err(|reason| {
            let key = printable(&entry.key);
            CliError::Failed(format!("cannot write the key '{key}' of database {db}: {reason}"))
        })?)?;
        self.written.keys += 1;
        Ok(())
    }

    /// Writes the final version and the checksum, and syncs the file.
    fn finish(&mut self) -> io::Result<()> {
        self.output.write_all(&[RdbEncoder::END])?;
        self.output.flush()?;
        let mut file = self.output.get_ref().as_file();
        let length = self.written.bytes + 1;
        // An attempt that has failed may have written further.
        file.set_len(length)?;
        file.write_all_at(self.written.encoder.header().as_bytes(), 0)?;
        file.rewind()?;
        let checksum = RdbEncoder::checksum(BufReader::with_capacity(256 * 1024, file))?;
        self.written.bytes = length + checksum.len() as u64;
        file.write_all_at(&checksum, length)?;
        file.sync_all()
    }

    /// Gives a finished file its name. Returns a line that describes it.
    fn persist(self) -> CliResult<String> {
        let Self { path, output, written, .. } = self;
        let persist = || {
            output.into_inner()?.persist(&path)?;
            std::fs::File::open(folder_of(&path))?.sync_all()
        };
        persist().map_err(|error| cannot_write(&path, &error))?;
        let keys = count(written.keys, "key");
        let servers = written.encoder.compatible_servers();
        let path = path.display();
        let size = size(written.bytes);
        Ok(format!("{path}: {keys}, {size}; for annulet, {servers}"))
    }
}
