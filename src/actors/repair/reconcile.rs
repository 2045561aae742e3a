//! Repairs divergent keys by fetching, sending or purging them, as `cluster::watermark` decides.
//!
//! Pages are limited by `ENTRIES_AT_ONCE` and `SYNC_BYTES_PER_FRAME`. Bulk transfers move one page at a time per node,
//! with pauses.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::client::{RepairAborted, RepairClient};
use super::window::Window;
use crate::actors::replication::Outgoing;
use crate::actors::runtime::clock::Clock;
use crate::actors::store::shards::Local;
use crate::actors::store::{self, Merge, Peek, Record};
use crate::base::counters::Counter;
use crate::base::encoding::Encoding;
use crate::base::entry::{Entry, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::{SYNC_BYTES_PER_FRAME, SYNC_ENTRIES_PER_FRAME};
use crate::base::slot::Partition;
use crate::cluster::sync::Compared;
use crate::cluster::watermark::{Difference, RepairRules, UnsharedWrites};
use crate::protocol::keyspace::Keyspaces;
use crate::protocol::native::{Answer, Ask, Holding, Key, RecordRef, Refusal, frame};
use crate::storage::Differing;

/// Replication lag that is considered normal.
const IN_FLIGHT_MS: u64 = 2_000;

/// Entries per page, small enough not to delay clients on either node.
const ENTRIES_AT_ONCE: usize = 64;
/// Up to this many entries are transferred without throttling, so that small gaps close at once.
pub(super) const UNPACED_MAX: usize = 64;
/// Ratio of pause to transfer time, which limits bulk transfers to a tenth of the time.
const PAUSE_FACTOR: u32 = 9;
/// Maximum pause between pages.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Divergent keys grouped by repair action, each with its local version.
#[derive(Default)]
struct Plan {
    wanted: Vec<(Bytes, Version)>,
    offered: Vec<(Bytes, Version)>,
    dead: Vec<(Bytes, Version)>,
    discarded: Vec<(Bytes, Version)>,
}

impl Plan {
    fn of(differing: Vec<Differing>, protected: &[bool], rules: RepairRules, keyspaces: &Keyspaces) -> Self {
        let mut plan = Self::default();
        for (Differing { key, ours, theirs }, is_protected) in differing.into_iter().zip(protected) {
            let own = ours.unwrap_or(Version::ZERO);
            let rules = if *is_protected { rules.without_eviction() } else { rules };
            match rules.difference(ours, theirs) {
                // Either set may have siblings that the other lacks.
                _ if ours.is_some() && theirs.is_some() && keyspaces.is_causal(&key) => {
                    plan.wanted.push((key.clone(), own));
                    plan.offered.push((key, own));
                }
                _ if rules.discards(ours, theirs) => plan.discarded.push((key, own)),
                Difference::Wanted => plan.wanted.push((key, own)),
                Difference::Offered => plan.offered.push((key, own)),
                Difference::Dead => plan.dead.push((key, own)),
                Difference::Left => {}
            }
        }
        plan
    }
}

/// The repair of one partition with one peer.
pub(super) struct Reconciler<'s> {
    pub(super) client: &'s RepairClient,
    pub(super) clock: Clock,
    pub(super) local: &'s Local,
    pub(super) partition: Partition,
    pub(super) rules: RepairRules,
    pub(super) keyspaces: &'s Keyspaces,
    /// The local data has a different bootstrap ID.
    pub(super) is_foreign: bool,
    /// The node-wide permit for bulk transfers.
    pub(super) pace: &'s Semaphore,
    pub(super) window: Option<&'s Window>,
}

impl Reconciler<'_> {
    /// Reconciles these keys with the peer. `protected` marks those that neither replica can have evicted.
    pub(super) async fn reconcile(
        &self,
        differing: Vec<Differing>,
        protected: &[bool],
    ) -> Result<Compared, RepairAborted> {
        // Full caches keep evicting different keys. Counting those would prevent them from ever being in sync.
        let is_conflict = |key: &Differing| {
            key.ours.is_some()
                && key.theirs.is_some()
                && self.rules.difference(key.ours, key.theirs) != Difference::Left
        };
        let has_conflicts = protected.contains(&true) || differing.iter().any(is_conflict);
        let only_evictions = self.rules.standing.evicts && !self.rules.backfills && !has_conflicts;

        let plan = Plan::of(differing, protected, self.rules, self.keyspaces);
        let now = self.clock.unix_ms();
        let is_old = |version: Version| version.unix_ms() + IN_FLIGHT_MS < now;
        let mut outcome = Compared {
            differing: plan.wanted.len() + plan.offered.len() + plan.dead.len() + plan.discarded.len(),
            pushed_old: plan.offered.iter().filter(|(_, version)| is_old(*version)).count(),
            ..Compared::default()
        };

        if !plan.discarded.is_empty() {
            self.local.store_of(self.partition).send(store::Discard { keys: plan.discarded, deleted: false }).await?;
        }
        if !plan.dead.is_empty() {
            // Until this node has a GC watermark, peers cannot have deleted its own writes, so those are kept.
            let news = match self.rules.standing.ours {
                _ if self.is_foreign => UnsharedWrites::Everything,
                Version::ZERO if !self.rules.standing.theirs.is_horizon() => UnsharedWrites::Own,
                _ => UnsharedWrites::Nothing,
            };
            for page in plan.dead.chunks(SYNC_ENTRIES_PER_FRAME) {
                self.local.store_of(self.partition).send(store::PurgeStale { keys: page.to_vec(), news }).await??;
            }
        }

        let is_bulk = plan.wanted.len() + plan.offered.len() > UNPACED_MAX;
        let mut wanted = &plan.wanted[..];
        while !wanted.is_empty() {
            let page = &wanted[..wanted.len().min(ENTRIES_AT_ONCE)];
            let (answered, pulled) = self.paced(is_bulk, self.pull(page)).await?;
            wanted = &wanted[answered..];
            outcome.add(pulled);
        }

        for page in plan.offered.chunks(ENTRIES_AT_ONCE) {
            outcome.incomplete |= !self.paced(is_bulk, self.offer(page)).await?;
        }

        Ok(if only_evictions { Compared { pulled_old: 0, pushed_old: 0, ..outcome } } else { outcome })
    }

    /// Transfers a page. A bulk transfer takes the node-wide permit and then pauses in proportion to the time taken, so
    /// it slows down under client load. Modelled on Garage's tranquility.
    async fn paced<T>(
        &self,
        is_bulk: bool,
        page: impl Future<Output = Result<T, RepairAborted>>,
    ) -> Result<T, RepairAborted> {
        if let Some(window) = self.window {
            return window.run(self.clock, page).await;
        } else if !is_bulk {
            return page.await;
        }
        let _permit = self.pace.acquire().await?;
        let begun = self.clock.uptime();
        let moved = page.await?;
        let took = self.clock.uptime().saturating_sub(begun);
        tokio::time::sleep((took * PAUSE_FACTOR).min(PAUSE_MAX)).await;
        Ok(moved)
    }

    /// Fetches and merges entries. Returns how many keys the reply covered (at least one) and the outcome.
    async fn pull(&self, wanted: &[(Bytes, Version)]) -> Result<(usize, Compared), RepairAborted> {
        let keys = wanted.iter().map(|(key, have)| (Key(key), *have)).collect();
        let payload = self.client.ask(&Ask::Entries(keys)).await?;
        let Some(Answer::Entries(found)) = frame::decode_answer(&payload) else {
            return Err(RepairAborted);
        };
        if found.is_empty() || found.len() > wanted.len() {
            return Err(RepairAborted);
        }
        let answered = found.len();
        let entries = wanted.iter().zip(found).filter_map(|((key, _), holding)| match holding {
            Holding::Entry(entry) => Some((key.clone(), entry)),
            _ => None,
        });
        Ok((answered, self.merge(&payload, entries).await?))
    }

    /// Returns true if repair fetches this version of a key that is absent here.
    pub(super) fn wants_if_absent(&self, key: &[u8], version: Version) -> bool {
        let rules = if self.keyspaces.protects(key) { self.rules.without_eviction() } else { self.rules };
        rules.difference(None, Some(version)) == Difference::Wanted
    }

    /// Merges entries that the peer has sent in `payload`.
    pub(super) async fn merge<'p>(
        &self,
        payload: &'p Bytes,
        entries: impl Iterator<Item = (Bytes, EntryRef<'p>)>,
    ) -> Result<Compared, RepairAborted> {
        let now: UnixMs = self.clock.unix_ms();
        let mut pulled = Compared::default();
        let mut records = Vec::with_capacity(entries.size_hint().1.unwrap_or(0));
        for (n, (key, entry)) in (0u32..).zip(entries) {
            pulled.pulled_old += usize::from(entry.version.unix_ms() + IN_FLIGHT_MS < now);
            let entry = entry.to_entry_with(|value| frame::share(payload, value));
            let record = if self.rules.backfills || self.rules.standing.vouched(entry.version) {
                Record::Known { key, entry, answered: None }
            } else {
                Record::Entry { key, entry, answered: None, counted: None }
            };
            records.push((n, record));
        }

        self.client.count(Counter::SyncEntries, records.len());
        let store = self.local.store_of(self.partition);
        let merged = match self.rules.backfills {
            true => store.send(store::Backfill(Merge(records))).await?.ok_or(RepairAborted)?,
            false => store.send(Merge(records)).await?,
        };

        // Rejected entries must not count as repaired. A later session checks leased keys and running fetches.
        match merged.refused.iter().any(|(_, refusal)| *refusal == Refusal::FarFuture) {
            true => Err(RepairAborted),
            false => Ok(Compared { incomplete: !merged.refused.is_empty(), ..pulled }),
        }
    }

    /// Sends entries the peer lacks. Returns false if it may still be fetching a large value.
    async fn offer(&self, mut keys: &[(Bytes, Version)]) -> Result<bool, RepairAborted> {
        let mut is_complete = true;
        while !keys.is_empty() {
            let requested = keys.iter().map(|(key, _)| key.clone()).collect();
            let mut held = self.local.store_of(self.partition).send(Peek(requested)).await??;
            let (now, later) = keys.split_at(held.len());
            let is_reference = |entry: &mut Entry| entry.as_ref().encoding() == Some(Encoding::Reference);
            let references: Vec<_> = held.iter_mut().map(|entry| entry.take_if(is_reference)).collect();
            self.send(now, &held).await?;
            is_complete &= self.send(now, &references).await.is_ok();
            keys = later;
        }
        Ok(is_complete)
    }

    async fn send(&self, keys: &[(Bytes, Version)], held: &[Option<Entry>]) -> Result<(), RepairAborted> {
        let mut bytes = Vec::new();
        let mut records = Vec::new();
        for ((key, _), entry) in keys.iter().zip(held) {
            // It may have been evicted or dropped meanwhile.
            let Some(entry) = entry else { continue };
            let record = RecordRef::Entry { key, entry: entry.as_ref(), answered: None, counted: None };
            frame::encode_record(&record, &mut bytes);
            let op = u32::try_from(records.len()).expect("pages are bounded");
            records.push(Outgoing { end: bytes.len(), partition: self.partition, op, route: None });
            if bytes.len() >= SYNC_BYTES_PER_FRAME {
                self.client.push(std::mem::take(&mut bytes), std::mem::take(&mut records)).await?;
            }
        }
        if records.is_empty() { Ok(()) } else { self.client.push(bytes, records).await }
    }

    /// Applies the later of the two flush versions on both replicas.
    pub(super) async fn reconcile_flushes(&self, ours: Version, theirs: Version) -> Result<(), RepairAborted> {
        if theirs > ours {
            let floor = Record::Floor { partition: self.partition, version: theirs };
            let merged = self.local.store_of(self.partition).send(Merge(vec![(0, floor)])).await?;
            if !merged.refused.is_empty() {
                return Err(RepairAborted);
            }
        } else if ours > theirs {
            let mut bytes = Vec::new();
            frame::encode_record(&RecordRef::Floor { partition: self.partition.0, version: ours }, &mut bytes);
            let floor = Outgoing { end: bytes.len(), partition: self.partition, op: 0, route: None };
            self.client.push(bytes, vec![floor]).await?;
        }
        Ok(())
    }
}
