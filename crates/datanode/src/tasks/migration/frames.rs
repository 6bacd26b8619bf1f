//! Encodes and decodes the frames of a migration. Their meaning is documented in the [module](super).

use std::collections::BTreeMap;

use annulet_cluster::message::{AbortCause, AttemptId, CopyVersion, ImportRoom, MigrationKind};
use annulet_cluster::migration::ImportReceipt;
use annulet_resp::{Args, write_request};
use annulet_ring::{Epoch, Generation, Slot, SlotSet};
use annulet_store::Digest;
use bytes::BytesMut;

use super::error::ImportError;
use crate::peer::wire;
use crate::util::parse::number;

/// Size of a slot that is about to be copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SlotOffer {
    pub(super) slot: Slot,
    pub(super) epoch: Epoch,
    pub(super) keys: u64,
    /// Bytes of the slot's entries and their table.
    pub(super) bytes: u64,
}

/// `LEARN attempt kind room evictable (epoch:slots sizes)...`
///
/// `sizes` has two little-endian numbers of 64 bits for each slot of its group: the keys and the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImportOfferFrame {
    pub(super) attempt: AttemptId,
    pub(super) kind: MigrationKind,
    pub(super) room: ImportRoom,
    /// Bytes that come on top of the room.
    pub(super) evictable_bytes: u64,
    /// Slots grouped by epoch, in ascending order within each group.
    pub(super) offers: Vec<SlotOffer>,
}

/// Bytes of a slot's size in LEARN: number of keys and bytes.
const SIZE_BYTES: usize = 2 * size_of::<u64>();

impl ImportOfferFrame {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let mut args = vec![
            b"LEARN".to_vec(),
            self.attempt.to_string().into_bytes(),
            kind_word(self.kind).to_vec(),
            (self.room as u8).to_string().into_bytes(),
            self.evictable_bytes.to_string().into_bytes(),
        ];
        for group in self.offers.chunk_by(|one, next| one.epoch == next.epoch) {
            let slots: SlotSet = group.iter().map(|offer| offer.slot).collect();
            let epoch = group.first().map_or(Epoch(0), |offer| offer.epoch);
            args.push(format!("{epoch}:{slots}").into_bytes());
            let sizes = group.iter().flat_map(|offer| [offer.keys, offer.bytes]);
            args.push(sizes.flat_map(u64::to_le_bytes).collect());
        }
        write_request(out, args.iter().map(Vec::as_slice));
    }

    pub(super) fn decode(args: Args<'_>) -> Option<Self> {
        let mut offers = Vec::new();
        for at in (5..args.len()).step_by(2) {
            let (epoch, slots) = wire::text(args.at(at))?.split_once(':')?;
            let epoch = Epoch(epoch.parse().ok()?);
            let slots = slots.parse::<SlotSet>().ok()?;
            let (sizes, rest) = args.get(at + 1)?.as_chunks::<SIZE_BYTES>();
            if !rest.is_empty() || sizes.len() != slots.len() {
                return None;
            }
            for (slot, size) in slots.iter().zip(sizes) {
                let keys = u64_at(size, 0)?;
                let bytes = u64_at(size, 8)?;
                offers.push(SlotOffer { slot, epoch, keys, bytes });
            }
        }
        let kinds = [MigrationKind::Move, MigrationKind::FullSync, MigrationKind::Switchover];
        let kind = kinds.into_iter().find(|kind| args.get(2) == Some(kind_word(*kind)))?;
        let attempt = decode_attempt(args.get(1)?)?;
        let room = *ImportRoom::ALL.get(number::<usize>(args.get(3)?)?)?;
        Some(Self { attempt, kind, room, evictable_bytes: number(args.get(4)?)?, offers })
    }
}

fn kind_word(kind: MigrationKind) -> &'static [u8] {
    match kind {
        MigrationKind::Move => b"move",
        MigrationKind::FullSync => b"full-sync",
        MigrationKind::Switchover => b"switchover",
    }
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// `DATA (slot effects)...`, while it is built. Its buffer is reused for the next one.
#[derive(Debug, Default)]
pub(super) struct DataFrame {
    effects: Vec<u8>,
    /// The slots, and the offset at which the effects of each end.
    parts: Vec<(Slot, usize)>,
}

/// Effects by slot.
pub(super) type DataParts<'a> = Vec<(Slot, &'a [u8])>;

impl DataFrame {
    /// The number of bytes of effects.
    pub(super) fn len(&self) -> usize {
        self.effects.len()
    }

    /// Adds what `write` appends as the effects of `slot`, if any, and updates `digest` with it.
    pub(super) fn part<T>(
        &mut self,
        slot: Slot,
        digest: &mut Digest,
        write: impl FnOnce(&mut Vec<u8>) -> T,
    ) -> T {
        let start = self.effects.len();
        let written = write(&mut self.effects);
        if self.effects.len() > start {
            digest.update(&self.effects[start..]);
            self.parts.push((slot, self.effects.len()));
        }
        written
    }

    /// Appends the frame to `out`, if it has any effects, and begins the next one.
    pub(super) fn send(&mut self, out: &mut BytesMut) {
        if !self.parts.is_empty() {
            let slots: Vec<String> = self.parts.iter().map(|(slot, _)| slot.to_string()).collect();
            let mut args: Vec<&[u8]> = vec![b"DATA"];
            let mut start = 0;
            for (slot, (_, end)) in slots.iter().zip(&self.parts) {
                args.extend([slot.as_bytes(), &self.effects[start..*end]]);
                start = *end;
            }
            write_request(out, args);
        }
        self.effects.clear();
        self.parts.clear();
    }

    /// Decodes a DATA frame into the effects of each slot.
    pub(super) fn decode(args: Args<'_>) -> Option<DataParts<'_>> {
        let part = |at| Some((decode_slot(args.at(at))?, args.get(at + 1)?));
        (1..args.len()).step_by(2).map(part).collect()
    }
}

/// `WATCHED slot changes`
///
/// Each watcher is the code of its database (1 byte), the length of its key (32 bits, little endian), the key, and its token.
pub(super) fn encode_watched(slot: Slot, changes: &[u8], out: &mut BytesMut) {
    write_request(out, [b"WATCHED".as_slice(), slot.to_string().as_bytes(), changes]);
}

/// Decodes a WATCHED frame: a slot, and the watchers of its keys.
pub(super) fn decode_watched(args: Args<'_>) -> Option<(Slot, &[u8])> {
    (args.len() == 3).then_some(())?;
    Some((decode_slot(args.at(1))?, args.at(2)))
}

/// Upper bound for the number of a slot's latest effect, so that the target can continue counting.
const SEQUENCE_MAX: u64 = u64::MAX / 2;

/// `FIN slot keys sequence digest`
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FinFrame {
    pub(super) slot: Slot,
    pub(super) keys: u64,
    /// The number of the slot's latest effect, that is the latest change of its entries.
    pub(super) sequence: u64,
    /// The digest of the slot's effects in all DATA frames, and of its watchers.
    pub(super) digest: Digest,
}

impl FinFrame {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let [slot, keys, sequence, digest] = self.words().map(|word| word.to_string());
        let words = ["FIN", &slot, &keys, &sequence, &digest];
        write_request(out, words.map(str::as_bytes));
    }

    pub(super) fn decode(args: Args<'_>) -> Option<Self> {
        (args.len() == 5).then_some(())?;
        Some(Self {
            slot: decode_slot(args.at(1))?,
            keys: number(args.at(2))?,
            sequence: number(args.at(3)).filter(|number| *number <= SEQUENCE_MAX)?,
            digest: Digest(number(args.at(4))?),
        })
    }

    /// Adds this FIN to the digest of the batch.
    pub(super) fn add_to(&self, batch: &mut Digest) {
        batch.update(self.words().map(u64::to_le_bytes).as_flattened());
    }

    fn words(&self) -> [u64; 4] {
        [u64::from(self.slot.get()), self.keys, self.sequence, self.digest.0]
    }
}

/// The versions of the copies from disk that a target still has of the offered slots.
pub(super) type KeptCopies = BTreeMap<Slot, CopyVersion>;

/// `LEARNING (slot term sequence)...`
pub(super) fn encode_learning(copies: &KeptCopies, out: &mut BytesMut) {
    let numbers = copies.iter().flat_map(|(slot, it)| [slot.get().into(), it.term.0, it.sequence]);
    let words = ["LEARNING".to_owned()].into_iter().chain(numbers.map(|it| it.to_string()));
    let words: Vec<String> = words.collect();
    write_request(out, words.iter().map(String::as_bytes));
}

fn decode_learning(args: Args<'_>) -> Option<KeptCopies> {
    let copy = |at| {
        let term = Epoch(number(args.get(at + 1)?)?);
        Some((
            decode_slot(args.at(at))?,
            CopyVersion { term, sequence: number(args.get(at + 2)?)? },
        ))
    };
    (1..args.len()).step_by(3).map(copy).collect()
}

/// `MARK number` and `MARKED number`
pub(super) fn encode_mark(verb: &str, mark: u64, out: &mut BytesMut) {
    write_request(out, [verb.as_bytes(), mark.to_string().as_bytes()]);
}

/// `READY attempt id inc digest`
///
/// The digest covers all FIN frames of the batch, in their order.
pub(super) fn encode_ready(promise: &ImportReceipt, out: &mut BytesMut) {
    let ImportReceipt { attempt, target, digest } = promise;
    let words = [attempt.to_string(), target.id.to_string(), target.inc.to_string()];
    let [attempt, id, inc] = words.each_ref().map(String::as_bytes);
    write_request(out, [b"READY".as_slice(), attempt, id, inc, digest.to_string().as_bytes()]);
}

/// The answers of a target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TargetResponse {
    Learning(KeptCopies),
    Marked(u64),
    Ready(ImportReceipt),
    Refused(ImportRefusal),
}

/// `REFUSED cause reason`
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImportRefusal {
    pub(super) cause: AbortCause,
    pub(super) reason: String,
}

impl ImportRefusal {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let cause: &[u8] = match self.cause {
            AbortCause::Other => b"trouble",
            AbortCause::TargetFull => b"full",
        };
        write_request(out, [b"REFUSED".as_slice(), cause, self.reason.as_bytes()]);
    }
}

impl From<ImportError> for ImportRefusal {
    fn from(error: ImportError) -> Self {
        Self { cause: AbortCause::Other, reason: error.to_string() }
    }
}

impl TargetResponse {
    pub(super) fn decode(args: Args<'_>) -> Option<Self> {
        match (args.name(), args.len()) {
            (b"LEARNING", _) => decode_learning(args).map(Self::Learning),
            (b"MARKED", 2) => Some(Self::Marked(number(args.at(1))?)),
            (b"READY", 5) => Some(Self::Ready(ImportReceipt {
                attempt: decode_attempt(args.at(1))?,
                target: wire::node_ref(args.at(2), args.at(3))?,
                digest: number(args.at(4))?,
            })),
            (b"REFUSED", 3) => {
                let cause = match args.at(1) {
                    b"full" => AbortCause::TargetFull,
                    b"trouble" => AbortCause::Other,
                    _ => return None,
                };
                let reason = String::from_utf8_lossy(args.at(2)).into_owned();
                Some(Self::Refused(ImportRefusal { cause, reason }))
            }
            _ => None,
        }
    }
}

fn decode_attempt(bytes: &[u8]) -> Option<AttemptId> {
    let (generation, number) = wire::text(bytes)?.split_once('.')?;
    Some(AttemptId {
        generation: Generation(generation.parse().ok()?),
        number: number.parse().ok()?,
    })
}

fn decode_slot(bytes: &[u8]) -> Option<Slot> {
    Slot::new(number(bytes)?)
}

#[cfg(test)]
mod tests;
