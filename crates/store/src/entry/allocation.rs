//! The memory block of one entry, behind a pointer of six bytes.
//!
//! ```text
//! packed:     [length u16][tag][bytes]                           exact, never grows
//! compressed: [length u16][tag][bytes][padding][FrameInfo]       a packed block that also owns a reference to a dictionary
//! large:      [LARGE  u16][tag][LargeEntry { key, value .. }]    the value has an allocation of its own, which may grow
//! ```
//!
//! The address of a block is a multiple of four, so its two lowest bits are free for the marks [`COMPRESSED`] and [`INCOMPRESSIBLE`].

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::ptr::NonNull;
use std::sync::Arc;

use super::SpilledValue;
use super::compressed::FrameInfo;
use crate::primitives::UnixMillis;
use crate::primitives::access_stats::AccessStats;
use crate::primitives::heap::class_bytes;
use crate::value::AnyCollection;

/// The length that no packed block has: it marks a large one.
const LARGE: u16 = u16::MAX;

/// The most bytes that a packed or a compressed block holds.
pub(super) const BLOCK_BYTES_MAX: usize = LARGE as usize - 1;
/// The bit that marks the pointer to a compressed block.
const COMPRESSED: u8 = 1;
/// The bit that marks the pointer to a block whose string did not shrink. It is only a hint, which a clone or a change drops.
const INCOMPRESSIBLE: u8 = 2;

/// Bytes of an address that the table keeps. User-space addresses fit in 48 bits unless a program asks for more.
const ADDRESS_BYTES: usize = 6;
const _: () = assert!(usize::BITS == 64, "six bytes are kept of the eight that an address has");

/// The first eight bytes of every block.
#[repr(C, align(4))]
struct BlockHeader {
    length: u16,
    tag: EntryTag,
}

/// Metadata of an entry, stored in its block. `entry.rs` defines the meaning of the bits.
#[repr(C, packed(2))]
#[derive(Clone, Copy)]
pub(crate) struct EntryTag {
    pub(crate) meta: u8,
    pub(crate) key_length: u8,
    pub(crate) access: AccessStats,
}

const _: () = assert!(size_of::<BlockHeader>() == 8 && align_of::<BlockHeader>() == 4);

#[repr(C)]
struct LargeBlock {
    head: BlockHeader,
    large: LargeEntry,
}

/// An entry whose value is too large to be packed.
#[derive(Clone)]
pub(crate) struct LargeEntry {
    pub(crate) expires_at: Option<UnixMillis>,
    pub(crate) key: Box<[u8]>,
    pub(crate) value: LargeValue,
}

/// The value of a large entry.
#[derive(Clone)]
pub(crate) enum LargeValue {
    /// Shared with replies that are still being sent. Copied before a change while it is shared.
    String(Arc<Vec<u8>>),
    Collection(AnyCollection),
    Spilled(SpilledValue),
}

impl LargeValue {
    /// Returns the bytes of the value's allocations.
    pub(super) fn allocated_bytes(&self) -> usize {
        match self {
            LargeValue::String(value) => string_bytes(value.capacity()),
            LargeValue::Collection(members) => members.heap_bytes() as usize,
            LargeValue::Spilled(_) => class_bytes(SpilledValue::STATE_BYTES),
        }
    }
}

/// Returns the bytes of the allocations of a large string with this capacity.
fn string_bytes(capacity: usize) -> usize {
    // An `Arc` allocates two counters in front of the value.
    class_bytes(2 * size_of::<usize>() + size_of::<Vec<u8>>()) + class_bytes(capacity)
}

/// Returns the bytes of the allocations of a large entry with a key and a string of these lengths.
pub(super) fn large_string_bytes(key_length: usize, length: usize) -> usize {
    class_bytes(size_of::<LargeBlock>()) + class_bytes(key_length) + string_bytes(length)
}

/// Returns the bytes of the allocation of a packed or a compressed block that holds `length` bytes.
#[inline]
pub(super) fn block_bytes(length: usize, is_compressed: bool) -> usize {
    class_bytes(layout(length, is_compressed).size())
}

/// A borrowed view of a block: the packed bytes, or the large entry.
pub(crate) enum BlockView<B, L> {
    Packed(B),
    Large(L),
}

/// An owned, heap-allocated block, packed or large.
///
/// Invariant: the address is that of a `BlockHeader` made by `packed` or by `large`, with exposed provenance. This value alone
/// owns the allocation, and the length field says which of the two constructors made it. [`COMPRESSED`] is added to the address
/// exactly if `packed` has stored a [`FrameInfo`].
pub(crate) struct EntryBlock {
    address: [u8; ADDRESS_BYTES],
    owns: PhantomData<LargeBlock>,
}

const _: () = {
    const fn is_thread_safe<T: Send + Sync>() {}
    is_thread_safe::<(LargeEntry, FrameInfo)>();
};

// SAFETY: a block owns what it points to: bytes, a `FrameInfo` or a `LargeEntry`, which are all `Send`.
unsafe impl Send for EntryBlock {}
// SAFETY: `&Block` gives out only shared references to those, which are all `Sync`.
unsafe impl Sync for EntryBlock {}

impl EntryBlock {
    /// Allocates a packed block that holds `parts` one after the other. With `info`, it is a compressed block that owns `info`.
    ///
    /// # Panics
    /// If the parts have `u16::MAX` bytes or more together.
    #[inline]
    pub(super) fn packed(tag: EntryTag, parts: [&[u8]; 4], info: Option<FrameInfo>) -> EntryBlock {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        assert!(length < usize::from(LARGE), "a packed block of {length} bytes");
        let layout = layout(length, info.is_some());
        // SAFETY: the layout is at least as large as `BlockHeader`, so not empty.
        let Some(head) = NonNull::new(unsafe { alloc(layout) }.cast::<BlockHeader>()) else {
            handle_alloc_error(layout)
        };
        // SAFETY: the allocation is fresh, large enough and aligned for `BlockHeader`.
        unsafe { head.write(BlockHeader { length: length as u16, tag }) };
        // SAFETY: one past the head is inside the allocation, or its end.
        let mut at = unsafe { head.add(1) }.cast::<u8>();
        for part in parts {
            // SAFETY: the parts fit exactly behind the head, and a fresh allocation overlaps nothing.
            unsafe { at.copy_from_nonoverlapping(NonNull::from(part).cast::<u8>(), part.len()) };
            // SAFETY: `at` stays inside the allocation, or reaches its end with the last part.
            at = unsafe { at.add(part.len()) };
        }
        let mut block = EntryBlock::at(head);
        if let Some(info) = info {
            // SAFETY: the layout has room for a `FrameInfo` at this offset, and both are aligned for it.
            unsafe { head.byte_add(info_offset(length)).cast::<FrameInfo>().write(info) };
            block.address[0] |= COMPRESSED;
        }
        block
    }

    /// Allocates a block that owns `large`.
    pub(crate) fn large(tag: EntryTag, large: LargeEntry) -> EntryBlock {
        let block = Box::new(LargeBlock { head: BlockHeader { length: LARGE, tag }, large });
        EntryBlock::at(NonNull::from(Box::leak(block)).cast::<BlockHeader>())
    }

    /// Returns the block whose allocation begins with `head`, made by `packed` or `large`.
    fn at(head: NonNull<BlockHeader>) -> EntryBlock {
        let bytes = head.as_ptr().expose_provenance().to_le_bytes();
        let (address, above) = bytes.split_at(ADDRESS_BYTES);
        // A shortened address would point to foreign memory, so this is checked in release builds too.
        assert!(above.iter().all(|byte| *byte == 0), "an address of more than 48 bits");
        let mut block = EntryBlock { address: [0; ADDRESS_BYTES], owns: PhantomData };
        block.address.copy_from_slice(address);
        block
    }

    /// Returns the address of the allocation.
    #[inline]
    pub(crate) fn address(&self) -> *const u8 {
        self.head().cast()
    }

    #[inline]
    fn head(&self) -> *mut BlockHeader {
        let [a, b, c, d, e, f] = self.address;
        // A `BlockHeader` is aligned to four bytes, so the marks are no part of its address.
        let a = a & !(COMPRESSED | INCOMPRESSIBLE);
        // `at` has checked that the two missing bytes are zero, and has exposed the provenance.
        std::ptr::with_exposed_provenance_mut(usize::from_le_bytes([a, b, c, d, e, f, 0, 0]))
    }

    /// Returns whether this is a compressed block. Does not read the block.
    #[inline]
    pub(super) fn is_compressed(&self) -> bool {
        self.address[0] & COMPRESSED != 0
    }

    pub(super) fn is_incompressible(&self) -> bool {
        self.address[0] & INCOMPRESSIBLE != 0
    }

    pub(super) fn mark_incompressible(&mut self) {
        self.address[0] |= INCOMPRESSIBLE;
    }

    /// Returns what a compressed block knows about its value.
    #[inline]
    pub(super) fn frame_info(&self) -> Option<&FrameInfo> {
        // SAFETY: `packed` has written a `FrameInfo` there. It lies behind the bytes that `view_mut` gives out, so nothing has
        // changed it, and `&self` shares what the block owns.
        self.info_pointer().map(|info| unsafe { &*info })
    }

    #[inline]
    fn info_pointer(&self) -> Option<*mut FrameInfo> {
        let length = self.is_compressed().then(|| self.length())??;
        Some(self.head().wrapping_byte_add(info_offset(length)).cast())
    }

    #[inline]
    pub(crate) fn tag(&self) -> EntryTag {
        // SAFETY: both constructors leave an initialised `BlockHeader` there, and this value owns it.
        unsafe { (*self.head()).tag }
    }

    #[inline]
    pub(crate) fn set_tag(&mut self, tag: EntryTag) {
        // SAFETY: both constructors leave an initialised `BlockHeader` there, and `&mut self` is exclusive.
        unsafe { (*self.head()).tag = tag };
    }

    #[inline]
    pub(crate) fn view(&self) -> BlockView<&[u8], &LargeEntry> {
        match self.length() {
            // SAFETY: the mark says that the pointer came from `large`; `&self` shares what it owns.
            None => BlockView::Large(unsafe { &(*self.head().cast::<LargeBlock>()).large }),
            // SAFETY: `packed` wrote `length` bytes behind the head; `&self` shares what it owns.
            Some(length) => BlockView::Packed(unsafe {
                std::slice::from_raw_parts(self.head().add(1).cast::<u8>(), length)
            }),
        }
    }

    #[inline]
    pub(crate) fn view_mut(&mut self) -> BlockView<&mut [u8], &mut LargeEntry> {
        if self.is_incompressible() {
            self.address[0] &= !INCOMPRESSIBLE;
        }
        match self.length() {
            // SAFETY: the mark says that the pointer came from `large`; `&mut self` is the only way to what it owns.
            None => BlockView::Large(unsafe { &mut (*self.head().cast::<LargeBlock>()).large }),
            // SAFETY: `packed` wrote `length` bytes behind the head; `&mut self` is the only way to what it owns.
            Some(length) => BlockView::Packed(unsafe {
                std::slice::from_raw_parts_mut(self.head().add(1).cast::<u8>(), length)
            }),
        }
    }

    /// Returns the bytes of the block's allocations.
    pub(crate) fn allocated_bytes(&self) -> usize {
        match self.view() {
            BlockView::Packed(bytes) => block_bytes(bytes.len(), self.is_compressed()),
            BlockView::Large(large) => {
                class_bytes(size_of::<LargeBlock>())
                    + class_bytes(large.key.len())
                    + large.value.allocated_bytes()
            }
        }
    }

    /// Returns the length of a packed block, `None` for a large one.
    #[inline]
    fn length(&self) -> Option<usize> {
        // SAFETY: both constructors leave an initialised `BlockHeader` there, and this value owns it.
        let length = unsafe { (*self.head()).length };
        (length != LARGE).then_some(usize::from(length))
    }
}

impl Clone for EntryBlock {
    fn clone(&self) -> EntryBlock {
        match self.view() {
            BlockView::Packed(bytes) => {
                EntryBlock::packed(self.tag(), [bytes, &[], &[], &[]], self.frame_info().cloned())
            }
            BlockView::Large(large) => EntryBlock::large(self.tag(), large.clone()),
        }
    }
}

impl Drop for EntryBlock {
    fn drop(&mut self) {
        match self.length() {
            // SAFETY: the mark says that the pointer came from `Box::leak` in `large`; it is owned here alone.
            None => drop(unsafe { Box::from_raw(self.head().cast::<LargeBlock>()) }),
            Some(length) => {
                if let Some(info) = self.info_pointer() {
                    // SAFETY: `packed` has written a `FrameInfo` there, which is dropped only here.
                    unsafe { info.drop_in_place() };
                }
                // SAFETY: `packed` allocated it with the layout of this very length and mark; it is owned here alone.
                unsafe { dealloc(self.head().cast::<u8>(), layout(length, self.is_compressed())) };
            }
        }
    }
}

/// Returns the offset of the [`FrameInfo`] in a compressed block of `length` bytes.
#[inline]
fn info_offset(length: usize) -> usize {
    (size_of::<BlockHeader>() + length).next_multiple_of(align_of::<FrameInfo>())
}

/// Returns the layout of a packed or a compressed block of `length` bytes.
#[inline]
fn layout(length: usize, is_compressed: bool) -> Layout {
    let (size, align) = match is_compressed {
        false => (size_of::<BlockHeader>() + length, align_of::<BlockHeader>()),
        true => {
            (info_offset(length) + size_of::<FrameInfo>(), align_of::<(BlockHeader, FrameInfo)>())
        }
    };
    match Layout::from_size_align(size, align) {
        Ok(layout) => layout,
        Err(_) => unreachable!("a packed block is shorter than 64 KiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: EntryTag = EntryTag { meta: 3, key_length: 9, access: AccessStats::NEVER };

    #[test]
    fn a_packed_block_is_its_parts_and_can_be_written_in_place() {
        let mut block = EntryBlock::packed(TAG, [b"ab", b"", b"c", b"def"], None);
        let BlockView::Packed(bytes) = block.view_mut() else { panic!("packed") };
        assert_eq!(bytes, b"abcdef");
        bytes[5] = b'!';
        block.set_tag(EntryTag { meta: 4, ..block.tag() });
        let BlockView::Packed(bytes) = block.view() else { panic!("packed") };
        assert_eq!(bytes, b"abcde!");
        assert_eq!((block.tag().meta, block.tag().key_length), (4, 9));
        assert_eq!(block.allocated_bytes(), 16);
        let empty = EntryBlock::packed(TAG, [&[]; 4], None);
        assert!(matches!(empty.view(), BlockView::Packed([])));
    }

    #[test]
    fn a_large_block_owns_its_key_and_value_and_six_bytes_are_all_it_takes() {
        let value = vec![7; 100];
        let address = value.as_ptr();
        let value = LargeValue::String(Arc::new(value));
        let large = LargeEntry { expires_at: None, key: (*b"key").into(), value };
        let mut block = EntryBlock::large(TAG, large);
        let BlockView::Large(LargeEntry { value: LargeValue::String(value), .. }) =
            block.view_mut()
        else {
            panic!("a large string")
        };
        assert_eq!(value.as_ptr(), address, "taken, not copied");
        Arc::make_mut(value).extend_from_slice(&[8; 1000]);
        let BlockView::Large(LargeEntry { key, value: LargeValue::String(value), .. }) =
            block.view()
        else {
            panic!("a large string")
        };
        assert_eq!((key.as_ref(), value.len()), (b"key".as_slice(), 1100));
        assert_eq!(block.tag().meta, 3);
        assert_eq!(size_of::<EntryBlock>(), 6);
    }
}
