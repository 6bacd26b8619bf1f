//! Frames are decoded as they were encoded, and garbled ones are refused.

use annulet_resp::{OwnedArgs, Progress, RequestParser};
use annulet_ring::{Incarnation, NodeId, NodeRef};
use bytes::Buf;

use super::*;
use crate::peer::wire::LIMITS;
use crate::tests::recorded_frames::{assert_recorded, recorded};

const ATTEMPT: AttemptId = AttemptId { generation: Generation(3), number: 17 };

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("a slot")
}

/// Splits `bytes` into frames.
fn frames(mut bytes: BytesMut) -> Vec<OwnedArgs> {
    let mut parser = RequestParser::new(LIMITS);
    let mut frames = Vec::new();
    while let Ok(Progress::Request { length, .. }) = parser.parse(&bytes) {
        frames.push(parser.args(&bytes).to_owned());
        bytes.advance(length);
    }
    frames
}

fn written(write: impl FnOnce(&mut BytesMut)) -> OwnedArgs {
    let mut out = BytesMut::new();
    write(&mut out);
    frames(out).pop().expect("a frame")
}

#[test]
fn learn_tells_the_epoch_and_the_size_of_each_slot() {
    let offer = |number, epoch| SlotOffer {
        slot: slot(number),
        epoch: Epoch(epoch),
        keys: u64::from(number) * 3,
        bytes: u64::MAX - epoch,
    };
    let offers = vec![offer(1, 4), offer(2, 4), offer(9, 4), offer(3, 5), offer(0, 6)];
    let learn = ImportOfferFrame {
        kind: Default::default(),
        attempt: ATTEMPT,
        room: ImportRoom::Urgent,
        evictable_bytes: 6,
        offers,
    };
    let frame = recorded("LEARN", |out| learn.encode(out));
    let kinds = [MigrationKind::Move, MigrationKind::FullSync, MigrationKind::Switchover];
    assert_recorded("kinds of LEARN", &kinds.map(kind_word).join(&b' '));
    assert_eq!(frame.as_args().len(), 5 + 2 * 3);
    assert_eq!(frame.as_args().at(5), b"4:1-2,9");
    assert_eq!(ImportOfferFrame::decode(frame.as_args()), Some(learn));
    for garbled in [&["4:1"][..], &["4:1", "15-bytes-no-more"], &["4:17000", ""], &["x:1", ""]] {
        let front = ["LEARN", "3.17", "move", "1", "0"].into_iter();
        let frame: OwnedArgs = front.chain(garbled.iter().copied()).collect();
        let decoded = ImportOfferFrame::decode(frame.as_args());
        assert!(decoded.is_none() || garbled[1].len() == 16, "{garbled:?}");
    }
    for room in ["", "4", "-1"] {
        let frame = OwnedArgs::from_iter(["LEARN", "3.17", "move", room, "0"]);
        assert_eq!(ImportOfferFrame::decode(frame.as_args()), None, "{room}");
    }
}

#[test]
fn data_carries_parts_of_several_slots_and_its_buffer_is_used_again() {
    let mut data = DataFrame::default();
    let mut digests = [Digest::default(); 2];
    let mut out = BytesMut::new();
    data.part(slot(7), &mut digests[0], |out| out.extend_from_slice(b"seven"));
    data.part(slot(8), &mut digests[1], |_| ());
    data.part(slot(9), &mut digests[1], |out| out.extend_from_slice(b"nine\r\n"));
    assert_eq!(data.len(), 11);
    data.send(&mut out);
    data.send(&mut out);
    data.part(slot(7), &mut digests[0], |out| out.push(b'!'));
    data.send(&mut out);
    assert_recorded("DATA", &out);
    assert_recorded("digest of DATA", digests[0].0.to_string().as_bytes());
    let frames = frames(out);
    assert_eq!(frames.len(), 2, "an empty one is not sent");
    let parts = |frame: &OwnedArgs| -> Vec<(u16, Vec<u8>)> {
        let parts = DataFrame::decode(frame.as_args()).expect("DATA");
        parts.into_iter().map(|(slot, effects)| (slot.get(), effects.to_vec())).collect()
    };
    assert_eq!(parts(&frames[0]), vec![(7, b"seven".to_vec()), (9, b"nine\r\n".to_vec())]);
    assert_eq!(parts(&frames[1]), vec![(7, b"!".to_vec())]);
    let mut seven = Digest::default();
    seven.update(b"seven");
    seven.update(b"!");
    assert_eq!(digests[0], seven);
    let odd: OwnedArgs = ["DATA", "7"].into_iter().collect();
    assert_eq!(DataFrame::decode(odd.as_args()), None);
}

#[test]
fn answers_and_fin_read_as_they_were_written() {
    let fin = FinFrame { slot: slot(7), keys: 9, sequence: 12, digest: Digest(u64::MAX) };
    let frame = recorded("FIN", |out| fin.encode(out));
    assert_eq!(FinFrame::decode(frame.as_args()), Some(fin));
    let frame = written(|out| FinFrame { sequence: SEQUENCE_MAX + 1, ..fin }.encode(out));
    assert_eq!(FinFrame::decode(frame.as_args()), None, "nobody could count on from there");
    let target = NodeRef { id: NodeId::new("a:1").expect("an id"), inc: Incarnation(5) };
    let promise = ImportReceipt { attempt: ATTEMPT, target, digest: 12 };
    let ready = recorded("READY", |out| encode_ready(&promise, out));
    assert_eq!(TargetResponse::decode(ready.as_args()), Some(TargetResponse::Ready(promise)));
    let copies = KeptCopies::from([(slot(7), CopyVersion { term: Epoch(8), sequence: 9 })]);
    let learning = recorded("LEARNING", |out| encode_learning(&copies, out));
    assert_eq!(TargetResponse::decode(learning.as_args()), Some(TargetResponse::Learning(copies)));
    let watched = recorded("WATCHED", |out| encode_watched(slot(7), b"watchers", out));
    assert_eq!(decode_watched(watched.as_args()), Some((slot(7), &b"watchers"[..])));
    let marked = recorded("MARKED", |out| encode_mark("MARKED", 4, out));
    assert_eq!(TargetResponse::decode(marked.as_args()), Some(TargetResponse::Marked(4)));
    for (name, cause) in [("REFUSED", AbortCause::Other), ("REFUSED full", AbortCause::TargetFull)]
    {
        let refusal = ImportRefusal { cause, reason: "because".to_owned() };
        let frame = recorded(name, |out| refusal.encode(out));
        assert_eq!(TargetResponse::decode(frame.as_args()), Some(TargetResponse::Refused(refusal)));
    }
    for garbled in [&["LEARNING", "?"][..], &["READY"], &["REFUSED", "so", "?"], &["MARKED", "-"]] {
        let frame: OwnedArgs = garbled.iter().copied().collect();
        assert_eq!(TargetResponse::decode(frame.as_args()), None, "{garbled:?}");
    }
}

#[test]
fn the_digest_of_a_batch_shows_every_difference_between_its_slots() {
    let digest = |fins: &[FinFrame]| {
        let mut digest = Digest::default();
        fins.iter().for_each(|fin| fin.add_to(&mut digest));
        digest
    };
    let fin = |number| FinFrame { slot: slot(number), keys: 2, sequence: 5, digest: Digest(3) };
    let one = fin(1);
    let two = fin(2);
    let right = digest(&[one, two]);
    assert_recorded("digest of READY", right.0.to_string().as_bytes());
    let changed = [
        FinFrame { keys: 3, ..two },
        FinFrame { sequence: 6, ..two },
        FinFrame { digest: Digest(4), ..two },
    ];
    for wrong in [[one, changed[0]], [one, changed[1]], [one, changed[2]], [two, one]] {
        assert_ne!(digest(&wrong), right);
    }
    assert_ne!(digest(&[one]), right);
}
