//! Values on disk. The entry of such a value is a *stub*: it keeps key, deadline and access statistics, and a [`SpilledValue`].
//!
//! ```text
//! spill:  entry -> stub, its value in the write buffer -> flush: value in the ValueStore
//! load:   pin (reads, with no slot locked) -> the stub is replaced by the pinned value (with the slot locked)
//! ```
//!
//! Invariants
//! - A spilled value never changes, and its id is never used again.
//! - It can be read for as long as anything refers to it: the write buffer pins it until it is written, and it is removed from
//!   the store only after the last reference is dropped.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::{fmt, io};

use super::value_store::{StoredValue, ValueStore};
use super::{Entry, EntryHeader, Value};
use crate::primitives::Db;
use crate::primitives::access_stats::AccessStats;
use crate::value::{AnyCollection, Type};

/// Larger values stay in memory, since a value is read whole. In bytes of memory.
pub const SPILLED_VALUE_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// What the stub of a spilled value takes besides its key, in bytes.
pub(crate) const STUB_BYTES: u64 = 128;
/// The most values that one flush removes from the store, so that writes do not wait behind a FLUSHALL.
const REMOVALS_PER_FLUSH_MAX: usize = 2048;
/// The size of the dummy value that tests an unwritable store. A nearly full disk may accept a smaller write, and still refuse a batch of values.
const PROBE_BYTES: usize = 1024 * 1024;

/// The spilled values of one keyspace: their store, and the changes that it has yet to get.
pub struct SpillArea {
    store: Arc<dyn ValueStore>,
    /// Smaller values stay in memory. In bytes of memory.
    value_bytes_min: u64,
    next_id: AtomicU64,
    values: AtomicU64,
    bytes: AtomicU64,
    write_buffer: Mutex<Vec<BufferedValue>>,
    /// The bytes of the values that are not written yet, including those of a flush under way.
    buffered_bytes: AtomicU64,
    /// The ids of dropped values that the store may still have.
    dropped: Mutex<VecDeque<u64>>,
    is_unwritable: AtomicBool,
}

struct BufferedValue {
    value: SpilledValue,
    pin: ValuePin,
}

/// A reference to a value on disk. Clones refer to the same value.
#[derive(Clone)]
pub struct SpilledValue(Arc<SpilledValueState>);

struct SpilledValueState {
    area: Arc<SpillArea>,
    id: u64,
    /// The memory that the value took.
    bytes: u32,
    value_type: Type,
    pinned: Mutex<Weak<Result<Entry, UnreadableValue>>>,
}

/// The result of reading a spilled value. While it exists, [`SpilledValue::try_pin`] returns it without I/O.
#[derive(Clone)]
pub struct ValuePin(Arc<Result<Entry, UnreadableValue>>);

/// A spilled value cannot be read. Holds the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnreadableValue(pub String);

impl SpillArea {
    /// Creates an empty area on an empty store, for values that take `value_bytes_min` bytes of memory or more.
    pub fn new(store: Arc<dyn ValueStore>, value_bytes_min: u64) -> Arc<Self> {
        Arc::new(Self {
            store,
            // A slot knows by the bytes of its stubs whether it has any.
            value_bytes_min: value_bytes_min.max(1),
            next_id: AtomicU64::new(1),
            values: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            write_buffer: Mutex::default(),
            buffered_bytes: AtomicU64::new(0),
            dropped: Mutex::default(),
            is_unwritable: AtomicBool::new(false),
        })
    }

    /// Returns the number of spilled values.
    pub fn values(&self) -> u64 {
        self.values.load(Relaxed)
    }

    /// Returns the memory that the spilled values would take, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns the part of [`bytes`](Self::bytes) that is in the write buffer.
    pub fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes.load(Relaxed)
    }

    /// Returns whether a [`flush`](Self::flush) would free space in the store.
    pub fn has_pending_removals(&self) -> bool {
        !lock(&self.dropped).is_empty()
    }

    /// Returns whether the latest flush has failed for a reason that removing values does not cure.
    pub fn is_unwritable(&self) -> bool {
        self.is_unwritable.load(Relaxed)
    }

    /// Removes some dropped values from the store, and writes the write buffer to it. Waits for the disk. If the buffer is empty
    /// and the store is [unwritable](Self::is_unwritable), writes a dummy value to test it.
    ///
    /// # Errors
    /// When the store is full or fails. The values stay in the write buffer, where they can be read.
    pub fn flush(&self) -> io::Result<()> {
        let mut batch = std::mem::take(&mut *lock(&self.write_buffer));
        let batch_bytes =
            |batch: &[BufferedValue]| batch.iter().map(|it| it.value.bytes()).sum::<u64>();
        let before = batch_bytes(&batch);
        // Only the buffer refers to these, and a new reference can only be cloned from another one.
        batch.retain(|it| Arc::strong_count(&it.value.0) > 1);
        self.buffered_bytes.fetch_sub(before - batch_bytes(&batch), Relaxed);
        if let Err(error) = self.remove_and_write(&batch) {
            self.is_unwritable.store(error.kind() != io::ErrorKind::StorageFull, Relaxed);
            lock(&self.write_buffer).append(&mut batch);
            return Err(error);
        }
        self.is_unwritable.store(false, Relaxed);
        self.buffered_bytes.fetch_sub(batch_bytes(&batch), Relaxed);
        for BufferedValue { value, pin } in batch {
            drop(pin);
            let mut pinned = lock(&value.0.pinned);
            if pinned.strong_count() == 0 {
                // A dead `Weak` would keep an allocation for each stub.
                *pinned = Weak::new();
            }
        }
        Ok(())
    }

    fn remove_and_write(&self, batch: &[BufferedValue]) -> io::Result<()> {
        loop {
            self.remove_dropped()?;
            match self.write(batch) {
                Err(error)
                    if error.kind() == io::ErrorKind::StorageFull
                        && self.has_pending_removals() => {}
                outcome => return outcome,
            }
        }
    }

    fn remove_dropped(&self) -> io::Result<()> {
        let mut dropped = lock(&self.dropped);
        let count = dropped.len().min(REMOVALS_PER_FLUSH_MAX);
        let ids: Vec<u64> = dropped.drain(..count).collect();
        if dropped.is_empty() {
            dropped.shrink_to(REMOVALS_PER_FLUSH_MAX);
        }
        // Stubs are dropped under slot locks, which must not wait for the disk.
        drop(dropped);
        if ids.is_empty() {
            return Ok(());
        }
        match self.store.remove(&ids) {
            Err(error) if error.kind() != io::ErrorKind::InvalidData => {
                lock(&self.dropped).extend(&ids);
                Err(error)
            }
            // The space of a damaged value is given up: it must not stop writes, which would cause evictions.
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn write(&self, batch: &[BufferedValue]) -> io::Result<()> {
        let encode = |it: &BufferedValue| {
            Some(StoredValue { id: it.value.0.id, bytes: encode(it.pin.entry().ok()?.value()) })
        };
        if !batch.is_empty() {
            self.store.write(batch.iter().filter_map(encode).collect())
        } else if self.is_unwritable() {
            self.probe()
        } else {
            Ok(())
        }
    }

    /// Tests the store with a dummy value. A successful removal proves nothing, because removing an unknown id writes nothing.
    fn probe(&self) -> io::Result<()> {
        let id = self.next_id.fetch_add(1, Relaxed);
        match self.store.write(vec![StoredValue { id, bytes: vec![0; PROBE_BYTES] }]) {
            Ok(()) => lock(&self.dropped).push_back(id),
            // A full store is not unwritable. The error would be reported until real values are written, and none may come.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            Err(error) => return Err(error),
        }
        self.remove_dropped()
    }

    /// Returns whether the value of an entry can be spilled. The fields of a hash must expire without a read from disk.
    #[inline]
    pub(crate) fn accepts(&self, entry: &Entry) -> bool {
        entry.spilled().is_none()
            && (self.value_bytes_min..=SPILLED_VALUE_BYTES_MAX)
                .contains(&(entry.value_bytes() + entry.saved_bytes()))
            && (!entry.is_compressed() || entry.value_bytes() > STUB_BYTES)
            && !entry.value().has_field_deadlines()
    }

    /// Replaces an entry that the area [accepts](Self::accepts) with a stub, and moves its value to the write buffer.
    pub(crate) fn spill(self: &Arc<Self>, entry: &mut Entry) {
        if entry.is_compressed() {
            // A stub may outlive the policy that has allowed the compression.
            *entry = entry.plain().into_owned();
        }
        let bytes = entry.value_bytes();
        let value = SpilledValue(Arc::new(SpilledValueState {
            area: Arc::clone(self),
            id: self.next_id.fetch_add(1, Relaxed),
            bytes: bytes as u32,
            value_type: entry.value().type_of(),
            pinned: Mutex::default(),
        }));
        let stub = Entry::stub(entry.header(), value.clone());
        let pin = ValuePin(Arc::new(Ok(std::mem::replace(entry, stub))));
        *lock(&value.0.pinned) = Arc::downgrade(&pin.0);
        self.values.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
        self.buffered_bytes.fetch_add(bytes, Relaxed);
        lock(&self.write_buffer).push(BufferedValue { value, pin });
    }

    /// Drops the write buffer, whose values refer to the area and would keep it alive. Their stubs must not be read afterwards.
    pub(crate) fn close(&self) {
        let buffered = std::mem::take(&mut *lock(&self.write_buffer));
        drop(buffered);
    }
}

impl SpilledValue {
    /// The bytes of the allocation that the references share.
    pub(super) const STATE_BYTES: usize = 2 * size_of::<usize>() + size_of::<SpilledValueState>();

    /// Returns the memory that the value takes when it is loaded, in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.into()
    }

    /// Returns a number that no other value of the area has.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    pub(super) fn value_type(&self) -> Type {
        self.0.value_type
    }

    /// Returns the value if that needs no I/O: it is pinned, or not written yet.
    pub fn try_pin(&self) -> Option<ValuePin> {
        lock(&self.0.pinned).upgrade().map(ValuePin)
    }

    /// Returns the value or the reason why it cannot be read. May wait for the disk.
    pub fn pin(&self) -> ValuePin {
        if let Some(pin) = self.try_pin() {
            return pin;
        }
        // Without the mutex, which `try_pin` takes under a slot's lock.
        let read =
            self.0.area.store.read(self.0.id).map_err(|error| UnreadableValue(error.to_string()));
        let malformed = || UnreadableValue("its encoding is malformed".to_owned());
        let read = Arc::new(read.and_then(|bytes| decode(bytes).ok_or_else(malformed)));
        let mut pinned = lock(&self.0.pinned);
        // If another thread was faster, its pin is the one that `try_pin` finds, so this caller has to keep that one alive.
        ValuePin(pinned.upgrade().unwrap_or_else(|| {
            *pinned = Arc::downgrade(&read);
            read
        }))
    }
}

impl Drop for SpilledValueState {
    fn drop(&mut self) {
        self.area.values.fetch_sub(1, Relaxed);
        self.area.bytes.fetch_sub(self.bytes.into(), Relaxed);
        lock(&self.area.dropped).push_back(self.id);
    }
}

impl ValuePin {
    /// Returns the value, unless it could not be read.
    pub fn value(&self) -> Option<Value<'_>> {
        self.entry().ok().map(Entry::value)
    }

    /// Returns an entry with the value. Its header has no meaning.
    pub(crate) fn entry(&self) -> Result<&Entry, &UnreadableValue> {
        Result::as_ref(&self.0)
    }
}

/// Returns a string or an encoded collection, followed by the number of its type. At the end, so that a string is decoded in place.
fn encode(value: Value<'_>) -> Vec<u8> {
    let string = value.as_string().unwrap_or_default();
    let mut bytes = Vec::with_capacity(string.len() + size_of::<u64>());
    bytes.extend_from_slice(string);
    value.collection().inspect(|members| members.encode_with_layout(&mut bytes));
    bytes.push(value.type_of() as u8);
    bytes
}

fn decode(mut bytes: Vec<u8>) -> Option<Entry> {
    let header =
        EntryHeader { db: Db::default(), key: &[], expires_at: None, access: AccessStats::NEVER };
    Some(match Type::of(bytes.pop()?)? {
        Type::String => {
            bytes.shrink_to_fit();
            Entry::from_shared(header, Arc::new(bytes))
        }
        of => Entry::of_collection(header, AnyCollection::decode_with_layout(of, &bytes)?),
    })
}

/// Locks a mutex whose data is valid at every step, so that poisoning has no meaning.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for SpillArea {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpillArea").field("values", &self.values()).finish_non_exhaustive()
    }
}
