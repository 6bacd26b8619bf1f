//! The spill file: values by id in an SQLite database (docs/internals/memory.md#spilling).
//!
//! It is scratch space, so it is never synced, and is replaced at every start. One connection writes. Each reader has a connection of
//! its own, and with SQLite's write-ahead log waits for no writer. Every value ends with a CRC-32 of its id and its bytes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_net::fs::{self, DirectoryLock};
use annulet_store::{MemoryValueStore, StoredValue, ValueStore};
use parking_lot::Mutex;
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, ffi};

use crate::error::DiskError;

/// The least space that a spill file can be given, in bytes.
pub const SPILL_FILE_BYTES_MIN: u64 = 2 * WAL_BYTES_MAX;

/// The subfolder of `spill_dir` with the files. It lets `spill_dir` and `data_dir` be the same directory.
const FOLDER: &str = "spill";
/// The database and its write-ahead log.
const FILES: [&str; 2] = ["values.sqlite", "values.sqlite-wal"];
const PAGE_BYTES: u64 = 4096;
/// The write-ahead log is copied to the database when it has this many bytes.
const CHECKPOINT_BYTES: u64 = 4 * 1024 * 1024;
/// The space for the write-ahead log: [`CHECKPOINT_BYTES`] and the largest transaction.
const WAL_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The database does not grow into the last bytes of its file system. Removing values needs some, and so may a data directory.
const FREE_BYTES_MIN: u64 = 2 * WAL_BYTES_MAX;
/// A file system with fewer free bytes counts as full: a checkpoint may not fit.
const FULL_FILE_SYSTEM_BYTES: u64 = CHECKPOINT_BYTES;
/// Values that one transaction removes. Each may change a few pages.
const REMOVALS_PER_TRANSACTION: usize = 256;
/// Idle reader connections that are kept.
const IDLE_READERS_MAX: usize = 8;
/// How long a checkpoint waits for reads under way, and a read for a checkpoint.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates an empty store of at most `bytes_max` bytes in `directory`, in place of that of an earlier process. In the simulation it
/// is in memory.
///
/// # Errors
/// When the directory is in use or cannot be written.
pub fn open_value_store(
    directory: &Path,
    bytes_max: u64,
) -> Result<Box<dyn ValueStore>, DiskError> {
    Ok(match cfg!(annulet_sim) {
        true => Box::new(MemoryValueStore::new(bytes_max)),
        false => Box::new(SpillFile::create(directory.join(FOLDER), bytes_max)?),
    })
}

struct SpillFile {
    folder: PathBuf,
    pages_max: u64,
    writer: Mutex<Connection>,
    readers: Mutex<Vec<Connection>>,
    size_bytes: AtomicU64,
    /// Declared last, so that it is released after the connections are closed.
    _lock: DirectoryLock,
}

impl SpillFile {
    fn create(folder: PathBuf, bytes_max: u64) -> Result<Self, DiskError> {
        fs::create_directory(&folder)
            .map_err(DiskError::io(&folder, "create the spill directory"))?;
        let lock = fs::lock_directory(&folder)
            .map_err(DiskError::io(&folder, "lock the spill directory"))?;
        let _lock = lock.ok_or_else(|| DiskError::InUse { path: folder.clone() })?;
        for path in FILES.map(|name| folder.join(name)) {
            if let Err(error) = fs::remove(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(DiskError::io(&path, "remove")(error));
            }
        }
        let path = folder.join(FILES[0]);
        let create = || {
            let writer = connect(&path, OpenFlags::SQLITE_OPEN_CREATE)?;
            writer.execute_batch(&format!(
                "PRAGMA page_size = {PAGE_BYTES};
                 PRAGMA journal_mode = WAL;
                 PRAGMA wal_autocheckpoint = 0;
                 PRAGMA journal_size_limit = {CHECKPOINT_BYTES};
                 PRAGMA secure_delete = OFF;
                 PRAGMA temp_store = MEMORY;
                 PRAGMA cache_size = -4096;
                 CREATE TABLE spilled (id INTEGER PRIMARY KEY, value BLOB NOT NULL);"
            ))?;
            Ok(writer)
        };
        let writer = create().map_err(io_error).map_err(DiskError::io(&path, "create"))?;
        let pages_max = bytes_max.saturating_sub(WAL_BYTES_MAX) / PAGE_BYTES;
        Ok(Self {
            folder,
            pages_max,
            writer: Mutex::new(writer),
            readers: Mutex::default(),
            size_bytes: AtomicU64::new(0),
            _lock,
        })
    }

    /// Makes changes in one transaction, within the limits of the file and of its write-ahead log.
    fn transact(&self, change: impl FnOnce(&Connection) -> rusqlite::Result<()>) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let [database_bytes, wal_bytes] = self.file_sizes();
        let available_bytes = fs::available_bytes(&self.folder)?;
        let growth_bytes = available_bytes.saturating_sub(FREE_BYTES_MIN);
        // SQLite raises the limit to the pages that it has, and takes 0 for "unchanged".
        let pages_max =
            self.pages_max.min(database_bytes.saturating_add(growth_bytes) / PAGE_BYTES).max(1);
        let outcome = (|| {
            if wal_bytes > CHECKPOINT_BYTES {
                // RESTART waits for the readers of the log, so that this transaction overwrites it from its beginning.
                writer.query_row("PRAGMA wal_checkpoint(RESTART)", [], |_| Ok(()))?;
            }
            writer.pragma_update_and_check(
                None,
                "max_page_count",
                pages_max.cast_signed(),
                |_| Ok(()),
            )?;
            let transaction = writer.transaction()?;
            change(&transaction)?;
            transaction.commit()
        })();
        self.size_bytes.store(self.file_sizes().iter().sum(), Relaxed);
        let Err(error) = outcome.map_err(io_error) else { return Ok(()) };
        // SQLite has one error for its page limit and for ENOSPC. Removals free pages, but no space for the write-ahead log.
        if error.kind() == io::ErrorKind::StorageFull
            && available_bytes.min(fs::available_bytes(&self.folder)?) < FULL_FILE_SYSTEM_BYTES
        {
            return Err(io::Error::other("no space left on the file system of spill-dir"));
        }
        Err(error)
    }

    /// Removes values in one transaction.
    fn delete(&self, ids: &[u64]) -> io::Result<()> {
        self.transact(|connection| {
            let mut delete = connection.prepare_cached("DELETE FROM spilled WHERE id = ?")?;
            ids.iter().try_for_each(|id| delete.execute([id.cast_signed()]).map(drop))
        })
    }

    /// Returns the sizes of [`FILES`]. Opens none of them: closing a file would release SQLite's POSIX locks on it.
    fn file_sizes(&self) -> [u64; 2] {
        FILES.map(|name| fs::size(&self.folder.join(name)).unwrap_or(0))
    }
}

impl ValueStore for SpillFile {
    fn write(&self, values: Vec<StoredValue>) -> io::Result<()> {
        self.transact(|connection| {
            let mut insert =
                connection.prepare_cached("INSERT OR REPLACE INTO spilled VALUES (?, ?)")?;
            values.into_iter().try_for_each(|StoredValue { id, mut bytes }| {
                bytes.extend_from_slice(&checksum(id, &bytes));
                insert.execute((id.cast_signed(), bytes)).map(drop)
            })
        })
    }

    fn read(&self, id: u64) -> io::Result<Vec<u8>> {
        let idle = self.readers.lock().pop();
        let reader = idle
            .map_or_else(|| connect(&self.folder.join(FILES[0]), OpenFlags::empty()), Ok)
            .map_err(io_error)?;
        let row = reader.prepare_cached("SELECT value FROM spilled WHERE id = ?").and_then(
            |mut select| select.query_row([id.cast_signed()], |row| row.get(0)).optional(),
        );
        let damaged = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
        let mut bytes: Vec<u8> =
            row.map_err(io_error)?.ok_or_else(|| damaged("it is missing in the spill file"))?;
        let (value, stored) = bytes.split_last_chunk().ok_or_else(|| damaged("it is truncated"))?;
        if checksum(id, value) != *stored {
            return Err(damaged("checksum mismatch"));
        }
        bytes.truncate(value.len());
        // After an error the connection is closed instead, with the pages that it has cached.
        let mut readers = self.readers.lock();
        if readers.len() < IDLE_READERS_MAX {
            readers.push(reader);
        }
        Ok(bytes)
    }

    fn remove(&self, ids: &[u64]) -> io::Result<()> {
        let mut ids = ids.to_vec();
        // Neighbours share pages.
        ids.sort_unstable();
        let mut batches = ids.rchunks(REMOVALS_PER_TRANSACTION).collect::<Vec<_>>();
        let mut outcome = Ok(());
        while let Some(batch) = batches.pop() {
            match self.delete(batch) {
                Ok(()) => {}
                Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
                // A damaged value has rolled back the removal of the others.
                Err(_) if batch.len() > 1 => batches.extend(batch.chunks(1)),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Relaxed)
    }
}

fn connect(path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    // "unix-excl" keeps the index of the write-ahead log on the heap. In a mapped file, an I/O error would end the process with SIGBUS.
    // It needs every connection to be writable.
    let flags = flags | OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags_and_vfs(path, flags, "unix-excl")?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.execute_batch("PRAGMA synchronous = OFF; PRAGMA cache_size = -512;")?;
    Ok(connection)
}

fn checksum(id: u64, value: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&id.to_le_bytes());
    hasher.update(value);
    hasher.finalize().to_le_bytes()
}

/// Converts an error to the kind that [`ValueStore`] specifies.
fn io_error(error: rusqlite::Error) -> io::Error {
    let is_read_error = error.sqlite_error().is_some_and(|it| {
        matches!(
            it.extended_code.get(),
            ffi::SQLITE_IOERR_READ | ffi::SQLITE_IOERR_SHORT_READ | ffi::SQLITE_IOERR_CORRUPTFS
        )
    });
    match error.sqlite_error_code() {
        Some(ErrorCode::DiskFull) => io::Error::new(
            io::ErrorKind::StorageFull,
            "the spill file has reached spill-max, or its disk is full",
        ),
        code if is_read_error || code == Some(ErrorCode::DatabaseCorrupt) => {
            io::Error::new(io::ErrorKind::InvalidData, error)
        }
        _ => io::Error::other(error),
    }
}

#[cfg(all(test, not(annulet_sim)))]
mod tests {
    use super::*;

    fn batch(ids: std::ops::Range<u64>) -> Vec<StoredValue> {
        ids.map(|id| StoredValue { id, bytes: id.to_le_bytes().repeat(500) }).collect()
    }

    #[test]
    fn the_file_stays_within_its_limit_and_reuses_the_space_of_removed_values() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = open_value_store(directory.path(), SPILL_FILE_BYTES_MIN).expect("a store");
        let mut next = 0;
        for _ in 0..4 {
            let first = next;
            let error = loop {
                match store.write(batch(next..next + 250)) {
                    Ok(()) => next += 250,
                    Err(error) => break error,
                }
            };
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
            assert!(next - first >= 3500 && store.size_bytes() <= SPILL_FILE_BYTES_MIN);
            assert_eq!(
                store.read(next - 1).expect("a value"),
                (next - 1).to_le_bytes().repeat(500)
            );
            assert!(store.read(next).is_err(), "a batch is written whole or not at all");
            store.remove(&(first..next).collect::<Vec<_>>()).expect("removed");
        }
    }

    #[test]
    fn a_damaged_page_does_not_keep_other_values_from_being_removed() {
        use std::os::unix::fs::FileExt;
        let directory = tempfile::tempdir().expect("a directory");
        let store = open_value_store(directory.path(), SPILL_FILE_BYTES_MIN).expect("a store");
        // Enough for the first pages to leave the write-ahead log and the cache.
        (0..12).for_each(|it| store.write(batch(it * 250..(it + 1) * 250)).expect("written"));
        let path = directory.path().join(FOLDER).join(FILES[0]);
        let file = std::fs::File::options().write(true).open(path).expect("the file");
        file.write_all_at(&[0xff; PAGE_BYTES as usize], 100 * PAGE_BYTES).expect("written");
        let ids: Vec<_> = (0..3000).collect();
        assert_eq!(store.remove(&ids).map_err(|it| it.kind()), Err(io::ErrorKind::InvalidData));
        // Its neighbours stay too, since a removal rebalances adjacent pages.
        let kept = ids.iter().filter(|id| store.read(**id).is_ok()).count();
        assert!(kept < 10, "{kept} values");
    }

    #[test]
    fn a_directory_has_one_user_and_begins_empty() {
        let directory = tempfile::tempdir().expect("a directory");
        let open = || open_value_store(directory.path(), SPILL_FILE_BYTES_MIN);
        let store = open().expect("a store");
        store.write(batch(0..1)).expect("written");
        assert!(matches!(open(), Err(DiskError::InUse { .. })));
        assert_eq!(store.read(0).expect("a value"), batch(0..1)[0].bytes);
        let files = std::fs::read_dir(directory.path().join(FOLDER)).expect("a folder").flatten();
        assert!(files.map(|it| it.file_name()).all(|it| !it.to_string_lossy().ends_with("-shm")));
        drop(store);
        assert!(open().expect("a store").read(0).is_err());
    }
}
