//! Commands as MONITOR shows them. They are part of a call's report, because only the client's node knows the client's address.

use annulet_commands::{Flags, Spec, command_name};
use annulet_resp::Args;

use super::password_predicate;

/// Length in bytes at which a line is cut.
const LINE_BYTES_MAX: usize = 1024 * 1024;
/// Memory of the lines of one script or transaction, above which further ones are left out, in bytes.
const NESTED_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Approximate memory of a queued line besides its command, in bytes.
const LINE_OVERHEAD_BYTES: usize = 128;
/// The last word of a line that is cut, and the line for commands that are left out.
const TRUNCATED: &[u8] = b"\"(truncated)\"";

/// A command as MONITOR shows it, before its client is known.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MonitoredCall {
    pub(crate) is_in_script: bool,
    /// The quoted arguments.
    pub(crate) text: Vec<u8>,
}

impl MonitoredCall {
    /// Quotes a command; `None` for an administrative one, which is not shown.
    pub(crate) fn new(spec: &Spec, args: Args<'_>, is_in_script: bool) -> Option<Self> {
        (!spec.flags.contains(Flags::ADMIN)).then(|| Self { is_in_script, text: quote(args) })
    }
}

/// The commands within one script or transaction, in their order.
#[derive(Debug, Default)]
pub(crate) struct MonitoredCalls {
    pub(crate) calls: Vec<MonitoredCall>,
    bytes: usize,
}

impl MonitoredCalls {
    /// Adds a command, unless there are too many.
    pub(crate) fn add(&mut self, spec: &Spec, args: Args<'_>, is_in_script: bool) {
        if self.bytes <= NESTED_BYTES_MAX
            && let Some(mut call) = MonitoredCall::new(spec, args, is_in_script)
        {
            self.bytes += LINE_OVERHEAD_BYTES + call.text.len();
            if self.bytes > NESTED_BYTES_MAX {
                call.text = TRUNCATED.to_vec();
            }
            self.calls.push(call);
        }
    }
}

/// Quotes and escapes the arguments of a request as Redis does, without passwords and permissions.
fn quote(args: Args<'_>) -> Vec<u8> {
    let may_be_password = password_predicate(args);
    let mut text = Vec::new();
    for index in 0..args.len() {
        let word = match index {
            0 => command_name(args),
            _ if may_be_password(index) => b"(redacted)",
            _ => args.at(index),
        };
        text.push(b'"');
        for &byte in word {
            match byte {
                _ if text.len() >= LINE_BYTES_MAX => break,
                0x07 => text.extend(b"\\a"),
                0x08 => text.extend(b"\\b"),
                b'\'' => text.push(byte),
                _ => text.extend(byte.escape_ascii()),
            }
        }
        text.extend(b"\" ");
        if text.len() >= LINE_BYTES_MAX {
            text.extend(TRUNCATED);
            return text;
        }
    }
    text.pop();
    text
}
