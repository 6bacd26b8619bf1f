//! Remembers how large the replies to hot reads have been, so that read coalescing can predict the memory of their copies.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use annulet_store::Db;

/// The number of requests that are remembered.
const ENTRIES: usize = 8192;

/// A direct-mapped cache from a request to the length of its latest reply. It takes no memory until a length is recorded.
#[derive(Default)]
pub(crate) struct ReplySizes {
    /// Each entry has a fingerprint of its request, which is never 0, and the length of the reply in bytes.
    entries: Vec<(u32, u32)>,
}

impl ReplySizes {
    /// Records the length of a reply to an encoded request. Another request may be forgotten for it.
    pub(crate) fn record(&mut self, db: Db, request: &[u8], reply_bytes: usize) {
        let (index, fingerprint) = locate(db, request);
        self.entries.resize(ENTRIES, (0, 0));
        self.entries[index] = (fingerprint, u32::try_from(reply_bytes).unwrap_or(u32::MAX));
    }

    /// Returns the length of the latest reply to an encoded request in bytes, or `None` if it is not known.
    pub(crate) fn get(&self, db: Db, request: &[u8]) -> Option<usize> {
        let (index, fingerprint) = locate(db, request);
        self.entries.get(index).filter(|entry| entry.0 == fingerprint).map(|entry| entry.1 as usize)
    }
}

/// Returns the index and the fingerprint of a request.
fn locate(db: Db, request: &[u8]) -> (usize, u32) {
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((db.code(), request));
    (hash as usize % ENTRIES, (hash >> 32) as u32 | 1)
}
