//! Runs a script against the store, and commits or undoes its effects.

mod host;
mod locate;

use super::sequence::Sequence;
use super::{Mutated, Target};
use crate::base::counters::Counter;
use crate::base::error::{Reason, RequestError};
use crate::base::hlc::UnixMs;
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::op::Op;
use crate::base::reply::{RERUN, ReplySink, Wire};
use crate::base::slot::Partition;
use crate::commands::ErrorText;
use crate::commands::eval::{Call, is_script};
use crate::commands::store::send;
use crate::protocol::resp::encode::ReplyBuf;
use crate::script::{self, Failure, Host};
use crate::storage::store::{DISK_FULL, OUT_OF_MEMORY, Store};
use host::ScriptHost;

impl Store {
    #[inline(never)]
    pub(super) fn run_script(&mut self, target: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: Mutated<'_>) {
        let Some(call) = Call::decode_any(op) else { return send(&Err("ERR malformed operation".into()), sink) };
        let mut buffer = std::mem::take(&mut self.scripts.buffer);
        let bytes_max = self.scripts.memory_bytes_max.map(|max| max.max(self.memory_bytes()));
        let live_bytes = self.usage().live_bytes;
        let savepoint = self.savepoint();
        self.reads.is_untouched |= call.client.is_untouched;

        let mut host = ScriptHost::new(self, target, op, &call);
        let mut result = script::execute(&call, Some(&mut host), sink.encoding(), &mut buffer);
        if host.store.scripts.needs_quorum
            && let Err(late) = host.check_time()
        {
            result = Err(Failure::Stopped(late));
        }

        let is_rerun = |text: &ErrorText| RequestError::parse(&text.0).reason == Reason::Rerun;
        let needs_source = call.lacks_source() && matches!(&result, Err(Failure::Stopped(text)) if is_rerun(text));
        let rerun = host.rerun().or_else(|| needs_source.then(|| RERUN.into()));
        if rerun.is_none() && !(host.needs_time && host.store.scripts.may_change_thread) {
            host.calls.report_counts(&host.store.scripts.control);
        }

        let monitored = host.calls.monitor_message();
        let ScriptHost { writes, messages, needs_time, .. } = host;
        self.reads.is_untouched = self.reads.is_on_follower;
        self.scripts.needs_thread = needs_time && self.scripts.may_change_thread;

        let runs_again = rerun.is_some();
        if let Some(rerun) = rerun {
            self.scripts.is_postponed = true;
            result = Err(Failure::Stopped(rerun));
        } else if self.is_disk_full && self.usage().live_bytes > live_bytes {
            result = Err(Failure::Stopped(DISK_FULL.into()));
        } else if bytes_max.is_some_and(|max| self.memory_bytes() > max) {
            self.counters.inc(Counter::OutOfMemory);
            result = Err(Failure::Stopped(OUT_OF_MEMORY.into()));
        }

        if let Err(Failure::Stopped(_)) = result {
            self.data.roll_back(savepoint);
        } else {
            self.data.release(savepoint);
            for (key, entry) in &writes {
                mutated(key, entry.as_ref());
            }
            self.scripts.messages.extend(messages);
            self.scripts.messages.extend(monitored);
        }
        self.stay_within_budget(target.table, target.key);

        match result {
            Ok(()) => script::send_reply(&buffer, sink),
            Err(_) if self.scripts.needs_thread => {}
            Err(Failure::Stopped(text)) if !runs_again => {
                self.scripts.stopped = Some(ErrorText(text.0.clone()));
                send(&Err(text), sink);
            }
            Err(Failure::Raised(text)) => script::send_error(&text, sink),
            Err(Failure::Stopped(text)) => send(&Err(text), sink),
        }

        if buffer.capacity() <= LARGE_VALUE_BYTES {
            self.scripts.buffer = buffer;
        }
    }

    /// Runs a transaction up to its last script and undoes it, to learn whether it could stop halfway for an undeclared
    /// key. If so, returns the index and the reply of that script.
    pub(crate) fn find_undeclared(&mut self, ops: &[Op], now: UnixMs) -> Option<(usize, ErrorText)> {
        let last = ops.iter().rposition(is_script).filter(|last| *last > 0)?;
        let may_need_quorum =
            self.scripts.needs_quorum || self.policy.is_replicated() && self.policy.keyspaces().has_immutable();
        if !may_need_quorum && !self.has_cold() && !self.may_lack_values(Partition::of(&ops[last].key)) {
            return None;
        }

        // The real run must see the same time and make the same random choices.
        self.scripts.trial_us = self.scripts.clock.as_ref().map(|clock| clock());
        let rng = self.execution.rng().clone();
        let trial = self.savepoint();

        let mut sequence = Sequence::new(true);
        let mut found = None;
        let mut ignored = ReplyBuf::default();
        while found.is_none()
            && let Some(n) = sequence.next(self, &ops[..=last], &mut ignored)
        {
            let op = &ops[n];
            let target = self.target(&ops[n].key, now);
            if is_script(op)
                && let Some(call) = Call::decode(op)
            {
                let savepoint = self.savepoint();
                let mut host = ScriptHost::new(self, target, op, &call);
                let result = script::execute(&call, Some(&mut host), Wire::Resp2, &mut Vec::new());
                found = host.rerun().map(|error| (n, error));
                drop(host);
                if let Err(Failure::Stopped(_)) = result {
                    self.data.roll_back(savepoint)
                } else {
                    self.data.release(savepoint)
                }
            } else {
                self.execute_nested(op, now, &mut ignored, &mut |_, _| {});
            }
            ignored.clear();
        }

        self.data.roll_back(trial);
        self.clear_register();
        *self.execution.rng() = rng;
        found
    }

    /// Returns true if another replica may have values that were evicted here.
    fn may_lack_values(&self, partition: Partition) -> bool {
        self.policy.is_replicated() && self.has_evicted(partition)
    }
}
