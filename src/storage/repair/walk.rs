//! Plans the comparison of a partition with another replica, so that traffic is proportional to the difference.
//!
//! Starts with precomputed digests, subdivides the ranges that differ, and lists entries once the ranges are small, as
//! in range-based set reconciliation (Meyer, 2023).

use super::ranges::{DEPTH_MAX, Ranges};
use crate::base::hlc::Version;
use crate::protocol::native::Scope;
use crate::storage::observers::digest::LEAF_BITS;

/// Ranges with at most this many entries are listed, since subdividing would cost as much as it saves.
const LISTED_MAX: usize = 8;
/// Ranges with more entries are split into sixteen parts, others into four.
const WIDE_SPLIT_ABOVE: usize = 64;
/// Initial prefix length in bits. It is small because replicas usually differ little.
const FIRST_DEPTH: u8 = 4;
/// Depth of the precomputed digest leaves.
const LEAF_DEPTH: u8 = LEAF_BITS as u8;

/// A step of the comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Job {
    /// Compare the digests of these ranges.
    Sums(Ranges),
    /// Compare the entries in these ranges, starting at this key hash.
    List(Ranges, u64),
}

/// The peer's response made no progress, which violates the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("replica comparison made no progress")]
pub struct Stuck;

/// One partition's comparison. A job has at most `RANGES_MAX` ranges, and each subdivision queues at most 16 jobs.
#[derive(Clone, Debug)]
pub struct Walk {
    todo: Vec<Job>,
}

impl Walk {
    /// Starts comparing the entries in `scope`.
    pub fn new(scope: Scope) -> Self {
        // Precomputed digests cannot be filtered by version.
        let depth = if scope.above == Version::ZERO { FIRST_DEPTH } else { 0 };
        Self { todo: vec![Job::Sums(Ranges::all(depth))] }
    }

    /// The next step, or `None` when the comparison is complete.
    pub fn next_job(&mut self) -> Option<Job> {
        self.todo.pop()
    }

    /// Records that the first `compared` ranges were compared and those at the indices in `apart` differ.
    /// `entries_each` estimates the local entries per range.
    ///
    /// # Errors
    /// [`Stuck`] if no range was compared.
    pub fn compared(
        &mut self,
        ranges: &Ranges,
        compared: usize,
        apart: &[u32],
        entries_each: usize,
    ) -> Result<(), Stuck> {
        if compared == 0 {
            return Err(Stuck);
        }
        if let Some(rest) = ranges.after(compared) {
            self.todo.push(Job::Sums(rest));
        }
        let Some(apart) = ranges.pick(apart) else { return Ok(()) };
        let bits = finer(ranges.depth(), entries_each, apart.count() * 8 > compared * 7);
        if bits == 0 || ranges.depth() + bits > DEPTH_MAX {
            self.todo.push(Job::List(apart, 0));
        } else {
            self.todo.extend(apart.divide(bits).map(Job::Sums));
        }
        Ok(())
    }

    /// Records that entries with hashes in `from..end` were compared. `None` means all remaining entries.
    ///
    /// # Errors
    /// [`Stuck`] if `end` is not above `from`.
    pub fn listed(&mut self, ranges: Ranges, from: u64, end: Option<u64>) -> Result<(), Stuck> {
        match end {
            Some(end) if end <= from => return Err(Stuck),
            Some(end) => self.todo.push(Job::List(ranges, end)),
            None => {}
        }
        Ok(())
    }
}

/// Number of bits to extend the prefixes by, or 0 to list entries.
fn finer(depth: u8, entries_each: usize, nearly_all_differ: bool) -> u8 {
    if entries_each <= LISTED_MAX {
        0
    } else if depth == FIRST_DEPTH {
        LEAF_DEPTH - FIRST_DEPTH
    } else if entries_each > WIDE_SPLIT_ABOVE {
        4
    } else if nearly_all_differ && depth > 0 {
        // Parts would differ as well.
        0
    } else {
        2
    }
}
