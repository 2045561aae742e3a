//! The loop of a transaction: runs operations in order, and lets a failed condition skip the next ones.

use std::ops::Range;

use crate::base::op::Op;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::store::Store;
use crate::storage::table::{KeyLocation, PREFETCH_BATCH};

/// A position in the operations of `MULTI`, a Raft call or a script's command. Every call must pass the same ones.
#[derive(Default)]
pub(crate) struct Sequence {
    next: usize,
    /// Otherwise the operations are unrelated, and none skips another.
    is_transaction: bool,
    located: Range<usize>,
    locations: [KeyLocation; PREFETCH_BATCH],
}

impl Sequence {
    pub(crate) fn new(is_transaction: bool) -> Self {
        Self { is_transaction, ..Self::default() }
    }

    pub(crate) fn has_started(&self) -> bool {
        self.next > 0
    }

    /// Returns the index of the operation to execute next. Skipped ones reply with null.
    #[inline]
    pub(crate) fn next(&mut self, store: &mut Store, ops: &[Op], replies: &mut ReplyBuf) -> Option<usize> {
        let skip = store.take_skip();
        if skip > 0 && self.has_started() && self.is_transaction {
            let skipped = skip.min(ops.len() - self.next);
            for _ in 0..skipped {
                replies.reply(ReplyRef::Null);
            }
            self.next += skipped;
        }
        if self.next == 0 || self.next == ops.len() {
            store.clear_register();
        }
        ops.get(self.next)?;
        self.next += 1;
        Some(self.next - 1)
    }

    /// Makes [`Self::next`] return the current operation again. It must have had no effect, or know where to continue.
    pub(crate) fn repeat(&mut self) {
        self.next -= 1;
    }

    /// Locates the key of the current operation, and prefetches those of the next ones.
    #[inline]
    pub(crate) fn locate(&mut self, store: &Store, ops: &[Op]) -> KeyLocation {
        let current = self.next - 1;
        if !self.located.contains(&current) {
            self.located = current..ops.len().min(current + PREFETCH_BATCH);
            let ops = &ops[self.located.clone()];
            store.prefetch_for(ops, store.prefetch_keys(ops.iter().map(|op| &op.key), &mut self.locations));
        }
        self.locations[current - self.located.start]
    }
}
