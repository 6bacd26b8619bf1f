//! Which compiled scripts an engine has. The least recently used ones make room for a new one.

use foldhash::HashMap;

use crate::Sha1;

/// A script counts as at least this many bytes, which bounds the number of scripts that an eviction looks at.
const SCRIPT_BYTES_MIN: usize = 2048;

/// Gives each compiled script a small index, from 1.
pub(crate) struct CompiledScriptCache {
    scripts: HashMap<Sha1, CacheEntry>,
    /// Indices of evicted scripts, to be used again.
    free: Vec<usize>,
    bytes: usize,
    bytes_max: usize,
    /// Rises with each look-up.
    clock: u64,
}

struct CacheEntry {
    index: usize,
    /// The memory of the compiled script, in bytes.
    bytes: usize,
    /// The memory of what the top level of a library has made, in bytes.
    state_bytes: usize,
    used_at: u64,
}

impl CompiledScriptCache {
    /// Creates a cache for scripts that take `bytes_max` together.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { scripts: HashMap::default(), free: Vec::new(), bytes: 0, bytes_max, clock: 0 }
    }

    /// Returns the index of a script and notes that it is used.
    pub(crate) fn get(&mut self, sha1: Sha1) -> Option<usize> {
        self.clock += 1;
        let compiled = self.scripts.get_mut(&sha1)?;
        compiled.used_at = self.clock;
        Some(compiled.index)
    }

    /// Returns the index for a new script that takes `bytes`. The cache may be above its limit afterwards.
    pub(crate) fn insert(&mut self, sha1: Sha1, bytes: usize) -> usize {
        let index = self.free.pop().unwrap_or(self.scripts.len() + 1);
        let bytes = bytes.max(SCRIPT_BYTES_MIN);
        self.clock += 1;
        self.bytes += bytes;
        self.scripts.insert(sha1, CacheEntry { index, bytes, state_bytes: 0, used_at: self.clock });
        index
    }

    /// Sets the memory of what the top level of a library has made, in bytes. The cache may be above its limit afterwards.
    pub(crate) fn set_state_bytes(&mut self, sha1: Sha1, bytes: usize) {
        if let Some(entry) = self.scripts.get_mut(&sha1) {
            self.bytes = self.bytes - std::mem::replace(&mut entry.state_bytes, bytes) + bytes;
        }
    }

    /// Removes the least recently used script and returns its index; `None` if the cache is within its limit.
    pub(crate) fn evict(&mut self) -> Option<usize> {
        if self.bytes <= self.bytes_max {
            return None;
        }
        // A script that can never fit is evicted first, so that the others stay.
        let fits = |entry: &CacheEntry| entry.bytes + entry.state_bytes <= self.bytes_max;
        let (&oldest, _) = self.scripts.iter().min_by_key(|(_, it)| (fits(it), it.used_at))?;
        let CacheEntry { index, bytes, state_bytes, .. } = self.scripts.remove(&oldest)?;
        self.bytes -= bytes + state_bytes;
        self.free.push(index);
        Some(index)
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Returns the memory of all scripts, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn len(&self) -> usize {
        self.scripts.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_script_makes_room_unless_the_new_one_cannot_fit() {
        let [a, b, c] = [b"a", b"b", b"c"].map(|text| Sha1::of(text));
        let mut cache = CompiledScriptCache::new(10_000);
        assert_eq!([cache.insert(a, 5000), cache.insert(b, 5000)], [1, 2]);
        assert_eq!([cache.get(a), cache.evict()], [Some(1), None]);
        assert_eq!(cache.insert(c, 5000), 3);
        assert_eq!([cache.evict(), cache.evict()], [Some(2), None]);
        assert_eq!(cache.insert(b, 20_000), 2);
        assert_eq!([cache.evict(), cache.evict()], [Some(2), None]);
        assert_eq!([cache.get(a), cache.get(b), cache.get(c)], [Some(1), None, Some(3)]);
    }
}
