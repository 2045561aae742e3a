//! The allocator: mimalloc, except that each huge buffer is a mapping of its own.
//!
//! Such a buffer grows without a copy, and returns to the system as soon as it is freed. With mimalloc, a reply or a log
//! entry of 100 MiB would take several times that for a moment.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::ptr;

use mimalloc::MiMalloc;
use nix::libc::{self, MAP_ANONYMOUS, MAP_FAILED, MAP_PRIVATE, MREMAP_MAYMOVE, PROT_READ, PROT_WRITE, c_void};

const MAPPED_BYTES_MIN: usize = 8 << 20;
/// A mapping starts at a page, and no page is smaller.
const MAPPED_ALIGN_MAX: usize = 4096;

pub(crate) struct Allocator;

#[inline]
fn is_mapped(size: usize, align: usize) -> bool {
    size >= MAPPED_BYTES_MIN && align <= MAPPED_ALIGN_MAX
}

fn or_null(mapping: *mut c_void) -> *mut u8 {
    if mapping == MAP_FAILED { ptr::null_mut() } else { mapping.cast() }
}

/// The memory reads as zeros.
#[cold]
fn map(size: usize) -> *mut u8 {
    // SAFETY: a new anonymous mapping affects no other memory.
    or_null(unsafe { libc::mmap(ptr::null_mut(), size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) })
}

// SAFETY: the layout tells which of the two allocators has a block, and callers pass the layout that it was made with.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are those that mimalloc needs.
        if is_mapped(layout.size(), layout.align()) { map(layout.size()) } else { unsafe { MiMalloc.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        if is_mapped(layout.size(), layout.align()) {
            map(layout.size())
        } else {
            unsafe { MiMalloc.alloc_zeroed(layout) }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block came from that allocator, and is not used again.
        unsafe {
            if is_mapped(layout.size(), layout.align()) {
                libc::munmap(block.cast(), layout.size());
            } else {
                MiMalloc.dealloc(block, layout);
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as in `dealloc`. The caller guarantees that the new layout is valid, and a new block overlaps no other.
        unsafe {
            match (is_mapped(layout.size(), layout.align()), is_mapped(size, layout.align())) {
                (false, false) => MiMalloc.realloc(block, layout, size),
                (true, true) => or_null(libc::mremap(block.cast(), layout.size(), size, MREMAP_MAYMOVE)),
                _ => {
                    let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                    if !new.is_null() {
                        ptr::copy_nonoverlapping(block, new, layout.size().min(size));
                        self.dealloc(block, layout);
                    }
                    new
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_keeps_its_bytes_as_it_moves_between_the_allocators() {
        let mut buffer = vec![7_u8; 1000];
        for capacity in [MAPPED_BYTES_MIN, 3 * MAPPED_BYTES_MIN + 1, MAPPED_BYTES_MIN + 1, MAPPED_BYTES_MIN - 1] {
            buffer.reserve_exact(capacity - buffer.len());
            buffer.shrink_to(capacity);
            assert!(buffer.capacity() == capacity && buffer == [7; 1000], "{capacity}");
        }
        assert_eq!(vec![0_u8; MAPPED_BYTES_MIN].last(), Some(&0));
    }
}
