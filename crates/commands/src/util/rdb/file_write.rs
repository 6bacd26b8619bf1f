//! Encodes the parts of an RDB file.

use std::io::{self, BufRead};

use annulet_store::value::{Hash, Stream};
use annulet_store::{UnixMillis, Value};

use super::write::{PayloadWriter, write_number, write_string, write_value};
use super::{CHECKSUM, SUSPENDED_DEADLINES, libraries, opcodes, types};

/// The server that has to load a file. annulet loads the files of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RdbDialect {
    /// Redis 7.4 and later. Earlier versions and Valkey load the file unless it has a type that they lack.
    #[default]
    Redis,
    /// Redis 7.0: consumers of streams lose the time of their last successful read, and hash fields cannot have deadlines.
    Redis7,
    /// Valkey 9. Redis loads the file unless hash fields have deadlines.
    Valkey,
}

/// Why a key cannot be written to an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RdbEncodeError {
    /// A restore or an import has suspended the deadline of the key or of one of its fields.
    #[error(
        "its expiry is suspended (years 3871 to 4188); wait for the restore or import, or if that was killed, run RESUMEEXPIRY in each database"
    )]
    SuspendedDeadline,
    /// Fields of the hash have deadlines, which the dialect cannot hold.
    #[error("Redis 7.0 has no expiry times for hash fields; leave out --for redis7")]
    FieldDeadlines,
}

/// Encodes keys for an RDB file, and finds the lowest version that has all their types. A copy is a checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct RdbEncoder {
    dialect: RdbDialect,
    version: u16,
    /// The database of the previous key.
    db: Option<u8>,
    /// Whether a stream has a string whose length the servers encode in two ways.
    has_ambiguous_length: bool,
}

impl RdbEncoder {
    /// The last byte of a file before its [checksum](Self::checksum).
    pub const END: u8 = opcodes::EOF;

    /// Creates the encoder of a new file.
    pub fn new(dialect: RdbDialect) -> Self {
        Self { dialect, version: 9, db: None, has_ambiguous_length: false }
    }

    /// Returns the first nine bytes of a file with the keys so far.
    pub fn header(&self) -> String {
        match self.version {
            version @ super::read::VALKEY_VERSION_MIN.. => format!("VALKEY{version:03}"),
            version => format!("REDIS{version:04}"),
        }
    }

    /// Returns the servers that load a file with the keys so far, for people.
    pub fn compatible_servers(&self) -> &'static str {
        match self.version {
            ..=10 if self.has_ambiguous_length => {
                "Redis 7.0 to 8.6, Valkey up to 9.0; later ones misread a string of a stream"
            }
            11 if self.has_ambiguous_length => {
                "only Redis 8.8, Valkey 9.1 and later; earlier ones crash on a string of a stream, and need --for redis7"
            }
            12 if self.has_ambiguous_length => {
                "only Redis 8.8 and later; earlier ones crash on a string of a stream"
            }
            _ if self.has_ambiguous_length => {
                "only Valkey 9.1 and later; 9.0 crashes on a string of a stream"
            }
            ..=10 => "Redis 7.0 and later, Valkey",
            11 => "Redis 7.2 and later, Valkey",
            12 => "Redis 7.4 and later",
            _ => "Valkey 9 and later",
        }
    }

    /// Returns the record of an aux field. Servers ignore names that they do not know.
    pub fn auxiliary(name: &str, value: &str) -> Vec<u8> {
        let mut out = PayloadWriter::new(usize::MAX);
        out.push(opcodes::AUX);
        write_string(&mut out, name.as_bytes());
        write_string(&mut out, value.as_bytes());
        out.bytes
    }

    /// Returns the record of a library of functions.
    pub fn library(&mut self, code: &[u8]) -> Vec<u8> {
        self.version = self.version.max(libraries::VERSION);
        libraries::record(code)
    }

    /// Returns the records of a key.
    ///
    /// # Errors
    /// When the dialect cannot hold the value, or a deadline is suspended.
    pub fn key(
        &mut self,
        db: u8,
        key: &[u8],
        expires_at: Option<UnixMillis>,
        value: Value<'_>,
    ) -> Result<Vec<u8>, RdbEncodeError> {
        let hash = value.view::<Hash>().filter(|hash| hash.next_deadline().is_some());
        let fields = hash.into_iter().flat_map(|hash| hash.iter(UnixMillis(0)));
        let mut deadlines = fields.filter_map(|field| field.deadline).chain(expires_at);
        if deadlines.any(|deadline| SUSPENDED_DEADLINES.contains(&deadline.0)) {
            return Err(RdbEncodeError::SuspendedDeadline);
        }
        let mut out = PayloadWriter::new(usize::MAX);
        if self.db != Some(db) {
            out.push(opcodes::SELECTDB);
            write_number(&mut out, db.into());
        }
        if let Some(deadline) = expires_at {
            out.push(opcodes::EXPIRETIME_MS);
            out.extend(deadline.0.to_le_bytes());
        }
        let start = out.len();
        // Expired fields are written too, so that no hash is empty. The server that loads them drops them.
        write_value(&mut out, value, UnixMillis(0), self.dialect);
        let version = match (out[start], self.dialect) {
            (types::HASH_WITH_DEADLINES, RdbDialect::Redis7) => {
                return Err(RdbEncodeError::FieldDeadlines);
            }
            (types::STREAM, _) => 10,
            (types::STREAM_WITH_ACTIVE_TIMES, _) => 11,
            (types::HASH_WITH_DEADLINES, _) => 12,
            (types::VALKEY_HASH_WITH_DEADLINES, _) => super::read::VALKEY_VERSION_MIN,
            _ => 9,
        };
        (self.version, self.db) = (self.version.max(version), Some(db));
        self.has_ambiguous_length |=
            value.view::<Stream>().is_some_and(super::stream_write::has_ambiguous_length);
        // The key stands between the type and the value.
        let mut name = PayloadWriter::new(usize::MAX);
        write_string(&mut name, key);
        out.splice(start + 1..start + 1, name.bytes);
        Ok(out.bytes)
    }

    /// Returns the last eight bytes of a file, given all before them.
    ///
    /// # Errors
    /// Those of the input.
    pub fn checksum(mut input: impl BufRead) -> io::Result<[u8; 8]> {
        let mut digest = CHECKSUM.digest();
        loop {
            let bytes = input.fill_buf()?;
            if bytes.is_empty() {
                return Ok(digest.finalize().to_le_bytes());
            }
            digest.update(bytes);
            let length = bytes.len();
            input.consume(length);
        }
    }
}
