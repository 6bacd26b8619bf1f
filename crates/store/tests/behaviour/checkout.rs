//! Entries that are taken out of the keyspace and put back.

use annulet_ring::Slot;
use annulet_store::{Db, DbKind, EvictionGoal, EvictionOrder, EvictionRule, Evictor, UnixMillis};

use crate::{DAWN, db, key, keyspace, sent, slot};

/// Large enough that the node's total shows it at once.
static VALUE: [u8; 100_000] = [7; 100_000];

#[test]
fn used_memory_changes_only_at_the_check_in_or_the_revocation() {
    let keyspace = keyspace();
    let db = Db::unsharded(0).unwrap();
    let lock = || keyspace.lock(db.slot().unwrap());
    let used = || [keyspace.used_bytes(), keyspace.used_bytes_of(DbKind::Unsharded)];
    let mut guard = lock();
    guard.entries().put(DAWN, db, b"large", &VALUE, None);
    let mut owned = guard.check_out();
    drop(guard);
    let before = owned.entries().used_bytes();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            (0..10_000).for_each(|number| owned.entries().put(DAWN, db, &key(number), b"v", None));
            owned.entries().remove(DAWN, db, b"large");
        });
        // ThreadSanitizer sees an explicit join, but not the wait at the end of a scope.
        writer.join().unwrap();
    });
    assert!(lock().is_checked_out());
    assert_eq!(used(), [before; 2]);
    let after = owned.entries().used_bytes();
    let mut guard = lock();
    guard.check_in(owned).unwrap();
    assert!(guard.has_garbage() && !guard.is_checked_out());
    drop(guard);
    assert_eq!(used(), [after; 2]);

    let revoked = lock().check_out();
    drop(lock().detach());
    let next = lock().check_out();
    assert_eq!(lock().check_in(revoked).unwrap_err().len(), 10_000);
    lock().check_in(next).unwrap();
    assert!(lock().entries().is_empty());
    assert_eq!(used(), [0; 2]);
}

#[test]
fn an_export_that_is_stopped_or_revoked_during_a_checkout_releases_its_backlog() {
    for is_revoked in [false, true] {
        let keyspace = keyspace();
        let mut guard = keyspace.lock(slot());
        sent(&mut guard.entries());
        let mut owned = guard.check_out();
        if is_revoked {
            drop(guard.detach())
        } else {
            guard.stop_export()
        }
        owned.entries().put(DAWN, db(0), &key(0), b"v", None);
        assert!(keyspace.log_bytes() > 0);
        assert_eq!(guard.check_in(owned).is_err(), is_revoked);
        assert_eq!((guard.entries().is_exporting(), keyspace.log_bytes()), (false, 0));
    }
}

#[test]
fn expiry_and_eviction_skip_a_slot_until_it_is_checked_in() {
    let keyspace = keyspace();
    let deadline = UnixMillis(5);
    let first = Slot::new(0).unwrap();
    keyspace.lock(slot()).entries().put(DAWN, db(0), &key(0), b"v", Some(deadline));
    let owned = keyspace.lock(slot()).check_out();
    assert_eq!(keyspace.due(deadline, first), None);
    for volatile_only in [false, true] {
        let rule =
            EvictionRule { volatile_only, skips_spilled: false, first: EvictionOrder::Coldest };
        let lock = |slot| keyspace.try_lock(slot);
        let goal = EvictionGoal { bytes: 1, samples: 1 };
        let round = Evictor::new(DbKind::Sharded, 0).round(&keyspace, rule, DAWN, lock, goal);
        assert!(round.has_skipped && round.bytes == 0);
    }
    keyspace.lock(slot()).check_in(owned).unwrap();
    assert_eq!(keyspace.due(deadline, first), Some(slot()));
}
