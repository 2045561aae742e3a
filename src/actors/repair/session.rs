//! One anti-entropy session with one peer. Traffic is proportional to the difference between the replicas.
//!
//! The session compares one digest of all partitions, then groups of partitions, then single partitions, and then
//! ranges as directed by `storage::Walk`.
//!
//! It repairs up to `PARTITIONS_PER_SESSION` partitions, `PARTITIONS_AT_ONCE` concurrently. Each has one request in
//! flight, with up to `RANGES_MAX` digests or `SYNC_ENTRIES_PER_FRAME` entries.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use actix::prelude::*;
use futures_util::StreamExt;
use tokio::sync::Semaphore;

use super::SyncActor;
use super::client::{RepairAborted, RepairClient};
use super::reconcile::Reconciler;
use super::stream::Streams;
use super::window::Window;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::visit::visit;
use crate::actors::store::shards::{Local, remix};
use crate::actors::store::{self, AskFingerprints, AskRangeDigests};
use crate::base::counters::Counter;
use crate::base::hlc::Version;
use crate::base::id::NodeId;
use crate::base::slot::{PARTITIONS, Partition};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::sync::{Compared, DISTANT_PARTITIONS_PER_SESSION, SessionEnd};
use crate::cluster::view::View;
use crate::cluster::watermark::{RepairRules, Watermarks, is_witness};
use crate::protocol::native::{
    Answer, Ask, Digests, EntryFingerprints, Key, PartitionDigest, RangeDigests, Roots, SUM_BYTES, Scope, frame,
};
use crate::storage::{Differing, Job, Ranges, Unmatched, Walk, pair};

/// Partitions repaired concurrently: enough to hide round trips without starving clients.
const PARTITIONS_AT_ONCE: usize = 8;
/// Partitions per digest in the first and second comparison.
const WIDTHS: [u16; 2] = [PARTITIONS, 16];

/// One repair session with one peer.
pub(super) struct Session {
    /// The repair actor and this node's ID.
    pub(super) me: (Addr<SyncActor>, NodeId),
    pub(super) client: RepairClient,
    pub(super) clock: Clock,
    pub(super) local: Local,
    /// Whether this node evicts keys.
    pub(super) evicts: bool,
    /// It evicts only keys with a TTL.
    pub(super) is_volatile: bool,
    /// Partitions whose local data has a different bootstrap ID.
    pub(super) foreign: PartitionSet,
    /// Partitions that the peer holds.
    pub(super) holds: PartitionSet,
    /// The combined route fingerprint of the compared partitions.
    pub(super) route_fingerprint: u32,
    /// The node-wide permit for bulk transfers.
    pub(super) pace: Rc<Semaphore>,
    /// Replaces all other throttling if the peer is distant.
    pub(super) window: Option<Window>,
    /// The cluster view when the session began.
    pub(super) view: Arc<View>,
    /// The number of the latest standby when the session began.
    pub(super) standby: u64,
    /// Partitions that this node does not hold yet and has copied from one holder. Shared by all sessions.
    pub(super) copied: Rc<RefCell<PartitionSet>>,
    pub(super) streams: Rc<Streams>,
    /// See [`Streams::awaited`].
    pub(super) awaited: PartitionSet,
}

/// Both replicas' digests of one partition.
#[derive(Clone, Copy)]
struct Pair {
    partition: Partition,
    ours: PartitionDigest,
    theirs: PartitionDigest,
    /// The route fingerprints match.
    agreed: bool,
}

impl Pair {
    /// Returns true if the data matches and the peer has no later GC watermark.
    fn is_equal(&self) -> bool {
        let ours = self.ours;
        let theirs = self.theirs;
        ours.digest == theirs.digest && ours.floor == theirs.floor && ours.settled >= theirs.settled
    }
}

/// The results of a session so far.
#[derive(Default)]
struct Found {
    compared: Vec<(Partition, Compared)>,
    /// The route fingerprints match.
    agreed: bool,
    end: SessionEnd,
}

impl Found {
    fn add(&mut self, partition: Partition, outcome: Compared) {
        self.compared.push((partition, outcome));
        self.end.failed.remove(partition);
    }
}

impl Session {
    /// Runs the session. Returns the outcome per partition and the remaining work.
    pub(super) async fn run(&self, partitions: PartitionSet) -> (Vec<(Partition, Compared)>, SessionEnd) {
        let begun = self.clock.uptime();
        let mut found = Found { end: SessionEnd { failed: partitions, ..SessionEnd::default() }, ..Found::default() };
        // After an error, the unrepaired partitions remain in `failed`.
        let _ = self.repair(partitions, &mut found).await;
        let took = self.clock.uptime().saturating_sub(begun);
        found.end.took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        found.end.refused |= !found.agreed;
        let compared: PartitionSet = found.compared.iter().map(|(partition, _)| *partition).collect();
        self.streams.finish(compared.intersection(&self.streamed()));
        for (_, outcome) in &mut found.compared {
            outcome.agreed = found.agreed;
        }
        (found.compared, found.end)
    }

    /// The partitions that this session's peer can stream to this node.
    fn streamed(&self) -> PartitionSet {
        self.awaited.intersection(&self.holds)
    }

    async fn repair(&self, partitions: PartitionSet, found: &mut Found) -> Result<(), RepairAborted> {
        let first_copies: PartitionSet = partitions.iter().filter(|partition| self.is_first_copy(*partition)).collect();
        let mut divergent = partitions;
        for width in WIDTHS {
            if !divergent.is_empty() && (width == WIDTHS[0] || divergent.count() > 1) {
                let agreed;
                (divergent, agreed) = self.compare_roots(divergent, width).await?;
                found.agreed |= agreed;
            }
        }
        divergent = divergent.union(&first_copies);

        for partition in partitions.difference(&divergent).iter() {
            self.client.count(Counter::SyncsEqual, 1);
            found.add(partition, Compared::default());
        }
        if divergent.is_empty() {
            return Ok(());
        }

        let ready = divergent.difference(&self.awaited.difference(&self.streamed()));
        let peer = self.client.peer();
        let choose = move |sync: &mut SyncActor| sync.planner.choose(&sync.view, peer, &ready, sync.clock.unix_ms());
        let chosen = visit(&self.me.0, choose).await?;
        found.end.put_off = divergent.difference(&chosen);
        found.end.failed = chosen;
        found.end.refused = chosen.is_empty();
        if chosen.is_empty() {
            return Ok(());
        }

        let repaired = self.repair_chosen(chosen, found).await;
        // Release the peer's repair locks instead of letting them expire.
        self.ask_digests(PartitionSet::EMPTY).await?;
        repaired
    }

    async fn repair_chosen(&self, chosen: PartitionSet, found: &mut Found) -> Result<(), RepairAborted> {
        let pairs = self.pairs(chosen, found.agreed).await?;
        let answered: PartitionSet = pairs.iter().map(|pair| pair.partition).collect();
        let refused = chosen.difference(&answered);
        found.end.failed = answered;
        found.end.put_off = found.end.put_off.union(&refused);
        found.end.refused = !refused.is_empty();

        let (equal, differ): (Vec<Pair>, Vec<Pair>) =
            pairs.into_iter().partition(|pair| pair.is_equal() && !self.is_first_copy(pair.partition));
        self.client.count(Counter::SyncsEqual, equal.len());
        for pair in &equal {
            found.add(pair.partition, Compared::default());
        }

        let sessions = differ.into_iter().map(async |pair| {
            self.client.count(Counter::SyncsDifferent, 1);
            self.compare(pair).await.map(|outcome| (pair.partition, outcome))
        });
        let at_once = if self.window.is_some() { DISTANT_PARTITIONS_PER_SESSION } else { PARTITIONS_AT_ONCE };
        let mut sessions = futures_util::stream::iter(sessions).buffer_unordered(at_once);
        while let Some(compared) = sessions.next().await {
            let (partition, outcome) = compared?;
            found.add(partition, outcome);
        }
        Ok(())
    }

    fn salt(&self) -> u32 {
        remix(self.clock.unix_ms() ^ u64::from(self.client.peer().0) << 48) as u32
    }

    /// Returns the partitions in groups whose digests differ, and whether the route fingerprints match.
    async fn compare_roots(&self, partitions: PartitionSet, width: u16) -> Result<(PartitionSet, bool), RepairAborted> {
        let salt = self.salt();
        let sums = self.local.roots(partitions, self.evicts, (usize::from(width), salt)).await?;
        let bits = partitions.to_bytes();
        let ask = Ask::Roots(Roots {
            partitions: &bits,
            recent: self.evicts,
            salt,
            width,
            marks: self.route_fingerprint,
            sums: &sums,
        });
        let (compared, divergent, agreed) = self.ask_divergent(&ask).await?;
        if compared * SUM_BYTES != sums.len() {
            return Err(RepairAborted);
        }
        let all: Vec<Partition> = partitions.iter().collect();
        let groups = (0..).zip(all.chunks(usize::from(width))).filter(|(n, _)| divergent.contains(n));
        Ok((groups.flat_map(|(_, group)| group).copied().collect(), agreed))
    }

    async fn ask_divergent(&self, ask: &Ask<'_>) -> Result<(usize, Vec<u32>, bool), RepairAborted> {
        let payload = self.client.ask(ask).await?;
        match frame::decode_answer(&payload) {
            Some(Answer::Apart { compared, apart: divergent, agreed }) => Ok((compared as usize, divergent, agreed)),
            _ => Err(RepairAborted),
        }
    }

    async fn ask_digests(&self, partitions: PartitionSet) -> Result<Vec<Option<PartitionDigest>>, RepairAborted> {
        let bits = partitions.to_bytes();
        let node = self.me.1.as_str();
        let ask = Ask::Digests(Digests { node, partitions: &bits, recent: self.evicts });
        let payload = self.client.ask(&ask).await?;
        match frame::decode_answer(&payload) {
            Some(Answer::Digests(theirs)) => Ok(theirs),
            _ => Err(RepairAborted),
        }
    }

    /// Fetches both sides' digests, omitting partitions that the peer is already repairing.
    ///
    /// A key missing at the peer implies a delete only if the peer holds the partition. A restarted bootstrap node
    /// briefly considers itself standalone and reports a watermark that covers data it lacks.
    async fn pairs(&self, partitions: PartitionSet, agreed: bool) -> Result<Vec<Pair>, RepairAborted> {
        let ours = self.local.digests(partitions, self.evicts).await?;
        let theirs = self.ask_digests(partitions).await?;
        if ours.len() != theirs.len() {
            return Err(RepairAborted);
        }
        let pair = |((partition, ours), theirs): ((Partition, PartitionDigest), Option<PartitionDigest>)| {
            let mut theirs = theirs?;
            // A watermark that was set without this node is the only record of the deletes that it missed.
            let is_binding = theirs.settled.is_horizon()
                && (self.holds.contains(partition) || is_witness(&self.view, partition, self.client.peer()));
            if !(is_binding || agreed && self.holds.contains(partition)) {
                theirs.settled = theirs.settled.min(ours.settled);
            }
            Some(Pair { partition, ours, theirs, agreed })
        };
        Ok(ours.into_iter().zip(theirs).filter_map(pair).collect())
    }

    async fn compare(&self, Pair { partition, ours, theirs, agreed }: Pair) -> Result<Compared, RepairAborted> {
        let store = self.local.store_of(partition);
        let standing = Watermarks {
            ours: ours.settled,
            theirs: theirs.settled,
            evicts: self.evicts,
            evicted: (ours.evicted, theirs.evicted),
        };
        let is_first_copy = self.is_first_copy(partition);
        if is_first_copy {
            self.copy_ages(partition).await?;
        }

        let has_horizon = ours.evicted > Version::ZERO && is_witness(&self.view, partition, self.view.me);
        let rules = RepairRules {
            standing,
            peer_is_witness: agreed && is_witness(&self.view, partition, self.client.peer()),
            backfills: is_first_copy && !has_horizon,
        };

        let adopts_watermark = theirs.settled > ours.settled;
        if adopts_watermark {
            store.send(store::SetWriteFence(partition, theirs.settled)).await?;
        }

        let reconciler = Reconciler {
            client: &self.client,
            clock: self.clock,
            local: &self.local,
            partition,
            rules,
            keyspaces: &self.view.keyspaces,
            is_foreign: self.foreign.contains(partition),
            pace: &self.pace,
            window: self.window.as_ref(),
        };

        reconciler.reconcile_flushes(ours.floor, theirs.floor).await?;
        let mut outcome = Compared::default();
        if self.streamed().contains(partition) {
            outcome = self.streams.copy(&reconciler).await?;
        }
        outcome.add(self.walk(&reconciler, agreed).await?);

        if !outcome.incomplete && is_first_copy {
            self.local.raise_horizon(partition, rules.peer_horizon()).await?;
            if outcome.differing > 0 {
                self.copy_ages(partition).await?;
            }
            self.copied.borrow_mut().insert(partition);
        }

        // After an incomplete repair, leased keys are still missing here, and the watermark would make them look
        // deleted.
        if adopts_watermark && !outcome.incomplete {
            outcome.adopted = true;
            let partitions = [partition].into_iter().collect();
            store.send(store::AdvanceWatermark { partitions, up_to: theirs.settled }).await?;
        }
        Ok(outcome)
    }

    /// Finds and repairs the keys that differ.
    async fn walk(&self, reconciler: &Reconciler<'_>, agreed: bool) -> Result<Compared, RepairAborted> {
        let partition = reconciler.partition;
        let store = self.local.store_of(reconciler.partition);
        let scope = Scope { salt: self.salt(), above: reconciler.rules.compared_above() };
        let mut walk = Walk::new(scope);
        // With different routes the peer may no longer be a holder, so its horizon waits for the next session.
        let mut outcome = Compared {
            incomplete: self.evicts && !agreed && reconciler.rules.standing.evicted.1 > Version::ZERO,
            ..Compared::default()
        };

        while let Some(job) = walk.next_job() {
            match job {
                Job::Sums(ranges) => self.compare_sums(partition, scope, &ranges, &mut walk).await?,
                Job::List(ranges, from) => {
                    let mut differing = self.compare_page(partition, scope, ranges, from, &mut walk).await?;
                    self.skip_evicted_at_peer(partition, &mut differing).await?;
                    let copies = differing.iter().filter_map(|key| Some((key.key.clone(), key.theirs?))).collect();
                    let protected = self.protected(partition, reconciler.rules.standing, &differing).await?;
                    outcome.add(reconciler.reconcile(differing, &protected).await?);
                    outcome.incomplete |= !self.discard_at_peer(partition, copies, agreed).await?;
                }
            }
        }

        if scope.above > Version::ZERO {
            // A horizon that appeared during the walk applies to the older entries that the walk has skipped.
            let digests =
                store.send(store::Digests { partitions: [partition].into_iter().collect(), recent: true }).await?;
            outcome.incomplete |= digests.iter().any(|(_, digest)| digest.evicted > Version::ZERO);
        }
        Ok(outcome)
    }

    async fn compare_sums(
        &self,
        partition: Partition,
        scope: Scope,
        ranges: &Ranges,
        walk: &mut Walk,
    ) -> Result<(), RepairAborted> {
        let ask = AskRangeDigests { partition, scope, ranges: ranges.clone() };
        let ours = self.local.store_of(partition).send(ask).await?;
        let count = ours.sums.len() / SUM_BYTES;
        let depth = ranges.depth();
        let numbers = ranges.numbers()[..count].to_vec();
        let sums = RangeDigests { partition: partition.0, scope, depth, ranges: numbers, sums: &ours.sums };
        let (compared, mut divergent, _) = self.ask_divergent(&Ask::Sums(sums)).await?;
        divergent.retain(|at| depth > 4 || at % 2 == 0 || !injected_bug!(SkippedLeaves));
        walk.compared(ranges, compared.min(count), &divergent, ours.entries / count.max(1))?;
        Ok(())
    }

    async fn compare_page(
        &self,
        partition: Partition,
        scope: Scope,
        ranges: Ranges,
        from: u64,
        walk: &mut Walk,
    ) -> Result<Vec<Differing>, RepairAborted> {
        let ask = AskFingerprints { partition, scope, ranges: ranges.clone(), from };
        let ours = self.local.store_of(partition).send(ask).await?;

        let payload = self
            .client
            .ask(&Ask::Prints(EntryFingerprints {
                partition: partition.0,
                scope,
                depth: ranges.depth(),
                ranges: ranges.numbers().to_vec(),
                from,
                to: ours.end,
                prints: &ours.prints,
            }))
            .await?;
        let Some(Answer::Unmatched { versions, lacking, end }) = frame::decode_answer(&payload) else {
            return Err(RepairAborted);
        };

        // Copy the keys so that they do not keep the whole frame in memory.
        let entries = versions.into_iter().map(|(Key(key), version)| (bytes::Bytes::copy_from_slice(key), version));
        let differing = pair(&ours, Unmatched { entries: entries.collect(), lacking, end });
        walk.listed(ranges, from, end)?;
        Ok(differing)
    }
}
