//! Copies keys by name: gives a key of the target the present value of the cluster's key, or deletes it.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use annulet_client::{ServerError, Value};
use annulet_commands::{CommandArgs, RdbDialect, RdbEncodeError, RestorePlan, SUSPENDED_DEADLINES};
use annulet_ring::printable;

use super::link::{ExportError, ExportResult, Link};
use crate::output::size;
use crate::transfer::target::KeyCounts;

/// The most keys that are read together, and the most commands that are sent to the target together.
pub(super) const BATCH_KEYS: usize = 1024;
/// A batch ends with the value or the command that fills this many bytes.
const BATCH_BYTES: usize = 1024 * 1024;
/// The most memory for the keys that are left out, in bytes.
const SKIPPED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory of such a key besides its name and its reason.
const SKIPPED_KEY_BYTES: usize = 128;
const FILTER_CELLS: usize = 1 << 22;

/// Reads keys from the cluster, and writes them to the target.
pub(super) struct KeyCopier {
    pub(super) source: Link,
    pub(super) target: Link,
    dialect: RdbDialect,
    pub(super) skipped: UnsupportedKeys,
    /// How often a value was copied.
    pub(super) copies: u64,
    /// How often a key was copied or deleted.
    pub(super) changes: u64,
    /// The changes that cannot stem from expiry or eviction.
    pub(super) writes: u64,
    /// For each database of the cluster, how often a value was copied that can expire.
    pub(super) expiring: KeyCounts,
    /// A Bloom filter of the keys that have had expiring fields, with one hash function.
    had_field_deadlines: Vec<bool>,
}

/// The keys that the target lacks, because it cannot store their present values.
#[derive(Default)]
pub(super) struct UnsupportedKeys {
    /// The reason, by database of the cluster and key.
    reasons: BTreeMap<(u8, Vec<u8>), String>,
    bytes: usize,
}

/// Commands for the target, each with its key.
#[derive(Default)]
struct WriteBatch<'k> {
    keys: Vec<&'k [u8]>,
    commands: Vec<Vec<Vec<u8>>>,
    bytes: usize,
    /// The keys that have to be left out, with the reasons.
    refused: BTreeMap<&'k [u8], String>,
}

impl KeyCopier {
    pub(super) fn new(source: Link, target: Link, dialect: RdbDialect) -> Self {
        Self {
            source,
            target,
            dialect,
            skipped: UnsupportedKeys::default(),
            copies: 0,
            changes: 0,
            writes: 0,
            expiring: KeyCounts::default(),
            had_field_deadlines: vec![false; FILTER_CELLS],
        }
    }

    /// Copies at most [`BATCH_KEYS`] keys from database `db` to database `target_db`.
    ///
    /// The reads of one key need not be atomic: a write between them is reported, and the key is copied again.
    pub(super) async fn copy(&mut self, db: u8, target_db: u8, keys: &[Vec<u8>]) -> ExportResult {
        self.changes += keys.len() as u64;
        tokio::try_join!(self.source.select(db), self.target.select(target_db))?;
        // The sizes come first, so that many large values are not read at once.
        let requests = Vec::from_iter(keys.iter().map(|key| vec![&b"MEMORY"[..], b"USAGE", key]));
        let sizes = self.source.pipeline(&requests).await?;
        let mut batch = WriteBatch::default();
        let mut unread = Vec::new();
        let mut unread_bytes = 0;
        for (key, size) in keys.iter().zip(sizes) {
            self.skipped.remove(db, key);
            match size {
                Value::Null => batch.delete(key),
                Value::Integer(bytes) => {
                    unread.push(&key[..]);
                    unread_bytes += bytes.unsigned_abs();
                }
                reply => return Err(self.source.unexpected(&"MEMORY USAGE", &reply)),
            }
            if unread_bytes >= BATCH_BYTES as u64 {
                self.copy_values(db, &std::mem::take(&mut unread), &mut batch).await?;
                unread_bytes = 0;
            }
        }
        self.copy_values(db, &unread, &mut batch).await?;
        batch.send(&mut self.target).await?;
        // The target may have an older value of a refused key, or a part of the new one.
        for (key, reason) in std::mem::take(&mut batch.refused) {
            self.skipped.insert(db, key, reason)?;
            batch.delete(key);
        }
        batch.send(&mut self.target).await
    }

    async fn copy_values<'k>(
        &mut self,
        db: u8,
        keys: &[&'k [u8]],
        batch: &mut WriteBatch<'k>,
    ) -> ExportResult {
        let requests =
            keys.iter().flat_map(|key| [vec![b"DUMP", *key], vec![b"PEXPIRETIME", *key]]);
        let mut replies = self.source.pipeline(&Vec::from_iter(requests)).await?.into_iter();
        for &key in keys {
            let what = || format!("DUMP of the key '{}' in database {db}", printable(key));
            let (payload, deadline) = match replies.next().zip(replies.next()) {
                Some((Value::Null, _) | (_, Value::Integer(-2))) => {
                    batch.delete(key);
                    continue;
                }
                Some((Value::Bulk(payload), Value::Integer(deadline))) => {
                    (Vec::from(payload), Some(deadline).filter(|it| *it >= 0))
                }
                Some((Value::Bulk(_), reply) | (reply, _)) => {
                    return Err(self.source.unexpected(&what(), &reply));
                }
                None => return Err(self.source.unexpected(&what(), &Value::Null)),
            };
            let plan = RestorePlan::for_dialect(payload, self.dialect).map_err(|error| {
                ExportError::fatal(format!("cannot read the {}: {error}", what()))
            })?;
            let has_field_deadlines = plan.field_deadlines().next().is_some();
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
            let had_field_deadlines = &mut self.had_field_deadlines[hash as usize % FILTER_CELLS];
            *had_field_deadlines |= has_field_deadlines;
            self.copies += 1;
            // A hash also changes when a field expires.
            self.writes += u64::from(!(*had_field_deadlines && plan.is_hash()));
            self.expiring[usize::from(db)] += u64::from(has_field_deadlines || deadline.is_some());
            let mut deadlines = plan.field_deadlines().chain(deadline.map(i64::unsigned_abs));
            if deadlines.any(|deadline| SUSPENDED_DEADLINES.contains(&deadline)) {
                batch.refused.insert(key, RdbEncodeError::SuspendedDeadline.to_string());
                continue;
            }
            for command in plan.commands(key, deadline) {
                batch.push(key, command);
                if batch.bytes >= BATCH_BYTES || batch.commands.len() >= BATCH_KEYS {
                    batch.send(&mut self.target).await?;
                }
            }
        }
        Ok(())
    }
}

impl<'k> WriteBatch<'k> {
    fn push(&mut self, key: &'k [u8], command: CommandArgs<'_>) {
        self.bytes += command.iter().map(|word| word.len()).sum::<usize>();
        self.keys.push(key);
        self.commands.push(command.into_iter().map(|word| word.into_owned()).collect());
    }

    fn delete(&mut self, key: &'k [u8]) {
        self.push(key, vec![b"DEL".into(), key.into()]);
    }

    /// Sends the commands, and notes the keys whose values the target has refused.
    async fn send(&mut self, target: &mut Link) -> ExportResult {
        let commands = std::mem::take(&mut self.commands);
        let keys = std::mem::take(&mut self.keys);
        self.bytes = 0;
        let replies = target.pipeline(&commands).await.map_err(|error| {
            // A server closes the connection for too large a request. Only the last command of a batch can be that large.
            let bytes = commands.last().map_or(0, |it| it.iter().map(Vec::len).sum());
            match (error, keys.last()) {
                (ExportError::Transient(reason), Some(key)) if bytes >= BATCH_BYTES => {
                    ExportError::Transient(format!(
                        "{reason}; if this repeats, the key '{}' needs a request of {}, so raise proto-max-bulk-len and client-query-buffer-limit on the target",
                        printable(key),
                        size(bytes as u64)
                    ))
                }
                (error, _) => error,
            }
        })?;
        for ((key, command), reply) in keys.into_iter().zip(&commands).zip(replies) {
            let Value::Error(error) = reply else { continue };
            let name = String::from_utf8_lossy(&command[0]);
            if error.code == "ERR" && name != "DEL" {
                self.refused.entry(key).or_insert_with(|| reason(&name, &error));
            } else {
                return Err(target.refusal(&format!("`{name} {}`", printable(key)), &error));
            }
        }
        Ok(())
    }
}

/// Explains why the target has refused a command. The error for an unknown command would quote the value.
fn reason(command: &str, error: &ServerError) -> String {
    match (command, error.message.starts_with("unknown command")) {
        ("HPEXPIREAT", true) => "the target has no expiry times for hash fields".to_owned(),
        (_, true) => format!("the target has no command {command}"),
        (_, false) => format!("the target has refused {command}: {error}"),
    }
}

impl UnsupportedKeys {
    fn insert(&mut self, db: u8, key: &[u8], reason: String) -> ExportResult {
        self.bytes += SKIPPED_KEY_BYTES + key.len() + reason.len();
        if self.bytes > SKIPPED_BYTES_MAX {
            return Err(ExportError::fatal(format!(
                "too many keys would be left out to name them all, such as '{}' of database {db}: {reason}; export to a newer server, or leave out the database with --db",
                printable(key)
            )));
        }
        self.reasons.insert((db, key.to_vec()), reason);
        Ok(())
    }

    fn remove(&mut self, db: u8, key: &[u8]) {
        if !self.reasons.is_empty()
            && let Some(reason) = self.reasons.remove(&(db, key.to_vec()))
        {
            self.bytes -= SKIPPED_KEY_BYTES + key.len() + reason.len();
        }
    }

    pub(super) fn len(&self) -> u64 {
        self.reasons.len() as u64
    }

    /// Returns the number of keys in one database of the cluster.
    pub(super) fn len_in(&self, db: u8) -> u64 {
        self.reasons.keys().filter(|it| it.0 == db).count() as u64
    }

    /// Returns a line for each key.
    pub(super) fn list(&self) -> String {
        String::from_iter(self.reasons.iter().map(|((db, key), reason)| {
            format!("left out: '{}' of database {db}: {reason}\n", printable(key))
        }))
    }
}
