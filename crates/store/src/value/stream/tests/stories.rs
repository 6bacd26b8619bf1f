//! The results of single edits and reads.

use super::super::*;
use crate::primitives::heap::class_bytes;

fn add(stream: &mut Stream, id: StreamId, pairs: &[&[u8]]) -> bool {
    stream.apply(StreamEdit::Add { id, fields: StreamFields::given(pairs) }) == 1
}

/// Makes a stream with the entries 1-0, 2-0...
fn stream_of(entries: u64) -> Stream {
    let mut stream = Stream::default();
    (1..=entries).for_each(|ms| assert!(add(&mut stream, StreamId::new(ms, 0), &[b"n", b"1"])));
    stream
}

#[test]
fn an_entry_with_a_lower_id_than_the_last_is_refused_even_if_that_is_gone() {
    let mut stream = stream_of(3);
    let ids = [StreamId::new(3, 0)];
    assert_eq!(stream.apply(StreamEdit::Remove { ids: StreamIds::Given(&ids) }), 1);
    assert!(!add(&mut stream, StreamId::new(3, 0), &[b"n", b"1"]));
    assert!(add(&mut stream, StreamId::new(3, 1), &[b"n", b"1"]));
    assert_eq!(stream.view().max_deleted_id(), StreamId::new(3, 0));
    assert_eq!(stream.view().entries_added(), 4);
}

#[test]
fn an_approximate_trim_removes_whole_pages_of_100_entries() {
    let trimmed = |trim, limit| {
        let mut stream = stream_of(1000);
        match stream.view().last_to_trim_by_pages(trim, limit) {
            Some(last) => stream.apply(StreamEdit::Trim { last }),
            None => 0,
        }
    };
    assert_eq!(trimmed(StreamTrim::Length(555), 0), 400);
    assert_eq!(trimmed(StreamTrim::Length(555), 199), 100);
    assert_eq!(trimmed(StreamTrim::Length(0), 0), 1000);
    assert_eq!(trimmed(StreamTrim::From(StreamId::new(555, 0)), 0), 500);
    assert_eq!(trimmed(StreamTrim::From(StreamId::new(501, 0)), 0), 500);
    assert_eq!(trimmed(StreamTrim::From(StreamId::new(500, 0)), 0), 400);
}

#[test]
fn an_exact_trim_leaves_what_was_asked_for() {
    let remaining = |trim| {
        let mut stream = stream_of(1000);
        if let Some(last) = stream.view().last_to_trim(trim) {
            stream.apply(StreamEdit::Trim { last });
        }
        (stream.view().len(), stream.view().first_entry().map(|entry| entry.id.ms))
    };
    assert_eq!(remaining(StreamTrim::Length(555)), (555, Some(446)));
    assert_eq!(remaining(StreamTrim::Length(1000)), (1000, Some(1)));
    assert_eq!(remaining(StreamTrim::Length(0)), (0, None));
    assert_eq!(remaining(StreamTrim::From(StreamId::new(555, 0))), (446, Some(555)));
    assert_eq!(remaining(StreamTrim::From(StreamId::MIN)), (1000, Some(1)));
    assert_eq!(remaining(StreamTrim::From(StreamId::MAX)), (0, None));
}

#[test]
fn a_stream_is_packed_while_it_is_small_and_has_no_groups() {
    let mut stream = stream_of(20);
    assert!(stream.packed().is_some());
    stream.apply(StreamEdit::SetGroup { group: b"g", last_id: StreamId::MIN, entries_read: None });
    assert!(stream.packed().is_none());
    stream.apply(StreamEdit::RemoveGroup { group: b"g" });
    assert!(stream.packed().is_some());
    assert!(stream_of(500).packed().is_none());
    assert!(Stream::default().view().is_empty());
}

#[test]
fn entries_with_the_same_names_keep_only_their_values() {
    let mut stream = Stream::default();
    let pairs: &[&[u8]] = &[b"temperature", b"20.5", b"humidity", b"40", b"sensor-id", b"1234"];
    for n in 0..100_000_u64 {
        assert!(add(&mut stream, StreamId::new(1_700_000_000_000 + 3 * n, 0), pairs));
    }
    let values = 4 + 2 + 4;
    let bytes = stream.heap_bytes() as f64 / 100_000.0;
    assert!(bytes < f64::from(values) + 12.0, "{bytes} bytes an entry");
}

#[test]
fn an_entry_larger_than_a_page_has_one_to_itself() {
    let mut stream = stream_of(1);
    let value = vec![b'v'; 1_000_000];
    assert!(add(&mut stream, StreamId::new(5, 0), &[b"n", &value]));
    assert!(add(&mut stream, StreamId::new(6, 0), &[b"n", b"1"]));
    assert_eq!(stream.view().entries.pages().count(), 3);
    let entry = stream.view().get(StreamId::new(5, 0)).unwrap();
    assert_eq!(entry.fields.collect::<Vec<_>>(), [(b"n".as_slice(), value.as_slice())]);
    assert!(stream.heap_bytes() < class_bytes(value.len()) as u64 + 20_000);
}
