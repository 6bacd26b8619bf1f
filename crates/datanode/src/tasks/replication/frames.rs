//! Encodes and decodes the frames of a replication stream. A header is numbers of 64 bits, little endian.

use annulet_resp::{Args, write_request};
use bytes::BytesMut;

use crate::durability::replication::memory_pressure::MemoryPressure;
use crate::util::parse::words;

/// `RECORDS header bytes`
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordsFrame<'a> {
    /// The number of the stream at its owner.
    pub(super) stream: u64,
    /// The number of bytes of the stream before `bytes`.
    pub(super) offset: u64,
    /// The topology version that the owner has applied.
    pub(super) topology: u64,
    /// The owner's boot time in milliseconds, which the acknowledgement repeats.
    pub(super) sent_ms: u64,
    /// Whether subscribers would miss messages if the owner failed now.
    pub(super) has_pending_messages: bool,
    pub(super) bytes: &'a [u8],
}

/// `ACK header`
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AckFrame {
    /// The number of bytes of the stream that the replica has received.
    pub(super) offset: u64,
    /// When the latest frame was sent: the lease counts from then.
    pub(super) sent_ms: u64,
    /// By [`DbKind`](annulet_store::DbKind).
    pub(super) memory: [MemoryPressure; 2],
}

/// `TAIL records`
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TailFrame<'a> {
    /// Whole records of the failed owner.
    pub(super) records: &'a [u8],
}

/// `LEASE header`: the owner's request, which the replica repeats if it grants the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LeaseFrame {
    /// The topology version that the owner has applied.
    pub(super) topology: u64,
    /// The owner's boot time in milliseconds: the lease counts from then.
    pub(super) sent_ms: u64,
}

impl LeaseFrame {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let header = [self.topology, self.sent_ms];
        write_request(out, [b"LEASE", header.map(u64::to_le_bytes).as_flattened()]);
    }

    pub(super) fn decode(args: Args<'_>) -> Option<Self> {
        (args.len() == 2 && args.name() == b"LEASE").then_some(())?;
        words(args.at(1)).map(|[topology, sent_ms]| Self { topology, sent_ms })
    }
}

impl<'a> TailFrame<'a> {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        write_request(out, [b"TAIL".as_slice(), self.records]);
    }

    pub(super) fn decode(args: Args<'a>) -> Option<Self> {
        (args.len() == 2 && args.name() == b"TAIL").then(|| Self { records: args.at(1) })
    }
}

impl<'a> RecordsFrame<'a> {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let pending = self.has_pending_messages.into();
        let header = [self.stream, self.offset, self.topology, self.sent_ms, pending];
        write_request(out, [b"RECORDS", header.map(u64::to_le_bytes).as_flattened(), self.bytes]);
    }

    pub(super) fn decode(args: Args<'a>) -> Option<Self> {
        (args.len() == 3 && args.name() == b"RECORDS").then_some(())?;
        let [stream, offset, topology, sent_ms, pending] = words(args.at(1))?;
        let has_pending_messages = pending != 0;
        Some(Self { stream, offset, topology, sent_ms, has_pending_messages, bytes: args.at(2) })
    }
}

impl AckFrame {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let header = [self.offset, self.sent_ms, self.memory[0].encode(), self.memory[1].encode()];
        write_request(out, [b"ACK", header.map(u64::to_le_bytes).as_flattened()]);
    }

    pub(super) fn decode(args: Args<'_>) -> Option<Self> {
        (args.len() == 2 && args.name() == b"ACK").then_some(())?;
        let [offset, sent_ms, sharded, unsharded] = words(args.at(1))?;
        Some(Self { offset, sent_ms, memory: [sharded, unsharded].map(MemoryPressure::decode) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::eviction_policy::EvictionPolicy;
    use crate::tests::recorded_frames::{assert_recorded, recorded};

    #[test]
    fn every_frame_reads_as_it_was_written() {
        let records = RecordsFrame {
            stream: 2,
            offset: 3,
            topology: 4,
            sent_ms: 5,
            has_pending_messages: true,
            bytes: b"records",
        };
        let frame = recorded("RECORDS", |out| records.encode(out));
        assert_eq!(RecordsFrame::decode(frame.as_args()), Some(records));

        let policy = EvictionPolicy::VolatileTtl;
        let full = MemoryPressure { excess_bytes: 3, policy, is_full: true, ..Default::default() };
        let policy = EvictionPolicy::AllKeysLru;
        let unwritable = MemoryPressure { policy, is_spill_unwritable: true, ..Default::default() };
        let ack = AckFrame { offset: 1, sent_ms: 2, memory: [full, unwritable] };
        assert_eq!(AckFrame::decode(recorded("ACK", |out| ack.encode(out)).as_args()), Some(ack));
        assert_recorded("policies of ACK", EvictionPolicy::names().as_bytes());

        let tail = TailFrame { records: b"records" };
        let frame = recorded("TAIL", |out| tail.encode(out));
        assert_eq!(TailFrame::decode(frame.as_args()), Some(tail));

        let lease = LeaseFrame { topology: 1, sent_ms: 2 };
        let frame = recorded("LEASE", |out| lease.encode(out));
        assert_eq!(LeaseFrame::decode(frame.as_args()), Some(lease));
    }
}
