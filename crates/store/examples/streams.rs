//! Bytes per entry and per pending entry, and time per operation, of a large stream.
//!
//! `cargo run --release -p annulet-store --example streams -- 5000000`

use std::hint::black_box;
use std::time::Instant;

use annulet_store::UnixMillis;
use annulet_store::heap::AlignedAllocator;
use annulet_store::value::{
    Collection, Stream, StreamDeliveries, StreamDelivery, StreamEdit, StreamFields, StreamId,
    StreamIds,
};
use tikv_jemalloc_ctl::{epoch, stats};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: AlignedAllocator<Jemalloc> = AlignedAllocator::new(Jemalloc);

const START_MS: u64 = 1_700_000_000_000;
const GROUP: &[u8] = b"workers";

fn allocated() -> usize {
    epoch::advance().expect("jemalloc has statistics");
    stats::allocated::read().expect("jemalloc has statistics")
}

/// Prints the time of one `what`, of which `all` does `count`.
fn time<R>(what: &str, count: u64, all: impl FnOnce() -> R) -> R {
    let start = Instant::now();
    let result = all();
    println!("  {what:<32} {:>9} ns", start.elapsed().as_nanos() / u128::from(count));
    result
}

/// Prints the bytes per item that `count` items have added, as the stream reports them and as the allocator measures
/// them.
fn size(stream: &Stream, before: (u64, usize), count: u64) {
    let own = stream.heap_bytes() - before.0;
    let real = allocated() - before.1;
    let each = |bytes: f64| bytes / count as f64;
    println!("  {:.2} B each ({:.2} allocated)", each(own as f64), each(real as f64));
}

fn id(number: u64) -> StreamId {
    StreamId::new(START_MS + number / 3, number % 3)
}

fn add(stream: &mut Stream, number: u64) {
    let value = number.to_be_bytes();
    let fields: [&[u8]; 4] = [b"sensor-id", &value, b"temperature", b"19.8"];
    stream.apply(StreamEdit::Add { id: id(number), fields: StreamFields::given(&fields) });
}

fn entries(count: u64) -> Stream {
    println!("stream of {count} entries of 2 fields with 12 bytes of values");
    let before = (0, allocated());
    let mut stream = Stream::default();
    time("add", count, || (0..count).for_each(|number| add(&mut stream, number)));
    size(&stream, before, count);
    let middle = |number: u64| id(number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % count);
    let view = stream.view();
    time("get", 1_000_000, || {
        (0..1_000_000).for_each(|number| _ = black_box(view.get(middle(number))));
    });
    time("range of 100", 100_000, || {
        let range = |number| view.range(middle(number), StreamId::MAX).take(100);
        (0..100_000).for_each(|number| range(number).for_each(|entry| _ = black_box(entry)));
    });
    time("last entry", 1_000_000, || {
        (0..1_000_000).for_each(|_| _ = black_box(view.last_entry()));
    });
    stream
}

fn pending(stream: &mut Stream, count: u64) {
    println!("consumer group with {count} pending entries, delivered by tens to 10 consumers");
    stream.apply(StreamEdit::SetGroup { group: GROUP, last_id: StreamId::MIN, entries_read: None });
    let before = (stream.heap_bytes(), allocated());
    let deliver = |stream: &mut Stream, number: u64| {
        let time = UnixMillis(START_MS + number);
        let some = std::array::from_fn::<_, 10, _>(|index| {
            let id = id(10 * number + index as u64);
            StreamDelivery { id, time, count: 1 }
        });
        let deliveries = StreamDeliveries::Given(&some);
        let consumer: &[u8] = &[b'a' + (number % 10) as u8];
        stream.apply(StreamEdit::Deliver { group: GROUP, consumer, deliveries });
    };
    time("deliver 10", count / 10, || {
        (0..count / 10).for_each(|number| deliver(stream, number));
    });
    size(stream, before, count);
    let mut clone = time("clone", 1, || stream.clone());
    time("first delivery to it", 1, || deliver(&mut clone, 5));
    time("first entry to it", 1, || add(&mut clone, u64::from(u32::MAX)));
    time("drop it", 1, || drop(clone));
    time("acknowledge", count, || {
        for number in 0..count {
            let ids = &[id(number)];
            stream.apply(StreamEdit::Acknowledge { group: GROUP, ids: StreamIds::Given(ids) });
        }
    });
}

fn main() {
    let count = std::env::args().nth(1).and_then(|count| count.parse().ok()).unwrap_or(5_000_000);
    let mut stream = entries(count);
    pending(&mut stream, count / 5);
    let mut copy = Stream::default();
    time("copy by segments of 64 KiB", count, || {
        let mut position = Some(0);
        let mut segment = Vec::new();
        while let Some(from) = position {
            segment.clear();
            position = stream.export_from(from, 64 * 1024, &mut segment);
            let edit = Stream::decode(&segment);
            copy.apply(edit.expect("a segment is an edit"));
        }
    });
    time("add and trim to that length", 1_000_000, || {
        for number in count..count + 1_000_000 {
            add(&mut copy, number);
            let remains = annulet_store::value::StreamTrim::Length(count);
            if let Some(last) = copy.view().last_to_trim(remains) {
                copy.apply(StreamEdit::Trim { last });
            }
        }
    });
    time("trim all at once", 1, || copy.apply(StreamEdit::Trim { last: StreamId::MAX }));
}
