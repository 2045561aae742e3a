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
        self.join(bytes.len(), |out| out.extend_from_slice(bytes))
    }

    /// Returns what `write` appends, which should be at most `bytes_max` bytes.
    #[inline]
    pub(crate) fn join(&mut self, bytes_max: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
        if bytes_max > SHARED_BYTES_MAX {
            let mut own = BytesMut::with_capacity(bytes_max);
            write(&mut own);
            return own.freeze();
        }
        if !self.0.try_reclaim(bytes_max) {
            self.0 = BytesMut::with_capacity(BLOCK_BYTES);
        }
        write(&mut self.0);
        self.0.split().freeze()
    }
}
