//! Copies of a few entries of one slot, which can be read while the slot is unlocked.

use crate::entry::EntryRef;
use crate::primitives::{Db, UnixMillis};
use crate::slot::{OwnedEntries, SlotGuard};

impl<'k, S> SlotGuard<'k, S> {
    /// Returns copies of the entries of these keys, which counts as a use of each. Keys that do not exist are left out.
    /// Large values are shared with the slot, whose next write copies the part that it changes. Writes to the copies are lost.
    pub fn snapshot<'n>(
        &mut self,
        now: UnixMillis,
        db: Db,
        keys: impl IntoIterator<Item = &'n [u8]>,
    ) -> OwnedEntries<'k> {
        let mut snapshot = OwnedEntries::empty(self);
        let mut entries = self.entries();
        for key in keys {
            if let Some(EntryRef { entry, .. }) = entries.touch(now, db, key) {
                let mut copies = snapshot.entries();
                copies.set(copies.locate(db, key), entry.clone());
            }
        }
        snapshot
    }
}

#[cfg(test)]
mod tests {
    use annulet_ring::Slot;

    use super::*;
    use crate::keyspace::Keyspace;
    use crate::value::{Set, SetEdit};

    const NOW: UnixMillis = UnixMillis(1_000);

    #[test]
    fn a_snapshot_keeps_what_the_slot_changes_later() {
        let db = Db::new(0).unwrap();
        let keyspace = Keyspace::new(0x5eed, |_| ());
        let slot = Slot::of_key(b"{k}set");
        let mut guard = keyspace.lock(slot);
        for number in 0..10_000 {
            let member = format!("member:{number}");
            let mut entries = guard.entries();
            let mut set = entries.edit::<Set>(NOW, db, b"{k}set").unwrap();
            set.apply(SetEdit::Add(member.as_bytes()));
        }
        guard.entries().put(NOW, db, b"{k}text", b"old", Some(UnixMillis(2_000)));
        let keys: [&[u8]; 3] = [b"{k}set", b"{k}text", b"{k}missing"];
        let mut snapshot = guard.snapshot(NOW, db, keys);
        let mut entries = guard.entries();
        let mut set = entries.edit::<Set>(NOW, db, b"{k}set").unwrap();
        set.apply(SetEdit::Remove(b"member:7"));
        drop(set);
        guard.entries().remove(NOW, db, b"{k}set");
        guard.entries().put(NOW, db, b"{k}text", b"new", None);
        drop(guard);

        let mut copies = snapshot.entries();
        let set = copies.get(NOW, db, b"{k}set").unwrap().value().view::<Set>().unwrap();
        assert_eq!(set.len(), 10_000);
        let text = copies.get(NOW, db, b"{k}text").unwrap();
        assert_eq!(text.value().as_string(), Some(&b"old"[..]));
        assert_eq!(text.expires_at(), Some(UnixMillis(2_000)));
        assert!(copies.get(NOW, db, b"{k}missing").is_none());
        assert!(copies.get(UnixMillis(2_000), db, b"{k}text").is_none(), "it expires here too");
    }
}
