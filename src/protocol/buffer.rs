//! Grows the buffer of a large frame or value as its bytes arrive.

use bytes::{Bytes, BytesMut};

use crate::base::limits::LARGE_VALUE_BYTES;

/// The first allocation, whatever length was announced. It grows fourfold, so at most a third of the bytes is copied.
pub(super) const LARGE_START_BYTES: usize = 2 * LARGE_VALUE_BYTES;

/// Reserves `more` bytes without growing beyond `whole`.
pub(super) fn make_room(bytes: &mut BytesMut, more: usize, whole: usize) {
    if bytes.capacity() - bytes.len() < more {
        let room = (bytes.capacity() * 4).max(LARGE_START_BYTES).max(bytes.len() + more).min(whole);
        *bytes = with_capacity(std::mem::take(bytes), room);
    }
}

/// Grows a buffer to exactly this capacity. The allocator may do that without a copy.
pub(super) fn with_capacity(bytes: BytesMut, capacity: usize) -> BytesMut {
    let mut grown = Vec::from(bytes);
    grown.reserve_exact(capacity - grown.len());
    Bytes::from(grown).into()
}
