//! Counts, samples and flushes databases.

use actix::{Message, MessageResult};
use bytes::Bytes;
use tokio::time::Instant;

use super::deferred::{FallibleReply, NeedsValues};
use super::outbound::Outbound;
use super::persistence::Persistence;
use super::{DeferredReply, Executed, Flush, Keys, StoreActor};
use crate::base::formats::Formats;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::WalkCursor;

/// One step of `KEYS`. Returns the stored keys, and the next step.
#[derive(Message)]
#[rtype(result = "(Vec<Bytes>, Option<KeysFrom>)")]
pub(super) struct KeysFrom {
    pub(super) keys: Keys,
    pub(super) from: WalkCursor,
    /// When the first step ran.
    pub(super) started: Option<Instant>,
}

handlers!(
    fn handle(self: &mut StoreActor, KeysFrom { keys, from, started }: KeysFrom) -> MessageResult<KeysFrom> {
        let (monotonic, now) = self.clock.both();
        let started = started.unwrap_or(monotonic);
        // Keeps a long `KEYS`, and the requests that wait for it, from timing out.
        self.clock.note_progress(started);

        let (found, next) = self.core.keys_from(|p| keys.partitions.contains(p), &keys.pattern, from, now);
        MessageResult((found, next.map(|from| KeysFrom { keys, from, started: Some(started) })))
    }

    fn handle(self: &mut StoreActor, flush: Flush) -> DeferredReply<Flush> {
        match self.flush(None, flush) {
            Some(executed) => self.after_persist(executed),
            None => DeferredReply::now(Executed::default().in_doubt()),
        }
    }

    fn handle(self: &mut StoreActor, FlushIn(database, flush): FlushIn) -> DeferredReply<FlushIn> {
        match self.flush(database, flush) {
            Some(executed) => self.after_persist(executed),
            None => DeferredReply::now(Executed::default().in_doubt()),
        }
    }
);

/// Flushes one database, or all.
#[derive(Message)]
#[rtype(result = "Executed")]
pub(super) struct FlushIn(pub(super) Option<u8>, pub(super) Flush);

impl NeedsValues for FlushIn {
    fn refused(&self, text: &'static str) -> Executed {
        let Self(_, flush) = self;
        flush.refused(text)
    }
}

impl StoreActor {
    /// Returns `None` if the flush is refused.
    fn flush(&mut self, database: Option<u8>, flush: Flush) -> Option<Executed> {
        let now = self.clock.unix_ms();
        let has_disk_failed = || self.persistence.as_ref().is_some_and(Persistence::is_failed);
        // `lost_bootstrap` means that this node's data comes from a cluster bootstrap that another has superseded.
        if now > flush.begin_by || self.lost_bootstrap.is_some() || has_disk_failed() {
            return None;
        }
        let has_advanced_clock = self.core.stamps_above(flush.above, now);
        if !has_advanced_clock {
            return None;
        }

        // Flushing whole partitions needs no records of format 4. That is safe only on a single node, because
        // another replica may already have keys in other databases.
        let has_databases = self.replicated
            || self.core.formats().contains(Formats::V4)
            || self.view.load().formats().get().contains(Formats::V4);
        let database = database.filter(|database| has_databases || *database != 0);

        let mut out = Outbound::default();
        for partition in self.core.partitions().filter(|p| flush.partitions.contains(*p)) {
            if let Some(database) = database {
                let (key, record) = self.core.flush_database(database, partition, now);
                if self.replicated {
                    out.entry(partition.0.into(), &key, record, None, None);
                }
            } else {
                let flush_version = self.core.flush(partition, now);
                if self.replicated {
                    out.flush(partition, flush_version);
                }
            }
        }

        if matches!(database, None | Some(0)) {
            self.core.watch_log().record_flush();
        }
        self.wake_watchers();
        Some(self.replicate(out, flush.level, ReplyBuf::default()))
    }
}
