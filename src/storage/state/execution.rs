//! The state that one operation leaves for the next: skips, the register, random numbers and the copies for commits.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::base::hlc::Version;
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::op::{Op, OpKind, RenameStep};
use crate::storage::table::ValueCopy;

/// The register that holds a value between the steps of a multi-key command.
pub(in crate::storage) enum Register {
    Empty,
    /// A key with its value and metadata.
    Loaded(ValueCopy),
    /// An intermediate result of `BITOP`, and the bytes that it has processed.
    Folded(Vec<u8>, u64),
    /// A step of `BITOP` has failed with this error, so nothing is stored.
    Failed(&'static str),
}

pub(in crate::storage) struct Execution {
    /// Number of following operations to skip.
    pub(crate) skip: usize,
    register: Register,
    /// Reused for the replies of generic commands.
    pub(crate) reply_buffer: Vec<u8>,
    rng: SmallRng,
    /// In a Raft group: the size of the current call's history records, and whether a write was refused for it.
    pub(crate) history_bytes: usize,
    pub(crate) is_history_full: bool,
    /// Copies of locked values that may vanish before their transaction commits. `None` for an offloaded value.
    pub(crate) kept: BTreeMap<Bytes, Option<ValueCopy>>,
}

impl Execution {
    pub(crate) fn new(seed: u64) -> Self {
        let (skip, reply_buffer, history_bytes, is_history_full, kept) = Default::default();
        let register = Register::Empty;
        let rng = SmallRng::seed_from_u64(seed);
        Self { skip, register, reply_buffer, rng, history_bytes, is_history_full, kept }
    }

    /// Call this when `op` is refused, because a refused `RENAME` must keep its source.
    pub(crate) fn refuse(&mut self, op: &Op) {
        if let OpKind::Unload { skip } | OpKind::Renaming(RenameStep::Unload { skip }) = op.act {
            self.skip = skip as usize;
        }
    }

    /// Like [`Self::refuse`], for a rule that may also refuse the source.
    pub(crate) fn refuse_either_key(&mut self, op: &Op) {
        match op.act {
            OpKind::Renaming(RenameStep::Load { skip }) => self.skip = skip as usize,
            _ => self.refuse(op),
        }
    }

    #[inline]
    pub(crate) fn replace_register(&mut self, new: Register) -> Register {
        std::mem::replace(&mut self.register, new)
    }

    pub(crate) fn has_bitop_result(&self) -> bool {
        matches!(self.register, Register::Folded(..))
    }

    #[inline]
    pub(crate) fn reuse_buffer(&mut self, buffer: Vec<u8>) {
        if buffer.capacity() <= LARGE_VALUE_BYTES {
            self.reply_buffer = buffer;
        }
    }

    /// For commands that pick random elements.
    #[inline]
    pub(crate) fn rng(&mut self) -> &mut SmallRng {
        &mut self.rng
    }

    /// Returns true if `key` must be kept, but has not been copied yet.
    pub(crate) fn lacks_copy(&self, key: &[u8]) -> bool {
        self.kept.get(key).is_some_and(Option::is_none)
    }

    pub(crate) fn take_copy(&mut self, key: &[u8], version: Version) -> Option<ValueCopy> {
        self.kept.get_mut(key)?.take_if(|copy| copy.version() == version)
    }
}
