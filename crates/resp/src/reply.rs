//! Appends replies to a connection's output buffer, each type in the form that the connection's version has for it.

use std::fmt::{self, Write};
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use memchr::memchr2;

use crate::write::{write_bulk, write_count, write_integer};
use crate::{Attachments, Error, Version, double};

/// The largest reply in bytes: the longest value and its frame.
pub const REPLY_BYTES_MAX: usize = (512 << 20) + 1024;
/// Bytes beyond the limit up to which strings are still written: for the short replies to the remaining writes of a
/// transaction. Then they are left out, because some commands may name one value millions of times.
const SLACK_BYTES: usize = 32 << 20;

/// Returns the error for a reply that would take too much memory.
pub fn reply_too_large() -> Error {
    Error::Other(
        "ERR the reply is larger than 512 MiB, twice maxmemory or buffer_command_max_bytes of INFO; ask for less at a time"
            .to_owned(),
    )
}

/// Writes one reply. Commands choose types and values; only this type depends on the protocol version.
#[derive(Debug)]
pub struct Reply<'a> {
    out: &'a mut BytesMut,
    attached: Option<&'a mut Attachments>,
    version: Version,
    /// The length of `out` and of the attached values at which the reply reaches its limit.
    end: usize,
    /// The length of `out` beyond which strings are left out.
    slack_end: usize,
    /// Whether [`Reply::check_room`] has failed at the limit.
    has_overflowed: bool,
}

impl<'a> Reply<'a> {
    /// Creates a reply that is appended to `out`.
    pub fn new(out: &'a mut BytesMut, version: Version) -> Self {
        Self::with_output(out, None, version)
    }

    /// Creates a reply whose large shared values may be attached to the output instead of being copied.
    pub fn attaching(
        out: &'a mut BytesMut,
        attached: &'a mut Attachments,
        version: Version,
    ) -> Self {
        Self::with_output(out, Some(attached), version)
    }

    #[inline]
    fn with_output(
        out: &'a mut BytesMut,
        attached: Option<&'a mut Attachments>,
        version: Version,
    ) -> Self {
        let end = out.len() + attached.as_ref().map_or(0, |it| it.bytes()) + REPLY_BYTES_MAX;
        Self { out, attached, version, end, slack_end: end + SLACK_BYTES, has_overflowed: false }
    }

    /// Lowers the limit of the reply to `bytes` more than what has been written.
    pub fn limit(&mut self, bytes: usize) {
        self.end = self.end.min(self.output_bytes().saturating_add(bytes));
        self.slack_end = self.slack_end.min(self.end + SLACK_BYTES.min(bytes / 2));
    }

    /// Checks that the reply keeps its limit with `more_bytes` added. A command whose reply may be large calls this
    /// before it changes anything: afterwards the reply is not refused.
    ///
    /// # Errors
    /// [`reply_too_large`]. The caller has to [truncate](Self::truncate) the reply.
    #[inline]
    pub fn check_room(&mut self, more_bytes: usize) -> Result<(), Error> {
        if self.output_bytes() + more_bytes <= self.end {
            return Ok(());
        }
        self.has_overflowed = true;
        Err(reply_too_large())
    }

    /// Returns whether [`check_room`](Self::check_room) has ever failed at the limit.
    pub fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }

    /// Returns how many bytes [`bulk`](Self::bulk) writes for a string at most.
    pub fn bulk_bytes(string: &[u8]) -> usize {
        string.len() + "$536870912\r\n\r\n".len()
    }

    #[inline]
    fn output_bytes(&self) -> usize {
        self.out.len() + self.attached.as_ref().map_or(0, |attached| attached.bytes())
    }

    /// Returns the protocol version, for replies that differ by more than the type of a value, such as nested pairs.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the position of the next byte, for [`Reply::truncate`].
    pub fn position(&self) -> usize {
        self.out.len()
    }

    /// Returns what was written since `position`, without attached values.
    #[inline]
    pub fn since(&self, position: usize) -> &[u8] {
        &self.out[position..]
    }

    /// Returns how many bytes were written since `position`, including attached values.
    pub fn bytes_since(&self, position: usize) -> usize {
        self.out.len() - position + self.attached.as_ref().map_or(0, |it| it.bytes_after(position))
    }

    /// Returns what was written since `position`; `None` if a part of it is an attached value.
    pub fn whole_since(&self, position: usize) -> Option<&[u8]> {
        let has_attached = self.attached.as_ref().is_some_and(|it| it.has_any_after(position));
        (!has_attached).then(|| self.since(position))
    }

    /// Removes everything that was written since `position`.
    pub fn truncate(&mut self, position: usize) {
        self.out.truncate(position);
        if let Some(attached) = &mut self.attached {
            attached.truncate(position);
        }
    }

    /// Writes the simple string `OK`.
    pub fn ok(&mut self) {
        self.out.put_slice(b"+OK\r\n");
    }

    /// Writes a simple string. CR and LF, which it cannot hold, become spaces.
    pub fn simple(&mut self, text: &str) {
        self.out.put_u8(b'+');
        write_line(self.out, text);
        self.out.put_slice(b"\r\n");
    }

    /// Writes an error. CR and LF, which it cannot hold, become spaces.
    pub fn error(&mut self, error: &Error) {
        self.out.put_u8(b'-');
        // Writing to memory does not fail.
        let _ = write!(SingleLineWriter { out: self.out }, "{error}");
        self.out.put_slice(b"\r\n");
    }

    /// Writes an integer.
    pub fn integer(&mut self, number: i64) {
        write_integer(self.out, b':', number);
    }

    /// Writes a string of any bytes, unless the output [is too long](Self::is_too_long) already.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if !self.is_too_long() {
            write_bulk(self.out, bytes);
        }
    }

    /// Writes a string like [`bulk`](Self::bulk), or null for `None`.
    #[inline]
    pub fn bulk_or_null(&mut self, bytes: Option<impl AsRef<[u8]>>) {
        match bytes {
            Some(bytes) => self.bulk(bytes.as_ref()),
            None => self.null(),
        }
    }

    /// Writes the name of a field of a map, and its string value.
    pub fn bulk_field(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.bulk(name.as_bytes());
        self.bulk(value.as_ref());
    }

    /// Writes the name of a field of a map, and its integer value.
    pub fn integer_field(&mut self, name: &str, value: i64) {
        self.bulk(name.as_bytes());
        self.integer(value);
    }

    /// Returns whether strings of the reply may be missing because the output has become too long: the reply has to be
    /// replaced by an error.
    #[inline]
    pub fn is_too_long(&self) -> bool {
        self.out.len() > self.slack_end
    }

    /// Writes a shared string. A large one is attached to the output instead of being copied, if the output allows it.
    pub fn shared_bulk(&mut self, value: &Arc<Vec<u8>>) {
        self.shared_part(value, 0..value.len());
    }

    /// Writes a part of a shared string. A large one is attached to the output instead of being copied, if the output
    /// allows it.
    ///
    /// # Panics
    /// When `part` exceeds the string.
    pub fn shared_part(&mut self, value: &Arc<Vec<u8>>, part: Range<usize>) {
        match self.attached {
            Some(_) if Attachments::is_worth(part.len()) => {
                write_count(self.out, b'$', part.len());
                self.shared_raw(value, part);
                self.out.put_slice(b"\r\n");
            }
            Some(_) | None => self.bulk(&value[part]),
        }
    }

    /// Writes a part of a shared value that is a reply, or part of one. A large one is attached to the output instead
    /// of being copied, if the output allows it.
    ///
    /// # Panics
    /// When `part` exceeds the value.
    pub fn shared_raw(&mut self, value: &Arc<Vec<u8>>, part: Range<usize>) {
        match &mut self.attached {
            Some(attached) if Attachments::is_worth(part.len()) => {
                attached.push(self.out.len(), Arc::clone(value), part);
            }
            Some(_) | None => self.raw(&value[part]),
        }
    }

    /// Writes null in the place of a value.
    pub fn null(&mut self) {
        self.out.put_slice(match self.version {
            Version::Resp2 => b"$-1\r\n",
            Version::Resp3 => b"_\r\n",
        });
    }

    /// Writes null in the place of an array.
    pub fn null_array(&mut self) {
        self.out.put_slice(match self.version {
            Version::Resp2 => b"*-1\r\n",
            Version::Resp3 => b"_\r\n",
        });
    }

    /// Begins an array; its `len` elements are written next.
    pub fn array(&mut self, len: usize) {
        write_count(self.out, b'*', len);
    }

    /// Begins a map; its `len` keys and values are written next, in turn. RESP2: an array of twice the length.
    pub fn map(&mut self, len: usize) {
        match self.version {
            Version::Resp2 => write_count(self.out, b'*', len * 2),
            Version::Resp3 => write_count(self.out, b'%', len),
        }
    }

    /// Begins a set; its `len` members are written next. RESP2: an array.
    pub fn set(&mut self, len: usize) {
        self.aggregate(b'~', len);
    }

    /// Begins a message that answers no request; its `len` elements are written next. RESP2: an array.
    pub fn push(&mut self, len: usize) {
        self.aggregate(b'>', len);
    }

    /// Writes a double. RESP2: a bulk.
    pub fn double(&mut self, number: f64) {
        double::with_text(number, |text| self.double_text(text));
    }

    /// Writes a double that is formatted already. RESP2: a bulk.
    pub fn double_text(&mut self, text: &str) {
        match self.version {
            Version::Resp2 => write_bulk(self.out, text.as_bytes()),
            Version::Resp3 => {
                self.out.put_u8(b',');
                self.out.put_slice(text.as_bytes());
                self.out.put_slice(b"\r\n");
            }
        }
    }

    /// Writes a double as a bulk, whatever the version.
    pub fn double_bulk(&mut self, number: f64) {
        double::with_text(number, |text| self.bulk(text.as_bytes()));
    }

    /// Writes a truth value. RESP2: 1 or 0.
    pub fn boolean(&mut self, value: bool) {
        self.out.put_slice(match (self.version, value) {
            (Version::Resp2, true) => b":1\r\n",
            (Version::Resp2, false) => b":0\r\n",
            (Version::Resp3, true) => b"#t\r\n",
            (Version::Resp3, false) => b"#f\r\n",
        });
    }

    /// Writes text for people, with its three-letter format (`txt`, `mkd`). RESP2: a bulk without the format.
    pub fn verbatim(&mut self, format: &str, text: &str) {
        debug_assert_eq!(format.len(), 3, "the format of a verbatim string has three bytes");
        match self.version {
            Version::Resp2 => write_bulk(self.out, text.as_bytes()),
            Version::Resp3 => {
                write_count(self.out, b'=', format.len() + 1 + text.len());
                self.out.put_slice(format.as_bytes());
                self.out.put_u8(b':');
                self.out.put_slice(text.as_bytes());
                self.out.put_slice(b"\r\n");
            }
        }
    }

    /// Writes a reply, or part of one, that is already encoded, such as that of another node.
    pub fn raw(&mut self, encoded: &[u8]) {
        self.out.put_slice(encoded);
    }

    fn aggregate(&mut self, marker: u8, len: usize) {
        let marker = match self.version {
            Version::Resp2 => b'*',
            Version::Resp3 => marker,
        };
        write_count(self.out, marker, len);
    }
}

/// Writes text with spaces for CR and LF, which would end the line.
struct SingleLineWriter<'a> {
    out: &'a mut BytesMut,
}

impl Write for SingleLineWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        write_line(self.out, text);
        Ok(())
    }
}

fn write_line(out: &mut BytesMut, text: &str) {
    let mut rest = text.as_bytes();
    while let Some(end) = memchr2(b'\r', b'\n', rest) {
        out.put_slice(&rest[..end]);
        out.put_u8(b' ');
        rest = &rest[end + 1..];
    }
    out.put_slice(rest);
}

#[cfg(test)]
mod tests;
