//! Values in the format of Redis's snapshots, as DUMP returns and RESTORE takes them, and whole RDB files.
//!
//! ```text
//! payload = [type u8][value][version u16][CRC-64 of all before u64]
//! ```
//!
//! Numbers are little-endian. We write the forms of Redis 7.0 unless a value holds more than they can, and read those of all
//! versions since 2.6. The format has no document; the facts are those of Redis's `rdb.c`, `listpack.c`, `ziplist.c` and
//! `t_stream.c`.

mod compact_encodings;
mod file_read;
mod file_write;
mod read;
mod reader;
mod restore_plan;
mod size_limit;
mod stream_read;
mod stream_write;
mod write;

use crc::{CRC_64_REDIS, Crc, Table};

pub use file_read::{RdbError, RdbKey, RdbReader, RdbRecord, printable};
pub use file_write::{RdbDialect, RdbEncoder};
pub(crate) use read::{DecodedValue, read};
pub use restore_plan::{CommandWords, RestorePlan};
pub(crate) use write::write;

/// Version and checksum at the end of a payload.
const FOOTER_BYTES: usize = 10;
static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The first bytes of the records of a file that are not keys.
mod opcodes {
    /// No type of a value has this number or a higher one.
    pub(super) const FIRST: u8 = 240;
    pub(super) const SLOT_SIZES: u8 = 244;
    pub(super) const FUNCTIONS: u8 = 245;
    pub(super) const MODULE_DATA: u8 = 247;
    pub(super) const IDLE_TIME: u8 = 248;
    pub(super) const FREQUENCY: u8 = 249;
    pub(super) const AUXILIARY: u8 = 250;
    pub(super) const TABLE_SIZES: u8 = 251;
    pub(super) const DEADLINE: u8 = 252;
    pub(super) const DEADLINE_IN_SECONDS: u8 = 253;
    pub(super) const SELECT: u8 = 254;
    pub(super) const END: u8 = 255;
}

/// The types of values that we write.
mod types {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const HASH: u8 = 4;
    pub(super) const SORTED_SET: u8 = 5;
    pub(super) const STREAM: u8 = 19;
    /// A stream with the time of each consumer's last successful read, as Redis writes it since 7.2.
    pub(super) const STREAM_WITH_ACTIVE_TIMES: u8 = 21;
    /// A hash whose fields have deadlines, as Valkey writes it since 9.0.
    pub(super) const VALKEY_HASH_WITH_DEADLINES: u8 = 22;
    /// A hash whose fields have deadlines, as Redis writes it since 7.4.
    pub(super) const HASH_WITH_DEADLINES: u8 = 24;
}
