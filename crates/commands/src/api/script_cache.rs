//! The script cache of one node.
//!
//! Scripts of SCRIPT LOAD stay until SCRIPT FLUSH. Scripts that only came as the text of EVAL are evicted, the least
//! recently used one first. Both kinds have their own size limit and displace no keys.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use annulet_resp::Error;
use annulet_scripting::{Script, Sha1};
use foldhash::HashMap;

use crate::api::functions::FunctionLibraries;

/// Most memory of loaded scripts, in bytes; above it SCRIPT LOAD is refused.
const LOADED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Most memory of evictable scripts, in bytes.
const EVICTABLE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Most evictable scripts.
const EVICTABLE_MAX: usize = 500;
/// Memory of a cached script besides its text, in bytes.
const OVERHEAD_BYTES: usize = 200;

/// The scripts that a node knows, by their SHA1, and its copy of the function libraries.
#[derive(Debug, Default)]
pub struct ScriptCache {
    state: RwLock<CacheState>,
    functions: RwLock<Arc<FunctionLibraries>>,
}

/// A script in a [`ScriptCache`]. It is not evicted while a clone of `script` exists.
#[derive(Clone, Debug)]
pub struct CachedScript {
    /// The script.
    pub script: Arc<Script>,
    /// Whether SCRIPT LOAD has stored it, so that it is never evicted.
    pub is_loaded: bool,
    /// Whether this node knows that its text compiles.
    pub is_checked: bool,
    /// Its position in the order of insertion, from 1.
    pub sequence: u64,
}

#[derive(Debug, Default)]
struct CacheState {
    scripts: HashMap<Sha1, CachedScript>,
    /// For each evictable script, the value of `sequence` at its last use.
    last_use: BTreeMap<Sha1, AtomicU64>,
    /// The latest script of each text length: comparing a text is faster than computing its SHA1.
    by_length: HashMap<usize, Sha1>,
    /// Number of insertions so far.
    sequence: u64,
    loaded_bytes: usize,
    evictable_bytes: usize,
}

impl ScriptCache {
    /// Returns the script with this SHA1, and marks it as used.
    pub fn find(&self, sha1: Sha1) -> Option<CachedScript> {
        self.read().find(sha1)
    }

    /// Returns the script with this text, and marks it as used.
    pub fn find_text(&self, text: &[u8]) -> Option<CachedScript> {
        let state = self.read();
        let likely = state.by_length.get(&text.len()).and_then(|sha1| state.find(*sha1));
        drop(state);
        likely.filter(|it| it.script.text() == text).or_else(|| self.find(Sha1::of(text)))
    }

    /// Stores a script and returns it. Its Lua is not checked. See [`CachedScript::is_loaded`].
    ///
    /// # Errors
    /// When the text is too long or its first line is wrong, or when loaded scripts are at their limit.
    pub fn insert(&self, text: &[u8], is_loaded: bool) -> Result<Arc<Script>, Error> {
        let suffices = |known: &CachedScript| known.is_loaded || !is_loaded;
        let script = match self.find_text(text) {
            Some(known) if suffices(&known) => return Ok(known.script),
            Some(known) => known.script,
            None => Arc::new(Script::new(text)?),
        };
        let sha1 = script.sha1();
        let bytes = text.len() + OVERHEAD_BYTES;
        let mut state = self.write();
        // Another thread may have stored it since the lookup.
        if state.scripts.get(&sha1).is_some_and(suffices) {
            return Ok(script);
        }
        if is_loaded && state.loaded_bytes + bytes > LOADED_BYTES_MAX {
            return Err(too_many_loaded(LOADED_BYTES_MAX));
        }
        state.evict(sha1);
        state.sequence += 1;
        let sequence = state.sequence;
        let cached = CachedScript {
            script: Arc::clone(&script),
            is_loaded,
            is_checked: is_loaded,
            sequence,
        };
        state.scripts.insert(sha1, cached);
        state.by_length.insert(text.len(), sha1);
        if is_loaded {
            state.loaded_bytes += bytes;
        } else {
            state.evictable_bytes += bytes;
            state.last_use.insert(sha1, sequence.into());
            state.evict_to_limit();
        }
        Ok(script)
    }

    /// Marks a script as [checked](CachedScript::is_checked) if it `compiles`, and removes it otherwise.
    pub fn note_check(&self, sha1: Sha1, compiles: bool) {
        let mut state = self.write();
        match state.scripts.get_mut(&sha1) {
            Some(cached) if compiles => cached.is_checked = true,
            _ => state.evict(sha1),
        }
    }

    /// Checks that the loaded scripts would take at most `bytes_max` bytes with `text` among them. [`insert`](Self::insert)
    /// enforces a fixed limit, and this function checks a lower one.
    ///
    /// # Errors
    /// When they would take more, and `text` is not loaded already.
    pub fn check_room_to_load(&self, text: &[u8], bytes_max: usize) -> Result<(), Error> {
        let bytes = self.read().loaded_bytes + text.len() + OVERHEAD_BYTES;
        if bytes > bytes_max && !self.find_text(text).is_some_and(|known| known.is_loaded) {
            return Err(too_many_loaded(bytes_max.min(LOADED_BYTES_MAX)));
        }
        Ok(())
    }

    /// Returns the scripts whose [sequence number](CachedScript::sequence) is above `sequence`, in that order.
    pub fn inserted_after(&self, sequence: u64) -> Vec<CachedScript> {
        let is_later = |cached: &&CachedScript| cached.sequence > sequence;
        let mut later: Vec<_> = self.read().scripts.values().filter(is_later).cloned().collect();
        later.sort_unstable_by_key(|cached| cached.sequence);
        later
    }

    /// Returns the number of scripts.
    pub fn count(&self) -> usize {
        self.read().scripts.len()
    }

    /// Returns the memory of all scripts, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let state = self.read();
        state.loaded_bytes + state.evictable_bytes
    }

    /// Removes all scripts.
    pub fn flush(&self) {
        let mut state = self.write();
        *state = CacheState { sequence: state.sequence, ..CacheState::default() };
    }

    /// Returns the function libraries, which are neither evicted nor flushed with the scripts.
    pub fn functions(&self) -> Arc<FunctionLibraries> {
        Arc::clone(&self.functions.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the function libraries. Running functions keep their code.
    pub fn set_functions(&self, libraries: FunctionLibraries) {
        *self.functions.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(libraries);
    }

    fn read(&self) -> RwLockReadGuard<'_, CacheState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, CacheState> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

fn too_many_loaded(bytes_max: usize) -> Error {
    Error::Other(format!(
        "OOM loaded scripts may take at most {bytes_max} bytes; remove them with SCRIPT FLUSH, and pass values as arguments"
    ))
}

impl CacheState {
    /// Returns the script with this SHA1, and marks it as used.
    fn find(&self, sha1: Sha1) -> Option<CachedScript> {
        let cached = self.scripts.get(&sha1)?;
        if !cached.is_loaded
            && let Some(last_use) = self.last_use.get(&sha1)
        {
            last_use.store(self.sequence, Relaxed);
        }
        Some(cached.clone())
    }

    fn evict_to_limit(&mut self) {
        while self.last_use.len() > EVICTABLE_MAX || self.evictable_bytes > EVICTABLE_BYTES_MAX {
            let oldest = self.last_use.iter().min_by_key(|(_, last_use)| last_use.load(Relaxed));
            let Some((&sha1, last_use)) = oldest else { return };
            if self.scripts.get(&sha1).is_none_or(|it| Arc::strong_count(&it.script) == 1) {
                self.evict(sha1);
            } else if last_use.swap(self.sequence + 1, Relaxed) > self.sequence {
                // Every script that is left is in use.
                return;
            }
        }
    }

    /// Removes a script if it is evictable.
    fn evict(&mut self, sha1: Sha1) {
        let evicted = self.last_use.remove(&sha1).and_then(|_| self.scripts.remove(&sha1));
        let Some(length) = evicted.map(|it| it.script.text().len()) else { return };
        self.evictable_bytes -= length + OVERHEAD_BYTES;
        if self.by_length.get(&length) == Some(&sha1) {
            self.by_length.remove(&length);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_eval_evict_no_script_that_is_loaded_recently_used_or_in_use() {
        let cache = ScriptCache::default();
        let insert = |text: &str, is_loaded| cache.insert(text.as_bytes(), is_loaded).unwrap();
        let [loaded, hot, cold] = ["loaded", "hot", "cold"].map(|text| insert(text, false).sha1());
        insert("loaded", true);
        let in_use = insert("in use", false);
        for number in 0..3 * EVICTABLE_MAX {
            insert(&format!("return {number}"), false);
            assert!(cache.find(hot).is_some());
        }
        let known = [loaded, in_use.sha1(), cold].map(|sha1| cache.find(sha1).is_some());
        assert_eq!((known, cache.count()), ([true, true, false], EVICTABLE_MAX + 1));
    }

    #[test]
    fn both_kinds_of_scripts_have_a_size_limit() {
        let cache = ScriptCache::default();
        let insert = |byte: u8, is_loaded| cache.insert(&vec![byte; 3 << 20], is_loaded).is_ok();
        assert!((0..4).all(|byte| insert(byte, false)));
        assert_eq!(cache.count(), 2);
        assert_eq!((0..23).filter(|byte| insert(*byte, true)).count(), 21);
    }

    #[test]
    fn a_lower_limit_refuses_new_scripts_only() {
        let cache = ScriptCache::default();
        cache.insert(b"return 1", true).unwrap();
        let fits = |text: &[u8], bytes_max| cache.check_room_to_load(text, bytes_max).is_ok();
        assert!(fits(b"return 1", 0) && fits(b"return 2", 1000) && !fits(b"return 2", 300));
    }

    #[test]
    fn sequence_numbers_continue_after_a_flush() {
        let cache = ScriptCache::default();
        cache.insert(b"return 1", true).unwrap();
        cache.flush();
        assert_eq!((cache.count(), cache.memory_bytes()), (0, 0));
        cache.insert(b"return 2", true).unwrap();
        assert_eq!([1, 2].map(|sequence| cache.inserted_after(sequence).len()), [1, 0]);
    }
}
