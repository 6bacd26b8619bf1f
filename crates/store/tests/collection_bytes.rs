//! Compares the memory that lists and sorted sets report with the allocator's statistics.

#![allow(clippy::unwrap_used, reason = "a test may panic, in its helpers too")]

use annulet_store::heap::AlignedAllocator;
use annulet_store::value::{
    ByteStrings, Collection, List, ListEdit, ScoredMembers, SortedSet, SortedSetEdit,
};
use tikv_jemalloc_ctl::thread;
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: AlignedAllocator<Jemalloc> = AlignedAllocator::new(Jemalloc);

/// Returns the bytes that this thread has allocated minus those that it has freed. Wraps around: only differences are
/// meaningful.
fn allocated() -> u64 {
    let allocated = thread::allocatedp::read().unwrap();
    let freed = thread::deallocatedp::read().unwrap();
    // SAFETY: Both counters belong to this thread, which is running a test and not its destructors.
    unsafe { allocated.get().wrapping_sub(freed.get()) }
}

/// Makes a member of 8 to 60 bytes, or rarely of 4,000.
fn member(number: usize) -> Vec<u8> {
    let length = if number.is_multiple_of(97) { 4000 } else { number % 60 + 1 };
    let mut member = number.to_le_bytes().to_vec();
    member.resize(length.max(8), b'm');
    member
}

#[test]
fn a_list_takes_what_it_says() {
    let before = allocated();
    let mut list = List::default();
    for number in 0..20_000_usize {
        let position = number * 7_919 % (list.view().len() + 1);
        match number % 5 {
            0 | 1 => list.apply(ListEdit::PushFront(ByteStrings::Given(&[&member(number)]))),
            2 | 3 => list.apply(ListEdit::Insert { position, member: &member(number) }),
            _ => list.apply(ListEdit::Remove { position, count: number % 7 }),
        };
        assert_eq!(allocated().wrapping_sub(before), list.heap_bytes(), "after change {number}");
    }
    list.apply(ListEdit::Remove { position: 10, count: 3000 });
    assert_eq!(allocated().wrapping_sub(before), list.heap_bytes());
}

#[test]
fn a_sorted_set_takes_what_it_says() {
    // The first sorted set of a process allocates the seeds of the hashes.
    let fill = |set: &mut SortedSet, number: usize| {
        let members = [((number * 7_919 % 1000) as f64, &member(number % 5000)[..])];
        set.apply(SortedSetEdit::Add(ScoredMembers::Given(&members)));
    };
    (0..1000).for_each(|number| fill(&mut SortedSet::default(), number));
    let before = allocated();
    let mut set = SortedSet::default();
    for number in 0..20_000_usize {
        match number % 5 {
            0..4 => fill(&mut set, number),
            _ => {
                let gone = member(number * 13 % 5000);
                set.apply(SortedSetEdit::Remove(ByteStrings::Given(&[&gone])));
            }
        }
        assert_eq!(allocated().wrapping_sub(before), set.heap_bytes(), "after change {number}");
    }
    let edge = |position| {
        set.view().get(position).map(|(member, score)| (score, member.to_vec())).unwrap()
    };
    let first = edge(100);
    let last = edge(1500);
    set.apply(SortedSetEdit::RemoveBetween { first: (first.0, &first.1), last: (last.0, &last.1) });
    drop((first, last));
    assert_eq!(allocated().wrapping_sub(before), set.heap_bytes());
}
