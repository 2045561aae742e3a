//! Copies short byte strings into shared blocks, which saves an allocation for each.

use bytes::{Bytes, BytesMut};

const BLOCK_BYTES: usize = 4096;
/// Longer strings get their own allocation.
const SHARED_BYTES_MAX: usize = 256;

/// A block lives as long as any copy in it, so the copies should have similar lifetimes.
#[derive(Default)]
pub(crate) struct Arena(BytesMut);

impl Arena {
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > SHARED_BYTES_MAX {
            return Bytes::copy_from_slice(bytes);
        }
        if !self.0.try_reclaim(bytes.len()) {
            self.0 = BytesMut::with_capacity(BLOCK_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}
