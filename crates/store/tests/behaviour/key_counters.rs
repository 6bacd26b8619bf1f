//! The key counts of the served slots, compared with a walk over all slots.

use annulet_ring::SlotSet;
use annulet_store::SlotOwnership;
use annulet_store::SlotOwnership::{InTransition, NotOwned, Served};
use proptest::prelude::*;

use super::*;

/// The hash tags of the keys. The slots of the first and the last tag are in one group of counters.
const TAGS: [&str; 4] = ["a", "b", "c", "423"];

fn owned_keyspace() -> Keyspace<SlotOwnership> {
    Keyspace::new(0xa11e7, |_| NotOwned).with_ownership(|it| *it)
}

fn totals(keyspace: &Keyspace<SlotOwnership>) -> (u64, u64) {
    keyspace.served_counts().totals(db(0), &SlotSet::new())
}

#[test]
fn a_checked_out_slot_counts_as_before_its_command() {
    let keyspace = owned_keyspace();
    let lock = || keyspace.lock(slot());
    *lock().companion_mut() = Served;
    lock().entries().put(DAWN, db(0), &key(0), b"v", None);
    let mut owned = lock().check_out();
    owned.entries().put(DAWN, db(0), &key(1), b"v", Some(UnixMillis(5)));
    *lock().companion_mut() = Served;
    assert_eq!(totals(&keyspace), (1, 0));
    lock().check_in(owned).unwrap();
    assert_eq!(totals(&keyspace), (2, 1));

    let revoked = lock().check_out();
    drop(lock().detach());
    assert!(lock().check_in(revoked).is_err());
    assert_eq!(totals(&keyspace), (0, 0));
}

#[test]
fn withdrawn_counts_are_gone_while_the_slot_is_still_locked() {
    let keyspace = owned_keyspace();
    let mut guard = keyspace.lock(slot());
    *guard.companion_mut() = Served;
    guard.entries().put(DAWN, db(0), &key(0), b"v", None);
    guard.publish_counts();
    assert_eq!(totals(&keyspace), (1, 0));
    guard.withdraw_counts();
    assert_eq!(totals(&keyspace), (0, 0));
    assert!(keyspace.served_counts().in_transition().contains(slot()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, ..ProptestConfig::default() })]

    #[test]
    fn the_counters_equal_a_walk_after_every_change(
        changes in proptest::collection::vec((0..TAGS.len(), 0_u8..12, 0_u8..2, 0..3), 300),
    ) {
        let keyspace = owned_keyspace();
        let slots: SlotSet = TAGS.iter().map(|tag| Slot::of_key(tag.as_bytes())).collect();
        for (tag, change, number, name) in changes {
            let key = format!("{{{}}}{name}", TAGS[tag]).into_bytes();
            let changed = Slot::of_key(&key);
            let deadline = UnixMillis(5);
            let mut guard = keyspace.lock(changed);
            match change {
                0 | 1 => *guard.companion_mut() = Served,
                2 => *guard.companion_mut() = [NotOwned, InTransition][usize::from(number)],
                3..=5 => guard.entries().put(DAWN, db(number), &key, b"v", None),
                6 => _ = guard.entries().set_expiry(DAWN, db(number), &key, deadline),
                7 => _ = guard.entries().get(deadline, db(number), &key),
                8 => _ = guard.entries().remove(DAWN, db(number), &key),
                9 => drop(guard.entries().flush(Some(db(number)))),
                10 => drop(guard.detach()),
                _ => {
                    let mut entries = guard.entries();
                    entries.begin_undo();
                    drop(entries.flush(None));
                    entries.put(DAWN, db(number), &key, b"v", Some(deadline));
                    entries.rollback(DAWN);
                }
            }
            drop(guard);
            let expired = slots.iter().map(|slot| keyspace.lock(slot).entries().expired_total());
            prop_assert_eq!(keyspace.expired_keys(), expired.sum::<u64>());
            for excluded in [SlotSet::new(), SlotSet::from_iter([changed])] {
                let mut slots_of_keys = Vec::new();
                let mut expires = 0;
                for slot in slots.iter().filter(|slot| !excluded.contains(*slot)) {
                    let mut guard = keyspace.lock(slot);
                    if *guard.companion() == Served {
                        guard.entries().for_each(DAWN, db(number), |_, entry| {
                            slots_of_keys.push(slot);
                            expires += u64::from(entry.expires_at().is_some());
                        });
                    }
                }
                let counts = keyspace.served_counts();
                let keys = slots_of_keys.len() as u64;
                prop_assert_eq!(counts.totals(db(number), &excluded), (keys, expires));
                let nth = (0..).map_while(|it| counts.slot_of_nth_key(db(number), &excluded, it));
                prop_assert_eq!(&nth.collect::<Vec<_>>(), &slots_of_keys);
                slots_of_keys.dedup();
                let occupied = counts.occupied(db(number), Slot::FIRST);
                prop_assert!(occupied.filter(|it| !excluded.contains(*it)).eq(slots_of_keys));
            }
        }
    }
}
