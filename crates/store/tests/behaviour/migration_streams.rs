//! Migrates a stream while it is written and read: the target must end with the same entries, groups and deliveries.

use annulet_store::value::{
    Stream, StreamDeliveries, StreamDelivery, StreamEdit, StreamFields, StreamId, StreamIds,
};
use annulet_store::{Db, Entries, ExportProgress, Keyspace, UnixMillis};

use crate::{key, slot};

const NOW: UnixMillis = UnixMillis(1_000_000);
/// How far the target's clock is ahead of the source's.
const AHEAD_MS: u64 = 500;

fn id(number: u64) -> StreamId {
    StreamId::new(number / 4, number % 4 + 1)
}

/// Adds an entry, delivers the previous one, and acknowledges or deletes older ones.
fn work(entries: &mut Entries<'_>, number: u64) {
    let key = key(1);
    let mut stream = entries.edit::<Stream>(NOW, Db::default(), &key).unwrap();
    let value = vec![b'v'; (number % 90) as usize];
    let fields: [&[u8]; 2] = [b"field", &value];
    stream.apply(StreamEdit::Add { id: id(number), fields: StreamFields::given(&fields) });
    let group: &[u8] = b"group";
    let consumer: &[u8] = &[b'a' + (number % 3) as u8];
    let last_id = id(number.saturating_sub(1));
    stream.apply(StreamEdit::SetGroup { group, last_id, entries_read: Some(number) });
    let seen = UnixMillis(NOW.0 + number);
    stream.apply(StreamEdit::SetConsumer { group, consumer, seen, active: None });
    let delivered = [StreamDelivery { id: last_id, time: seen, count: 1 }];
    let deliveries = StreamDeliveries::Given(&delivered);
    stream.apply(StreamEdit::Deliver { group, consumer, deliveries });
    let old = [id(number / 2)];
    match number % 5 {
        0 => _ = stream.apply(StreamEdit::Remove { ids: StreamIds::Given(&old) }),
        1 => _ = stream.apply(StreamEdit::Acknowledge { group, ids: StreamIds::Given(&old) }),
        _ => {}
    }
}

/// Returns the whole content of the stream as text.
fn text(entries: &Entries<'_>) -> String {
    let mut text = String::new();
    entries.for_each(NOW, Db::default(), |key, entry| {
        let stream = entry.value().view::<Stream>().expect("a stream");
        let counters =
            (stream.len(), stream.last_id(), stream.entries_added(), stream.max_deleted_id());
        text += &format!("{} {counters:?}\n", key.escape_ascii());
        let all = stream.range(StreamId::MIN, StreamId::MAX);
        all.for_each(|entry| text += &format!("{entry:?}\n"));
        for group in stream.groups() {
            text += &format!("{} {:?}\n", group.last_id(), group.entries_read());
            for consumer in group.consumers() {
                let seen = consumer.seen().0;
                text += &format!("{} {seen}\n", consumer.name().escape_ascii());
            }
            for (delivery, consumer) in group.deliveries(StreamId::MIN, StreamId::MAX) {
                let name = consumer.name().escape_ascii();
                let time = delivery.time.0;
                text += &format!("{} {name} {time} {}\n", delivery.id, delivery.count);
            }
        }
    });
    text
}

#[test]
fn a_target_ends_with_the_same_stream() {
    let owner = Keyspace::new(1, |_| ());
    let target = Keyspace::new(1, |_| ());
    let mut source = owner.lock(slot());
    let mut target = target.lock(slot());
    let mut source = source.entries();
    let mut target = target.entries();
    (0..20_000).for_each(|number| work(&mut source, number));
    let receiver_now = UnixMillis(NOW.0 + AHEAD_MS);
    source.start_export();
    let mut frame = Vec::new();
    let mut chunks = 0;
    let mut number = 20_000;
    loop {
        frame.clear();
        let progress = source
            .export_chunk(10_000, &mut frame, &mut Default::default())
            .expect("the log has room");
        target.apply(&frame, receiver_now).expect("what was sent is right");
        chunks += 1;
        if chunks < 50 {
            (number..number + 20).for_each(|number| work(&mut source, number));
            number += 20;
        } else if progress == ExportProgress::UpToDate {
            break;
        }
    }
    assert_eq!(text(&target), text(&source));
}
