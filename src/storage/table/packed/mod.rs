//! Entries packed into one allocation (header, key and value), and the 8-byte slots that own them. `content` defines
//! the layout. All of the storage engine's `unsafe` code is in this module.
#![allow(unsafe_code)]

mod content;
mod slot;

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::num::NonZeroU64;
use std::ptr::NonNull;

use bytes::Bytes;

use crate::base::encoding::Encoding;
use crate::base::entry::EntryRef;
use crate::base::hlc::{UnixMs, Version};
use crate::base::metadata::ItemMetadata;
use crate::base::size;
use crate::protocol::causal::set::SiblingSet;
use crate::storage::table::release;
use crate::types::collection::{Collection, CollectionType};
use content::{
    ALIGN, CLIENT_FLAGS, COLD, DEADLINE, FLAGS_AT, HIT, KEY_LEN_AT, LARGE_COLLECTION, MARKED, MARKED_BYTES, SHARED,
    Shape, TOMBSTONE, VOLATILE, WIDE_KEY,
};
pub(in crate::storage) use content::{Content, ContentBody, Value, stub, stub_value_len};
pub(in crate::storage) use slot::{Slot, Stamp};

/// Bits of the memcached state byte.
const STATE_STALE: u8 = 1;
const STATE_PROMISED: u8 = 2;

/// An entry, owned.
pub(in crate::storage) struct Packed(NonNull<u8>);

// SAFETY: the allocation belongs to this value alone, and `Bytes` and `Collection` may be sent.
unsafe impl Send for Packed {}

impl Packed {
    /// Packs `key` and `content` into a new allocation.
    pub(crate) fn new(key: &[u8], content: &Content<'_>) -> Self {
        let shape = Shape::of(key.len(), content);
        let layout = layout_of(&shape);
        // SAFETY: every shape has a header, so the layout is not empty.
        let Some(at) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        // SAFETY: `at` is a fresh allocation of this shape's layout, which holds no `Bytes` yet; `key` lies elsewhere.
        unsafe {
            write_header(at, &shape, content);
            at.add(shape.key_at).copy_from_nonoverlapping(NonNull::from(key).cast(), key.len());
            write_body(at, &shape, content);
        }
        Self(at)
    }

    /// Borrows the entry.
    pub(crate) fn get(&self) -> PackedRef<'_> {
        // SAFETY: the entry lives as long as `self`.
        unsafe { PackedRef::new(self.0) }
    }

    /// See [`PackedRef::is_volatile`].
    pub(crate) fn mark_volatile(&mut self) {
        // SAFETY: this value owns the entry, and `&mut self` ends every borrow from it.
        unsafe { mark_volatile(self.0) }
    }

    /// Returns the address and transfers ownership to the caller.
    fn into_raw(self) -> NonNull<u8> {
        ManuallyDrop::new(self).0
    }

    /// # Safety
    /// `at` must come from `into_raw` and have no other owner.
    unsafe fn from_raw(at: NonNull<u8>) -> Self {
        Self(at)
    }
}

/// Marks a tombstone or a value with an expiry time, and leaves other values unchanged.
///
/// # Safety
/// `at` must point to a valid entry that is not borrowed.
unsafe fn mark_volatile(at: NonNull<u8>) {
    // SAFETY: guaranteed by the caller. Every entry has flags, and an expiry time follows the key.
    unsafe {
        let entry = PackedRef::new(at);
        let flags = entry.flags();
        let (key_at, key_len) = entry.key_span();
        if flags & TOMBSTONE != 0 {
            at.add(FLAGS_AT).write(flags | HIT);
        } else if let Some(bits) = entry.deadline_bits() {
            at.add(key_at + key_len).cast().write((bits | VOLATILE).to_le_bytes());
        }
    }
}

fn encode_deadline(deadline: UnixMs) -> [u8; 8] {
    deadline.min(!VOLATILE).to_le_bytes()
}

/// An entry, borrowed.
#[derive(Clone, Copy)]
pub(in crate::storage) struct PackedRef<'t> {
    at: NonNull<u8>,
    owner: PhantomData<&'t Packed>,
}

impl<'t> PackedRef<'t> {
    /// # Safety
    /// `at` must point to an entry that is valid and unmodified for `'t`.
    unsafe fn new(at: NonNull<u8>) -> Self {
        Self { at, owner: PhantomData }
    }

    /// `N` bytes at `offset`.
    ///
    /// # Safety
    /// They must lie within the allocation and be written.
    unsafe fn read<const N: usize>(self, offset: usize) -> [u8; N] {
        // SAFETY: guaranteed by the caller; byte arrays need no alignment.
        unsafe { self.at.add(offset).cast().read() }
    }

    fn flags(self) -> u8 {
        // SAFETY: every entry has a whole header.
        unsafe { self.read::<1>(FLAGS_AT)[0] }
    }

    fn key_span(self) -> (usize, usize) {
        // SAFETY: every entry has a whole header, and WIDE_KEY says that the length takes three bytes.
        unsafe {
            if self.flags() & WIDE_KEY == 0 {
                (KEY_LEN_AT + 1, usize::from(self.read::<1>(KEY_LEN_AT)[0]))
            } else {
                let [a, b, c] = self.read::<3>(KEY_LEN_AT);
                (KEY_LEN_AT + 3, u32::from_le_bytes([a, b, c, 0]) as usize)
            }
        }
    }

    fn shape(self) -> Shape {
        let flags = self.flags() & !HIT;
        let (_, key_len) = self.key_span();
        let empty = Shape::lay_out(flags, key_len, 0);
        if flags & (SHARED | TOMBSTONE) != 0 {
            return empty;
        }
        // SAFETY: without these flags the two bytes before the value are its length.
        let value_len = u16::from_le_bytes(unsafe { self.read(empty.value_at - 2) });
        Shape::lay_out(flags, key_len, usize::from(value_len))
    }

    /// The key.
    pub(crate) fn key(self) -> &'t [u8] {
        let (at, len) = self.key_span();
        // SAFETY: the span is within the allocation, which is immutable for `'t`.
        unsafe { std::slice::from_raw_parts(self.at.add(at).as_ptr(), len) }
    }

    /// The version.
    pub(crate) fn version(self) -> Version {
        // SAFETY: every entry has a whole header.
        unsafe { Version { time: u64::from_le_bytes(self.read(0)), origin: u32::from_le_bytes(self.read(8)) } }
    }

    pub(crate) fn is_tombstone(self) -> bool {
        self.flags() & TOMBSTONE != 0
    }

    /// Copies the entry. A large value shares its memory with the original.
    pub(crate) fn to_packed(self) -> Packed {
        Packed::new(self.key(), &self.content())
    }

    /// The value when it is large enough to be shared.
    pub(crate) fn shared(self) -> Option<&'t Bytes> {
        let flags = self.flags();
        if flags & LARGE_COLLECTION != SHARED {
            return None;
        }
        let shape = self.shape();
        // SAFETY: with SHARED this offset holds an initialised `Bytes`, aligned by `lay_out` and valid for `'t`.
        Some(unsafe { self.at.add(shape.value_at).cast::<Bytes>().as_ref() })
    }

    /// The value if it is a large collection.
    #[inline]
    pub(crate) fn large_collection(self) -> Option<&'t Collection> {
        // SAFETY: with these flags the offset holds an initialised `Collection`, aligned by `lay_out` and valid for `'t`.
        (self.flags() & LARGE_COLLECTION == LARGE_COLLECTION)
            .then(|| unsafe { self.at.add(self.shared_at()).cast().as_ref() })
    }

    /// The offset of the value, given that the entry has the flag `SHARED`.
    #[inline]
    fn shared_at(self) -> usize {
        Shape::lay_out(self.flags() | SHARED, self.key_span().1, 0).value_at
    }

    /// The type of the value, or `None` for a string.
    #[inline]
    pub(crate) fn collection_type(self) -> Option<CollectionType> {
        if self.flags() & MARKED != 0
            && let Encoding::Collection(kind) = self.marks().encoding()
        {
            Some(kind)
        } else {
            None
        }
    }

    /// For a sibling set, see [`SiblingSet::last_expiry`].
    #[inline]
    pub(crate) fn last_sibling_expiry(self) -> Option<UnixMs> {
        (self.flags() & MARKED != 0 && self.marks().encoding() == Encoding::Siblings)
            .then(|| SiblingSet::last_expiry(self.value()))
    }

    /// Returns true for a sibling set without a live sibling.
    #[inline]
    pub(crate) fn is_empty_set(self, now: UnixMs) -> bool {
        self.last_sibling_expiry().is_some_and(|at| at <= now)
    }

    /// The value; empty for a tombstone or a large collection.
    pub(crate) fn value(self) -> &'t [u8] {
        if let Some(bytes) = self.shared() {
            return bytes;
        }
        let shape = self.shape();
        // SAFETY: the span lies within the allocation and was written; as for `key`.
        unsafe { std::slice::from_raw_parts(self.at.add(shape.value_at).as_ptr(), shape.value_len) }
    }

    /// The value in the form in which it can be stored again without a copy.
    pub(crate) fn stored_value(self) -> Value<'t> {
        match self.shared() {
            Some(bytes) => Value::Owned(bytes),
            None if self.is_cold() => Value::Cold(self.value()),
            None => self.large_collection().map_or_else(|| Value::Copied(self.value()), Value::Collection),
        }
    }

    /// Returns true if the value is on disk. The stub must never be sent to a client or peer.
    pub(crate) fn is_cold(self) -> bool {
        self.flags() & LARGE_COLLECTION == COLD
    }

    /// Length of the value, whether in memory or on disk.
    pub(crate) fn value_bytes(self) -> usize {
        let value = self.value();
        if self.is_cold() { stub_value_len(value) as usize } else { value.len() }
    }

    /// Flags of memcached clients.
    pub(crate) fn client_flags(self) -> u32 {
        let flags = self.flags();
        if flags & CLIENT_FLAGS == 0 {
            return 0;
        }
        let (key_at, key_len) = self.key_span();
        let at = key_at + key_len + if flags & DEADLINE != 0 { 8 } else { 0 };
        // SAFETY: with CLIENT_FLAGS they follow the key and the deadline.
        u32::from_le_bytes(unsafe { self.read(at) })
    }

    /// The memcached item metadata.
    pub(crate) fn marks(self) -> ItemMetadata {
        let flags = ItemMetadata::of(self.client_flags());
        if self.flags() & MARKED == 0 {
            return flags;
        }
        let (key_at, key_len) = self.key_span();
        let at = key_at
            + key_len
            + if self.flags() & DEADLINE != 0 { 8 } else { 0 }
            + if self.flags() & CLIENT_FLAGS != 0 { 4 } else { 0 };
        // SAFETY: with MARKED they follow the key, the deadline and the client flags.
        let ([state], cas) = unsafe { (self.read::<1>(at), u64::from_le_bytes(self.read(at + 1))) };
        ItemMetadata {
            is_stale: state & STATE_STALE != 0,
            is_promised: state & STATE_PROMISED != 0,
            cas: NonZeroU64::new(cas),
            ..flags
        }
    }

    /// Returns true if a memcached client has read the entry.
    pub(crate) fn was_hit(self) -> bool {
        self.flags() & HIT != 0
    }

    /// The expiry time.
    pub(crate) fn deadline(self) -> Option<UnixMs> {
        self.deadline_bits().map(|bits| bits & !VOLATILE)
    }

    /// Returns true if this entry, and every earlier value of its key that it replaced here, had a TTL. Only a volatile
    /// policy sets the mark, and changing the entry may clear it.
    pub(crate) fn is_volatile(self) -> bool {
        if self.is_tombstone() {
            return self.flags() & HIT != 0;
        }
        self.deadline_bits().is_some_and(|bits| bits & VOLATILE != 0)
    }

    #[inline]
    fn deadline_bits(self) -> Option<u64> {
        if self.flags() & DEADLINE == 0 {
            return None;
        }
        let (key_at, key_len) = self.key_span();
        // SAFETY: with DEADLINE it follows the key.
        Some(u64::from_le_bytes(unsafe { self.read(key_at + key_len) }))
    }

    /// Returns true at or after the expiry time.
    pub(crate) fn expired(self, now: UnixMs) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= now)
    }

    /// The version and body.
    pub(crate) fn content(self) -> Content<'t> {
        let body = if self.is_tombstone() {
            ContentBody::Tombstone
        } else {
            ContentBody::Live { value: self.stored_value(), deadline: self.deadline(), marks: self.marks() }
        };
        Content { version: self.version(), body }
    }

    /// Converts to the representation used in messages.
    pub(crate) fn entry(self) -> EntryRef<'t> {
        self.content().entry()
    }

    /// Memory used, including a shared value.
    pub(crate) fn memory(self) -> usize {
        if self.flags() & SHARED == 0 {
            return self.shape().memory();
        }
        self.shape().memory()
            + self.large_collection().map_or_else(|| size::allocation(self.value().len()), Collection::memory)
    }
}

/// A value's version, expiry time and metadata.
#[derive(Clone, Copy)]
pub(in crate::storage) struct Header {
    pub(crate) version: Version,
    pub(crate) deadline: Option<UnixMs>,
    pub(crate) marks: ItemMetadata,
}

impl Header {
    pub(crate) fn of(live: PackedRef<'_>) -> Self {
        Self { version: live.version(), deadline: live.deadline(), marks: live.marks() }
    }
}

impl Drop for Packed {
    fn drop(&mut self) {
        let shape = self.get().shape();
        // SAFETY: the entry is not borrowed. Its shape gives the allocation's layout, which `Slot::overwrite`
        // preserves.
        unsafe {
            drop_shared(self.0, &shape);
            dealloc(self.0.as_ptr(), layout_of(&shape));
        }
    }
}

/// # Safety
/// `at` is an allocation of this shape whose body is initialised and unborrowed, and will be overwritten or freed.
unsafe fn drop_shared(at: NonNull<u8>, shape: &Shape) {
    if shape.flags & LARGE_COLLECTION == LARGE_COLLECTION {
        // SAFETY: with these flags this is an initialised, aligned `Collection`, which is not read again.
        release::free_collection(unsafe { at.add(shape.value_at).cast::<Collection>().read() });
    } else if shape.flags & SHARED != 0 {
        // SAFETY: with SHARED this is an initialised, aligned `Bytes`. The caller guarantees it is not read again.
        release::free(unsafe { at.add(shape.value_at).cast::<Bytes>().read() });
    }
}

/// # Safety
/// `at` is an allocation of at least this shape's size, unborrowed.
unsafe fn write_header(at: NonNull<u8>, shape: &Shape, content: &Content<'_>) {
    // SAFETY: the header lies within every shape; byte arrays have no alignment.
    unsafe {
        at.cast().write(content.version.time.to_le_bytes());
        at.add(8).cast().write(content.version.origin.to_le_bytes());
        at.add(FLAGS_AT).write(shape.flags);
        let [a, b, c, _] = (shape.key_len as u32).to_le_bytes();
        if shape.flags & WIDE_KEY != 0 {
            at.add(KEY_LEN_AT).cast().write([a, b, c]);
        } else {
            at.add(KEY_LEN_AT).write(a);
        }
    }
}

/// Writes the fields after the key.
///
/// # Safety
/// `at` must be an unborrowed allocation of at least this shape's size, with its old `Bytes` dropped. `content` must
/// not borrow from it.
unsafe fn write_body(at: NonNull<u8>, shape: &Shape, content: &Content<'_>) {
    let ContentBody::Live { value, deadline, marks } = content.body else { return };
    // SAFETY: `lay_out` made room for each part under the same flags.
    unsafe {
        let mut next = at.add(shape.key_at + shape.key_len);
        if shape.flags & DEADLINE != 0 {
            next.cast().write(encode_deadline(deadline.expect("the flag implies an expiry time")));
            next = next.add(8);
        }
        if shape.flags & CLIENT_FLAGS != 0 {
            next.cast().write(marks.flags.to_le_bytes());
            next = next.add(4);
        }
        if shape.flags & MARKED != 0 {
            let bit = |is_set, bit| if is_set { bit } else { 0 };
            next.write(bit(marks.is_stale, STATE_STALE) | bit(marks.is_promised, STATE_PROMISED));
            next.add(1).cast().write(marks.cas.map_or(0, NonZeroU64::get).to_le_bytes());
            next = next.add(MARKED_BYTES);
        }

        if shape.flags & SHARED != 0 {
            let bytes = match value {
                Value::Collection(collection) => return at.add(shape.value_at).cast().write(collection.clone()),
                Value::Owned(bytes) => bytes.clone(),
                Value::Copied(bytes) | Value::Cold(bytes) => Bytes::copy_from_slice(bytes),
            };
            at.add(shape.value_at).cast::<Bytes>().write(bytes);
        } else {
            let bytes = value.bytes();
            next.cast().write((bytes.len() as u16).to_le_bytes());
            at.add(shape.value_at).copy_from_nonoverlapping(NonNull::from(bytes).cast(), bytes.len());
        }
    }
}

/// Whole size classes are allocated, so that a new value of about the old size needs no new allocation.
fn layout_of(shape: &Shape) -> Layout {
    Layout::from_size_align(shape.memory(), ALIGN).expect("bounded keys and values make a valid layout")
}

#[cfg(test)]
mod tests;
