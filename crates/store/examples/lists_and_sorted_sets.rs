//! Bytes per member and time per operation of large lists and sorted sets.
//!
//! `cargo run --release -p annulet-store --example lists_and_sorted_sets [MEMBERS]`

#![allow(clippy::unwrap_used, reason = "a program for developers")]

use std::hint::black_box;

use annulet_store::heap::AlignedAllocator;
use annulet_store::value::{
    ByteStrings, Collection, List, ListEdit, ScoredMembers, SortedSet, SortedSetEdit,
};
use tikv_jemalloc_ctl::{epoch, stats};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: AlignedAllocator<Jemalloc> = AlignedAllocator::new(Jemalloc);

/// Short operations are repeated, since the thread's clock is coarse.
const REPEATED: usize = 10_000;

fn allocated() -> usize {
    epoch::advance().unwrap();
    stats::allocated::read().unwrap()
}

fn member(number: usize) -> [u8; 16] {
    let mut member = *b"0000000000000000";
    let mut rest = number;
    for digit in member.iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    member
}

/// Returns the processor time of this thread in nanoseconds, which excludes other processes. Linux only.
fn cpu_time() -> f64 {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    statistics.split(' ').next().unwrap().parse().unwrap()
}

/// Prints the time of one `what`, of which `run` does `count`.
fn time(what: &str, count: usize, run: impl FnOnce()) {
    let start = cpu_time();
    run();
    let nanoseconds = (cpu_time() - start) / count as f64;
    println!("  {what:<44} {nanoseconds:>9.0} ns");
}

/// Prints the bytes per member as the value reports them and as the allocator measures them.
fn size<C: Collection>(value: &C, members: usize, before: usize) {
    let allocated = (allocated() - before) as f64 / members as f64;
    let accounted = value.heap_bytes() as f64 / members as f64;
    println!("  bytes per member: {allocated:.2} allocated, {accounted:.2} accounted");
}

fn lists(members: usize) {
    println!("list");
    let before = allocated();
    let mut list = List::default();
    time("push back", members, || {
        for number in 0..members {
            list.apply(ListEdit::PushBack(ByteStrings::Given(&[&member(number)])));
        }
    });
    size(&list, members, before);
    time("push front and pop back, as a queue", members, || {
        for number in 0..members {
            list.apply(ListEdit::PushFront(ByteStrings::Given(&[&member(number)])));
            let last = list.view().len() - 1;
            black_box(list.view().get(last));
            list.apply(ListEdit::Remove { position: last, count: 1 });
        }
    });
    size(&list, members, before);
    time("get by position", members, || {
        for number in 0..members {
            black_box(list.view().get(number * 7_919 % members));
        }
    });
    time("iterate", members, || {
        black_box(list.view().iter().map(<[u8]>::len).sum::<usize>());
    });
    time("clone", REPEATED, || {
        (0..REPEATED).for_each(|_| drop(black_box(list.clone())));
    });
    time("clone, then the first push", REPEATED, || {
        for _ in 0..REPEATED {
            let clone = list.clone();
            list.apply(ListEdit::PushBack(ByteStrings::Given(&[b"member"])));
            drop(clone);
        }
    });
    list.apply(ListEdit::Remove { position: members, count: REPEATED });
    time("set", members, || {
        for number in 0..members {
            let position = number * 7_919 % members;
            list.apply(ListEdit::Set { position, member: &member(number) });
        }
    });
    time("insert anywhere", members, || {
        for number in 0..members {
            let position = number * 7_919 % members;
            list.apply(ListEdit::Insert { position, member: &member(number) });
        }
    });
    size(&list, 2 * members, before);
    time("remove anywhere", members, || {
        for number in 0..members {
            list.apply(ListEdit::Remove { position: number * 7_919 % members, count: 1 });
        }
    });
    size(&list, members, before);
    time("trim to the last 1000", 1, || {
        let count = list.view().len() - 1000;
        list.apply(ListEdit::Remove { position: 0, count });
    });
}

fn sorted_sets(members: usize, what: &str, score: impl Fn(usize) -> f64) {
    println!("sorted set, {what}");
    let before = allocated();
    let mut set = SortedSet::default();
    // A permutation in which neighbours are far apart.
    let any = |number: usize| number * 611_953 % members;
    time("add", members, || {
        for number in (0..members).map(any) {
            let new = [(score(number), &member(number)[..])];
            set.apply(SortedSetEdit::Add(ScoredMembers::Given(&new)));
        }
    });
    size(&set, members, before);
    time("score", members, || {
        for number in (0..members).map(any) {
            black_box(set.view().score(&member(number)));
        }
    });
    time("rank", members, || {
        for number in (0..members).map(any) {
            black_box(set.view().find(&member(number)));
        }
    });
    time("count below a score", members, || {
        for number in (0..members).map(any) {
            black_box(set.view().count_below(score(number), false));
        }
    });
    time("iterate", members, || {
        black_box(set.view().iter().map(|(_, score)| score).sum::<f64>());
    });
    time("clone", REPEATED, || {
        (0..REPEATED).for_each(|_| drop(black_box(set.clone())));
    });
    time("another score", members, || {
        for number in (0..members).map(any) {
            let new = [(score(number) + 1000.0, &member(number)[..])];
            set.apply(SortedSetEdit::Add(ScoredMembers::Given(&new)));
        }
    });
    size(&set, members, before);
    time("remove every second", members / 2, || {
        for number in (0..members).map(any).filter(|number| number.is_multiple_of(2)) {
            set.apply(SortedSetEdit::Remove(ByteStrings::Given(&[&member(number)])));
        }
    });
    size(&set, members / 2, before);
    let first = set.view().get(0).unwrap();
    let last = set.view().get(members / 8).unwrap();
    let first = (first.1, first.0.to_vec());
    let last = (last.1, last.0.to_vec());
    time("remove a quarter at once, per member", members / 8, || {
        let first = (first.0, &first.1[..]);
        let last = (last.0, &last.1[..]);
        set.apply(SortedSetEdit::RemoveBetween { first, last });
    });
}

fn main() {
    let members = std::env::args().nth(1).map_or(1_000_000, |count| count.parse().unwrap());
    lists(members);
    let random = |number: usize| ((number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24) as f64;
    sorted_sets(members, "random integers of 40 bits", random);
    sorted_sets(members, "random fractions", |number| random(number) / (1_u64 << 40) as f64);
    sorted_sets(members, "milliseconds", |number| 1.7e12 + 900.0 * number as f64);
    sorted_sets(members, "equal scores", |_| 0.0);
}
