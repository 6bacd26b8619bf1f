//! The records of a replication stream.
//!
//! ```text
//! attach  = 1 slot term base-term+1 base-sequence began topology
//! changes = 2 slot term base-sequence writes effects-length annotation-length effects annotation
//! slow    = 3 followed by the same as changes
//! ```
//!
//! All numbers are LEB128. The annotation is empty or a [deduplication record](crate::durability::dedup).
//! An `attach` record begins a term, if the replica has the base version. A replica applies a `slow` record on a background thread.

use annulet_cluster::replication::SlotVersion;
use annulet_ring::{Epoch, Slot};
use annulet_store::ChangeRecord;

const ATTACH: u64 = 1;
const CHANGES: u64 = 2;
const SLOW_CHANGES: u64 = 3;

/// One record of a replication stream. It concerns one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) slot: Slot,
    /// The slot's *term*: the slot's epoch at the time when the owner began to replicate it to its current replicas. A replica skips
    /// changes from other terms.
    pub(crate) term: Epoch,
    pub(crate) body: RecordBody<'a>,
}

/// The content of a replication record: either a notice that the owner starts to replicate the slot, or changes to the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordBody<'a> {
    Attach(Attach),
    Changes(Changes<'a>),
}

/// The record that an owner sends to all replicas of a slot when the slot gets a new replica. Each replica uses it to check that its
/// copy equals the owner's. It also tells the receiving node that it is a replica, in case the NameNode's message is late.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attach {
    /// The version of the owner's copy of the slot when this record was made. The replica compares its own version with it.
    pub(crate) base: SlotVersion,
    /// The slot's epoch at the time when the slot last started out empty.
    pub(crate) began: Epoch,
    /// A topology version in which the receiver is a replica of the slot.
    pub(crate) topology: u64,
}

/// Everything that one command, script or transaction has changed in the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Changes<'a> {
    /// The slot's sequence number (its count of writes) before these changes. `sequence` is the number after them.
    pub(crate) base: u64,
    pub(crate) sequence: u64,
    pub(crate) effects: &'a [u8],
    pub(crate) annotation: &'a [u8],
    /// Whether the replica applies the changes on a background thread. That is so for large changes, and for those of a slow command,
    /// whose short record may remove millions of elements.
    pub(crate) is_slow: bool,
}

/// Why no record could be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DecodeError {
    /// The input ends within a record. At least `missing_bytes` more are needed.
    Incomplete {
        missing_bytes: u64,
    },
    Malformed,
}

impl<'a> Record<'a> {
    pub(crate) fn encode_attach(slot: Slot, term: Epoch, attach: &Attach, out: &mut Vec<u8>) {
        let Attach { base, began, topology } = *attach;
        let base_term = base.term.map_or(0, |term| term.0 + 1);
        put_numbers(
            [ATTACH, slot.get().into(), term.0, base_term, base.sequence, began.0, topology],
            out,
        );
    }

    /// Encodes the header of a replication record that carries changes. The caller then appends the changes themselves (`effects`) and
    /// the data for deduplicating retries (`annotation`).
    pub(super) fn encode_changes_header(
        record: &ChangeRecord<'_>,
        term: Epoch,
        base: u64,
        out: &mut Vec<u8>,
    ) {
        let ChangeRecord { slot, sequence, effects, offloaded, annotation } = *record;
        let annotation_bytes = annotation.iter().map(|part| part.len() as u64).sum();
        let writes = sequence.wrapping_sub(base);
        put_numbers(
            [
                if offloaded.is_some() { SLOW_CHANGES } else { CHANGES },
                slot.get().into(),
                term.0,
                base,
                writes,
                effects.len() as u64,
                annotation_bytes,
            ],
            out,
        );
    }

    /// Decodes the first record of `input`, and advances `input` past it. After an error, `input` must not be used any more.
    pub(crate) fn decode(input: &mut &'a [u8]) -> Result<Self, DecodeError> {
        let mut numbers = [0; 7];
        for number in &mut numbers {
            *number = take_number(input)?;
        }
        let mut take = |length: u64| {
            let missing_bytes = length.saturating_sub(input.len() as u64);
            let length = usize::try_from(length).map_err(|_| DecodeError::Malformed)?;
            input.split_off(..length).ok_or(DecodeError::Incomplete { missing_bytes })
        };
        let body = match numbers {
            [ATTACH, _, _, term, sequence, began, topology] => {
                let base = SlotVersion { term: term.checked_sub(1).map(Epoch), sequence };
                RecordBody::Attach(Attach { base, began: Epoch(began), topology })
            }
            [kind @ (CHANGES | SLOW_CHANGES), _, _, base, writes, effects, annotation] => {
                RecordBody::Changes(Changes {
                    base,
                    sequence: base.wrapping_add(writes),
                    effects: take(effects)?,
                    annotation: take(annotation)?,
                    is_slow: kind == SLOW_CHANGES,
                })
            }
            _ => return Err(DecodeError::Malformed),
        };
        let slot =
            u16::try_from(numbers[1]).ok().and_then(Slot::new).ok_or(DecodeError::Malformed)?;
        Ok(Self { slot, term: Epoch(numbers[2]), body })
    }
}

fn put_numbers(numbers: [u64; 7], out: &mut Vec<u8>) {
    let mut bytes = [0; 70];
    let mut length = 0;
    for mut number in numbers {
        while number >= 0x80 {
            bytes[length] = number as u8 | 0x80;
            (number, length) = (number >> 7, length + 1);
        }
        bytes[length] = number as u8;
        length += 1;
    }
    out.extend_from_slice(&bytes[..length]);
}

fn take_number(input: &mut &[u8]) -> Result<u64, DecodeError> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *input.split_off_first().ok_or(DecodeError::Incomplete { missing_bytes: 1 })?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(DecodeError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::recorded_frames::assert_recorded;

    #[test]
    fn a_stream_that_is_cut_at_any_byte_yields_whole_records_only() {
        let slot = Slot::LAST;
        let term = Epoch(1 << 40);
        let mut bytes = Vec::new();
        let base = SlotVersion { term: Some(Epoch(0)), sequence: u64::MAX };
        let attach = Attach { base, began: Epoch(3), topology: 300 };
        Record::encode_attach(slot, term, &attach, &mut bytes);
        let first_bytes = bytes.len();
        let effects = &std::sync::Arc::new(vec![7; 200]);
        let offloaded = Some(effects);
        let annotation = &[&b"a"[..], b"b"];
        let record = ChangeRecord { slot, sequence: 130, effects, offloaded, annotation };
        Record::encode_changes_header(&record, term, 128, &mut bytes);
        bytes.extend(effects.iter().chain(b"ab"));
        assert_recorded("records of a replication stream", &bytes);
        let changes =
            Changes { base: 128, sequence: 130, effects, annotation: b"ab", is_slow: true };
        let all = [RecordBody::Attach(attach), RecordBody::Changes(changes)].map(|body| Record {
            slot,
            term,
            body,
        });

        for cut in 0..=bytes.len() {
            let mut input = &bytes[..cut];
            let mut decoded = Vec::new();
            let end = loop {
                match Record::decode(&mut input) {
                    Ok(record) => decoded.push(record),
                    Err(error) => break error,
                }
            };
            let whole = usize::from(cut >= first_bytes) + usize::from(cut == bytes.len());
            assert_eq!(&decoded[..], &all[..whole], "{cut}");
            assert!(matches!(end, DecodeError::Incomplete { .. }), "{cut}");
        }
        assert_eq!(Record::decode(&mut &[9; 7][..]), Err(DecodeError::Malformed));
    }
}
