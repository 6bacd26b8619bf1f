//! The answers of one link that exceed their window, and [wait](crate::state::clients::reply_room) until the other node fetches them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use annulet_resp::write_request;
use bytes::{Bytes, BytesMut};

use crate::state::clients::reply_room::ReplyCharge;

/// The parked answers by the ids of their requests. A request has at most one, because no later command of its frame runs.
#[derive(Default)]
pub(crate) struct ParkedAnswers(RefCell<BTreeMap<u64, (Vec<Bytes>, ReplyCharge)>>);

impl ParkedAnswers {
    /// Keeps the `frame` that answers the command at `index` of a request, and appends the `LARGE` message that announces it.
    pub(crate) fn park(
        &self,
        (id, index): (u64, u32),
        frame: Vec<Bytes>,
        charge: ReplyCharge,
        out: &mut BytesMut,
    ) {
        let bytes: usize = frame.iter().map(Bytes::len).sum();
        let numbers = [id, index.into(), bytes as u64].map(|it| it.to_string());
        write_request(out, ["LARGE", &numbers[0], &numbers[1], &numbers[2]].map(str::as_bytes));
        let earlier = self.0.borrow_mut().insert(id, (frame, charge));
        debug_assert!(earlier.is_none(), "a request has two parked answers");
    }

    /// Removes and returns the parked answer to a request, if there is one. It stays charged until its largest part has been sent, so
    /// that a node that stops waits for that.
    pub(crate) fn take(&self, id: u64) -> Option<Vec<Bytes>> {
        let (mut frame, charge) = self.0.borrow_mut().remove(&id)?;
        let largest = frame.iter_mut().max_by_key(|part| part.len())?;
        *largest = Bytes::from_owner(Charged { bytes: std::mem::take(largest), _charge: charge });
        Some(frame)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    pub(super) fn clear(&self) {
        self.0.take();
    }
}

struct Charged {
    bytes: Bytes,
    _charge: ReplyCharge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
