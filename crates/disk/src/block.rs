//! Blocks: the checksummed frames of log and snapshot files. Each holds whole records.
//!
//! ```text
//! block = "anb1" [length u64] [position u64] [synced u64] [CRC-32 of the payload] [CRC-32 of the 32 bytes before] payload
//! ```
//!
//! Numbers are little-endian. Both checksums start from the directory's random seed, so neither a file of another directory nor a
//! value of a client passes for a block.

use std::io;

use annulet_net::fs::File;

const MAGIC: &[u8; 4] = b"anb1";
pub(crate) const HEADER_BYTES: usize = 36;
/// Bytes that are read from a file at a time.
const READ_BYTES: u64 = 256 * 1024;

/// The header of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockHeader {
    /// Bytes of the payload.
    pub(crate) length: u64,
    /// The position of the first record.
    pub(crate) position: u64,
    /// The position up to which the file was durable before this block was written.
    pub(crate) synced: u64,
    checksum: u32,
}

fn checksum<'a>(seed: u32, parts: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    parts.into_iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

impl BlockHeader {
    /// Returns the encoded header of a block whose payload consists of `parts`.
    pub(crate) fn encode<'a>(
        seed: u32,
        position: u64,
        synced: u64,
        parts: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> [u8; HEADER_BYTES] {
        let length = parts.clone().map(|part| part.len() as u64).sum();
        let mut header = [0; HEADER_BYTES];
        header[..4].copy_from_slice(MAGIC);
        header[4..28]
            .copy_from_slice([length, position, synced].map(u64::to_le_bytes).as_flattened());
        header[28..32].copy_from_slice(&checksum(seed, parts).to_le_bytes());
        let own = checksum(seed, [&header[..32]]);
        header[32..].copy_from_slice(&own.to_le_bytes());
        header
    }

    fn decode(seed: u32, bytes: &[u8]) -> Option<Self> {
        let (header, own) = bytes.get(..HEADER_BYTES)?.split_last_chunk::<4>()?;
        if checksum(seed, [header]) != u32::from_le_bytes(*own) {
            return None;
        }
        let ([length, position, synced], rest) = header.strip_prefix(MAGIC)?.as_chunks::<8>()
        else {
            return None;
        };
        let [length, position, synced] =
            [length, position, synced].map(|it| u64::from_le_bytes(*it));
        Some(Self { length, position, synced, checksum: u32::from_le_bytes(rest.try_into().ok()?) })
    }
}

/// The result of reading one block: the block, the end of the file, or invalid bytes.
pub(crate) enum NextBlock<'a> {
    Block(BlockHeader, &'a [u8]),
    End,
    /// The bytes are no valid block, for this reason.
    Invalid(&'static str),
}

/// Reads the blocks of one file in order.
pub(crate) struct BlockReader {
    file: File,
    seed: u32,
    pub(crate) file_bytes: u64,
    /// The file offset and the position of the next block.
    pub(crate) offset: u64,
    pub(crate) position: u64,
    buffer: Vec<u8>,
    /// The file offset of `buffer`.
    buffer_offset: u64,
}

impl BlockReader {
    /// Makes a reader of a file whose first block has `position`.
    pub(crate) fn new(file: File, seed: u32, position: u64) -> io::Result<Self> {
        let file_bytes = file.size()?;
        Ok(Self {
            file,
            seed,
            file_bytes,
            offset: 0,
            position,
            buffer: Vec::new(),
            buffer_offset: 0,
        })
    }

    /// Returns `length` bytes from `offset` on, or those up to the end of the file.
    fn read(&mut self, offset: u64, length: u64) -> io::Result<&[u8]> {
        let left = self.file_bytes.saturating_sub(offset);
        let length = length.min(left);
        if offset < self.buffer_offset
            || offset + length > self.buffer_offset + self.buffer.len() as u64
        {
            self.buffer.resize(length.max(READ_BYTES).min(left) as usize, 0);
            self.buffer_offset = offset;
            self.file.read_at(&mut self.buffer, offset)?;
        }
        Ok(&self.buffer[(offset - self.buffer_offset) as usize..][..length as usize])
    }

    /// Reads the next block, and moves past it if it is valid.
    pub(crate) fn next(&mut self) -> io::Result<NextBlock<'_>> {
        let seed = self.seed;
        let offset = self.offset;
        let header = match self.read(offset, HEADER_BYTES as u64)? {
            [] => return Ok(NextBlock::End),
            bytes if bytes.len() < HEADER_BYTES => {
                return Ok(NextBlock::Invalid("truncated block"));
            }
            bytes => BlockHeader::decode(seed, bytes),
        };
        let Some(header) = header else {
            return Ok(NextBlock::Invalid("checksum mismatch in a block header"));
        };
        let payload_offset = offset + HEADER_BYTES as u64;
        if header.length > self.file_bytes - payload_offset {
            return Ok(NextBlock::Invalid("truncated block"));
        }
        let Some(end) =
            self.position.checked_add(header.length).filter(|_| header.position == self.position)
        else {
            return Ok(NextBlock::Invalid("block out of sequence"));
        };
        if checksum(seed, [self.read(payload_offset, header.length)?]) != header.checksum {
            return Ok(NextBlock::Invalid("checksum mismatch"));
        }
        (self.offset, self.position) = (payload_offset + header.length, end);
        Ok(NextBlock::Block(header, self.read(payload_offset, header.length)?))
    }

    /// Returns whether a header in the rest of the file proves that records from the present position on were durable. If none does,
    /// an invalid block here is a torn write: a power loss may keep any of the blocks that were not synced.
    pub(crate) fn has_later_sync_marker(&mut self) -> io::Result<bool> {
        let seed = self.seed;
        let position = self.position;
        for offset in (self.offset..self.file_bytes).step_by(READ_BYTES as usize) {
            let bytes = self.read(offset, READ_BYTES + HEADER_BYTES as u64)?;
            let mut headers = memchr::memmem::find_iter(bytes, MAGIC)
                .filter_map(|at| BlockHeader::decode(seed, &bytes[at..]));
            if headers.any(|header| header.synced > position) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
