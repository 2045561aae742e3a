//! The limits of definitions and queries, and the time and memory that a running query has left.

use std::cell::Cell;

use crate::base::error::ErrorText;

pub(super) const INDEXES_MAX: usize = 10_000;
pub(super) const FIELDS_MAX: usize = 1_024;
pub(super) const TEXT_FIELDS_MAX: usize = 128;
pub(super) const PREFIXES_MAX: usize = 1_024;
pub(super) const NAME_BYTES_MAX: usize = 4_096;
/// The indexed values of one document.
pub(super) const DOCUMENT_BYTES_MAX: usize = (8 << 20) - 2;
/// All arguments of a query.
pub(super) const QUERY_BYTES_MAX: usize = 1 << 20;
/// Parentheses and operators inside each other, in a query or an expression.
pub(super) const NESTING_MAX: usize = 256;
/// The terms that the patterns of one query may stand for.
pub(super) const EXPANSIONS_MAX: usize = 100_000;
/// The offset, and the count, of `LIMIT` in `FT.SEARCH`. Also `k` and `EF_RUNTIME`.
pub(super) const HITS_MAX: usize = 1_000_000;
/// `DIM`, `M` and `EF_CONSTRUCTION`.
pub(super) const DIMENSIONS_MAX: usize = 32_768;
pub(super) const DEGREE_MAX: usize = 512;
pub(super) const EF_CONSTRUCTION_MAX: usize = 4_096;
/// The vector clauses of a query.
pub(super) const CLAUSES_MAX: usize = 256;
pub(super) const TIMEOUT_MS_DEFAULT: u64 = 2_000;
/// Below the timeout of a request between nodes.
pub(super) const TIMEOUT_MS_MAX: u64 = 4_000;

const RESULT_BYTES_MAX: usize = 512 << 20;
/// A result is copied for its way to the client, and several queries may run.
const RESULT_COPIES: usize = 8;
/// A unit is about the work for one document.
const WORK_PER_CLOCK_READING: usize = 2_048;
const TIMED_OUT: &str = "Timeout limit was reached";

/// The largest result on a node that can spare this much memory.
pub(crate) fn result_bytes_max(spare_bytes: usize) -> usize {
    RESULT_BYTES_MAX.min(spare_bytes / RESULT_COPIES)
}

/// Ends a query that takes too long or too much memory.
pub(crate) struct Budget<'a> {
    is_late: &'a dyn Fn() -> bool,
    work: Cell<usize>,
    has_timed_out: Cell<bool>,
    bytes_max: usize,
}

impl<'a> Budget<'a> {
    pub(crate) fn new(is_late: &'a dyn Fn() -> bool, bytes_max: usize) -> Self {
        Self { is_late, work: Cell::new(0), has_timed_out: Cell::new(false), bytes_max }
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        self.has_timed_out.get()
    }

    /// Counts work where an error is inconvenient. A later [`Self::spend`] reads the clock.
    #[inline]
    pub(super) fn note(&self, work: usize) {
        self.work.set(self.work.get().saturating_add(work));
    }

    #[inline]
    pub(super) fn spend(&self, work: usize) -> Result<(), ErrorText> {
        self.note(work);
        if self.work.get() < WORK_PER_CLOCK_READING { Ok(()) } else { self.read_clock() }
    }

    #[cold]
    fn read_clock(&self) -> Result<(), ErrorText> {
        if self.has_timed_out.get() || (self.is_late)() {
            // All later calls fail too.
            self.has_timed_out.set(true);
            return Err(TIMED_OUT.into());
        }
        self.work.set(0);
        Ok(())
    }

    /// Fails unless a result may have this size.
    pub(super) fn allow_bytes(&self, bytes: usize) -> Result<(), ErrorText> {
        if bytes <= self.bytes_max {
            return Ok(());
        }
        let advice = "ask for fewer rows or fields, or give the node more memory";
        Err(format!("OOM the result would exceed {} bytes; {advice}", self.bytes_max).into())
    }
}
