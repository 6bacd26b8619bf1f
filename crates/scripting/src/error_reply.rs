//! The lines of error and status replies, whose text comes from scripts.

use annulet_resp::Reply;

use crate::arguments::until_nul;

/// Writes an error reply of one line: `line` up to a NUL byte, without line ends behind it and with spaces for others.
pub(crate) fn write_error(reply: &mut Reply<'_>, line: &[u8]) {
    let end =
        line.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1);
    write_line(reply, b'-', &line[..end]);
}

/// Writes `marker`, then `text` up to a NUL byte with spaces for line ends.
pub(crate) fn write_line(reply: &mut Reply<'_>, marker: u8, text: &[u8]) {
    let text = until_nul(text);
    let mut line = Vec::with_capacity(text.len() + 3);
    line.push(marker);
    line.extend(text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    line.extend_from_slice(b"\r\n");
    reply.raw(&line);
}
