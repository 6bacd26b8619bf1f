//! The count of SRANDMEMBER, ZRANDMEMBER and HRANDFIELD: positive for distinct members, negative for members that may repeat.

use annulet_resp::{REPLY_BYTES_MAX, Reply};

use crate::api::spec::Outcome;

/// Returns the number of members that `count` selects from `len`.
pub(crate) fn size(count: i64, len: usize) -> usize {
    let size = count.unsigned_abs() as usize;
    if count < 0 { size } else { size.min(len) }
}

/// Fails early if `size` members cannot fit into the reply, however short they are.
pub(crate) fn check_reply(size: usize, reply: &mut Reply<'_>) -> Outcome {
    reply.check_room(size.min(REPLY_BYTES_MAX) * "$0\r\n\r\n".len())
}
