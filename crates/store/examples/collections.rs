//! Bytes per member and time per operation of large hashes and sets.
//!
//! `cargo run --release -p annulet-store --example collections -- 1000000`

use std::hint::black_box;
use std::time::{Duration, Instant};

use annulet_store::UnixMillis;
use annulet_store::heap::AlignedAllocator;
use annulet_store::value::{Collection, Hash, HashEdit, Set, SetEdit};
use tikv_jemalloc_ctl::{epoch, stats};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: AlignedAllocator<Jemalloc> = AlignedAllocator::new(Jemalloc);

const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

fn allocated() -> usize {
    epoch::advance().expect("jemalloc has statistics");
    stats::allocated::read().expect("jemalloc has statistics")
}

/// Returns the processor time of this thread, which excludes other processes. Accurate to some milliseconds.
fn thread_time() -> Duration {
    let times = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(times.split(' ').next().and_then(|time| time.parse().ok()).unwrap_or(0))
}

/// Prints the time of one `what`. `each` runs it once for every member.
fn time(what: &str, members: &[Vec<u8>], mut each: impl FnMut(&[u8])) {
    let start = thread_time();
    members.iter().for_each(|member| each(member));
    let took = thread_time() - start;
    println!("  {what:<24} {:>6} ns", took.as_nanos() / members.len() as u128);
}

/// Prints the bytes per member as the value reports them and as the allocator measures them.
fn size(value: &impl Collection, before: usize, members: usize) {
    let own = value.heap_bytes();
    let real = allocated() - before;
    println!(
        "  {:.2} B each ({:.2} allocated)",
        own as f64 / members as f64,
        real as f64 / members as f64
    );
}

fn shuffled(count: usize) -> Vec<Vec<u8>> {
    let mut members: Vec<_> =
        (0..count).map(|number| format!("{number:016}").into_bytes()).collect();
    let mut random = 0x9e37_79b9_7f4a_7c15_u64;
    for index in (1..count).rev() {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        members.swap(index, (random % (index as u64 + 1)) as usize);
    }
    members
}

fn hashes(members: &[Vec<u8>]) {
    println!("hash of {} fields of 16 + 16 bytes", members.len());
    let before = allocated();
    let mut hash = Hash::default();
    let set = |hash: &mut Hash, field: &[u8], value: &[u8]| {
        hash.apply(HashEdit::Set { field, value, keeps_deadline: false })
    };
    time("insert", members, |field| _ = set(&mut hash, field, b"0123456789abcdef"));
    size(&hash, before, members.len());
    time("get", members, |field| _ = black_box(hash.view().get(NOW, field)));
    time("get a missing one", members, |field| _ = black_box(hash.view().get(NOW, &field[1..])));
    time("random", members, |field| {
        let draw = u64::from_be_bytes(*field.last_chunk().expect("16 bytes"))
            .wrapping_mul(0x9e37_79b9_7f4a_7c15);
        _ = black_box(hash.view().random(NOW, draw));
    });
    time("overwrite", members, |field| _ = set(&mut hash, field, b"fedcba9876543210"));
    let start = Instant::now();
    let mut clone = hash.clone();
    println!("  clone                    {:?}", start.elapsed());
    let start = Instant::now();
    set(&mut clone, &members[0], b"other");
    println!("  first write to it        {:?}", start.elapsed());
    time("write after a clone", members, |field| _ = set(&mut clone, field, b"other"));
    drop(clone);
    time("remove", members, |field| _ = hash.apply(HashEdit::Remove { field }));
}

fn sets(members: &[Vec<u8>]) {
    println!("set of {} members of 16 bytes", members.len());
    let before = allocated();
    let mut set = Set::default();
    time("insert", members, |member| _ = set.apply(SetEdit::Add(member)));
    size(&set, before, members.len());
    time("contains", members, |member| _ = black_box(set.view().contains(member)));
    time("remove", members, |member| _ = set.apply(SetEdit::Remove(member)));
}

fn main() {
    let count = std::env::args().nth(1).and_then(|count| count.parse().ok()).unwrap_or(1_000_000);
    let members = shuffled(count);
    hashes(&members);
    sets(&members);
    let mut hash = Hash::default();
    for member in &members[..10] {
        hash.apply(HashEdit::Set {
            field: &member[..8],
            value: &member[8..],
            keeps_deadline: false,
        });
    }
    println!("hash of 10 fields of 8 + 8 bytes: {} B", hash.packed().map_or(0, <[u8]>::len));
    for count in [10, 64, 128] {
        let few = &members[..count];
        println!("small hash of {count} fields");
        let mut hash = Hash::default();
        time("insert", few, |field| {
            _ = hash.apply(HashEdit::Set { field, value: b"", keeps_deadline: false })
        });
        let many: Vec<_> = few.iter().cycle().take(1_000_000).cloned().collect();
        time("get", &many, |field| _ = black_box(hash.view().get(NOW, field)));
        time("get a missing one", &many, |field| _ = black_box(hash.view().get(NOW, &field[1..])));
    }
}
