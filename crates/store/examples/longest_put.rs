//! Measures the slowest insertion among millions of keys with one hash tag, which are all in one slot.
//!
//! `cargo run --release -p annulet-store --example longest_put -- 10000000`

use std::time::{Duration, Instant};

use annulet_ring::Slot;
use annulet_store::heap::AlignedAllocator;
use annulet_store::{Db, Keyspace, UnixMillis};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: AlignedAllocator<Jemalloc> = AlignedAllocator::new(Jemalloc);

const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

#[repr(C)]
struct Timespec {
    seconds: i64,
    nanoseconds: i64,
}

unsafe extern "C" {
    fn clock_gettime(clock: i32, time: *mut Timespec) -> i32;
}

/// Returns the processor time of this thread, which excludes other processes.
fn thread_time() -> Duration {
    const CLOCK_THREAD_CPUTIME_ID: i32 = 3;
    let mut time = Timespec { seconds: 0, nanoseconds: 0 };
    // SAFETY: the layout is that of the C library on 64-bit Linux, and the pointer is to a whole value.
    unsafe { clock_gettime(CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    Duration::new(time.seconds as u64, time.nanoseconds as u32)
}

fn main() {
    let keys: u64 = std::env::args().nth(1).and_then(|keys| keys.parse().ok()).unwrap_or(1_000_000);
    let keyspace = Keyspace::new(7, |_| ());
    let slot = Slot::of_key(b"{tag}");
    let start = Instant::now();
    let mut longest = Duration::ZERO;
    let mut above_millisecond = 0;
    for number in 0..keys {
        let key = format!("{{tag}}{number:012}");
        let before = thread_time();
        keyspace.lock(slot).entries().put(NOW, Db::default(), key.as_bytes(), b"value", None);
        let took = thread_time() - before;
        above_millisecond += u64::from(took > Duration::from_millis(1));
        if took > longest {
            longest = took;
            println!("{number:>10} keys: {took:?}");
        }
    }
    let bytes = keyspace.lock(slot).entries().used_bytes() / keys.max(1);
    println!("{keys} keys in {:?}, {bytes} bytes each", start.elapsed());
    println!("longest insertion {longest:?}, {above_millisecond} above 1 ms");
}
