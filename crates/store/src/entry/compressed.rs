//! Compressed strings (docs/internals/memory.md#compression). Such an entry holds a zstd frame in place of its value, and a counted
//! reference to the
//! [`Dictionary`] of that frame. So every clone of the entry can be read, and the last one frees the dictionary.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64};

use zstd::zstd_safe::{CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat};

use super::allocation::{BLOCK_BYTES_MAX, block_bytes, large_string_bytes};
use super::{Entry, EntryHeader, MEMBERS};
use crate::primitives::{Db, DbKind};

/// Longer strings stay plain, because each read decompresses the whole string. That takes about a quarter of a millisecond.
pub(crate) const COMPRESSED_STRING_BYTES_MAX: usize = 256 * 1024;
/// The default level of zstd. Higher levels gain little on short strings.
const LEVEL: i32 = 3;
/// One of this many decompressions is timed.
const TIMING_INTERVAL: u64 = 16;

/// Which keys of a kind of database the node may evict. Only their values may be compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvictableKeys {
    /// No key.
    #[default]
    None,
    /// The keys that have a deadline.
    Volatile,
    /// All keys.
    All,
}

/// The settings and the counters of compression in one keyspace.
#[derive(Debug)]
pub struct CompressionState {
    is_enabled: AtomicBool,
    /// The [`EvictableKeys`] by [`DbKind`].
    evictable: [AtomicU8; 2],
    /// A read decompresses a value permanently if its key has a lower coldness than this.
    pub(crate) hot_below: AtomicI64,
    /// The bytes by which reads may let the entries grow.
    promotion_credit: AtomicU64,
    values: AtomicU64,
    saved_bytes: AtomicU64,
    dictionaries: AtomicU64,
    decompressions: AtomicU64,
    decompressed_bytes: AtomicU64,
    decompression_nanos: AtomicU64,
    monotonic_nanos: fn() -> u64,
}

impl Default for CompressionState {
    fn default() -> Self {
        Self::new(|| 0)
    }
}

impl CompressionState {
    /// Creates a state in which nothing may be compressed. `monotonic_nanos` is the clock that times decompressions.
    pub fn new(monotonic_nanos: fn() -> u64) -> Self {
        Self {
            is_enabled: AtomicBool::new(false),
            evictable: Default::default(),
            hot_below: AtomicI64::new(i64::MIN),
            promotion_credit: AtomicU64::new(0),
            values: AtomicU64::new(0),
            saved_bytes: AtomicU64::new(0),
            dictionaries: AtomicU64::new(0),
            decompressions: AtomicU64::new(0),
            decompressed_bytes: AtomicU64::new(0),
            decompression_nanos: AtomicU64::new(0),
            monotonic_nanos,
        }
    }

    /// Sets whether further values may be compressed.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Relaxed);
    }

    /// Returns whether further values may be compressed.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    /// Sets which keys of a kind of database may be evicted. A [`Compressor`](crate::Compressor) decompresses the values of other keys.
    pub fn set_evictable(&self, kind: DbKind, keys: EvictableKeys) {
        self.evictable[kind as usize].store(keys as u8, Relaxed);
    }

    /// Returns which keys of a kind of database may be evicted.
    pub fn evictable(&self, kind: DbKind) -> EvictableKeys {
        [EvictableKeys::None, EvictableKeys::Volatile, EvictableKeys::All]
            [usize::from(self.evictable[kind as usize].load(Relaxed))]
    }

    /// Returns whether a key of `db` may be evicted.
    pub(crate) fn is_evictable(&self, db: Db, has_deadline: bool) -> bool {
        self.evictable(db.kind())
            >= if has_deadline { EvictableKeys::Volatile } else { EvictableKeys::All }
    }

    /// Lets reads of hot keys decompress values permanently, until the entries have grown by `bytes`. Replaces the earlier credit.
    /// With `is_ample`, every key counts as hot until a [`Compressor`](crate::Compressor) runs again.
    pub fn set_promotion_credit(&self, bytes: u64, is_ample: bool) {
        self.promotion_credit.store(bytes, Relaxed);
        if is_ample {
            self.hot_below.store(i64::MAX, Relaxed);
        }
    }

    /// Returns whether a read may decompress a value permanently, and charges its growth of `bytes` if so.
    pub(crate) fn try_promote(&self, coldness: i64, bytes: u64) -> bool {
        coldness < self.hot_below.load(Relaxed)
            && (self.promotion_credit)
                .try_update(Relaxed, Relaxed, |credit| credit.checked_sub(bytes.max(1)))
                .is_ok()
    }

    /// Returns the number of compressed values, including those of removed entries that are not freed yet.
    #[inline]
    pub fn values(&self) -> u64 {
        self.values.load(Relaxed)
    }

    /// Returns how many more bytes of memory those values would take if they were plain.
    pub fn saved_bytes(&self) -> u64 {
        self.saved_bytes.load(Relaxed)
    }

    /// Returns the number of trained dictionaries that exist.
    pub fn dictionaries(&self) -> u64 {
        self.dictionaries.load(Relaxed)
    }

    /// Returns how often a value has been decompressed.
    pub fn decompressions(&self) -> u64 {
        self.decompressions.load(Relaxed)
    }

    /// Returns the total length of the strings that have been decompressed, in bytes.
    pub fn decompressed_bytes(&self) -> u64 {
        self.decompressed_bytes.load(Relaxed)
    }

    /// Returns the time of all decompressions in microseconds, as estimated from a sample.
    pub fn decompression_micros(&self) -> u64 {
        self.decompression_nanos.load(Relaxed) / 1000
    }
}

/// A dictionary that is prepared for decompression.
pub(crate) struct Dictionary {
    decoder: DDict<'static>,
    /// False for the empty dictionary, which is used until another one is trained.
    pub(crate) is_trained: bool,
    /// Set if there are too many dictionaries, and the values of this one should be compressed anew.
    pub(crate) is_retired: AtomicBool,
    state: Arc<CompressionState>,
}

impl Drop for Dictionary {
    fn drop(&mut self) {
        self.state.dictionaries.fetch_sub(self.is_trained.into(), Relaxed);
    }
}

/// Compresses strings with one dictionary.
pub(crate) struct Encoder {
    context: CCtx<'static>,
    pub(crate) dictionary: Arc<Dictionary>,
}

impl std::fmt::Debug for Encoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encoder").finish_non_exhaustive()
    }
}

impl Encoder {
    /// Prepares a dictionary with this content, which may be empty. Returns `None` if zstd has no memory for it.
    pub(crate) fn new(state: &Arc<CompressionState>, content: &[u8]) -> Option<Self> {
        let mut context = CCtx::try_create()?;
        // The entry knows the dictionary and the length, so the header of a frame shrinks to two bytes.
        for parameter in [
            CParameter::Format(FrameFormat::Magicless),
            CParameter::DictIdFlag(false),
            CParameter::ContentSizeFlag(false),
        ] {
            context.set_parameter(parameter).ok()?;
        }
        context.set_cdict(CDict::try_create(content, LEVEL)?).ok()?;
        let dictionary = Arc::new(Dictionary {
            decoder: DDict::try_create(content)?,
            is_trained: !content.is_empty(),
            is_retired: AtomicBool::new(false),
            state: Arc::clone(state),
        });
        state.dictionaries.fetch_add(dictionary.is_trained.into(), Relaxed);
        Some(Self { context, dictionary })
    }

    /// Returns the frame for a string, or `None` if zstd has no memory for the work.
    pub(crate) fn compress(&mut self, string: &[u8]) -> Option<Vec<u8>> {
        let mut frame = Vec::with_capacity(zstd::compress_bound(string.len()));
        self.context.compress2(&mut frame, string).ok().map(|_| frame)
    }
}

/// What a compressed entry needs besides its frame. It counts in the totals of the keyspace for as long as it exists.
pub(super) struct FrameInfo {
    dictionary: Arc<Dictionary>,
    /// The length of the string in bytes.
    length: u32,
    /// How many more bytes of memory the plain entry would take.
    saved_bytes: u32,
}

impl FrameInfo {
    fn new(dictionary: &Arc<Dictionary>, length: u32, saved_bytes: u32) -> Self {
        dictionary.state.values.fetch_add(1, Relaxed);
        dictionary.state.saved_bytes.fetch_add(saved_bytes.into(), Relaxed);
        Self { dictionary: Arc::clone(dictionary), length, saved_bytes }
    }
}

impl Clone for FrameInfo {
    fn clone(&self) -> Self {
        Self::new(&self.dictionary, self.length, self.saved_bytes)
    }
}

impl Drop for FrameInfo {
    fn drop(&mut self) {
        self.dictionary.state.values.fetch_sub(1, Relaxed);
        self.dictionary.state.saved_bytes.fetch_sub(self.saved_bytes.into(), Relaxed);
    }
}

/// A compressed string.
#[derive(Clone, Copy)]
pub struct CompressedString<'e> {
    pub(super) entry: &'e Entry,
    pub(super) info: &'e FrameInfo,
}

impl<'e> CompressedString<'e> {
    /// Returns the length of the plain string in bytes.
    pub fn length(self) -> usize {
        self.info.length as usize
    }

    /// Returns the plain string.
    ///
    /// # Panics
    /// If the memory of the process is corrupt.
    pub fn decompress(self) -> Vec<u8> {
        thread_local! {
            static CONTEXT: RefCell<DCtx<'static>> = {
                let mut context = DCtx::create();
                context.set_parameter(DParameter::Format(FrameFormat::Magicless)).expect("zstd knows its formats");
                RefCell::new(context)
            };
        }
        let Dictionary { decoder, state, .. } = &*self.info.dictionary;
        let is_timed =
            state.decompressions.fetch_add(1, Relaxed) % TIMING_INTERVAL == TIMING_INTERVAL - 1;
        let began = is_timed.then(state.monotonic_nanos);
        let mut string = Vec::with_capacity(self.length());
        let frame = self.entry.packed_value();
        let length =
            CONTEXT.with_borrow_mut(|it| it.decompress_using_ddict(&mut string, frame, decoder));
        assert_eq!(length, Ok(self.length()), "a compressed string is damaged in memory");
        state.decompressed_bytes.fetch_add(self.info.length.into(), Relaxed);
        if let Some(began) = began {
            let nanos = (state.monotonic_nanos)().saturating_sub(began);
            state.decompression_nanos.fetch_add(nanos * TIMING_INTERVAL, Relaxed);
        }
        string
    }

    pub(crate) fn dictionary(self) -> &'e Arc<Dictionary> {
        &self.info.dictionary
    }
}

impl Entry {
    /// Makes a compressed entry from the frame of a string of `length` bytes. Returns `None` if key and frame exceed 64 KiB.
    pub(crate) fn compressed(
        header: EntryHeader<'_>,
        frame: &[u8],
        length: usize,
        dictionary: &Arc<Dictionary>,
    ) -> Option<Entry> {
        let header_bytes = header.packed_length();
        if header_bytes + frame.len() > BLOCK_BYTES_MAX || length > COMPRESSED_STRING_BYTES_MAX {
            return None;
        }
        let plain_bytes = match header.fits_packed(length) {
            true => block_bytes(header_bytes + length, false),
            false => large_string_bytes(header.key.len(), length),
        };
        let saved_bytes = plain_bytes.saturating_sub(block_bytes(header_bytes + frame.len(), true));
        let info = FrameInfo::new(dictionary, length as u32, saved_bytes as u32);
        // The flag keeps the frame from being read or overwritten as a plain string.
        Some(Entry::packed_with(header, MEMBERS, [frame, &[]], Some(info)))
    }

    /// Returns whether the value is compressed. Does not read the entry's memory.
    #[inline]
    pub(crate) fn is_compressed(&self) -> bool {
        self.0.is_compressed()
    }

    /// Returns whether compression has gained too little on this value.
    pub(crate) fn is_incompressible(&self) -> bool {
        self.0.is_incompressible()
    }

    /// Notes that compression gains too little on this value, until the value changes.
    pub(crate) fn mark_incompressible(&mut self) {
        self.0.mark_incompressible();
    }

    /// Returns the value if it is compressed.
    #[inline]
    pub(crate) fn compressed_string(&self) -> Option<CompressedString<'_>> {
        self.0.frame_info().map(|info| CompressedString { entry: self, info })
    }

    /// Returns how many more bytes of memory the entry would take if its value were not compressed.
    #[inline]
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.0.frame_info().map_or(0, |info| info.saved_bytes.into())
    }

    /// Returns this entry, or a decompressed copy if its value is compressed.
    pub(crate) fn plain(&self) -> Cow<'_, Entry> {
        match self.is_compressed() {
            true => Cow::Owned(Entry::with_value_of(self.header(), self)),
            false => Cow::Borrowed(self),
        }
    }
}
