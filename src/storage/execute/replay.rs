//! Repeats the writes that a transaction's driver has executed on copies, and commits or undoes them.

use bytes::Bytes;

use super::{Mutated, Target, error};
use crate::base::hlc::{UnixMs, Version};
use crate::base::op::Op;
use crate::base::reply::{KEY_CHANGED, ReplyRef, ReplySink};
use crate::commands::local_copy;
use crate::commands::replay::{Ending, Found, Replay};
use crate::protocol::record::encode;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::store::Store;

impl Store {
    #[inline(never)]
    pub(super) fn run_replay(&mut self, target: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: Mutated<'_>) {
        let Some(replay) = Replay::decode(op) else { return sink.reply(error("ERR malformed operation")) };
        let mut replies = ReplyBuf::new(sink.encoding());
        // Versions come from this node's clock. The driver has checked the memory limit for the whole transaction.
        self.hlc.pin(Some(target.now));
        let spare_bytes = self.memory.spare_bytes();
        let limit = self.memory.set_limit(0);
        self.replay_steps(target, &replay, spare_bytes, &mut replies, &mut |key, entry| mutated(key, entry));
        self.memory.set_limit(limit);
        self.hlc.pin(None);
        self.stay_within_budget(target.table, target.key);
        super::forward(&replies, sink);
    }

    fn replay_steps(
        &mut self,
        target: Target<'_>,
        Replay { bases, writes, ending }: &Replay,
        spare_bytes: usize,
        replies: &mut ReplyBuf,
        mutated: Mutated<'_>,
    ) {
        let mut sources = writes.iter().filter_map(|step| local_copy::source(&step.op));
        if !sources.all(|(key, version)| self.copy_version(key, version).is_some())
            || !bases.iter().all(|(key, base)| self.restore_base(key, *base, target.now))
        {
            return replies.reply(ReplyRef::Error(KEY_CHANGED.into()));
        }

        let mut ignored = ReplyBuf::default();
        if let Ending::Commit = ending {
            for key in bases.keys() {
                self.drop_kept(key);
            }
            for step in writes {
                self.execute_step(step, &mut ignored, mutated);
            }
            return replies.reply(ReplyRef::Ok);
        }

        if self.execution.lacks_copy(target.key.bytes) {
            self.keep_for_commit(&Bytes::copy_from_slice(target.key.bytes), target.now);
        }

        let may_write = !writes.is_empty() || matches!(ending, Ending::Try(step) if step.op.act.writes());
        let savepoint = may_write.then(|| self.savepoint());
        for step in writes {
            self.execute_step(step, &mut ignored, &mut |_, _| {});
        }

        match ending {
            Ending::Try(step) => {
                let given = self.memory.given_spare_bytes.replace(spare_bytes);
                self.execute_step(step, replies, &mut |_, _| {});
                self.memory.given_spare_bytes = given;
            }
            Ending::Read { key, now, bytes_max } => {
                self.read_whole(key, now.unwrap_or(target.now), *bytes_max, replies)
            }
            Ending::Commit => unreachable!("handled above"),
        }

        if let Some(savepoint) = savepoint {
            self.data.roll_back(savepoint);
        }
    }

    /// Returns true if the key has the value that the transaction saw. Restores one that has expired or was evicted.
    fn restore_base(&mut self, key: &Bytes, base: Option<Version>, now: UnixMs) -> bool {
        let Some(base) = base else { return self.live_version(key, now).is_none() };
        if let Some(entry) = self.stored(key) {
            return entry.version() == base;
        }
        let Some(copy) = (self.version(key) <= base).then(|| self.execution.take_copy(key, base)).flatten() else {
            return false;
        };
        self.insert_copy(&copy);
        self.execution.kept.insert(key.clone(), Some(copy));
        true
    }

    fn read_whole(&mut self, key: &[u8], now: UnixMs, bytes_max: usize, replies: &mut ReplyBuf) {
        let Some(version) = self.live_version(key, now) else { return replies.reply(ReplyRef::Null) };
        let bytes = self.memory_of(key);
        let entry = (bytes <= bytes_max).then(|| self.whole_entry(key)).flatten();
        replies.reply(ReplyRef::Bulk(&encode(&Found {
            version,
            bytes,
            entry: entry.as_ref().map(|entry| entry.as_ref()),
        })));
    }
}
