//! An 8-byte hash table slot: empty, a deletion marker, or an owning pointer to an entry. Spare bits let lookups,
//! eviction and expiry filter entries without dereferencing them.
//!
//! ```text
//! 63          20 19      9 8        7   0
//! address / 16   stamp     expires  tag
//! ```
//!
//! Addresses have 48 bits (x86-64 with 4-level page tables, and aarch64 with 48-bit addresses) and are multiples of 16,
//! which leaves 20 spare bits.

use std::ptr::{self, NonNull};

use bytes::Bytes;

use super::content::{ALIGN, COLD, Content, ContentBody, DEADLINE, FLAGS_AT, HIT, SHARED, Shape, Value};
use super::{Packed, PackedRef, drop_shared, encode_deadline, mark_volatile, write_body, write_header};
use crate::base::hlc::{UnixMs, Version};
use crate::base::prefetch::prefetch;
use crate::base::size;
use crate::storage::table::page_usage::PageUsage;
use crate::types::collection::Collection;

const TAG_MASK: usize = 0xff;
const EXPIRY_BIT: usize = 1 << 8;
const STAMP_AT: u32 = 9;
const STAMP_MASK: usize = (Stamp::COUNT as usize - 1) << STAMP_AT;
const ADDRESS_AT: u32 = 20;
/// The deletion marker: the expiry bit with a null address. Probing continues past it.
const ERASED: usize = EXPIRY_BIT;
const ADDRESS_BITS: u32 = 48;
/// Bytes of a cache line.
const CACHE_LINE: usize = 64;

const _: () = assert!(usize::BITS == 64, "a 64-bit target is required");
const _: () = assert!(STAMP_MASK < 1 << ADDRESS_AT && ADDRESS_BITS - ALIGN.trailing_zeros() + ADDRESS_AT == 64);

/// An access time on the wrapping logical clock defined in `uses`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::storage) struct Stamp(u16);

impl Stamp {
    /// Ticks until the clock wraps.
    pub(crate) const COUNT: u16 = 1 << 11;

    /// The moment `ticks` later.
    pub(crate) fn after(self, ticks: u16) -> Self {
        Self(self.0.wrapping_add(ticks) % Self::COUNT)
    }

    /// Ticks from this stamp to `now`, modulo [`Self::COUNT`].
    pub(crate) fn age(self, now: Self) -> u16 {
        now.0.wrapping_sub(self.0) % Self::COUNT
    }
}

/// A tagged owning pointer. Stored as a pointer rather than an integer to preserve provenance.
pub(in crate::storage) struct Slot(*mut u8);

// SAFETY: a slot owns its entry alone, as `Packed` does.
unsafe impl Send for Slot {}

impl Slot {
    /// An empty slot, which ends a probe sequence.
    pub(crate) const EMPTY: Self = Self(ptr::null_mut());

    /// An entry in a slot.
    ///
    /// # Panics
    /// If the allocator gave an address of more than 48 bits.
    pub(crate) fn holding(entry: Packed, tag: u8, stamp: Stamp) -> Self {
        let deadline = if entry.get().flags() & DEADLINE != 0 { EXPIRY_BIT } else { 0 };
        let low = usize::from(tag) | deadline | usize::from(stamp.0) << STAMP_AT;
        Self(packed_address(entry.into_raw()).map_addr(|address| address | low))
    }

    fn entry_at(&self) -> Option<NonNull<u8>> {
        NonNull::new(self.0.map_addr(|word| (word >> ADDRESS_AT) << ALIGN.trailing_zeros()))
    }

    /// The entry.
    pub(crate) fn get(&self) -> Option<PackedRef<'_>> {
        // SAFETY: a slot with an address owns the entry there, and is borrowed as long as the entry.
        self.entry_at().map(|at| unsafe { PackedRef::new(at) })
    }

    /// Whether it holds an entry.
    pub(crate) fn is_full(&self) -> bool {
        self.0.addr() >> ADDRESS_AT != 0
    }

    /// Returns true if the slot holds neither an entry nor a deletion marker.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_null()
    }

    /// Returns true if the tag matches. May also be true for an unoccupied slot.
    pub(crate) fn has_tag(&self, tag: u8) -> bool {
        self.0.addr() & TAG_MASK == usize::from(tag)
    }

    /// Returns true if the entry has an expiry time.
    pub(crate) fn has_expiry(&self) -> bool {
        self.is_full() && self.0.addr() & EXPIRY_BIT != 0
    }

    /// The entry's access stamp.
    pub(crate) fn stamp(&self) -> Stamp {
        Stamp(((self.0.addr() & STAMP_MASK) >> STAMP_AT) as u16)
    }

    /// Sets the stamp and returns true if it changed. Skips redundant writes, so hot keys do not dirty the cache line.
    pub(crate) fn stamp_with(&mut self, stamp: Stamp) -> bool {
        let changed = self.stamp() != stamp;
        if changed {
            self.0 = self.0.map_addr(|word| word & !STAMP_MASK | usize::from(stamp.0) << STAMP_AT);
        }
        changed
    }

    /// Removes the entry and leaves the slot empty.
    pub(crate) fn clear(&mut self) -> Option<Packed> {
        self.leave(ptr::null_mut())
    }

    /// Removes the entry and leaves a deletion marker.
    pub(crate) fn erase(&mut self) -> Option<Packed> {
        self.leave(ptr::without_provenance_mut(ERASED))
    }

    /// Takes the entry out and puts `word`, which has no address, in its place.
    fn leave(&mut self, word: *mut u8) -> Option<Packed> {
        let at = self.entry_at();
        self.0 = word;
        // SAFETY: the slot owned the entry and no longer points to it.
        at.map(|at| unsafe { Packed::from_raw(at) })
    }

    /// Prefetches the entry's header, key and the start of its value.
    pub(crate) fn prefetch(&self) {
        if let Some(at) = self.entry_at() {
            prefetch(at.as_ptr());
            prefetch(at.as_ptr().wrapping_add(CACHE_LINE));
        }
    }

    /// Replaces the content under the same key, in place when the size class stays.
    ///
    /// # Panics
    /// If there is no entry.
    pub(crate) fn overwrite(&mut self, content: &Content<'_>) {
        let entry = self.get().expect("the slot is full");
        let old = entry.shape();
        let new = Shape::of(old.key_len, content);
        if old.key_at == new.key_at && old.memory() == new.memory() {
            let at = entry.at;
            // SAFETY: `&mut self` excludes all borrows of the entry, including by `content`. The allocation fits both
            // shapes, and the key does not move.
            unsafe {
                drop_shared(at, &old);
                write_header(at, &new, content);
                write_body(at, &new, content);
            }
        } else {
            let replacement = Packed::new(entry.key(), content);
            self.replace(replacement);
        }
        self.set_expiry_bit(content.has_deadline());
    }

    /// Replaces a value in place if both are stored inline, with the same fields and size class. `stamp` derives the new
    /// version from the old one. Returns both.
    #[inline]
    pub(crate) fn overwrite_same_size(
        &mut self,
        body: ContentBody<'_>,
        stamp: impl FnOnce(Version) -> Version,
    ) -> Option<(Version, Version)> {
        let entry = self.get()?;
        let at = entry.at;
        let old = entry.shape();
        let previous = entry.version();
        let new = Shape::of(old.key_len, &Content { version: previous, body });
        let is_inline = new.flags & (SHARED | COLD) == 0;
        if !is_inline || new.flags != old.flags || new.total != old.total && new.memory() != old.memory() {
            return None;
        }
        let content = Content { version: stamp(previous), body };
        // SAFETY: as in `overwrite`. The old value owns nothing outside the allocation.
        unsafe {
            write_header(at, &new, &content);
            write_body(at, &new, &content);
        }
        Some((previous, content.version))
    }

    /// Changes a large collection in place. `edit` returns the entry's new version, if it gets one.
    ///
    /// # Panics
    /// If the slot holds no large collection.
    #[inline]
    pub(crate) fn edit_collection(&mut self, edit: impl FnOnce(&mut Collection) -> Option<Version>) {
        let entry =
            self.get().filter(|entry| entry.large_collection().is_some()).expect("the caller has checked the value");
        let at = entry.at;
        let shape = entry.shape();
        // SAFETY: the offset holds a `Collection`, as checked above, and `&mut self` excludes other borrows of it.
        if let Some(version) = edit(unsafe { at.add(shape.value_at).cast().as_mut() }) {
            // SAFETY: as in `restamp`.
            unsafe { write_header(at, &shape, &Content { version, body: ContentBody::Tombstone }) };
        }
    }

    /// Takes the buffer of a large string, and leaves an empty string.
    pub(crate) fn take_shared(&mut self) -> Option<Bytes> {
        let entry = self.get().filter(|entry| entry.shared().is_some())?;
        // SAFETY: the offset holds a `Bytes`, as checked above, and `&mut self` excludes other borrows of it.
        Some(unsafe { entry.at.add(entry.shape().value_at).cast::<Bytes>().replace(Bytes::new()) })
    }

    /// Sets the memcached hit flag, if not yet set, and returns its previous value.
    pub(crate) fn mark_hit(&mut self) -> bool {
        let Some(at) = self.entry_at() else { return false };
        // SAFETY: the slot owns the entry, which has a whole header, and `&mut self` ends every borrow from it.
        unsafe {
            let flags = at.add(FLAGS_AT).read();
            if flags & HIT == 0 {
                at.add(FLAGS_AT).write(flags | HIT);
            }
            flags & HIT != 0
        }
    }

    /// See [`PackedRef::is_volatile`].
    pub(crate) fn mark_volatile(&mut self) {
        if let Some(at) = self.entry_at() {
            // SAFETY: the slot owns the entry, and `&mut self` ends every borrow from it.
            unsafe { mark_volatile(at) }
        }
    }

    /// Changes version and deadline and keeps the value.
    ///
    /// # Panics
    /// If there is no entry, or it is a tombstone.
    pub(crate) fn restamp(&mut self, version: Version, deadline: Option<UnixMs>) {
        let entry = self.get().expect("the slot is full");
        let ContentBody::Live { value, marks, .. } = entry.content().body else {
            unreachable!("tombstones have no expiry time")
        };
        let content = Content { version, body: ContentBody::Live { value, deadline, marks } };
        let shape = entry.shape();
        let new = Shape::of(entry.key().len(), &content);
        let was_hit = entry.was_hit();

        if shape == new {
            let at = entry.at;
            // SAFETY: as in `overwrite`; the shapes are equal, so only the header and a deadline differ.
            unsafe {
                write_header(at, &new, &Content { version, body: ContentBody::Tombstone });
                if let Some(deadline) = deadline {
                    at.add(new.key_at + new.key_len).cast().write(encode_deadline(deadline));
                }
            }
        } else {
            let replacement = Packed::new(entry.key(), &content);
            self.replace(replacement);
        }

        self.set_expiry_bit(deadline.is_some());
        if was_hit {
            self.mark_hit();
        }
    }

    /// Offers the entry and its shared value, if any, for relocation.
    pub(crate) fn defragment(&mut self, pages: &mut PageUsage) {
        if let Some(value) = self.get().and_then(PackedRef::shared) {
            let address = value.as_ptr().addr();
            let bytes = size::allocation(value.len());
            pages.visit(address, bytes, || self.reallocate(true).value().as_ptr().addr());
        }
        if let Some(entry) = self.get() {
            pages.collections.extend(entry.large_collection().map(|_| (entry.key().into(), (0, 0))));
            let address = entry.at.addr().get();
            let bytes = entry.shape().memory();
            pages.visit(address, bytes, || self.reallocate(false).at.addr().get());
        }
    }

    /// Copies the entry to a new allocation, and with `copy_shared` also its shared value.
    fn reallocate(&mut self, copy_shared: bool) -> PackedRef<'_> {
        let entry = self.get().expect("the slot is full");
        let mut content = entry.content();
        let was_hit = entry.was_hit();
        let is_volatile = entry.is_volatile();
        if copy_shared && let ContentBody::Live { value, .. } = &mut content.body {
            *value = Value::Copied(value.bytes());
        }
        self.replace(Packed::new(entry.key(), &content));
        if was_hit {
            self.mark_hit();
        }
        if is_volatile {
            self.mark_volatile();
        }
        self.get().expect("the slot is full")
    }

    /// Puts another entry of the same key in the place of the present one, which is freed.
    fn replace(&mut self, replacement: Packed) {
        let low = self.0.addr() & ((1 << ADDRESS_AT) - 1);
        let replaced = self.clear();
        self.0 = packed_address(replacement.into_raw()).map_addr(|address| address | low);
        drop(replaced);
    }

    fn set_expiry_bit(&mut self, is_some: bool) {
        let bit = if is_some { EXPIRY_BIT } else { 0 };
        self.0 = self.0.map_addr(|word| word & !EXPIRY_BIT | bit);
    }
}

/// Shifts an address to its bit position in a slot.
fn packed_address(at: NonNull<u8>) -> *mut u8 {
    let address = at.addr().get();
    assert!(address >> ADDRESS_BITS == 0 && address.is_multiple_of(ALIGN), "the allocator gives addresses of 48 bits");
    at.as_ptr().map_addr(|address| address << (ADDRESS_AT - ALIGN.trailing_zeros()))
}

impl Drop for Slot {
    fn drop(&mut self) {
        drop(self.clear());
    }
}
