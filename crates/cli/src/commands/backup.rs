//! `annulet backup`: writes the databases to one RDB file, slot by slot, with DUMPSLOT.

use std::io::{self, BufReader, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use annulet_client::Value;
use annulet_commands::{RdbDialect, RdbEncoder, printable, read_libraries};
use annulet_net::clock;
use annulet_ring::{SLOT_COUNT, Slot};
use annulet_store::{Db, DumpDecoder};
use tempfile::NamedTempFile;

use crate::error::{CliError, CliResult, cannot_write};
use crate::output::{self, ProgressReporter, count, size};
use crate::transfer::args::{BackupArgs, ServerKind};
use crate::transfer::databases;
use crate::transfer::loss::ResetEpochSum;
use crate::transfer::target::{MODE_CHANGED, Target};
use crate::transfer::{DATABASES_AUX_FIELD, StopRequest, functions};

/// The number of slots whose first chunks are requested together.
const PIPELINE_SLOTS: usize = 32;
/// How often the dump of one slot is begun.
const ATTEMPTS_MAX: u32 = 8;
/// The pause before the second attempt. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(50);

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
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn dump_request(key: &[u8], cursor: &[u8]) -> Vec<Vec<u8>> {
    vec![b"DUMPSLOT".to_vec(), key.to_vec(), cursor.to_vec()]
}

/// Returns a key of each slot, in the order of the slots.
fn key_of_each_slot() -> Vec<Vec<u8>> {
    let mut keys = vec![Vec::new(); SLOT_COUNT];
    let mut missing = SLOT_COUNT;
    for key in (0_u32..).map(|number| number.to_string().into_bytes()) {
        let known = &mut keys[Slot::of_key(&key).index()];
        if known.is_empty() {
            (*known, missing) = (key, missing - 1);
        }
        if missing == 0 {
            break;
        }
    }
    keys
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
        let mut file =
            Self { path, output, written: WriteCheckpoint { encoder, bytes: 0, keys: 0 } };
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
        let mut progress = BackupProgress { reporter: ProgressReporter::new(), total_keys, stop };
        // One dump has all sharded databases of its slot. An unsharded database is one slot.
        let (sharded, unsharded): (Vec<u8>, Vec<u8>) =
            target.databases.targets().into_iter().partition(|db| target.sharded.contains(*db));
        let sharded = sharded.first().map(|db| (*db, key_of_each_slot()));
        let unsharded = unsharded.into_iter().map(|db| (db, vec![b"any".to_vec()]));
        for (db, keys) in sharded.into_iter().chain(unsharded) {
            target.select(db);
            target.send_queue().await?;
            for keys in keys.chunks(PIPELINE_SLOTS) {
                let requests = Vec::from_iter(keys.iter().map(|key| dump_request(key, b"0")));
                for (key, reply) in keys.iter().zip(target.pipeline(&requests).await?) {
                    self.write_slot(target, (db, key), reply, &mut progress).await?;
                }
            }
        }
        Ok(())
    }

    /// Writes the slot of `key`, given the first reply. A dump that fails is taken out of the file, and begun again.
    async fn write_slot(
        &mut self,
        target: &mut Target,
        (db, key): (u8, &[u8]),
        mut reply: Value,
        progress: &mut BackupProgress<'_>,
    ) -> CliResult {
        let checkpoint = self.written;
        let mut decoder = DumpDecoder::default();
        let mut attempts = 1;
        let is_sharded = target.sharded.contains(db);
        let failed = |reason: &dyn std::fmt::Display| {
            CliError::Failed(match is_sharded {
                true => {
                    format!("cannot read slot {}: {reason}", Slot::of_key(key))
                }
                false => format!("cannot read unsharded database {db}: {reason}"),
            })
        };
        loop {
            progress.stop.check()?;
            let cursor: &[u8] = match (&reply, reply.as_elements()) {
                (_, Some([Value::Bulk(cursor), Value::Bulk(chunk)])) => {
                    let is_last = **cursor == *b"0";
                    let entries = decoder.decode(chunk, is_last).map_err(|_| {
                        failed(&"the reply is malformed; use the version of annulet that the nodes run")
                    })?;
                    for entry in entries {
                        if entry.db.is_unsharded() == is_sharded {
                            return Err(CliError::Failed(MODE_CHANGED.to_owned()));
                        }
                        let db = entry.db.number();
                        // A slot may still hold keys from before a change of mode, which no client sees.
                        if Db::select(db, target.sharded) != Some(entry.db)
                            || target.databases.excludes(db.into())
                        {
                            continue;
                        }
                        let encoder = &mut self.written.encoder;
                        let records = encoder.key(db, &entry.key, entry.expires_at, entry.value());
                        self.append(&records.map_err(|reason| {
                            let key = printable(&entry.key);
                            CliError::Failed(format!(
                                "cannot write the key '{key}' of database {db}: {reason}"
                            ))
                        })?)?;
                        self.written.keys += 1;
                    }
                    let WriteCheckpoint { keys, bytes, .. } = self.written;
                    let text = format!("{}, {}", count(keys, "key"), size(bytes));
                    progress.reporter.show(keys, progress.total_keys, &text);
                    if is_last {
                        return Ok(());
                    }
                    cursor
                }
                (Value::Error(error), _)
                    if attempts == ATTEMPTS_MAX
                        && error.message.starts_with("The dump has ended") =>
                {
                    return Err(failed(&format!(
                        "its dump was aborted {ATTEMPTS_MAX} times. Unless another backup runs, its large keys are written to and need too much memory meanwhile; pause their writers, or raise maxmemory"
                    )));
                }
                (Value::Error(error), _) if attempts == ATTEMPTS_MAX || error.code == "ERR" => {
                    return Err(failed(error));
                }
                (Value::Error(_), _) => {
                    tokio::time::sleep(FIRST_PAUSE * (1 << (attempts - 1))).await;
                    (self.written, decoder, attempts) =
                        (checkpoint, DumpDecoder::default(), attempts + 1);
                    let position = self.output.seek(SeekFrom::Start(checkpoint.bytes));
                    position.map_err(|error| cannot_write(&self.path, &error))?;
                    b"0"
                }
                _ => return Err(failed(&"unexpected reply")),
            };
            reply =
                target.pipeline(&[dump_request(key, cursor)]).await?.pop().unwrap_or(Value::Null);
        }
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
        let Self { path, output, written } = self;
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
