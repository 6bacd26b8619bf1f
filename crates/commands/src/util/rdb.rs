//! Values in the format of Redis's snapshots, as DUMP returns and RESTORE takes them.
//!
//! ```text
//! payload = [type u8][value][version u16][CRC-64 of all before u64]
//! ```
//!
//! Numbers are little-endian. We write the forms of Redis 7.0 unless a value holds more than they can, and read those of all
//! versions since 2.6. The format has no document; the facts are those of Redis's `rdb.c`, `listpack.c`, `ziplist.c` and
//! `t_stream.c`.

mod compact_encodings;
mod read;
mod reader;
mod size_limit;
mod stream_read;
mod stream_write;
mod write;

use crc::{CRC_64_REDIS, Crc, Table};

pub(crate) use read::{DecodedValue, read};
pub(crate) use write::write;

/// Version and checksum at the end of a payload.
const FOOTER_BYTES: usize = 10;
const CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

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
    /// A hash whose fields have deadlines, as Redis writes it since 7.4.
    pub(super) const HASH_WITH_DEADLINES: u8 = 24;
}
