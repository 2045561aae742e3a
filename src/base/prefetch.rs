//! CPU prefetch hints.
#![allow(unsafe_code)]

const CACHE_LINE_BYTES: usize = 64;

/// Prefetches the cache line at `at`, which need not be a valid address.
#[inline]
pub(crate) fn prefetch<T>(at: *const T) {
    // SAFETY: a prefetch reads nothing into the program, and does not fault on any address.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(at.cast());
    }
    // Other processors' intrinsics are not stable.
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

/// Prefetches every cache line of a value or slice.
#[inline]
pub(crate) fn prefetch_all<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let mut line = start.map_addr(|at| at & !(CACHE_LINE_BYTES - 1));
    let end = start.wrapping_add(size_of_val(value));
    while line < end {
        prefetch(line);
        line = line.wrapping_add(CACHE_LINE_BYTES);
    }
}
