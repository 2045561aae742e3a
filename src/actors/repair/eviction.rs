//! The steps of a repair session that carry horizons and the eviction order to another replica.

use bytes::Bytes;

use super::client::RepairAborted;
use super::session::Session;
use crate::actors::store::{SetAges, Superseded};
use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::watermark::is_witness;
use crate::protocol::native::{Answer, Ask, Key, frame};

impl Session {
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
        let stale = self.local.store_of(partition).send(Superseded(copies)).await?;
        if stale.is_empty() {
            return Ok(true);
        }
        if !agreed {
            return Ok(false);
        }
        let keys = stale.iter().map(|(key, version)| (Key(key), *version));
        let (deleted, evicted): (Vec<_>, Vec<_>) =
            keys.partition(|(key, _)| !self.evicts || self.view.keyspaces.protects(key.0));
        for (keys, deleted) in [(deleted, true), (evicted, false)].into_iter().filter(|(keys, _)| !keys.is_empty()) {
            self.client.confirm(&Ask::Discard { keys, deleted }).await?;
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

    /// The partitions for which [`Self::is_first_copy`] holds. They are repaired even if their digests are equal,
    /// because entries loaded from disk are evicted in the wrong order until they have their ages.
    pub(super) fn first_copies(&self, among: PartitionSet) -> PartitionSet {
        among.iter().filter(|partition| self.is_first_copy(*partition)).collect()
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
            self.local.store_of(partition).send(SetAges(partition, ages)).await?;
        }
        Ok(())
    }
}
