//! The sending side's handle for an answer that is [parked](crate::state::clients::reply_room) at the other node.

use std::rc::Rc;

use super::client::PeerLink;
use crate::state::clients::reply_room::ReplyCharge;

/// An answer that waits at another node. Dropping this value fetches it, so the other node never keeps an answer for ever.
///
/// Until the answer arrives, its request counts as unanswered. So it is retried and deduplicated if the link breaks meanwhile.
pub(crate) struct LargeAnswer {
    pub(super) link: Rc<PeerLink>,
    pub(super) id: u64,
    /// The position of the command in its frame.
    pub(crate) index: usize,
    pub(crate) bytes: usize,
    /// The room for the answer. The link keeps it until the request has ended.
    pub(crate) room: Option<ReplyCharge>,
}

impl Drop for LargeAnswer {
    fn drop(&mut self) {
        self.link.fetch(self.id, self.room.take());
    }
}
