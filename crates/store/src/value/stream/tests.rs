//! Compares streams with a model of maps, with their copies, and reads invalid bytes.

mod model;
mod stories;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::primitives::UnixMillis;
use model::{Model, changes, id};

/// Copies a stream in segments of about `bytes_max` bytes.
fn copied(stream: &Stream, bytes_max: usize) -> Stream {
    let mut copy = Stream::default();
    let mut position = Some(0);
    while let Some(from) = position {
        let mut bytes = Vec::new();
        position = stream.export_from(from, bytes_max, &mut bytes);
        assert!(position.is_none_or(|next| next > from), "{from} to {position:?}");
        copy.apply(Stream::decode(&bytes).expect("a segment is an edit"));
    }
    copy
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_stream_holds_what_a_model_holds(changes in changes(200), cloned_at in 0..200_usize) {
        let mut stream = Stream::default();
        let mut follower = Stream::default();
        let mut model = Model::default();
        let mut clone = None;
        for (number, change) in changes.iter().enumerate() {
            if number == cloned_at {
                clone = Some((stream.clone(), model.clone()));
            }
            let before = model.clone();
            let bytes = change.with_edit(&before, |edit| {
                let mut bytes = Vec::new();
                Stream::encode(edit, &mut bytes);
                prop_assert_eq!(Stream::decode(&bytes), Some(edit));
                prop_assert_eq!(stream.apply(edit), model.apply(change), "{:?}", change);
                Ok(bytes)
            })?;
            follower.apply(Stream::decode(&bytes).unwrap());
        }
        model.assert_equals(stream.view());
        model.assert_equals(follower.view());
        stream.assert_counts();
        if let Some(packed) = stream.packed() {
            model.assert_equals(Stream::view_packed(packed));
            model.assert_equals(Stream::from_packed(packed).view());
        }
        if let Some((clone, model)) = clone {
            model.assert_equals(clone.view());
        }
        for bytes_max in [0, 300, 1_000_000] {
            let copy = copied(&stream, bytes_max);
            model.assert_equals(copy.view());
            copy.assert_counts();
        }
    }

    #[test]
    fn a_range_has_the_entries_between_two_ids(changes in changes(60), first in id(), last in id()) {
        let mut stream = Stream::default();
        let mut model = Model::default();
        for change in &changes {
            change.with_edit(&model, |edit| stream.apply(edit));
            model.apply(change);
        }
        let view = stream.view();
        let expected: Vec<_> = model.ids(first, last);
        let ids = view.range(first, last).map(|entry| entry.id);
        prop_assert_eq!(ids.collect::<Vec<_>>(), expected.clone());
        let ids = view.range_back(first, last).map(|entry| entry.id);
        prop_assert_eq!(ids.collect::<Vec<_>>(), expected.iter().rev().copied().collect::<Vec<_>>());
        prop_assert_eq!(view.get(first).is_some(), model.has(first));
    }

    #[test]
    fn damaged_bytes_are_no_edit_or_a_harmless_one(bytes in vec(any::<u8>(), 0..200), kind in 0..14_u8) {
        let bytes = [&[kind], bytes.as_slice()].concat();
        if let Some(edit) = Stream::decode(&bytes) {
            let mut stream = Stream::default();
            stream.apply(edit);
            read_all(stream.view());
        }
        read_all(Stream::view_packed(&bytes));
        let mut stream = Stream::from_packed(&bytes);
        stream.apply(StreamEdit::Trim { last: StreamId::new(9, 9) });
        read_all(stream.view());
    }

    #[test]
    fn an_edit_with_a_damaged_byte_is_none_or_harmless(changes in changes(40), at in any::<prop::sample::Index>(), byte: u8) {
        let mut stream = Stream::default();
        let mut model = Model::default();
        for change in &changes {
            change.with_edit(&model, |edit| stream.apply(edit));
            model.apply(change);
        }
        let mut bytes = Vec::new();
        stream.export_from(0, usize::MAX, &mut bytes);
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Some(edit) = Stream::decode(&bytes) {
            stream.apply(edit);
            read_all(stream.view());
            let mut stream = Stream::default();
            stream.apply(edit);
            read_all(stream.view());
        }
    }
}

fn read_all(view: StreamView<'_>) {
    for entry in view.range(StreamId::MIN, StreamId::MAX) {
        entry.fields.for_each(drop);
    }
    view.range_back(StreamId::MIN, StreamId::MAX).for_each(drop);
    view.last_to_trim(StreamTrim::Length(1));
    view.last_to_trim_by_pages(StreamTrim::Length(1), 3);
    view.groups().for_each(|group| group.deliveries(StreamId::MIN, StreamId::MAX).for_each(drop));
}

impl Stream {
    /// Checks the counters against a recount.
    fn assert_counts(&self) {
        if let StreamEncoding::Large(body) = &self.0 {
            body.entries.assert_counts();
            body.groups.assert_counts();
        }
    }
}

fn time(ms: u64) -> UnixMillis {
    UnixMillis(ms)
}
