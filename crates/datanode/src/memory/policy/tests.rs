//! Tests the rules of a full node on random facts.

use proptest::prelude::*;

use super::*;

const GOAL: u64 = 100_000_000;
const MACHINE: u64 = 150_000_000;

prop_compose! {
    fn facts()(
        sharded in 0..2 * GOAL,
        unsharded in prop_oneof![Just(0), 0..GOAL],
        max in prop_oneof![Just(GOAL), GOAL / 2..2 * GOAL],
        evicts in any::<[bool; 2]>(),
        resident_bytes in 0..MACHINE,
        fragmentation_bytes in 0..GOAL / 2,
        flags in any::<[bool; 9]>(),
    ) -> Facts {
        let policy = |evicts| if evicts { EvictionPolicy::AllKeysLru } else { EvictionPolicy::NoEviction };
        Facts {
            usage: MemoryUsage { sharded, unsharded, max, policies: evicts.map(policy) },
            goal: GOAL,
            machine: Machine { bytes: MACHINE, resident_bytes, fragmentation_bytes },
            are_keys_wanted: flags[0],
            is_replicated: flags[1],
            holds_replicas: flags[2],
            awaits_expiry: flags[3],
            is_compressing: flags[4],
            is_spilling: flags[5],
            is_sparse: flags[6],
            is_defrag_resting: flags[7],
            has_urgent_defrag_ended: flags[8],
        }
    }
}

/// Returns the steps of a round in which none frees anything.
fn round(facts: &Facts) -> Vec<Step> {
    let mut steps = Vec::new();
    while let Some(step) = facts.next_step(&steps) {
        steps.push(step);
    }
    steps
}

proptest! {
    #[test]
    fn keys_are_evicted_last_and_below_the_limit_only_for_clients(facts in facts()) {
        let steps = round(&facts);
        if let Some(at) = steps.iter().position(|step| *step == Step::Eviction) {
            let MemoryUsage { unsharded, max, .. } = facts.usage;
            // An unsharded database leaves the reserve of the sharded ones free.
            let bytes = facts.usage.bytes().max(unsharded + RESERVE.of(max));
            let level = if facts.are_keys_wanted { EVICTION.of(max) } else { max };
            prop_assert!(bytes > level && !facts.is_spilling);
            prop_assert!([Step::KeptCopies, Step::Expiry, Step::Spill].iter().all(|it| steps[..at].contains(it)));
        }
    }

    #[test]
    fn fragmentation_costs_keys_only_after_a_futile_pass_on_a_full_machine(facts in facts()) {
        let limit = facts.next_limit();
        prop_assert!(limit >= GOAL / 2);
        if limit < facts.usage.max.min(GOAL) {
            prop_assert!(facts.machine.is_full() && facts.has_urgent_defrag_ended);
        }
    }

    #[test]
    fn the_limit_reaches_maxmemory_even_if_no_key_goes(mut facts in facts()) {
        facts.is_compressing = false;
        facts.machine.fragmentation_bytes = 0;
        for _ in 0..2000 {
            facts.usage.max = facts.next_limit();
        }
        prop_assert_eq!(facts.usage.max, GOAL);
    }

    /// Writes wait during the passes on a full machine, so those must not follow each other forever.
    #[test]
    fn passes_that_never_help_come_to_a_rest(mut facts in facts()) {
        facts.is_sparse = false;
        facts.is_defrag_resting = true;
        facts.has_urgent_defrag_ended = true;
        facts.usage.max = GOAL;
        for _ in 0..25 {
            facts.usage.max = facts.next_limit();
        }
        prop_assert!(!round(&facts).contains(&Step::Defrag));
    }
}

#[test]
fn a_lower_limit_follows_the_compression_and_then_applies_at_once_without_replicas() {
    let policies = [EvictionPolicy::AllKeysLru; 2];
    let next = |sharded, is_compressing, is_replicated| {
        let usage = MemoryUsage { sharded, unsharded: 0, max: 3 * GOAL, policies };
        let machine = Machine { bytes: u64::MAX, ..Machine::default() };
        Facts { usage, goal: GOAL, machine, is_compressing, is_replicated, ..Facts::default() }
            .next_limit()
    };
    assert_eq!(next(140_000_000, true, false), 150_000_000);
    assert_eq!(next(140_000_000, false, false), GOAL);
    assert_eq!(next(140_000_000, false, true), 150_000_000 - 150_000_000 / 256);
}
