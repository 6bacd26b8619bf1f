//! Encodes the ids of forwarded commands. The owner uses them to [recognize a
//! retry](crate::durability::dedup) of a command that has already run.
//!
//! Every number has 64 bits and is little endian. The `retry` entries are present only if some command of the frame is a retry.
//!
//! ```text
//! ids     = client answered-below topology boot-ms  index...  [retry...]
//! retry   = topology boot-ms latest-ms    when the first and the latest lost attempt were sent; 0 0 0 if the command is no retry
//! ```

use smallvec::SmallVec;

use crate::durability::dedup::{DedupRequest, LostAttempts, RequestId, SendTime};
use crate::util::parse::words;

const HEADER_BYTES: usize = 4 * 8;

/// The encoded ids of all commands in one forwarded batch. The owner of a slot recognizes retries by these ids.
pub(crate) type EncodedIds = SmallVec<u8, 192>;

/// The fields that the ids of all commands in one forwarded batch share. The ids serve to recognize retries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IdsHeader {
    pub(crate) client: u64,
    /// A client's commands are numbered in order. All commands below this number have been answered, so they will never be retried.
    pub(crate) answered_below: u64,
    pub(crate) sent: SendTime,
}

impl IdsHeader {
    /// Encodes the ids by which retries of forwarded commands are recognized. `indices` has the sequence number of each command on the
    /// client's connection.
    ///
    /// `lost` is empty if no command is a retry. Otherwise it says for each command when its earlier attempts were sent.
    pub(crate) fn encode(
        self,
        indices: impl Iterator<Item = u64>,
        lost: &[Option<LostAttempts>],
    ) -> EncodedIds {
        let header = [self.client, self.answered_below, self.sent.topology, self.sent.boot_ms];
        let retries = lost
            .iter()
            .map(|it| it.unwrap_or_default())
            .flat_map(|it| [it.first.topology, it.first.boot_ms, it.latest_ms]);
        let mut out = EncodedIds::new();
        header
            .into_iter()
            .chain(indices)
            .chain(retries)
            .for_each(|word| out.extend_from_slice_copy(&word.to_le_bytes()));
        out
    }
}

/// Decodes the id by which a retry is recognized, for the command at `position` in a forwarded batch of `count` commands. `origin`
/// identifies the process of the forwarding node. Returns `None` if the batch has no ids.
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
    let retry = retries.get(24 * position..24 * position + 24).and_then(words);
    Some(DedupRequest {
        id: RequestId { origin, client, index },
        answered_below,
        sent: SendTime { topology, boot_ms },
        lost: retry.filter(|it| *it != [0; 3]).map(|[topology, boot_ms, latest_ms]| LostAttempts {
            first: SendTime { topology, boot_ms },
            latest_ms,
        }),
        precedes_write: false,
    })
}
