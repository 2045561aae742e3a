//! The final check before a node leaves: it must have no data and no writes in flight. `cluster::sync` schedules the
//! check.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::prelude::*;

use super::SyncActor;
use super::client::RepairAborted;
use crate::actors::replication::Drain;
use crate::actors::ring::Depart;
use crate::actors::runtime::task::{spawn, try_join_all};
use crate::actors::runtime::visit::Visit;
use crate::actors::store;
use crate::actors::store::shards::Local;
use crate::cluster::view::PeerIx;

/// Timeout for outstanding acknowledgements.
const DRAIN_MAX: Duration = Duration::from_secs(2);

impl SyncActor {
    /// Starts the check unless it is already running.
    pub(super) fn depart(&mut self, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.departing, true) {
            return;
        }
        let peers = self.view.others().map(|(ix, _)| ix).filter(|ix| self.view.is_alive(*ix)).collect();
        let local = self.local.clone();
        let me = ctx.address();
        spawn(async move {
            let is_empty = is_empty(&local, peers).await.unwrap_or(false);
            me.do_send(Visit::new(move |sync: &mut Self| {
                sync.departing = false;
                if is_empty {
                    sync.ring.do_send(Depart);
                }
            }));
        });
    }
}

/// Returns true if the stores are empty and all `peers` have acknowledged every write.
async fn is_empty(local: &Local, peers: BTreeSet<PeerIx>) -> Result<bool, RepairAborted> {
    let stats = try_join_all(local.stores.iter().map(|store| store.send(store::AskStats))).await?;
    if stats.iter().any(|stats| !stats.filled.is_empty()) {
        return Ok(false);
    }
    let drain = || Drain { peers: peers.clone(), timeout: DRAIN_MAX };
    let drained = try_join_all(local.replications.iter().map(|sender| sender.send(drain()))).await?;
    Ok(drained.iter().all(|drained| *drained == peers))
}
