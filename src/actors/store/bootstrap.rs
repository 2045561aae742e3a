//! Demotes the local data when another cluster's bootstrap wins over this node's, before repair can spread it.
//!
//! A *bootstrap* is the start of a new cluster. If two clusters that were started separately meet, one wins. The nodes
//! of the other *demote* their entries: they lower the versions, so that no entry overrides one of the winner.

use actix::{Addr, AsyncContext, Context};
use tokio::sync::oneshot;

use super::{Merge, Record, StoreActor};
use crate::actors::runtime::task::spawn;
use crate::base::entry::Body;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::View;
use crate::disk::ColdStore;
use crate::storage::repair::demote::Offloaded;

/// The reply to requests that reach the store between the loss and the withdrawal of this node's claim.
pub(super) const JOINING: &str = "NOQUORUM the node is joining an existing cluster, applied: no";

impl StoreActor {
    /// Demotes all data if `view` is the first to show the loss.
    pub(super) fn check_bootstrap(&mut self, view: &View, ctx: &Context<Self>) {
        let previous = std::mem::replace(&mut self.lost_bootstrap, view.lost_bootstrap);
        if view.lost_bootstrap.is_none() || view.lost_bootstrap == previous {
            return;
        }

        if !self.core.is_empty() {
            tracing::warn!(keys = self.core.len(), "joined an existing cluster; its values replace local ones");
        }
        self.transfers.cancel(PartitionSet::FULL);

        let now = self.clock.unix_ms();
        let mut offloaded = Vec::new();
        for partition in self.core.partitions() {
            offloaded.extend(self.core.demote(partition, now));
        }
        if let Some(cold) = self.cold_store().cloned() {
            self.reloading = Some(spawn(reload(offloaded, cold, ctx.address())));
        }
    }
}

/// Reads values from disk, one at a time, and merges them under their demoted versions.
async fn reload(offloaded: Vec<Offloaded>, cold: ColdStore, store: Addr<StoreActor>) {
    for Offloaded { key, stored_as, mut entry } in offloaded {
        let (sender, fetched) = oneshot::channel();
        cold.fetch(vec![(key.clone(), stored_as)], Box::new(move |mut values| _ = sender.send(values.pop())));
        let (Ok(Some(Ok(Some(stored)))), Body::Live { value, .. }) = (fetched.await, &mut entry.body) else {
            tracing::error!("cannot read an offloaded value; its key is dropped");
            continue;
        };

        *value = stored;
        // This fails only when the node is stopping.
        let _ = store.send(Merge(vec![(0, Record::Known { key, entry, answered: None })])).await;
    }
}
