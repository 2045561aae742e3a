//! Offloads values to disk and fetches them on demand. A message that needs an offloaded value waits while the store
//! serves others. The rules are in `storage::memory::cold` and the I/O in `disk::cold`.

use actix::prelude::*;
use bytes::Bytes;

use super::deferred::{Dispatch, FallibleReply, Fetch, Fetched, NeedsValues, Queue, ReplyState};
use super::persistence::Persistence;
use super::{
    DeferredReply, Execute, Executed, Flush, Held, Merge, Merged, Peek, PurgeStale, QuorumRead, QuorumReadReply,
    Record, Restamp, StoreActor, Unread,
};
use crate::base::counters::Counter;
use crate::base::encoding::Encoding;
use crate::base::entry::Entry;
use crate::base::hlc::Version;
use crate::base::limits::BATCH_REPLY_BYTES_MAX;
use crate::commands::generic;
use crate::disk::ColdStore;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::is_blind;

const UNREADABLE: &str = "MISCONF the disk of this node can't be read, applied: no";
const TOO_MUCH: &str = "BUSY too much is being read from disk, ask for fewer keys at a time, applied: no";
/// Maximum bytes being fetched per store; messages beyond it are refused. A single value may exceed it.
const FETCHED_BYTES_MAX: usize = BATCH_REPLY_BYTES_MAX;

impl NeedsValues for Execute {
    fn overwritten_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.ops.iter().filter(|op| is_blind(op)).map(|op| &op.key)
    }

    fn other_keys(&self) -> impl Iterator<Item = Bytes> {
        self.ops.iter().flat_map(generic::other_stored_keys)
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.ops.iter().filter(|op| !is_blind(op)).map(|op| &op.key)
    }

    fn refused(&self, why: &'static str) -> Executed {
        Executed { replies: ReplyBuf::errors(self.wire, self.ops.len(), why), ..Executed::default() }
    }
}

impl NeedsValues for Peek {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.0.iter()
    }

    fn refused(&self, _: &'static str) -> Result<Vec<Option<Entry>>, Unread> {
        Err(Unread)
    }
}

impl NeedsValues for QuorumRead {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.questions.iter().map(|question| &question.key)
    }

    fn refused(&self, _: &'static str) -> QuorumReadReply {
        // `OtherRoute` makes the coordinator discount this replica.
        let held = self.questions.iter().map(|_| Held::OtherRoute).collect();
        let known = self.questions.iter().map(|_| None).collect();
        QuorumReadReply { ballot: Version::ZERO, held, answered: Vec::new(), known }
    }
}

impl NeedsValues for Restamp {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().map(|(_, key, _)| key)
    }

    fn refused(&self, _: &'static str) -> Executed {
        // Report a missed consistency level: a write that was not restamped can still be lost.
        Executed::default().in_doubt()
    }
}

impl NeedsValues for PurgeStale {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().map(|(key, _)| key)
    }

    fn refused(&self, _: &'static str) -> Result<(), Unread> {
        Err(Unread)
    }
}

/// A merge reads only the bases of deltas.
impl NeedsValues for Merge {
    const IS_MERGE: bool = true;

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.0.iter().filter_map(|(_, record)| match record {
            Record::Entry { key, entry, .. } | Record::Known { key, entry, .. }
                if entry.as_ref().encoding() == Some(Encoding::Delta) =>
            {
                Some(key)
            }
            _ => None,
        })
    }

    fn refused(&self, _: &'static str) -> Merged {
        Merged { numbers: self.0.iter().map(|(number, _)| *number).collect(), ..Merged::default() }.in_doubt()
    }
}

impl NeedsValues for Flush {
    fn refused(&self, _: &'static str) -> Executed {
        unreachable!("the message needs no offloaded values")
    }
}

/// Keeps merges in order while one of them fetches values, so that no delta overtakes its base. The peers' limits on
/// unacknowledged records bound it.
#[derive(Default)]
pub(super) struct MergeQueue {
    pub(super) is_fetching: bool,
    waiting: Queue<Merge>,
}

impl<M: NeedsValues> Handler<Fetched<M>> for StoreActor {
    type Result = ();

    fn handle(&mut self, fetched: Fetched<M>, ctx: &mut Self::Context) {
        if M::IS_MERGE {
            self.merges.is_fetching = false;
        }
        self.dispatch_fetched(fetched, ctx);

        // A queued merge may start another fetch, which keeps the rest waiting.
        while !self.merges.is_fetching {
            let Some((merge, respond)) = self.merges.waiting.borrow_mut().pop_front() else { break };
            merge.dispatch(self, ctx).deliver(respond);
        }
    }
}

impl StoreActor {
    /// Loads the fetched values, handles the message that needs them, and unloads them again.
    fn dispatch_fetched<M: NeedsValues>(&mut self, fetched: Fetched<M>, ctx: &mut Context<Self>) {
        let Fetched { message, wanted, bytes, values, respond } = fetched;
        self.fetched_bytes -= bytes;

        let mut loaded = Vec::new();
        for ((key, version), value) in wanted.into_iter().zip(values) {
            match value {
                Ok(Some(value)) => {
                    self.counters.inc(Counter::ColdReads);
                    if self.core.load_decoded(&key, version, &value) {
                        loaded.push((key, version));
                    }
                }
                // The key was overwritten or dropped meanwhile. The message sees its current state.
                _ if self.core.is_cold(&key) != Some(version) => {}
                Ok(None) => {
                    tracing::error!("offloaded value missing from disk; it is lost unless another replica has it");
                    self.core.evict_missing(&key, version);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot read an offloaded value from disk");
                    respond(message.refused(UNREADABLE));
                    return;
                }
            }
        }

        let lacks_values =
            message.keys().cloned().chain(message.other_keys()).any(|key| self.core.is_cold(&key).is_some());
        if lacks_values {
            // Other required values were offloaded meanwhile. Fetch all of them together to avoid a livelock.
            let may_stay = false;
            for (key, version) in loaded.drain(..) {
                self.core.unload_value(&key, version, may_stay);
            }
        }

        self.has_fetched_values = true;
        message.dispatch(self, ctx).deliver(respond);
        self.has_fetched_values = false;

        // Some fetched values stay cached, unless the disk is behind on writing offloaded values.
        let may_stay = self.cold_store().is_some_and(ColdStore::keeps_up);
        for (key, version) in &loaded {
            self.core.unload_value(key, *version, may_stay);
        }
        self.offload();
    }

    /// Like [`Self::with_values`], but keeps the merge behind earlier ones.
    pub(super) fn with_bases(&mut self, merge: Merge, ctx: &Context<Self>) -> Result<Merge, DeferredReply<Merge>> {
        if self.merges.is_fetching {
            return Err(DeferredReply(ReplyState::Queued(Box::new(merge), self.merges.waiting.clone())));
        }
        self.with_values(merge, ctx)
    }

    /// Returns the message if its values are in memory, or else a reply that is deferred or refuses it.
    pub(super) fn with_values<M: NeedsValues>(
        &mut self,
        message: M,
        ctx: &Context<Self>,
    ) -> Result<M, DeferredReply<M>> {
        if !self.core.has_cold() {
            return Ok(message);
        }

        let wanted = self.offloaded_values(&message);
        if wanted.is_empty() {
            return Ok(message);
        }
        let Some(from) = self.cold_store().cloned() else { return Ok(message) };

        let bytes = wanted.iter().map(|(key, _)| self.core.value_bytes(key)).sum();
        let is_alone = self.fetched_bytes == 0 && wanted.len() == 1;
        if self.fetched_bytes + bytes > FETCHED_BYTES_MAX && !is_alone {
            self.counters.inc(Counter::Busy);
            return Err(DeferredReply::now(message.refused(TOO_MUCH)));
        }

        self.fetched_bytes += bytes;
        if M::IS_MERGE {
            self.merges.is_fetching = true;
        }
        let kinds = wanted.iter().map(|(key, _)| self.core.stored_type(key)).collect();
        let fetch = Fetch { message, wanted, bytes, kinds, from, me: ctx.address() };
        Err(DeferredReply(ReplyState::Cold(Box::new(fetch))))
    }

    /// The key and version of each offloaded value that `message` needs, without duplicates.
    fn offloaded_values(&self, message: &impl NeedsValues) -> Vec<(Bytes, Version)> {
        let offloaded = |key: &Bytes| Some((key.clone(), self.core.is_cold(key)?));
        let mut wanted: Vec<_> = message.keys().filter_map(offloaded).collect();
        wanted.extend(message.other_keys().filter_map(|key| offloaded(&key)));
        let immutable = message.overwritten_keys().filter(|key| self.core.policy.keyspaces().immutable(key).is_some());
        wanted.extend(immutable.filter_map(offloaded));

        wanted.sort_unstable();
        wanted.dedup();
        wanted
    }

    /// Offloads values if the store is over its memory budget. Returns true if there were any.
    pub(super) fn offload(&mut self) -> bool {
        let Some(Persistence { cold: Some(cold), .. }) = &self.persistence else { return false };
        // Temporarily fetched values are released first.
        if self.has_fetched_values {
            return false;
        }

        let offloaded = self.core.offload(!cold.is_failed());
        let has_offloaded = !offloaded.is_empty();
        if has_offloaded {
            cold.insert(offloaded.into_iter().map(|offloaded| (offloaded.key, offloaded.version, offloaded.value)));
        }
        has_offloaded
    }
}
