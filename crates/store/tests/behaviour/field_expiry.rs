//! Expiry of hash fields, on access and by scans.

use annulet_store::value::{Hash, HashEdit};
use annulet_store::{Entries, Keyspace, UnixMillis};

use crate::{DAWN, db, key, keyspace, sent, slot};

/// Sets the fields 0 to `fields` - 1 of a hash with this deadline.
fn set(entries: &mut Entries<'_>, key: &[u8], fields: usize, deadline: Option<u64>) {
    let mut hash = entries.edit::<Hash>(DAWN, db(0), key).unwrap();
    for field in 0..fields {
        let field = field.to_string().into_bytes();
        hash.apply(HashEdit::Set { field: &field, value: b"v", keeps_deadline: false });
        let deadline = deadline.map(UnixMillis);
        hash.apply(HashEdit::SetDeadline { field: &field, deadline });
    }
}

fn set_deadline(entries: &mut Entries<'_>, key: &[u8], field: &[u8], deadline: u64) {
    let mut hash = entries.edit::<Hash>(DAWN, db(0), key).unwrap();
    hash.apply(HashEdit::SetDeadline { field, deadline: Some(UnixMillis(deadline)) });
}

/// Returns the number of fields in a hash, including expired ones; `None` when the key does not exist.
fn len(entries: &mut Entries<'_>, key: &[u8]) -> Option<usize> {
    let entry = entries.peek(DAWN, db(0), key)?;
    Some(entry.value().view::<Hash>()?.len())
}

#[test]
fn an_expired_field_goes_when_its_key_is_asked_for_and_the_key_with_its_last_one() {
    for others in [1, 1_000] {
        let keyspace = keyspace();
        let mut guard = keyspace.lock(slot());
        let mut entries = guard.entries();
        set(&mut entries, &key(1), others + 1, Some(900));
        set_deadline(&mut entries, &key(1), b"0", 100);
        assert!(entries.peek(UnixMillis(99), db(0), &key(1)).is_some());
        assert_eq!(len(&mut entries, &key(1)), Some(others + 1));
        assert!(entries.peek(UnixMillis(100), db(0), &key(1)).is_some());
        assert_eq!(len(&mut entries, &key(1)), Some(others));
        let mut looks = 0;
        while entries.get(UnixMillis(900), db(0), &key(1)).is_some() {
            looks += 1;
        }
        assert!(looks < 10, "{looks} looks for {others} fields");
        assert_eq!(entries.total_len(), 0);
    }
}

/// Runs active expiry until the slot is not due any more. Returns the number of calls.
fn expire(keyspace: &Keyspace<()>, now: u64) -> usize {
    let mut looks = 0;
    while keyspace.due(UnixMillis(now), slot()) == Some(slot()) {
        keyspace.lock(slot()).entries().expire_due(UnixMillis(now), 256);
        looks += 1;
    }
    looks
}

#[test]
fn fields_expire_when_nobody_asks_for_them() {
    let keyspace = keyspace();
    set(&mut keyspace.lock(slot()).entries(), &key(1), 20_000, Some(500));
    set(&mut keyspace.lock(slot()).entries(), &key(2), 3, Some(500));
    set(&mut keyspace.lock(slot()).entries(), &key(3), 3, None);
    keyspace.lock(slot()).entries().put(DAWN, db(0), &key(4), b"v", Some(UnixMillis(500)));
    set_deadline(&mut keyspace.lock(slot()).entries(), &key(1), b"7", 800);
    assert_eq!(expire(&keyspace, 499), 0);
    let looks = expire(&keyspace, 500);
    assert!((50..200).contains(&looks), "{looks} looks, none of which takes long");
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    assert_eq!([1, 2, 3].map(|number| len(&mut entries, &key(number))), [Some(1), None, Some(3)]);
    assert_eq!(entries.total_len(), 2);
    drop(guard);
    assert_eq!(expire(&keyspace, 799), 0, "the next deadline is known");
    assert!(expire(&keyspace, 800) > 0);
    assert_eq!(keyspace.lock(slot()).entries().total_len(), 1);
    assert_eq!(expire(&keyspace, u64::MAX - 1), 0);
}

#[test]
fn fields_of_one_hash_among_many_keys_expire_within_a_minute() {
    let keyspace = keyspace();
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    (10..20_000).for_each(|number| entries.put(DAWN, db(0), &key(number), b"v", None));
    set(&mut entries, &key(1), 3, Some(500));
    drop(guard);
    expire(&keyspace, 60_500);
    assert_eq!(len(&mut keyspace.lock(slot()).entries(), &key(1)), None);
}

#[test]
fn a_target_has_the_fields_that_the_owner_has_and_removes_them_by_itself_later() {
    let source = keyspace();
    let target = keyspace();
    let mut guard = source.lock(slot());
    let mut entries = guard.entries();
    set(&mut entries, &key(1), 200, Some(500));
    set(&mut entries, &key(2), 5, Some(500));
    set(&mut entries, &key(3), 5, Some(900));
    let mut stream = sent(&mut entries);
    entries.expire_due(UnixMillis(500), 1);
    entries.get(UnixMillis(500), db(0), &key(1));
    entries.get(UnixMillis(500), db(0), &key(2));
    stream.extend(sent(&mut entries));
    entries.complete_export();

    let mut guard = target.lock(slot());
    let mut copied = guard.entries();
    copied.apply(&stream, UnixMillis(0)).unwrap();
    let lengths = |entries: &mut Entries<'_>| [1, 2, 3].map(|number| len(entries, &key(number)));
    assert_eq!(lengths(&mut copied), [None, None, Some(5)]);
    assert_eq!(lengths(&mut copied), lengths(&mut entries));

    entries.get(UnixMillis(900), db(0), &key(3));
    assert_eq!(len(&mut entries, &key(3)), Some(5), "nothing changes behind a complete copy");
    drop(guard);
    expire(&target, 900);
    assert_eq!(target.lock(slot()).entries().total_len(), 0);
}
