//! The steps of a repair session that carry horizons and the eviction order to another replica.

use bytes::Bytes;

use super::client::RepairAborted;
use super::session::Session;
use crate::actors::store::shards::read_store;
use crate::base::feature::Feature;
use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::cluster::watermark::{Watermarks, is_witness};
use crate::protocol::native::{Answer, Ask, Key, frame};
use crate::protocol::retention::{Retention, encode_request};
use crate::storage::{Differing, Store};

/// Keys per request for their retention. That many of the longest keys fit in a frame.
const RETENTION_KEYS_MAX: usize = 256;

impl Session {
    /// Removes the keys with a TTL that the peer has evicted, if this node does not evict. Sending them again would
    /// make the peer evict others, and repair would never end.
    pub(super) async fn skip_evicted_at_peer(
        &self,
        partition: Partition,
        differing: &mut Vec<Differing>,
    ) -> Result<(), RepairAborted> {
        let may_be_evicted = |it: &Differing| it.ours.is_some_and(|ours| it.theirs == Some(ours.predecessor()));
        if !self.evicts && differing.iter().any(may_be_evicted) {
            let mut ours = self.retention(partition, differing).await?.into_iter();
            differing.retain(|it| {
                ours.next() != Some(Retention::Evictable)
                    || !may_be_evicted(it)
                    || self.view.keyspaces.protects(&it.key)
            });
        }
        Ok(())
    }

    /// Returns for each key whether no eviction can explain its difference, because of its keyspace or because a
    /// replica has it without a TTL.
    pub(super) async fn protected(
        &self,
        partition: Partition,
        standing: Watermarks,
        differing: &[Differing],
    ) -> Result<Vec<bool>, RepairAborted> {
        let mut protected: Vec<bool> = differing.iter().map(|it| self.view.keyspaces.protects(&it.key)).collect();
        let has_evictions = self.evicts || standing.evicted != (Version::ZERO, Version::ZERO);
        if differing.is_empty() || !has_evictions || self.evicts && !self.is_volatile {
            return Ok(protected);
        }
        let ours = self.retention(partition, differing).await?;
        let theirs = self.retention_at_peer(standing, differing).await?;
        for (is_protected, (ours, theirs)) in protected.iter_mut().zip(ours.into_iter().zip(theirs)) {
            *is_protected |= ours.must_match(theirs);
        }
        Ok(protected)
    }

    async fn retention(&self, partition: Partition, differing: &[Differing]) -> Result<Vec<Retention>, RepairAborted> {
        Ok(self.local.retentions(partition, differing.iter().map(|it| it.key.clone()).collect()).await?)
    }

    async fn retention_at_peer(
        &self,
        standing: Watermarks,
        differing: &[Differing],
    ) -> Result<Vec<Retention>, RepairAborted> {
        if !self.view.peer_supports(self.client.peer(), Feature::VolatileHorizons) {
            // Assume that every write that this node may have missed has no TTL.
            let assume = |it: &Differing| match it.theirs {
                Some(theirs) if it.ours.is_none() && theirs > standing.ours => Retention::HasNoTtl,
                _ => Retention::Evictable,
            };
            return Ok(differing.iter().map(assume).collect());
        }
        let mut found = Vec::with_capacity(differing.len());
        for page in differing.chunks(RETENTION_KEYS_MAX) {
            let keys: Vec<_> = page.iter().map(|it| Key(&it.key)).collect();
            let payload = self.client.ask(&Ask::Chunk(&encode_request(&keys))).await?;
            let Some(Answer::Counts(numbers)) = frame::decode_answer(&payload) else { return Err(RepairAborted) };
            found.extend(numbers.into_iter().map_while(Retention::from_number));
        }
        if found.len() == differing.len() { Ok(found) } else { Err(RepairAborted) }
    }

    /// Makes the peer drop those of its `copies` that the local horizon invalidates. Returns false if the partition
    /// must be repaired again. A peer that is not a holder applies the horizon in its own session.
    pub(super) async fn discard_at_peer(
        &self,
        partition: Partition,
        copies: Vec<(Bytes, Version)>,
        agreed: bool,
    ) -> Result<bool, RepairAborted> {
        if copies.is_empty() || !self.holds.contains(partition) || !is_witness(&self.view, partition, self.view.me) {
            return Ok(true);
        }

        // The peer's copies that this store's horizon invalidates, each with the flag of `Ask::Discard`.
        let superseded = move |core: &Store, _| {
            let stale = copies.iter().filter(|(key, version)| core.supersedes(key, *version));
            Vec::from_iter(stale.map(|(key, version)| (key.clone(), *version, core.was_deleted(key, *version))))
        };
        let stale = read_store(self.local.store_of(partition), superseded).await?;
        if stale.is_empty() {
            return Ok(true);
        }

        // A session that began before the latest standby has skipped `repair_delay`, and could discard hot keys.
        if !agreed || self.view.standby.latest() != self.standby {
            return Ok(false);
        }

        for deleted in [true, false] {
            let keys: Vec<_> =
                stale.iter().filter(|it| it.2 == deleted).map(|(key, version, _)| (Key(key), *version)).collect();
            if !keys.is_empty() {
                self.client.confirm(&Ask::Discard { keys, deleted }).await?;
            }
        }
        Ok(true)
    }

    /// Returns true if this cache has yet to copy the partition from a holder, and the peer is one.
    pub(super) fn is_first_copy(&self, partition: Partition) -> bool {
        self.evicts
            && self.holds.contains(partition)
            && self.view.owned().contains(partition)
            && !self.view.route(partition).holders.contains(&self.view.me)
            && !self.copied.borrow().contains(partition)
    }

    /// Adopts the peer's eviction order of a partition.
    pub(super) async fn copy_ages(&self, partition: Partition) -> Result<(), RepairAborted> {
        if injected_bug!(UnsharedReads) {
            return Ok(());
        }
        for page in 0..=u16::MAX {
            let payload = self.client.ask(&Ask::Ages { partition: partition.0, page }).await?;
            let Some(Answer::Counts(ages)) = frame::decode_answer(&payload) else {
                return Err(RepairAborted);
            };
            if ages.is_empty() {
                break;
            }
            self.local.set_ages(partition, ages).await?;
        }
        Ok(())
    }
}
