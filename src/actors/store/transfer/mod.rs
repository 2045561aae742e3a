//! Fetches values that this replica lacks: the base of a delta, the value of a reference, or a key that it may have
//! evicted. Records that arrive meanwhile are kept in a backlog and applied afterwards. See ADR 0028.
//!
//! A *delta* is a record with only an edit, which applies to one version of the value, its *base*. A *reference* stands
//! for a value that is too large for a record, and must be copied in chunks.

mod client;
mod source;
mod waiting;

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;

pub(crate) use self::source::ReadChunk;
pub(crate) use self::waiting::{MayHaveEvicted, is_partial};
use super::{MergeResult, Persistence, Record, StoreActor};
use crate::actors::runtime::task::spawn;
use crate::base::counters::Counter;
use crate::base::encoding::Encoding;
use crate::base::entry::{Entry, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::round_trip::RoundTrip;
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::protocol::native::{QuorumWriteMeta, Refusal};
use crate::storage::Snapshot;

/// Bounds per store. Records beyond them are refused and left to repair.
const FETCHES_MAX: usize = 16 * 1024;
const BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Records applied per message.
const REPLAYED_MAX: usize = 128;
/// Records applied for each one that arrives. More than one lets a busy key catch up.
const REPLAYED_PER_MERGE: usize = 2;
/// Acknowledgements wait for a fetch until it has this age. After that, its records are refused at once.
const SLOW_AFTER_MS: u64 = 100;
/// Round trips by which `SLOW_AFTER_MS` grows between distant sites.
const SLOW_ROUND_TRIPS: u64 = 1;
/// A failed fetch is repeated until it has this age, which exceeds the request timeout.
const RETRY_FOR_MS: u64 = 30_000;

/// The transfers of one store.
#[derive(Default)]
pub(super) struct Transfers {
    fetches: BTreeMap<Bytes, Fetch>,
    /// Keys whose fetch has not started.
    queued: Vec<Bytes>,
    last_id: u64,
    backlog_bytes: usize,
    permits: Rc<client::Permits>,
    waiting: VecDeque<waiting::Waiter>,
    snapshots: source::Snapshots,
}

/// The fetch of one key's value.
struct Fetch {
    id: u64,
    begun: UnixMs,
    /// A command needs the newest value, if any replica has one.
    for_command: bool,
    /// The records that wait for the value.
    backlog: BTreeMap<Version, Record>,
}

impl Transfers {
    pub(super) fn is_fetching(&self) -> bool {
        !self.fetches.is_empty()
    }

    /// Returns the key's fetch, and queues a new one if there is none.
    fn fetch(&mut self, key: &[u8], now: UnixMs) -> &mut Fetch {
        self.fetches.entry(Bytes::copy_from_slice(key)).or_insert_with_key(|key| {
            self.queued.push(key.clone());
            self.last_id += 1;
            Fetch { id: self.last_id, begun: now, for_command: false, backlog: BTreeMap::new() }
        })
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(fetch) = self.fetches.remove(key) {
            self.backlog_bytes -= fetch.backlog.values().map(Record::memory).sum::<usize>();
        }
    }

    /// Abandons the fetches of partitions whose data is dropped.
    pub(super) fn cancel(&mut self, partitions: PartitionSet) {
        let keys: Vec<_> = self.fetches.keys().filter(|key| partitions.contains(Partition::of(key))).cloned().collect();
        for key in &keys {
            self.remove(key);
        }
    }

    pub(super) fn is_slow(&self, key: &[u8], now: UnixMs, round_trip: RoundTrip) -> bool {
        let slow_ms = round_trip.allow_ms(SLOW_AFTER_MS, SLOW_ROUND_TRIPS);
        self.fetches.get(key).is_some_and(|fetch| !fetch.backlog.is_empty() && fetch.begun + slow_ms <= now)
    }
}

impl Record {
    fn entry(&self) -> Option<&Entry> {
        match self {
            Self::Entry { entry, .. } | Self::Known { entry, .. } => Some(entry),
            Self::Floor { .. } => None,
        }
    }

    fn quorum_meta(&self) -> Option<QuorumWriteMeta> {
        if let Self::Entry { counted, .. } = self { *counted } else { None }
    }

    fn is_delta(&self) -> bool {
        self.entry().is_some_and(|entry| entry.as_ref().encoding() == Some(Encoding::Delta))
    }

    fn memory(&self) -> usize {
        let (Self::Entry { key, entry, answered, .. } | Self::Known { key, entry, answered }) = self else { return 0 };
        let reply_bytes = answered.as_deref().map_or(0, |(_, _, reply)| reply.len());
        2 * size_of::<Self>() + key.len() + entry.as_ref().value_len() + reply_bytes
    }

    /// A copy that does not keep the received frame in memory.
    fn detached(&self) -> Self {
        let mut copy = self.clone();
        if let Self::Entry { key, entry, answered, .. } | Self::Known { key, entry, answered } = &mut copy {
            *key = Bytes::copy_from_slice(key);
            *entry = entry.as_ref().to_entry();
            if let Some((_, _, reply)) = answered.as_deref_mut() {
                *reply = Bytes::copy_from_slice(reply);
            }
        }
        copy
    }
}

impl StoreActor {
    /// Merges a record, or keeps it until the value that it needs has been fetched.
    #[inline]
    pub(super) fn merge_or_fetch(&mut self, record: &Record, now: UnixMs) -> MergeResult {
        let result = self.merge_one(record, now);
        match result {
            MergeResult::Refused(Refusal::Missing) => self.add_to_backlog(record, now),
            // The sender is refused, but it has applied the delta, and its next one builds on it. Keeping this one can
            // save fetching the whole value then.
            MergeResult::Refused(Refusal::Lease | Refusal::Route) if record.is_delta() => {
                self.add_to_backlog(record, now)
            }
            _ => {}
        }

        if self.transfers.is_fetching()
            && let Some(key) = record.key()
        {
            self.replay(key, REPLAYED_PER_MERGE, now);
        }
        result
    }

    /// Returns true if the key has a later write of the coordinator of `entry`. That is no conflict: a fetched value
    /// can overtake the records that led to it.
    pub(super) fn was_overtaken(&self, key: &[u8], entry: EntryRef<'_>, meta: Option<QuorumWriteMeta>) -> bool {
        let version = entry.version;
        let present = self.core.version(key);
        let is_leased = meta.and_then(|meta| meta.lease).is_some_and(|ballot| ballot.origin == version.origin);
        let is_partial = matches!(entry.encoding(), Some(Encoding::Delta | Encoding::Reference));
        present > version && present.origin == version.origin && (is_leased || is_partial)
    }

    fn add_to_backlog(&mut self, record: &Record, now: UnixMs) {
        let (Some(key), Some(entry)) = (record.key(), record.entry()) else { return };
        let transfers = &mut self.transfers;
        let has_room = transfers.fetches.len() < FETCHES_MAX || transfers.fetches.contains_key(key);
        if !has_room || transfers.backlog_bytes >= BACKLOG_BYTES_MAX {
            self.counters.inc(Counter::FetchRecordsDropped);
            return;
        }

        let backlog = &mut transfers.fetch(key, now).backlog;
        let meta = record.quorum_meta();
        if let Some(kept) = backlog.get_mut(&entry.version) {
            // A delta or a quorum write replaces a record of the same version, unless that is a delta itself.
            let replaces = !kept.is_delta() && (record.is_delta() || meta.is_some());
            if !replaces {
                // The latest lease decides whether the value may be installed.
                if let Record::Entry { counted, .. } = kept {
                    *counted = meta.or(*counted);
                }
                return;
            }
        }

        let replaced = backlog.insert(entry.version, record.detached());
        transfers.backlog_bytes += record.memory();
        transfers.backlog_bytes -= replaced.as_ref().map_or(0, Record::memory);
    }

    /// Applies up to `limit` records of the backlog, and ends the fetch after the last. Returns true at the limit.
    fn replay(&mut self, key: &Bytes, limit: usize, now: UnixMs) -> bool {
        for _ in 0..limit {
            let Some(fetch) = self.transfers.fetches.get(key) else { return false };
            let Some((&version, oldest)) = fetch.backlog.first_key_value() else { return false };
            let mut record = oldest.clone();
            let bytes = record.memory();

            if let Record::Entry { counted: counted @ Some(_), answered, .. } = &mut record
                && self.check_merge(key, version, *counted, now).is_err()
            {
                // The write no longer counts towards its quorum, so it is merged as repair would merge it.
                *counted = None;
                *answered = None;
            }

            if self.core.version(key) <= version {
                let result = self.merge_one(&record, now);
                if matches!(result, MergeResult::Refused(_)) {
                    return false;
                }
            }

            self.transfers.backlog_bytes -= bytes;
            let Some(fetch) = self.transfers.fetches.get_mut(key) else { return false };
            fetch.backlog.pop_first();
            // A key is unknown if it has no value here, unless this store deleted it.
            let command_waits = || fetch.for_command && self.core.is_unknown(key);
            if fetch.backlog.is_empty() && !command_waits() {
                self.transfers.remove(key);
            }
        }
        true
    }

    /// Starts the queued fetches.
    fn start_fetches(&mut self, ctx: &Context<Self>) {
        let queued = std::mem::take(&mut self.transfers.queued);
        for keys in queued.chunks(client::LOOKUP_KEYS_MAX) {
            let wanted = keys.iter().filter_map(|key| {
                let fetch = self.transfers.fetches.get(key)?;
                let at_least = fetch.backlog.keys().next().copied();
                let watermark = self.core.gc_watermark(Partition::of(key));
                Some(client::Wanted { key: key.clone(), id: fetch.id, at_least, watermark })
            });

            let client = client::Client {
                store: ctx.address(),
                replication: self.replication.clone(),
                view: self.view.load_full(),
                permits: self.transfers.permits.clone(),
            };
            spawn(client.run(wanted.collect()));
        }
    }

    /// Installs a fetched value. Returns true if another coordinator's lease prevents that for now.
    fn install(&mut self, key: &Bytes, snapshot: &Snapshot, now: UnixMs) -> bool {
        let Some(fetch) = self.transfers.fetches.get(key) else { return false };
        let version = snapshot.entry.version;

        // Records in the backlog have passed the write fence, so any later version passes it too.
        let is_current = match fetch.backlog.keys().next() {
            Some(first) => *first <= version,
            None => !self.core.supersedes_value(key, &snapshot.entry),
        };

        // The lease holder may have asked for this version, although another coordinator wrote it.
        let meta = fetch.backlog.range(version..).next_back().and_then(|(_, record)| record.quorum_meta());
        let mut admitted = self.check_merge(key, version, meta, now);
        if admitted.is_err() {
            // Try again under the rules for repair.
            admitted = self.check_merge(key, version, None, now);
        }
        if admitted.is_err() {
            return true;
        }

        if is_current {
            let is_installed = self.core.install(key, snapshot, now);
            if is_installed {
                self.counters.inc(Counter::ValuesFetched);
            }
        }
        false
    }

    /// Ends a fetch, or repeats it if that may help. Senders repair the records that are dropped here.
    fn end_fetch(&mut self, key: Bytes, ending: Ending, now: UnixMs) {
        let Some(fetch) = self.transfers.fetches.get(&key) else { return };
        let repeats = match ending {
            // Another lookup may help if the backlog now starts at another version.
            Ending::NotFound(version) => fetch.backlog.keys().next().is_some_and(|first| Some(*first) != version),
            Ending::Installed => !fetch.backlog.is_empty(),
            Ending::Failed | Ending::Corrupt => true,
        };

        if matches!(ending, Ending::Failed | Ending::Corrupt) {
            self.counters.inc(Counter::FetchesFailed);
        }
        if matches!(ending, Ending::Corrupt) {
            self.counters.inc(Counter::ChecksumMismatches);
        }

        if repeats && now < fetch.begun + RETRY_FOR_MS {
            self.transfers.queued.push(key);
        } else {
            self.transfers.remove(&key);
        }
    }

    /// Repeats failed fetches, and expires waiting messages and unused snapshots.
    pub(super) fn tick_transfers(&mut self, ctx: &mut Context<Self>) {
        self.transfers.snapshots.expire(self.clock.unix_ms());
        self.start_fetches(ctx);
        self.resume_waiters(ctx);
    }
}

/// A step of a running fetch. Returns true if the fetch must continue with the same step.
#[derive(Message)]
#[rtype(result = "bool")]
struct Advance {
    key: Bytes,
    id: u64,
    step: Step,
}

enum Step {
    /// Checks that the version being copied, if known, is still needed.
    Copy(Option<Version>),
    Install(Arc<Snapshot>),
    Replay,
    End(Ending),
}

#[derive(Clone, Copy)]
enum Ending {
    Installed,
    /// No replica has the key, or none has at least this version.
    NotFound(Option<Version>),
    Failed,
    Corrupt,
}

handlers!(
    fn handle(self: &mut StoreActor, Advance { key, id, step }: Advance, ctx: &mut Context<Self>) -> bool {
        if self.persistence.as_ref().is_some_and(Persistence::is_failed) {
            self.transfers.remove(&key);
        }
        if self.transfers.fetches.get(&key).is_none_or(|fetch| fetch.id != id) {
            return false;
        }

        let now = self.clock.unix_ms();
        let has_more = self.replay(&key, REPLAYED_MAX, now);
        let continues = match step {
            Step::Copy(version) => version.is_none_or(|version| self.core.version(&key) <= version),
            Step::Install(snapshot) => self.install(&key, &snapshot, now),
            Step::Replay => has_more,
            Step::End(ending) => {
                self.end_fetch(key, ending, now);
                false
            }
        };

        self.after_writes(now);
        self.send_pending_events();
        // There is no reply to defer, but the changes must join a commit batch.
        self.after_persist::<super::Merge>(super::Merged::default());
        self.resume_waiters(ctx);
        continues
    }
);
