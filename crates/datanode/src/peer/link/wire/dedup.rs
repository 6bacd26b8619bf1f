//! The ids of forwarded requests, for [deduplication](crate::durability::dedup). All numbers have 64 bits, little endian.
//!
//! ```text
//! ids     = client answered-below topology boot-ms  index...  [retry...]
//! retry   = topology boot-ms      for each request, if any of them is a retry; 0 0 for the others
//! ```

use smallvec::SmallVec;

use crate::durability::dedup::{DedupRequest, RequestId, SendTime};
use crate::util::parse::words;

const HEADER_BYTES: usize = 4 * 8;

/// The encoded ids of one frame.
pub(crate) type EncodedIds = SmallVec<[u8; 192]>;

/// What the ids of one frame have in common.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IdsHeader {
    pub(crate) client: u64,
    /// See [`DedupRequest::answered_below`].
    pub(crate) answered_below: u64,
    pub(crate) sent: SendTime,
}

impl IdsHeader {
    /// Encodes the ids of requests with these indices. `first_attempts` is empty, or has an element for each.
    pub(crate) fn encode(
        self,
        indices: impl Iterator<Item = u64>,
        first_attempts: &[Option<SendTime>],
    ) -> EncodedIds {
        let header = [self.client, self.answered_below, self.sent.topology, self.sent.boot_ms];
        let retries = first_attempts
            .iter()
            .map(|it| it.unwrap_or_default())
            .flat_map(|it| [it.topology, it.boot_ms]);
        let mut out = EncodedIds::new();
        header
            .into_iter()
            .chain(indices)
            .chain(retries)
            .for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
        out
    }
}

/// Returns the id of the request at `position` among the `count` of a frame from the node `origin`; `None` if the frame has no ids.
pub(crate) fn decode_id(
    ids: &[u8],
    origin: u64,
    position: u32,
    count: u32,
) -> Option<DedupRequest> {
    let (header, rest) = ids.split_at_checked(HEADER_BYTES)?;
    let [client, answered_below, topology, boot_ms] = words(header)?;
    let (indices, retries) = rest.split_at_checked(8 * count as usize)?;
    let position = position as usize;
    let [index] = words(indices.get(8 * position..8 * position + 8)?)?;
    let retry = retries.get(16 * position..16 * position + 16).and_then(words);
    Some(DedupRequest {
        id: RequestId { origin, client, index },
        answered_below,
        sent: SendTime { topology, boot_ms },
        first_attempt: retry
            .filter(|it| *it != [0, 0])
            .map(|[topology, boot_ms]| SendTime { topology, boot_ms }),
        precedes_write: false,
    })
}
