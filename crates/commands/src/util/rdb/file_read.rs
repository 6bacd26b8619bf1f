//! Reads an RDB file of Redis, Valkey or annulet, one key at a time.
//!
//! ```text
//! file = [magic and version, 9 bytes][record]...[255][CRC-64 of all before, or 0]
//! key  = [deadline, idle time or frequency]...[type u8][key][value]
//! ```
//!
//! The reader only finds the end of each value, and returns its bytes as a payload for RESTORE.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::{BufRead, Read};

use annulet_ring::{Slot, printable};
use crc::{Digest, Table};

use super::read::VALKEY_VERSION_MIN;
use super::reader::{PayloadReader, STRING_BYTES_MAX};
use super::size_limit::SizeLimit;
use super::{CHECKSUM, opcodes, types};

/// The characters of the name of a module's type.
const MODULE_NAME_CHARACTERS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The initial size of the buffer for one record, in bytes.
const RECORD_BYTES: usize = 256;

/// A record of an RDB file.
#[derive(Debug, PartialEq, Eq)]
pub enum RdbRecord {
    /// A key with its value.
    Key(RdbKey),
    /// An aux field, such as `redis-ver`.
    Auxiliary {
        /// The name of the field.
        name: Vec<u8>,
        /// Its value as text.
        value: Vec<u8>,
    },
    /// The code of a library of functions.
    Library(Vec<u8>),
    /// Data of a module, or a key that is part of an unfinished slot migration.
    Unsupported {
        /// What it is, for people.
        description: String,
        /// Whether it is the value of a key.
        is_key: bool,
    },
}

/// A key of an RDB file.
#[derive(Debug, PartialEq, Eq)]
pub struct RdbKey {
    /// The number of its database.
    pub db: u64,
    /// The key.
    pub key: Vec<u8>,
    /// The deadline in milliseconds since 1970.
    pub expires_at: Option<i64>,
    /// The value as DUMP returns it. It has not been decoded, and may be invalid.
    pub payload: Vec<u8>,
}

impl RdbKey {
    /// Returns a lower bound of the memory that the key takes on a node, in bytes.
    pub fn memory_bytes_min(&self) -> u64 {
        let encoded = self.payload.len().saturating_sub(2 * super::FOOTER_BYTES) as u64;
        let value = match self.payload.first().copied() {
            Some(types::STRING) => self.string_length().unwrap_or(0),
            // A file may repeat the names of fields with each entry.
            Some(
                types::STREAM_V1
                | types::STREAM
                | types::STREAM_WITH_ACTIVE_TIMES
                | types::STREAM_WITH_IDMP
                | types::STREAM_WITH_XNACK,
            ) => 0,
            // A file may need more bytes for lengths and scores than a node.
            _ => encoded / 2,
        };
        self.key.len() as u64 + value
    }

    /// Returns the value if it is a valid string.
    pub fn string(&self) -> Option<Cow<'_, [u8]>> {
        let encoded = self.payload.strip_prefix(&[types::STRING])?;
        PayloadReader::new(encoded).string(&SizeLimit::new(encoded, 0))
    }

    /// Returns the length of the value in bytes if it is a string, without decompressing it. An integer counts as 0.
    pub fn string_length(&self) -> Option<u64> {
        PayloadReader::new(self.payload.strip_prefix(&[types::STRING])?).string_length()
    }
}

/// Why the rest of an RDB file cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason} (at byte {offset})")]
pub struct RdbError {
    /// The position in the file, in bytes.
    pub offset: u64,
    /// What is wrong, for people.
    pub reason: String,
}

/// Reads the records of an RDB file. Keeps one record in memory.
pub struct RdbReader<R> {
    input: R,
    /// The bytes that have been read and not yet added to the checksum.
    bytes: Vec<u8>,
    /// The number of bytes in the checksum.
    summed: u64,
    checksum: Digest<'static, u64, Table<16>>,
    version: u16,
    db: u64,
    /// The deadline of the next key.
    expires_at: Option<i64>,
    /// The slots that the server was importing. Their keys are incomplete copies, and another server owns them.
    importing_slots: BTreeSet<usize>,
    /// Whether a stream with ids of `XADD IDMP` has been read.
    has_idempotent_ids: bool,
}

/// Returns whether a payload is a stream with ids of `XADD IDMP`, which RESTORE does not keep.
pub fn has_idempotent_ids(payload: &[u8]) -> bool {
    let [kind @ (types::STREAM_WITH_IDMP | types::STREAM_WITH_XNACK), value @ ..] = payload else {
        return false;
    };
    let mut reader = RdbReader::over(value);
    reader.value(*kind).is_ok() && reader.has_idempotent_ids
}

type Step<T = ()> = Result<T, RdbError>;

impl<R: BufRead> RdbReader<R> {
    /// Reads the header of a file.
    ///
    /// # Errors
    /// When the input is not an RDB file.
    pub fn new(input: R) -> Result<Self, RdbError> {
        let mut reader = Self::over(input);
        let header: [u8; 9] = reader.array()?;
        let version = |magic: &[u8]| str::from_utf8(header.strip_prefix(magic)?).ok()?.parse().ok();
        let version = version(b"REDIS")
            .filter(|version| *version < VALKEY_VERSION_MIN)
            .or_else(|| version(b"VALKEY").filter(|version| *version >= VALKEY_VERSION_MIN));
        reader.version = version.ok_or_else(|| reader.error("it is not an RDB file"))?;
        Ok(reader)
    }

    fn over(input: R) -> Self {
        Self {
            input,
            bytes: Vec::new(),
            summed: 0,
            checksum: CHECKSUM.digest(),
            version: 0,
            db: 0,
            expires_at: None,
            importing_slots: BTreeSet::new(),
            has_idempotent_ids: false,
        }
    }

    fn is_valkey(&self) -> bool {
        self.version >= VALKEY_VERSION_MIN
    }

    /// Returns how many bytes have been read.
    pub fn position(&self) -> u64 {
        self.summed + self.bytes.len() as u64
    }

    /// Returns the next record, or `None` once after the last one, when the checksum has been verified. Reads nothing
    /// beyond that, where an append-only file has its commands.
    ///
    /// # Errors
    /// When the input fails, is damaged or incomplete, or has a record whose length is not known.
    pub fn next_record(&mut self) -> Result<Option<RdbRecord>, RdbError> {
        loop {
            self.sum_bytes();
            let unsupported =
                |description| Ok(Some(RdbRecord::Unsupported { description, is_key: false }));
            match self.byte()? {
                opcodes::EOF => return self.finish().map(|()| None),
                opcodes::SELECTDB => self.db = self.number()?,
                opcodes::EXPIRETIME_MS => self.expires_at = Some(i64::from_le_bytes(self.array()?)),
                opcodes::EXPIRETIME => {
                    self.expires_at = Some(i64::from(i32::from_le_bytes(self.array()?)) * 1000);
                }
                opcodes::RESIZEDB => self.numbers(2)?,
                opcodes::SLOT_INFO => self.numbers(3)?,
                opcodes::IDLE => self.numbers(1)?,
                opcodes::FREQ => self.read(1)?,
                opcodes::AUX => {
                    let name = self.text()?;
                    let value = self.text()?;
                    return Ok(Some(RdbRecord::Auxiliary { name, value }));
                }
                opcodes::FUNCTION2 => return Ok(Some(RdbRecord::Library(self.text()?))),
                opcodes::MODULE_AUX => {
                    return unsupported(format!("data of the module '{}'", self.module_value()?));
                }
                opcodes::VALKEY_SLOT_IMPORT if self.is_valkey() => self.slot_import()?,
                opcodes::KEY_META => {
                    self.repeat(|class| class.read(4).and_then(|()| class.module_data()))?;
                    return unsupported("metadata that a module has attached to a key".to_owned());
                }
                opcode @ opcodes::FIRST.. => {
                    let reason = format!("record type {opcode} is not supported");
                    return Err(self.error(&reason));
                }
                kind => return self.key(kind).map(Some),
            }
        }
    }

    /// Reads the name of a slot migration, and its ranges of slots.
    fn slot_import(&mut self) -> Step {
        self.strings(1)?;
        self.repeat(|it| {
            let first = it.number()?;
            let last = it.number()?.min(Slot::LAST.index() as u64);
            it.importing_slots.extend((first..=last).map(|slot| slot as usize));
            Ok(())
        })
    }

    fn key(&mut self, kind: u8) -> Step<RdbRecord> {
        let expires_at = self.expires_at.take();
        let key = self.text()?;
        let db = self.db;
        let name = || format!("the key '{}' of database {db}", printable(&key));
        let named =
            |error: RdbError| RdbError { reason: format!("{}: {}", name(), error.reason), ..error };
        self.sum_bytes();
        if kind == types::MODULE {
            let module = self.module_value().map_err(named)?;
            let description = format!("{}: its type '{module}' belongs to a module", name());
            return Ok(RdbRecord::Unsupported { description, is_key: true });
        }
        self.value(kind).map_err(named)?;
        if self.importing_slots.contains(&Slot::of_key(&key).index()) {
            let description =
                format!("{}: its slot was still being migrated from another server", name());
            return Ok(RdbRecord::Unsupported { description, is_key: true });
        }
        let mut payload = std::mem::replace(&mut self.bytes, Vec::with_capacity(RECORD_BYTES));
        self.sum(&payload);
        payload.reserve_exact(1 + super::FOOTER_BYTES);
        payload.insert(0, kind);
        payload.extend(self.version.to_le_bytes());
        payload.extend(CHECKSUM.checksum(&payload).to_le_bytes());
        Ok(RdbRecord::Key(RdbKey { db, key, expires_at, payload }))
    }

    /// Reads past a value of the types that [`read`](super::read) knows.
    fn value(&mut self, kind: u8) -> Step {
        let is_valkey = self.is_valkey();
        match kind {
            types::STRING
            | types::HASH_ZIPMAP
            | types::LIST_ZIPLIST
            | types::SET_INTSET
            | types::SORTED_SET_ZIPLIST
            | types::HASH_ZIPLIST
            | types::HASH_LISTPACK
            | types::SORTED_SET_LISTPACK
            | types::SET_LISTPACK => self.strings(1),
            types::LIST | types::SET | types::LIST_QUICKLIST => self.repeat(|it| it.strings(1)),
            types::SORTED_SET_TEXT_SCORES => self.repeat(|it| {
                it.strings(1)?;
                let length = it.byte()?;
                it.read(if length < 253 { length.into() } else { 0 })
            }),
            types::HASH => self.repeat(|it| it.strings(2)),
            types::SORTED_SET => self.repeat(|it| it.strings(1).and_then(|()| it.read(8))),
            types::STREAM_V1 => self.stream(1),
            types::LIST_QUICKLIST_2 => self.repeat(|it| it.numbers(1).and_then(|()| it.strings(1))),
            types::STREAM => self.stream(2),
            types::STREAM_WITH_ACTIVE_TIMES => self.stream(3),
            types::VALKEY_HASH_WITH_DEADLINES if is_valkey => {
                self.repeat(|it| it.strings(2).and_then(|()| it.read(8)))
            }
            types::HASH_WITH_DEADLINES_PRE_GA => {
                self.repeat(|it| it.numbers(1).and_then(|()| it.strings(2)))
            }
            types::HASH_LISTPACK_WITH_DEADLINES_PRE_GA if !is_valkey => self.strings(1),
            types::HASH_WITH_DEADLINES if !is_valkey => {
                self.read(8)?;
                self.repeat(|it| it.numbers(1).and_then(|()| it.strings(2)))
            }
            types::HASH_LISTPACK_WITH_DEADLINES if !is_valkey => {
                self.read(8).and_then(|()| self.strings(1))
            }
            types::STREAM_WITH_IDMP if !is_valkey => self.stream(4),
            types::STREAM_WITH_XNACK if !is_valkey => self.stream(5),
            _ => Err(self.error(&format!(
                "its type {kind} is not known, and cannot be skipped; delete the key at the source"
            ))),
        }
    }

    /// Reads past a stream in one of the versions of [`stream_read::read`](super::stream_read::read).
    fn stream(&mut self, version: u8) -> Step {
        self.repeat(|it| it.strings(2))?;
        self.numbers(if version >= 2 { 8 } else { 3 })?;
        self.repeat(|group| {
            group.strings(1)?;
            group.numbers(if version >= 2 { 3 } else { 2 })?;
            group.repeat(|pending| pending.read(24).and_then(|()| pending.numbers(1)))?;
            group.repeat(|consumer| {
                consumer.strings(1)?;
                consumer.read(if version >= 3 { 16 } else { 8 })?;
                consumer.repeat(|id| id.read(16))
            })?;
            if version >= 5 { group.repeat(|id| id.read(16)) } else { Ok(()) }
        })?;
        if version >= 4 {
            self.numbers(2)?;
            self.repeat(|producer| {
                producer.strings(1)?;
                producer.repeat(|request| {
                    request.has_idempotent_ids = true;
                    request.strings(1).and_then(|()| request.numbers(2))
                })
            })?;
            self.numbers(2)?;
        }
        Ok(())
    }

    /// Reads past what a module has written, and returns the name of its type.
    fn module_value(&mut self) -> Step<String> {
        // Nine characters of six bits, and a version of ten.
        let id = self.number()?;
        let character = |at: u64| MODULE_NAME_CHARACTERS[(id >> (58 - 6 * at)) as usize & 63];
        self.module_data()?;
        Ok((0..9).map(character).map(char::from).collect())
    }

    /// Reads past the numbers and strings of a module, up to their end mark.
    fn module_data(&mut self) -> Step {
        loop {
            self.sum_bytes();
            match self.number()? {
                0 => return Ok(()),
                1 | 2 => self.numbers(1)?,
                3 => self.read(4)?,
                4 => self.read(8)?,
                5 => self.strings(1)?,
                _ => return Err(self.damaged()),
            }
        }
    }

    /// Verifies the checksum, and that nothing follows it.
    fn finish(&mut self) -> Step {
        self.sum_bytes();
        let expected = self.checksum.clone().finalize();
        // A server with `rdbchecksum no` writes 0.
        if self.version >= 5 && ![0, expected].contains(&u64::from_le_bytes(self.array()?)) {
            return Err(self.error("the file is damaged: its checksum is wrong"));
        }
        Ok(())
    }

    /// Reads a count, and calls `element` that many times.
    fn repeat(&mut self, element: impl Fn(&mut Self) -> Step) -> Step {
        (0..self.number()?).try_for_each(|_| element(self))
    }

    /// Reads a string and decodes it.
    fn text(&mut self) -> Step<Vec<u8>> {
        let start = self.bytes.len();
        self.strings(1)?;
        let encoded = &self.bytes[start..];
        let text = PayloadReader::new(encoded).string(&SizeLimit::new(encoded, 0));
        text.map(|text| text.into_owned()).ok_or_else(|| self.damaged())
    }

    fn strings(&mut self, count: usize) -> Step {
        for _ in 0..count {
            let length = match self.byte()? {
                0xc0 => 1,
                0xc1 => 2,
                0xc2 => 4,
                0xc3 => (self.number()?, self.number()?).0,
                first => self.number_from(first)?,
            };
            // A damaged length must not make the rest of a large file one string.
            if length > STRING_BYTES_MAX as u64 {
                return Err(self.error(
                    "the file is damaged, or has a string above annulet's limit of 512 MiB",
                ));
            }
            self.read(length)?;
        }
        Ok(())
    }

    fn numbers(&mut self, count: usize) -> Step {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    fn number(&mut self) -> Step<u64> {
        let first = self.byte()?;
        self.number_from(first)
    }

    /// Reads the rest of the number that begins with the last byte read.
    fn number_from(&mut self, first: u8) -> Step<u64> {
        let start = self.bytes.len() - 1;
        self.read(match first {
            0x40..0x80 => 1,
            0x80 => 4,
            0x81 => 8,
            _ => 0,
        })?;
        PayloadReader::new(&self.bytes[start..]).number().ok_or_else(|| self.damaged())
    }

    fn byte(&mut self) -> Step<u8> {
        self.array().map(|[byte]| byte)
    }

    fn array<const N: usize>(&mut self) -> Step<[u8; N]> {
        self.read(N as u64)?;
        self.bytes.last_chunk().copied().ok_or_else(|| self.damaged())
    }

    /// Appends bytes of the input to `bytes`. Reserves no memory for bytes that the input does not have.
    fn read(&mut self, count: u64) -> Step {
        // Most reads are of a few bytes, for which `read_to_end` takes far longer than the copy.
        if let Ok(buffered) = self.input.fill_buf()
            && let Some(bytes) = buffered.get(..count as usize)
        {
            self.bytes.extend_from_slice(bytes);
            self.input.consume(count as usize);
            return Ok(());
        }
        match self.input.by_ref().take(count).read_to_end(&mut self.bytes) {
            Ok(read) if read as u64 == count => Ok(()),
            Ok(_) => Err(self.error("the file is incomplete or damaged: it ends too early")),
            Err(error) => Err(self.error(&error.to_string())),
        }
    }

    /// Adds the bytes read since the last call to the checksum, and forgets them.
    fn sum_bytes(&mut self) {
        let mut bytes = std::mem::take(&mut self.bytes);
        self.sum(&bytes);
        bytes.clear();
        self.bytes = bytes;
    }

    fn sum(&mut self, bytes: &[u8]) {
        self.checksum.update(bytes);
        self.summed += bytes.len() as u64;
    }

    fn damaged(&self) -> RdbError {
        self.error("the file is damaged")
    }

    fn error(&self, reason: &str) -> RdbError {
        RdbError { offset: self.position(), reason: reason.to_owned() }
    }
}
