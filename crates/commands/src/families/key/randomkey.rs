//! RANDOMKEY
//!
//! A random key of the selected database, each key of the cluster as likely as any other. Null when there is none.
//!
//! Each slot draws a random time from an exponential distribution whose rate is its number of keys, and the slot with the
//! earliest time gives the key. So nodes can choose separately, and their results can be merged. A node usually
//! locks only one slot, which then draws the time for all keys of that node.
//!
//! > RANDOMKEY
//! (nil)
//! > SET one 1
//! OK
//! > RANDOMKEY
//! "one"

use annulet_store::ScanStep;

use crate::api::prelude::*;
use crate::util::random::Random;

pub(crate) const SPEC: Spec = Spec {
    name: "randomkey",
    summary: "Returns a random key of the database.",
    since: "1.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::READ.and(Flags::KEYSPACE),
    run: Run::Slots {
        check: |_| Ok(None),
        selection: SlotSelection::Random,
        slot,
        finish: Some(finish),
    },
    extras: &Extras::NONE,
};

/// Length of the time at the beginning of an item, in bytes, whose order is that of the times. The key follows.
const TIME_BYTES: usize = 8;

/// Most keys of a slot from which one is drawn directly.
const SAMPLED_KEYS_MAX: usize = 4096;
/// Steps of a search under one lock.
const STEPS_PER_CALL: usize = 32;
/// Added to positions after the search has wrapped around to the slot's beginning.
const BEHIND_THE_END: u64 = 1 << ScanStep::POSITION_BITS;

fn slot(cx: &mut SlotContext<'_>, _args: Args<'_>, gather: &mut PartialResult) -> Option<u64> {
    let keys = cx.entries.len(cx.db) as u64;
    if keys == 0 {
        return None;
    }
    let mut random = Random(cx.random ^ u64::from(cx.entries.slot().get()));
    let rate = keys.max(cx.represented_keys);
    let time = (-random.fraction().ln() / rate as f64).to_bits().to_be_bytes();
    // The last item is the earliest so far, since slots run one after the other.
    if gather.items().last().is_some_and(|item| item[..TIME_BYTES] <= time[..]) {
        return None;
    }
    if cx.entries.total_len() > SAMPLED_KEYS_MAX {
        return search(cx, &mut random, |key| gather.push(&[&time, key].concat()));
    }
    if let Some(key) = cx.entries.sample(cx.now, cx.db, || random.next()) {
        gather.push(&[&time, key].concat());
    }
    None
}

/// Searches a key from a random position on, once around the slot: the database may have few keys among many of others.
fn search(cx: &SlotContext<'_>, random: &mut Random, mut found: impl FnMut(&[u8])) -> Option<u64> {
    let start = random.next() % BEHIND_THE_END;
    let (mut position, mut is_behind_end) = match cx.position {
        0 => (start, false),
        position => (position % BEHIND_THE_END, position >= BEHIND_THE_END),
    };
    random.0 ^= cx.position;
    for _ in 0..STEPS_PER_CALL {
        let mut seen = 0;
        let mut chosen = None;
        let step = cx.entries.scan(cx.now, cx.db, position, |key, _| {
            seen += 1;
            if random.next().is_multiple_of(seen) {
                chosen = Some(key.to_vec());
            }
        });
        if let Some(key) = chosen {
            found(&key);
            return None;
        }
        match step.next {
            Some(next) => position = next,
            None if is_behind_end => return None,
            None => (position, is_behind_end) = (0, true),
        }
        if is_behind_end && position >= start {
            return None;
        }
    }
    Some(position + if is_behind_end { BEHIND_THE_END } else { 0 })
}

fn finish(gather: &PartialResult, _args: Args<'_>, reply: &mut Reply<'_>) {
    let earliest = gather.items().filter_map(|item| item.split_at_checked(TIME_BYTES)).min();
    reply.bulk_or_null(earliest.map(|(_, key)| key));
}
