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

use super::bring::Bring;
use super::line::{Ended, Line};
use super::{Choose, SyncActor};
use crate::actors::runtime::clock::Clock;
use crate::actors::store::shards::{Local, remix};
use crate::actors::store::{self, AskPrints, AskSums};
use crate::base::counters::Counter;
use crate::base::hlc::Version;
use crate::base::id::NodeId;
use crate::base::slot::{PARTITIONS, Partition};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::settle::{RepairRules, Standing, is_witness};
use crate::cluster::sync::{Compared, SessionEnd};
use crate::cluster::view::View;
use crate::protocol::native::frame;
use crate::protocol::native::{
    Answer, Ask, Digests, Key, Message as Native, PartitionDigest, PrintsOf, Roots, SUM_BYTES, Scope, SumsOf,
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
    pub(super) line: Line,
    pub(super) clock: Clock,
    pub(super) local: Local,
    /// Whether this node evicts keys.
    pub(super) evicts: bool,
    /// Partitions whose local data has a different bootstrap ID.
    pub(super) foreign: PartitionSet,
    /// Partitions that the peer holds.
    pub(super) holds: PartitionSet,
    /// The combined route fingerprint of the compared partitions.
    pub(super) marks: u32,
    /// The node-wide permit for bulk transfers.
    pub(super) pace: Rc<Semaphore>,
    /// The cluster view when the session began.
    pub(super) view: Arc<View>,
    /// Partitions that this node does not hold yet and has copied from one holder. Shared by all sessions.
    pub(super) copied: Rc<RefCell<PartitionSet>>,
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
        let (ours, theirs) = (self.ours, self.theirs);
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
    fn equal(&mut self, partition: Partition) {
        self.differing(partition, Compared::default());
    }

    fn differing(&mut self, partition: Partition, came_to: Compared) {
        self.compared.push((partition, came_to));
        self.end.failed.remove(partition);
    }
}

impl Session {
    /// Runs the session. Returns the outcome per partition and the remaining work.
    pub(super) async fn run(&self, partitions: PartitionSet) -> (Vec<(Partition, Compared)>, SessionEnd) {
        let begun = self.clock.uptime();
        let mut found = Found { end: SessionEnd { failed: partitions, ..SessionEnd::default() }, ..Found::default() };
        // After an error, the unrepaired partitions remain in `failed`.
        let _ = self.bring_together(partitions, &mut found).await;
        let took = self.clock.uptime().saturating_sub(begun);
        found.end.took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        found.end.refused |= !found.agreed;
        found.compared.iter_mut().for_each(|(_, came_to)| came_to.agreed = found.agreed);
        (found.compared, found.end)
    }

    async fn bring_together(&self, partitions: PartitionSet, found: &mut Found) -> Result<(), Ended> {
        let first_copies = self.first_copies(partitions)?;
        let mut apart = partitions;
        for width in WIDTHS {
            if !apart.is_empty() && (width == WIDTHS[0] || apart.count() > 1) {
                let agreed;
                (apart, agreed) = self.compare_roots(apart, width).await?;
                found.agreed |= agreed;
            }
        }
        apart = apart.union(&first_copies);
        for partition in partitions.difference(&apart).iter() {
            self.line.count(Counter::SyncsEqual, 1);
            found.equal(partition);
        }
        if apart.is_empty() {
            return Ok(());
        }
        let chosen = self.me.0.send(Choose { peer: self.line.peer(), apart }).await?;
        found.end.put_off = apart.difference(&chosen);
        found.end.failed = chosen;
        found.end.refused = chosen.is_empty();
        if chosen.is_empty() {
            return Ok(());
        }
        let brought = self.bring_chosen(chosen, found).await;
        // Release the peer's repair locks instead of letting them expire.
        self.ask_digests(PartitionSet::EMPTY).await?;
        brought
    }

    async fn bring_chosen(&self, chosen: PartitionSet, found: &mut Found) -> Result<(), Ended> {
        let pairs = self.pairs(chosen, found.agreed).await?;
        let answered: PartitionSet = pairs.iter().map(|pair| pair.partition).collect();
        let refused = chosen.difference(&answered);
        found.end.failed = answered;
        found.end.put_off = found.end.put_off.union(&refused);
        found.end.refused = !refused.is_empty();
        let (equal, differ): (Vec<Pair>, Vec<Pair>) =
            pairs.into_iter().partition(|pair| pair.is_equal() && !self.is_first_copy(pair.partition));
        self.line.count(Counter::SyncsEqual, equal.len());
        equal.iter().for_each(|pair| found.equal(pair.partition));
        let sessions = differ.into_iter().map(async |pair| {
            self.line.count(Counter::SyncsDifferent, 1);
            self.compare(pair).await.map(|came_to| (pair.partition, came_to))
        });
        let mut sessions = futures_util::stream::iter(sessions).buffer_unordered(PARTITIONS_AT_ONCE);
        while let Some(compared) = sessions.next().await {
            let (partition, came_to) = compared?;
            found.differing(partition, came_to);
        }
        Ok(())
    }

    fn salt(&self) -> u32 {
        remix(self.clock.unix_ms() ^ u64::from(self.line.peer().0) << 48) as u32
    }

    /// Returns the partitions in groups whose digests differ, and whether the route fingerprints match.
    async fn compare_roots(&self, partitions: PartitionSet, width: u16) -> Result<(PartitionSet, bool), Ended> {
        let salt = self.salt();
        let sums = self.local.roots(partitions, self.evicts, (usize::from(width), salt)).await?;
        let bits = partitions.to_bytes();
        let ask =
            Ask::Roots(Roots { partitions: &bits, recent: self.evicts, salt, width, marks: self.marks, sums: &sums });
        let (compared, apart, agreed) = self.ask_apart(&ask).await?;
        if compared * SUM_BYTES != sums.len() {
            return Err(Ended);
        }
        let all: Vec<Partition> = partitions.iter().collect();
        let groups = (0..).zip(all.chunks(usize::from(width))).filter(|(n, _)| apart.contains(n));
        Ok((groups.flat_map(|(_, group)| group).copied().collect(), agreed))
    }

    async fn ask_apart(&self, ask: &Ask<'_>) -> Result<(usize, Vec<u32>, bool), Ended> {
        let payload = self.line.ask(ask).await?;
        match frame::decode(&payload)? {
            Native::Answer { answer: Answer::Apart { compared, apart, agreed }, .. } => {
                Ok((compared as usize, apart, agreed))
            }
            _ => Err(Ended),
        }
    }

    async fn ask_digests(&self, partitions: PartitionSet) -> Result<Vec<Option<PartitionDigest>>, Ended> {
        let (bits, node) = (partitions.to_bytes(), self.me.1.as_str());
        let ask = Ask::Digests(Digests { node, partitions: &bits, recent: self.evicts });
        let payload = self.line.ask(&ask).await?;
        match frame::decode(&payload)? {
            Native::Answer { answer: Answer::Digests(theirs), .. } => Ok(theirs),
            _ => Err(Ended),
        }
    }

    /// Fetches both sides' digests, omitting partitions that the peer is already repairing.
    ///
    /// A key missing at the peer implies a delete only if the peer holds the partition. A restarted bootstrap node
    /// briefly considers itself standalone and reports a watermark that covers data it lacks.
    async fn pairs(&self, partitions: PartitionSet, agreed: bool) -> Result<Vec<Pair>, Ended> {
        let ours = self.local.digests(partitions, self.evicts).await?;
        let theirs = self.ask_digests(partitions).await?;
        if ours.len() != theirs.len() {
            return Err(Ended);
        }
        let pair = |((partition, ours), theirs): ((Partition, PartitionDigest), Option<PartitionDigest>)| {
            let mut theirs = theirs?;
            // A watermark that was set without this node is the only record of the deletes that it missed.
            let is_binding = theirs.settled.is_horizon()
                && (self.holds.contains(partition) || is_witness(&self.view, partition, self.line.peer()));
            if !(is_binding || agreed && self.holds.contains(partition)) {
                theirs.settled = theirs.settled.min(ours.settled);
            }
            Some(Pair { partition, ours, theirs, agreed })
        };
        Ok(ours.into_iter().zip(theirs).filter_map(pair).collect())
    }

    async fn compare(&self, Pair { partition, ours, theirs, agreed }: Pair) -> Result<Compared, Ended> {
        let store = self.local.store_of(partition);
        let standing = Standing {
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
            peer_is_witness: agreed && is_witness(&self.view, partition, self.line.peer()),
            backfills: is_first_copy && !has_horizon,
        };
        let takes_over = theirs.settled > ours.settled;
        if takes_over {
            store.send(store::Guard(partition, theirs.settled)).await?;
        }
        let bring = Bring {
            line: &self.line,
            clock: self.clock,
            local: &self.local,
            partition,
            rules,
            is_foreign: self.foreign.contains(partition),
            pace: &self.pace,
        };
        bring.level_floors(ours.floor, theirs.floor).await?;
        let mut came_to = self.walk(&bring, agreed).await?;
        if !came_to.incomplete && is_first_copy {
            store.send(store::RaiseHorizon(partition, rules.peer_horizon())).await?;
            if came_to.differing > 0 {
                self.copy_ages(partition).await?;
            }
            self.copied.borrow_mut().insert(partition);
        }
        // After an incomplete repair, leased keys are still missing here, and the watermark would make them look
        // deleted.
        if takes_over && !came_to.incomplete {
            came_to.adopted = true;
            let partitions = [partition].into_iter().collect();
            store.send(store::Settle { partitions, up_to: theirs.settled }).await?;
        }
        Ok(came_to)
    }

    /// Finds and repairs the keys that differ.
    async fn walk(&self, bring: &Bring<'_>, agreed: bool) -> Result<Compared, Ended> {
        let (partition, store) = (bring.partition, self.local.store_of(bring.partition));
        let scope = Scope { salt: self.salt(), above: bring.rules.compared_above() };
        let mut walk = Walk::new(scope);
        // With different routes the peer may no longer be a holder, so its horizon waits for the next session.
        let mut came_to = Compared {
            incomplete: self.evicts && !agreed && bring.rules.standing.evicted.1 > Version::ZERO,
            ..Compared::default()
        };
        while let Some(job) = walk.next_job() {
            match job {
                Job::Sums(ranges) => self.compare_sums(partition, scope, &ranges, &mut walk).await?,
                Job::List(ranges, from) => {
                    let differing = self.compare_page((partition, scope), ranges, from, &mut walk).await?;
                    let copies = differing.iter().filter_map(|key| Some((key.key.clone(), key.theirs?))).collect();
                    came_to.add(bring.together(differing).await?);
                    came_to.incomplete |= !self.discard_at_peer(partition, copies, agreed).await?;
                }
            }
        }
        if scope.above > Version::ZERO {
            // A horizon that appeared during the walk applies to the older entries that the walk has skipped.
            let digests =
                store.send(store::Digests { partitions: [partition].into_iter().collect(), recent: true }).await?;
            came_to.incomplete |= digests.iter().any(|(_, digest)| digest.evicted > Version::ZERO);
        }
        Ok(came_to)
    }

    async fn compare_sums(
        &self,
        partition: Partition,
        scope: Scope,
        ranges: &Ranges,
        walk: &mut Walk,
    ) -> Result<(), Ended> {
        let ask = AskSums { partition, scope, ranges: ranges.clone() };
        let ours = self.local.store_of(partition).send(ask).await?;
        let count = ours.sums.len() / SUM_BYTES;
        let (depth, numbers) = (ranges.depth(), ranges.numbers()[..count].to_vec());
        let sums = SumsOf { partition: partition.0, scope, depth, ranges: numbers, sums: &ours.sums };
        let (compared, apart, _) = self.ask_apart(&Ask::Sums(sums)).await?;
        let mut apart = apart;
        apart.retain(|at| depth > 4 || at % 2 == 0 || !injected_bug!(SkippedLeaves));
        walk.compared(ranges, compared.min(count), &apart, ours.entries / count.max(1))?;
        Ok(())
    }

    async fn compare_page(
        &self,
        (partition, scope): (Partition, Scope),
        ranges: Ranges,
        from: u64,
        walk: &mut Walk,
    ) -> Result<Vec<Differing>, Ended> {
        let ask = AskPrints { partition, scope, ranges: ranges.clone(), from };
        let ours = self.local.store_of(partition).send(ask).await?;
        let payload = self
            .line
            .ask(&Ask::Prints(PrintsOf {
                partition: partition.0,
                scope,
                depth: ranges.depth(),
                ranges: ranges.numbers().to_vec(),
                from,
                to: ours.end,
                prints: &ours.prints,
            }))
            .await?;
        let Native::Answer { answer: Answer::Unmatched { versions, lacking, end }, .. } = frame::decode(&payload)?
        else {
            return Err(Ended);
        };
        // Copy the keys so that they do not keep the whole frame in memory.
        let entries = versions.into_iter().map(|(Key(key), version)| (bytes::Bytes::copy_from_slice(key), version));
        let differing = pair(&ours, Unmatched { entries: entries.collect(), lacking, end });
        walk.listed(ranges, from, end)?;
        Ok(differing)
    }
}
