//! Values in the format of Redis's snapshots, as DUMP returns and RESTORE takes them, and whole RDB files.
//!
//! ```text
//! payload = [type u8][value][version u16][CRC-64 of all before u64]
//! ```
//!
//! Numbers are little-endian. We write the forms of Redis 7.0 unless a value holds more than they can, and read those of all
//! versions. The format has no document; the facts are those of Redis's `rdb.c`, `listpack.c`, `ziplist.c` and
//! `t_stream.c`.

mod compact_encodings;
mod file_read;
mod file_write;
mod libraries;
mod read;
mod reader;
mod restore_plan;
mod size_limit;
mod stream_read;
mod stream_write;
mod write;

use std::ops::Range;

use crc::{CRC_64_REDIS, Crc, Table};

pub use file_read::{RdbError, RdbKey, RdbReader, RdbRecord, has_idempotent_ids};
pub use file_write::{RdbDialect, RdbEncodeError, RdbEncoder};
pub use libraries::read_libraries;
pub(crate) use libraries::write_libraries;
pub(crate) use read::{DecodedValue, read};
pub use restore_plan::{CommandArgs, RestorePlan};
pub(crate) use write::write;

/// The deadlines that count as suspended, in milliseconds since 1970: the years 3871 to 4188. Each stands for its distance from the
/// start of the range, which ends below the highest deadline of a hash field.
pub const SUSPENDED_DEADLINES: Range<u64> = 60_000_000_000_000..70_000_000_000_000;

/// Version and checksum at the end of a payload.
const FOOTER_BYTES: usize = 10;
static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The first bytes of the records of a file that are not keys.
mod opcodes {
    /// No type of a value has this number or a higher one.
    pub(super) const FIRST: u8 = 240;
    /// What modules have attached to the next key, in a file of Redis.
    pub(super) const KEY_META: u8 = 243;
    /// The slots of a running migration to this server, in a file of Valkey.
    pub(super) const VALKEY_SLOT_IMPORT: u8 = 243;
    pub(super) const SLOT_INFO: u8 = 244;
    pub(super) const FUNCTION2: u8 = 245;
    pub(super) const MODULE_AUX: u8 = 247;
    pub(super) const IDLE: u8 = 248;
    pub(super) const FREQ: u8 = 249;
    pub(super) const AUX: u8 = 250;
    pub(super) const RESIZEDB: u8 = 251;
    pub(super) const EXPIRETIME_MS: u8 = 252;
    pub(super) const EXPIRETIME: u8 = 253;
    pub(super) const SELECTDB: u8 = 254;
    pub(super) const EOF: u8 = 255;
}

/// The types of values.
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

    // These are only read.
    pub(super) const SORTED_SET_TEXT_SCORES: u8 = 3;
    pub(super) const MODULE: u8 = 7;
    pub(super) const HASH_ZIPMAP: u8 = 9;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTSET: u8 = 11;
    pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_QUICKLIST: u8 = 14;
    pub(super) const STREAM_V1: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const SORTED_SET_LISTPACK: u8 = 17;
    pub(super) const LIST_QUICKLIST_2: u8 = 18;
    pub(super) const SET_LISTPACK: u8 = 20;
    /// The release candidates of Redis 7.4 wrote this type and the next one. They lack the earliest deadline at the start.
    pub(super) const HASH_WITH_DEADLINES_PRE_GA: u8 = 22;
    pub(super) const HASH_LISTPACK_WITH_DEADLINES_PRE_GA: u8 = 23;
    pub(super) const HASH_LISTPACK_WITH_DEADLINES: u8 = 25;
    pub(super) const STREAM_WITH_IDMP: u8 = 26;
    pub(super) const STREAM_WITH_XNACK: u8 = 27;
}
