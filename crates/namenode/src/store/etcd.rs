//! The [log](super::log) in etcd.
//!
//! etcd limits the size of a request, so the log is cut into numbered chunks. The key `head` says which chunks count: writing it
//! commits a group. Every transaction requires that the leader's key in the election exists, and that `head` is as this leader has
//! last seen it.

use std::fmt::Display;
use std::sync::Arc;

use annulet_cluster::message::ClusterId;
use annulet_cluster::mutant::{self, Mutant};
use annulet_net::LogRateLimiter;
use annulet_ring::Generation;
use serde::{Deserialize, Serialize};

use super::log::{LogAppend, LogStorage, StateId, parse_head};
use super::{FORMAT, StoreError, StoreService};
use crate::etcd::{Compare, Etcd, Operation, Response, SUPERVISED_DELETION_STEP, Transaction};
use crate::publisher::json;
use serde::de::IgnoredAny;

/// The largest chunk, in bytes. etcd accepts 1.5 MB in a request by default.
const CHUNK_BYTES_MAX: usize = if cfg!(annulet_sim) { 2 << 10 } else { 256 << 10 };
/// Chunks that are read with one request.
const READ_CHUNKS_MAX: u64 = 32;
/// A new checkpoint is written when the log has this many chunks...
const LOG_CHUNKS_MAX: u64 = if cfg!(annulet_sim) { 40 } else { 1000 };
/// ...or more bytes than this and than twice its checkpoint.
const LOG_BYTES_MAX: usize = 2 << 20;

/// The names of a cluster's keys in etcd.
#[derive(Debug, Clone)]
pub struct EtcdKeys {
    /// Ends with a slash.
    prefix: String,
    /// Whether the etcd is that of `annulet server`, for which errors have other remedies.
    is_supervised: bool,
}

impl EtcdKeys {
    /// Creates the names below `prefix`.
    pub fn new(prefix: &str) -> Self {
        Self { prefix: format!("{}/", prefix.trim_end_matches('/')), is_supervised: false }
    }

    /// Creates the names that the settings choose.
    pub(crate) fn of(config: &crate::Config) -> Self {
        Self { is_supervised: config.is_supervised, ..Self::new(&config.etcd_prefix) }
    }

    /// Returns the key that says which chunks of the log count.
    pub fn head(&self) -> String {
        format!("{}head", self.prefix)
    }

    /// Returns the key with the fingerprint of the cluster secret.
    pub(crate) fn secret_fingerprint(&self) -> String {
        format!("{}secret-fingerprint", self.prefix)
    }

    /// Returns the key of a chunk of the log.
    pub fn chunk(&self, number: u64) -> String {
        format!("{}log/{number:020}", self.prefix)
    }

    /// Returns the key of the NameNode that has this lease. The names are in the order of the numbers.
    pub(crate) fn candidate(&self, lease: u64) -> String {
        format!("{}election/{lease:016x}", self.prefix)
    }

    fn corrupt(&self, reason: impl Display) -> StoreError {
        StoreError::SharedCorrupt {
            location: format!("the keys below {} in etcd", self.prefix),
            reason: reason.to_string(),
            remedy: match self.is_supervised {
                true => SUPERVISED_DELETION_STEP.to_owned(),
                false => "choose another etcd_prefix for all NameNodes".to_owned(),
            },
        }
    }
}

/// The value of the key `head`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHead {
    format: u32,
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The generation of the latest leader.
    pub generation: Generation,
    /// The topology version.
    version: u64,
    /// The number of the chunk with which the checkpoint begins.
    pub first: u64,
    /// The number after the last chunk. Chunks from there on are left over from a group that was not committed.
    pub end: u64,
    /// The election key of the writer, so that two leaders never write the same value.
    writer: String,
}

impl LogHead {
    /// Parses the value of the key `head`.
    ///
    /// # Errors
    /// When it is no head, or has another format.
    pub fn parse(keys: &EtcdKeys, value: &[u8]) -> Result<Self, StoreError> {
        parse_head(StoreService::Etcd, value, |reason| keys.corrupt(reason))
    }

    pub(crate) fn state_id(&self) -> StateId {
        StateId {
            cluster_id: self.cluster_id.clone(),
            generation: self.generation,
            version: self.version,
        }
    }
}

/// The committed log.
#[derive(Debug, Clone, Default)]
struct Log {
    /// The value of the key `head`; `None` if the store is new.
    head: Option<Vec<u8>>,
    chunks: std::ops::Range<u64>,
    bytes: usize,
    checkpoint_bytes: usize,
}

/// The log of one leader.
#[derive(Debug)]
pub(crate) struct EtcdLog {
    etcd: Arc<dyn Etcd>,
    keys: EtcdKeys,
    /// The leader's key in the election. No NameNode creates it a second time.
    fence: String,
    /// Whether etcd's history is compacted with each checkpoint.
    compacts: bool,
    log: Log,
    /// The revision of the last checkpoint, or else of the load.
    revision: i64,
}

impl EtcdLog {
    /// Creates the log of the leader whose key in the election is `fence`.
    pub(crate) fn new(etcd: Arc<dyn Etcd>, keys: EtcdKeys, fence: String, compacts: bool) -> Self {
        Self { etcd, keys, fence, compacts, log: Log::default(), revision: 0 }
    }

    /// Runs operations if this NameNode still leads and nothing else has written. Else the response has the present head.
    fn fenced(&self, operations: Vec<Operation>) -> Result<Response, StoreError> {
        let key = self.keys.head();
        let failure = vec![Operation::get(&key)];
        let is_unchanged = match self.log.head.clone() {
            Some(value) => Compare::Equal { key, value },
            None => Compare::Missing(key),
        };
        let compare = match mutant::is(Mutant::M19) {
            true => Vec::new(),
            false => vec![Compare::Exists(self.fence.clone()), is_unchanged],
        };
        Ok(self.etcd.transaction(&Transaction { compare, success: operations, failure })?)
    }

    /// Reads the committed chunks.
    fn read_log(&self) -> Result<Vec<u8>, StoreError> {
        let mut bytes = Vec::new();
        for first in self.log.chunks.clone().step_by(READ_CHUNKS_MAX as usize) {
            let end = self.log.chunks.end.min(first.saturating_add(READ_CHUNKS_MAX));
            let response =
                self.fenced(vec![Operation::Read(self.keys.chunk(first)..self.keys.chunk(end))])?;
            if !response.succeeded {
                return Err(StoreError::Fenced);
            }
            if !response
                .entries
                .iter()
                .map(|it| it.key.clone())
                .eq((first..end).map(|it| self.keys.chunk(it)))
            {
                return Err(self
                    .keys
                    .corrupt(format!("a key from log/{first} to log/{} is missing", end - 1)));
            }
            response.entries.iter().for_each(|it| bytes.extend(&it.value));
        }
        Ok(bytes)
    }

    /// Discards etcd's history up to the previous checkpoint: else it would keep every chunk that was ever written.
    fn compact(&mut self, checkpoint_revision: i64) {
        static LOG: LogRateLimiter = LogRateLimiter::new();
        let previous = std::mem::replace(&mut self.revision, checkpoint_revision);
        if self.compacts
            && let Err(error) = self.etcd.compact(previous)
            && LOG.check().is_some()
        {
            tracing::warn!(%error, "etcd's history is not compacted, so etcd will fill up; newer releases of etcd let only the role root compact: start etcd with --auto-compaction-retention 1h, and set etcd_compact = false");
        }
    }
}

impl LogStorage for EtcdLog {
    fn read(&mut self) -> Result<Option<(Vec<u8>, StateId)>, StoreError> {
        let success = vec![Operation::get(&self.keys.head())];
        let mut response =
            self.etcd.transaction(&Transaction { success, ..Transaction::default() })?;
        self.revision = response.revision;
        let Some(entry) = response.entries.pop() else { return Ok(None) };
        let head = LogHead::parse(&self.keys, &entry.value)?;
        self.log = Log { head: Some(entry.value), chunks: head.first..head.end, ..Log::default() };
        let bytes = self.read_log()?;
        let mut groups = serde_json::Deserializer::from_slice(&bytes).into_iter::<IgnoredAny>();
        groups.next();
        self.log.checkpoint_bytes = groups.byte_offset();
        self.log.bytes = bytes.len();
        Ok(Some((bytes, head.state_id())))
    }

    fn corrupt(&self, reason: &dyn Display) -> StoreError {
        self.keys.corrupt(reason)
    }

    fn deletion_step(&self) -> String {
        match self.keys.is_supervised {
            true => SUPERVISED_DELETION_STEP.to_owned(),
            false => format!("run \"etcdctl del --prefix {}\"", self.keys.prefix),
        }
    }

    /// Nothing here changes before the commit is confirmed, so a retry sends the same transactions. A transaction that is delayed
    /// beyond the commit finds another head, and does nothing.
    fn append(&mut self, append: &LogAppend<'_>) -> Result<(), StoreError> {
        let old = &self.log;
        let is_checkpoint = old.head.is_none()
            || old.chunks.end - old.chunks.start >= LOG_CHUNKS_MAX
            || old.bytes > LOG_BYTES_MAX.max(2 * old.checkpoint_bytes);
        let mut bytes = Vec::new();
        if is_checkpoint {
            bytes.extend(json(&append.before.cloned().unwrap_or_default().to_decisions()));
        }
        bytes.extend(append.group);
        let end = old.chunks.end + bytes.len().div_ceil(CHUNK_BYTES_MAX) as u64;
        let first = if is_checkpoint { old.chunks.end } else { old.chunks.start };
        let head = LogHead {
            format: FORMAT,
            cluster_id: append.after.cluster_id.clone(),
            generation: append.after.generation,
            version: append.after.version,
            first,
            end,
            writer: self.fence.clone(),
        };
        let head = json(&head).to_vec();
        let mut revision = self.revision;
        for (number, chunk) in (old.chunks.end..).zip(bytes.chunks(CHUNK_BYTES_MAX)) {
            let put =
                |key, value: &[u8]| Operation::Put { key, value: value.to_vec(), lease: None };
            let mut operations = vec![put(self.keys.chunk(number), chunk)];
            if number + 1 == end {
                operations.push(put(self.keys.head(), &head));
                let obsolete = self.keys.chunk(0)..self.keys.chunk(first);
                operations
                    .extend((is_checkpoint && first > 0).then_some(Operation::Delete(obsolete)));
            }
            let response = self.fenced(operations)?;
            revision = response.revision;
            match response.succeeded {
                true => {}
                // An earlier try, which got no answer, has committed the group.
                false if response.entries.iter().any(|it| it.value == head) => break,
                false => return Err(StoreError::Fenced),
            }
        }
        self.log = Log {
            head: Some(head),
            chunks: first..end,
            bytes: if is_checkpoint { bytes.len() } else { old.bytes + bytes.len() },
            checkpoint_bytes: if is_checkpoint { bytes.len() } else { old.checkpoint_bytes },
        };
        if is_checkpoint && first > 0 {
            self.compact(revision);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
