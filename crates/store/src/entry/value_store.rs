//! The interface of a storage engine for spilled values, and an implementation in memory.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use super::spilled::lock;

/// Byte strings by id. It is scratch space: nothing has to survive the process. All calls may block, and come from any thread.
pub trait ValueStore: Send + Sync {
    /// Stores values under new ids: all of them, or none.
    ///
    /// # Errors
    /// [`StorageFull`](io::ErrorKind::StorageFull) if removing values would make room; another kind if it would not.
    fn write(&self, values: Vec<StoredValue>) -> io::Result<()>;

    /// Returns exactly the bytes that were written.
    ///
    /// # Errors
    /// When the value is missing or damaged, or the store fails.
    fn read(&self, id: u64) -> io::Result<Vec<u8>>;

    /// Makes the space of values available for others. Unknown ids are ignored.
    ///
    /// # Errors
    /// [`InvalidData`](io::ErrorKind::InvalidData) if all but some damaged values were removed. After another error the call can be repeated.
    fn remove(&self, ids: &[u64]) -> io::Result<()>;

    /// Returns the size of the store in bytes, including free space that it will reuse. Does not block.
    fn size_bytes(&self) -> u64;
}

/// One value of a [`ValueStore`].
#[derive(Debug)]
pub struct StoredValue {
    /// The id, below 2^63. Later values mostly have higher ones.
    pub id: u64,
    /// The content.
    pub bytes: Vec<u8>,
}

/// A [`ValueStore`] in memory, for the simulator and for tests.
#[derive(Debug)]
pub struct MemoryValueStore {
    bytes_max: u64,
    content: Mutex<MemoryStoreContent>,
}

#[derive(Debug, Default)]
struct MemoryStoreContent {
    values: BTreeMap<u64, Vec<u8>>,
    bytes: u64,
}

impl MemoryValueStore {
    /// Creates a store that is full at `bytes_max`.
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, content: Mutex::default() }
    }
}

impl ValueStore for MemoryValueStore {
    fn write(&self, values: Vec<StoredValue>) -> io::Result<()> {
        let mut content = lock(&self.content);
        let bytes = content.bytes + values.iter().map(|it| it.bytes.len() as u64).sum::<u64>();
        if bytes > self.bytes_max {
            return Err(io::ErrorKind::StorageFull.into());
        }
        content.bytes = bytes;
        content.values.extend(values.into_iter().map(|it| (it.id, it.bytes)));
        Ok(())
    }

    fn read(&self, id: u64) -> io::Result<Vec<u8>> {
        lock(&self.content).values.get(&id).cloned().ok_or(io::ErrorKind::NotFound.into())
    }

    fn remove(&self, ids: &[u64]) -> io::Result<()> {
        let mut content = lock(&self.content);
        for id in ids {
            content.bytes -= content.values.remove(id).map_or(0, |it| it.len() as u64);
        }
        Ok(())
    }

    fn size_bytes(&self) -> u64 {
        lock(&self.content).bytes
    }
}
