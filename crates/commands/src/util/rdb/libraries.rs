//! The payload of FUNCTION DUMP: a record with the code of each library, as in a file, then version and checksum.

use annulet_resp::Error;

use super::reader::PayloadReader;
use super::size_limit::SizeLimit;
use super::write::{PayloadWriter, write_string};
use super::{CHECKSUM, FOOTER_BYTES, opcodes};

/// The first version of the format that has libraries.
pub(super) const VERSION: u16 = 10;
/// Most bytes to which the strings of a payload are decompressed.
const DECOMPRESSED_BYTES_MAX: u64 = 16 << 20;

/// Returns the record of a library.
pub(super) fn record(code: &[u8]) -> Vec<u8> {
    let mut out = PayloadWriter::new(usize::MAX);
    out.push(opcodes::FUNCTION2);
    write_string(&mut out, code);
    out.bytes
}

/// Returns the payload with the code of these libraries.
pub(crate) fn write_libraries<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload: Vec<u8> = codes.flat_map(record).chain(VERSION.to_le_bytes()).collect();
    payload.extend(CHECKSUM.checksum(&payload).to_le_bytes());
    payload
}

/// Returns the code of each library in a payload of FUNCTION DUMP.
///
/// # Errors
/// When the payload is damaged, or has other records.
pub fn read_libraries(payload: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let is_summed =
        |end: &usize| CHECKSUM.checksum(&payload[..end + 2]).to_le_bytes() == payload[end + 2..];
    let end = payload.len().checked_sub(FOOTER_BYTES).filter(is_summed);
    let end = end.ok_or_else(|| Error::other("ERR DUMP payload version or checksum are wrong"))?;
    let limit = SizeLimit::new(payload, DECOMPRESSED_BYTES_MAX);
    let mut reader = PayloadReader::new(&payload[..end]);
    let mut codes = Vec::new();
    while let Some(opcode) = reader.byte() {
        if opcode != opcodes::FUNCTION2 {
            return Err(Error::other("ERR given type is not a function"));
        }
        codes.push(
            reader
                .string(&limit)
                .ok_or_else(|| Error::other("ERR Failed loading library payload"))?
                .into_owned(),
        );
    }
    Ok(codes)
}
