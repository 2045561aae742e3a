//! Refuses growing writes at the memory limit and on a full disk. Only the leader does so, and never for part of a
//! transaction or script.

use super::StateMachine;
use crate::base::counters::{Counter, Counters};
use crate::base::limits::HUGE_VALUE_BYTES;
use crate::base::memory::PLAIN_COPIES;
use crate::base::op::{Op, OpKind};
use crate::base::reply::{ReplyRef, ReplySink};
use crate::commands::eval::is_script;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::memory::growth::adds_data;
use crate::storage::store::{DISK_FULL, OUT_OF_MEMORY};

/// The keys evicted before a write. The rest follow after its call, or in later batches if the limit was lowered.
const EVICTED_PER_WRITE: usize = 200;
/// Flushed keys are freed faster than writes can replace them.
const FREED_PER_WRITE: usize = 16;

impl StateMachine {
    pub(crate) fn take_counters(&mut self) -> Counters {
        std::mem::take(&mut self.store.counters)
    }

    /// Sets what a command may use while it runs.
    pub(crate) fn set_spare_bytes(&mut self, bytes: usize) {
        self.store.memory.given_spare_bytes = Some(bytes);
    }

    /// Evicts for `bytes` more, if the policy allows. Returns false, and counts the refusal, if they cannot fit.
    pub(super) fn has_room(&mut self, bytes: usize) -> bool {
        let fits = bytes == 0 || self.memory_bytes_max.is_none_or(|max| self.unevictable_bytes() + bytes <= max);
        if fits && bytes > 0 {
            self.store.memory.free(FREED_PER_WRITE);
            self.evict_for(bytes, EVICTED_PER_WRITE);
        }
        self.store.counters.add(Counter::OutOfMemory, u64::from(!fits));
        fits
    }

    /// Checks that operations fit together. If they do not, answers each with an error.
    pub(super) fn admit(&mut self, ops: &[Op], replies: &mut ReplyBuf) -> bool {
        if self.store.is_disk_full && ops.iter().any(adds_data) {
            refuse_all(ops, DISK_FULL, replies);
            return false;
        }

        // A single script is not refused in advance, because it may free memory. It runs, and is undone if it grows
        // beyond the limit. That does not work with history, which is recorded after the script's check.
        let is_undoable = matches!(ops, [op] if is_script(op) && !self.records_history(op));
        self.store.memory.shard_limit = self.memory_bytes_max;
        let evictable = self.store.memory_bytes().saturating_sub(self.unevictable_bytes());
        self.store.scripts.memory_bytes_max = self.memory_bytes_max.filter(|_| is_undoable).map(|max| max + evictable);

        let admitted = if self.memory_bytes_max.is_none() || is_undoable { Ok(()) } else { self.make_room_for(ops) };
        if let Err(error) = admitted {
            refuse_all(ops, error, replies);
        }
        admitted.is_ok()
    }

    fn make_room_for(&mut self, ops: &[Op]) -> Result<(), &'static str> {
        let bytes = ops.iter().map(|op| self.growth(op)).sum();
        if bytes >= HUGE_VALUE_BYTES {
            // The log entry is one copy. Only a single value shares the memory of its request.
            self.store.check_copies(ops.len().min(PLAIN_COPIES), bytes)?;
        }
        if self.has_room(bytes) { Ok(()) } else { Err(OUT_OF_MEMORY) }
    }

    pub(super) fn records_history(&self, op: &Op) -> bool {
        self.store.policy.keyspaces().of(&op.key).is_some_and(|rule| rule.history > 0)
    }

    /// Estimates the memory that an operation adds. Returns 0 for those that Redis allows at its memory limit.
    fn growth(&self, op: &Op) -> usize {
        use OpKind::*;

        // A write beyond the end of a string fills the gap with zeros.
        let padding =
            |offset: usize| offset.min(self.store.value_bytes_max).saturating_sub(self.store.value_bytes(&op.key));
        let extra = match op.act {
            _ if !op.act.writes() => return 0,
            SetRange { offset } => padding(offset as usize),
            SetBit { at, .. } => padding(at as usize / 8),
            _ if adds_data(op) || is_script(op) => 0,
            // A history stores the whole string again when its expiry time changes.
            Expire { .. } | Persist | GetEx { .. } if self.records_history(op) => 0,
            _ => return 0,
        };
        (op.key.len() + op.value.len() + extra).max(1)
    }
}

fn refuse_all(ops: &[Op], error: &'static str, replies: &mut ReplyBuf) {
    for _ in ops {
        replies.reply(ReplyRef::Error(error.into()));
    }
}
