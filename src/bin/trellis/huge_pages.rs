//! Backs the fully used parts of the heap with huge pages, which saves most TLB misses of a large data set.
//!
//! The kernel's automatic huge pages stay disabled, because they round every small allocation pool up to 2 MiB, so that
//! resident memory no longer follows `--max-memory`. Converting a range that is already resident adds almost nothing.
#![allow(unsafe_code)]

use std::ops::Range;
use std::time::Duration;
use std::{fs, ptr, thread};

use nix::libc;
use nix::sys::prctl::{get_thp_disable, set_thp_disable};
use nix::unistd::{SysconfVar, sysconf};
use trellis::actors::runtime::clock::Clock;

const PAGE_BYTES: usize = 4096;
const HUGE_PAGE_BYTES: usize = 2 << 20;
const PAGES_PER_HUGE_PAGE: usize = HUGE_PAGE_BYTES / PAGE_BYTES;
/// A converted range grows by at most this many pages, which is 3%.
const ABSENT_PAGES_MAX: usize = 16;
/// Linux 6.1 and later have this. Earlier versions refuse it.
const MADV_COLLAPSE: libc::c_int = 25;

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A pass starts when resident memory has grown by `1 / GROWTH_SHARE`, so a cache of constant size starts none.
const GROWTH_SHARE: u64 = 16;
/// A conversion delays accesses to its range, so each is followed by a pause of this many times its duration.
const PAUSE_FACTOR: u32 = 19;

/// Disables automatic huge pages. Starts converting, unless the system or the parent process has disabled huge pages.
pub(crate) fn configure() {
    let mode = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let is_allowed = mode.is_ok_and(|mode| !mode.contains("[never]")) && get_thp_disable() == Ok(false);
    if let Err(error) = set_thp_disable(true) {
        tracing::warn!(%error, "cannot disable huge pages: the node will use more memory than it accounts for");
    } else if is_allowed && sysconf(SysconfVar::PAGE_SIZE) == Ok(Some(PAGE_BYTES as _)) {
        // Without the thread, the node is only slower.
        let _ = thread::Builder::new().name("huge-pages".into()).spawn(run);
    }
}

fn run() {
    let clock = Clock::os();
    let mut lowest = resident_pages();
    loop {
        thread::park_timeout(CHECK_EVERY);
        let resident = resident_pages();
        lowest = lowest.min(resident);
        if resident > lowest + lowest / GROWTH_SHARE {
            lowest = resident;
            let maps = fs::read_to_string("/proc/self/maps").unwrap_or_default();
            let page_starts = maps.lines().filter_map(heap_range).flat_map(|range| range.step_by(HUGE_PAGE_BYTES));
            for start in page_starts {
                if is_resident(start) {
                    let begun = clock.monotonic();
                    convert(start);
                    thread::park_timeout((clock.monotonic() - begun) * PAUSE_FACTOR);
                }
            }
        }
    }
}

fn resident_pages() -> u64 {
    let sizes = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    sizes.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0)
}

/// The whole huge pages in a line of `/proc/self/maps`, if it is private, writable and has no name.
fn heap_range(line: &str) -> Option<Range<usize>> {
    let [range, "rw-p", _, _, _, ref name @ ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    let (start, end) = range.split_once('-').filter(|_| name.iter().all(|name| name.starts_with("[anon:")))?;
    let [start, end] = [start, end].map(|address| usize::from_str_radix(address, 16).ok());
    Some(start?.next_multiple_of(HUGE_PAGE_BYTES)..end? / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES)
}

fn is_resident(start: usize) -> bool {
    let mut pages = [0_u8; PAGES_PER_HUGE_PAGE];
    // SAFETY: the kernel writes one byte per page, and checks the range.
    let result = unsafe { libc::mincore(ptr::without_provenance_mut(start), HUGE_PAGE_BYTES, pages.as_mut_ptr()) };
    result == 0 && pages.iter().filter(|page| *page & 1 == 0).count() <= ABSENT_PAGES_MAX
}

/// Converts a range to a huge page, if the kernel has one.
fn convert(start: usize) {
    // If the system's mode is `always`, a range that another thread starts to use meanwhile gets a huge page too.
    let _ = set_thp_disable(false);
    // SAFETY: this changes no content or mapping, and the kernel checks the range.
    unsafe { libc::madvise(ptr::without_provenance_mut(start), HUGE_PAGE_BYTES, MADV_COLLAPSE) };
    let _ = set_thp_disable(true);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_huge_pages_of_the_heap_are_candidates() {
        for (line, expected) in [
            ("00100000-00700000 rw-p 00000000 00:00 0 ", Some(0x20_0000..0x60_0000)),
            ("00200000-00400000 rw-p 00000000 00:00 0   [anon:mimalloc]", Some(0x20_0000..0x40_0000)),
            ("00200000-00400000 rw-p 00000000 00:00 0   [stack]", None),
            ("00200000-00400000 rw-p 00000000 fe:00 12  /usr/bin/trellis", None),
            ("00200000-00400000 ---p 00000000 00:00 0", None),
        ] {
            assert_eq!(heap_range(line), expected, "{line}");
        }
    }

    #[test]
    fn a_range_is_converted_only_once_it_is_used() {
        // Automatic huge pages would make the whole range resident at its first use.
        set_thp_disable(true).unwrap();
        let mut memory = Vec::<u8>::with_capacity(32 * HUGE_PAGE_BYTES);
        let start = memory.as_ptr().addr().next_multiple_of(HUGE_PAGE_BYTES) + 8 * HUGE_PAGE_BYTES;
        let offset = start - memory.as_ptr().addr();
        memory.resize(offset + HUGE_PAGE_BYTES / 2, 7);
        assert!(!is_resident(start));
        memory.resize(offset + HUGE_PAGE_BYTES, 7);
        assert!(is_resident(start));
        convert(start);
        assert!(memory[offset..].iter().all(|byte| *byte == 7) && get_thp_disable() == Ok(true));
    }
}
