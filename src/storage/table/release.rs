//! A hook for freeing large values on another thread. Freeing costs about 0.1 ms of kernel time per MiB.

use std::sync::OnceLock;

use bytes::Bytes;

use crate::types::collection::Collection;

/// Smallest value passed to the hook.
const LARGE_BYTES_MIN: usize = 1 << 20;
/// The same for a collection, which takes longer to free.
const COLLECTION_BYTES_MIN: usize = 64 * 1024;

static RELEASE: OnceLock<fn(Bytes)> = OnceLock::new();

/// Sets the process-wide hook that frees large values; by default they are freed inline. Only the first call has an
/// effect.
pub fn release_large_by(release: fn(Bytes)) {
    // All nodes in a process install the same hook.
    let _ = RELEASE.set(release);
}

/// Drops the store's reference to a value.
pub(in crate::storage) fn free(value: Bytes) {
    free_with(value, RELEASE.get().copied());
}

/// Drops the store's reference to a collection, which may consist of many allocations.
pub(in crate::storage) fn free_collection(collection: Collection) {
    /// Lets a collection pass through the hook, which takes `Bytes`.
    struct Owner {
        _collection: Collection,
    }
    impl AsRef<[u8]> for Owner {
        fn as_ref(&self) -> &[u8] {
            &[]
        }
    }
    if let Some(release) = RELEASE.get().filter(|_| collection.frees_more_than(COLLECTION_BYTES_MIN)) {
        release(Bytes::from_owner(Owner { _collection: collection }));
    }
}

fn free_with(value: Bytes, release: Option<fn(Bytes)>) {
    match release {
        Some(release) if value.len() >= LARGE_BYTES_MIN => release(value),
        _ => drop(value),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn only_large_values_reach_the_hook() {
        static GIVEN: AtomicUsize = AtomicUsize::new(0);
        let release = |value: Bytes| {
            GIVEN.fetch_add(value.len(), Ordering::Relaxed);
        };
        free_with(vec![0; LARGE_BYTES_MIN - 1].into(), Some(release));
        free_with(vec![0; LARGE_BYTES_MIN].into(), None);
        assert_eq!(GIVEN.load(Ordering::Relaxed), 0);
        free_with(vec![0; LARGE_BYTES_MIN].into(), Some(release));
        assert_eq!(GIVEN.load(Ordering::Relaxed), LARGE_BYTES_MIN);
    }
}
