//! Work that takes long: the caller may let a command do it elsewhere, or it is refused.

use std::sync::Arc;

use annulet_resp::Error;
use annulet_store::EntryRef;

use super::Context;
use crate::api::spec::Outcome;

/// Most members that a command looks up.
const LOOKUPS_MAX: usize = 16_000_000;
/// Most members that a command looks up if it can be put off: this takes 1 to 10 ms.
const LOOKUPS_AT_ONCE_MAX: usize = 10_000;

/// Number of bytes that are read in the time of one lookup.
const BYTES_PER_LOOKUP: usize = 1024;
/// Number of bytes of a DUMP payload, which may be compressed, that are decoded in the time of one lookup.
const PAYLOAD_BYTES_PER_LOOKUP: usize = 4;

/// Fewest bytes that a member of a collection takes.
const MEMBER_BYTES_MIN: u64 = 2;

/// Most bytes of a string that a write copies or clears in a few milliseconds.
const WRITTEN_AT_ONCE_MAX: usize = 8 * 1024 * 1024;

/// How long a command may take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Patience {
    /// As long as any command.
    #[default]
    Long,
    /// Some milliseconds.
    Short,
    /// The command would have taken longer than some milliseconds and did not run.
    Over,
}

impl Context<'_> {
    /// Puts the next command off if it would take long: it then fails before it has changed anything, and
    /// [`is_put_off`](Self::is_put_off) returns true.
    pub fn put_off_long(&mut self) {
        self.patience = Patience::Short;
    }

    /// Returns whether the command was put off. Then its error is not for the client: it has to run again with a context that
    /// allows long commands.
    pub fn is_put_off(&self) -> bool {
        self.patience == Patience::Over
    }

    /// Must be called before a script or a transaction that may take long. Returns an error if it must not begin.
    pub(crate) fn check_long(&mut self) -> Outcome {
        if self.patience == Patience::Short {
            self.patience = Patience::Over;
        }
        self.check_put_off()
    }

    /// Returns an error if the script or transaction was put off: none of its commands may run any more.
    pub(crate) fn check_put_off(&self) -> Outcome {
        match self.is_put_off() {
            true => Err(put_off()),
            false => Ok(()),
        }
    }

    /// Must be called before a script or a transaction changes anything: from then on it is not put off.
    pub(crate) fn begin_to_change(&mut self) {
        if self.patience == Patience::Short {
            self.patience = Patience::Long;
        }
    }

    /// Must be called before a command reads the whole values of some keys. Returns an error if it must not begin.
    pub(crate) fn check_values<'k>(&mut self, keys: impl IntoIterator<Item = &'k [u8]>) -> Outcome {
        let (now, db) = (self.now, self.db);
        let bytes = keys.into_iter().map(|key| {
            let slot = self.index(key);
            self.locked[slot].peek(now, db, key).map_or(0, EntryRef::memory_bytes)
        });
        let bytes: u64 = bytes.sum();
        self.check_lookups(bytes as usize / BYTES_PER_LOOKUP)
    }

    /// Must be called before a command reads a part of a string. `part` returns the part's length in bytes for the string's
    /// length. Returns an error if the command must not begin.
    pub(crate) fn check_part(&mut self, key: &[u8], part: impl FnOnce(usize) -> usize) -> Outcome {
        let (now, db, slot) = (self.now, self.db, self.index(key));
        let entry = self.locked[slot].peek(now, db, key);
        let length = entry.and_then(|entry| entry.value().as_string()).map_or(0, <[u8]>::len);
        self.check_lookups(part(length) / BYTES_PER_LOOKUP)
    }

    /// Must be called before a command decodes a payload of DUMP. Returns an error if it must not begin.
    pub(crate) fn check_payload(&mut self, payload: &[u8]) -> Outcome {
        self.check_lookups((payload.len() / PAYLOAD_BYTES_PER_LOOKUP).min(LOOKUPS_MAX))
    }

    /// Must be called before a command looks up this many members. Returns an error if it must not begin.
    pub(crate) fn check_lookups(&mut self, lookups: usize) -> Outcome {
        if lookups > LOOKUPS_MAX {
            return Err(Error::Other(format!(
                "ERR this takes up to {lookups} lookups: at most {LOOKUPS_MAX} are allowed"
            )));
        }
        self.check_changes(lookups, LOOKUPS_AT_ONCE_MAX)
    }

    /// Must be called before a command makes a string of `length` bytes longer by `added` bytes, or changes a part of it. Returns an
    /// error if it must not begin.
    #[inline]
    pub(crate) fn check_write(&mut self, key: &[u8], length: usize, added: usize) -> Outcome {
        match length + added <= WRITTEN_AT_ONCE_MAX {
            true => Ok(()),
            false => self.check_long_write(key, added),
        }
    }

    #[cold]
    fn check_long_write(&mut self, key: &[u8], added: usize) -> Outcome {
        let (now, db, slot) = (self.now, self.db, self.index(key));
        let value = self.locked[slot].peek(now, db, key).and_then(EntryRef::shared_value);
        // A string is copied if it is shared with a reply, or has no room to grow.
        let copied = value.map_or(0, |value| match Arc::strong_count(value) {
            1 if value.capacity() - value.len() >= added => 0,
            _ => value.len(),
        });
        self.check_changes(copied + added, WRITTEN_AT_ONCE_MAX)
    }

    /// Must be called before a command removes up to `count` members of a key, if it can remove `at_once_max` in a few
    /// milliseconds. Returns an error if it must not begin.
    #[inline]
    pub(crate) fn check_removal(
        &mut self,
        key: &[u8],
        count: usize,
        at_once_max: usize,
    ) -> Outcome {
        if count <= at_once_max {
            return Ok(());
        }
        let (now, db, slot) = (self.now, self.db, self.index(key));
        let bytes = self.locked[slot].peek(now, db, key).map_or(0, EntryRef::memory_bytes);
        self.check_changes(count.min((bytes / MEMBER_BYTES_MIN) as usize), at_once_max)
    }

    /// Must be called before a command changes `count` members, if it can change `at_once_max` in a few milliseconds. Returns an
    /// error if it must not begin.
    pub(crate) fn check_changes(&mut self, count: usize, at_once_max: usize) -> Outcome {
        if count > at_once_max && self.patience == Patience::Short {
            self.patience = Patience::Over;
            return Err(put_off());
        }
        Ok(())
    }
}

/// The error of a command that was put off, which no client sees.
fn put_off() -> Error {
    Error::Other("ERR the command was put off".to_owned())
}
