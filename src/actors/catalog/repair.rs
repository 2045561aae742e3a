//! Brings this node's catalog up to date after it has missed a change.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context};
use tokio::sync::Notify;
use tokio::time::timeout_at;

use super::members::{persist, pull};
use super::record::{self, Record};
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::view::ViewChanged;
use crate::actors::store::shards::read_store;
use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::cluster::view::PeerIx;
use crate::storage::repair::key_state::KeyState;

/// The interval at which a node compares versions with one other member.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Wakes the [`Repair`] task when the view changes.
pub(crate) struct ViewWatcher(pub(crate) Arc<Notify>);

impl Actor for ViewWatcher {
    type Context = Context<Self>;
}

handlers!(
    fn handle(self: &mut ViewWatcher, _: ViewChanged) {
        self.0.notify_one();
    }
);

/// The background task of one node.
pub(crate) struct Repair {
    handles: Handles,
    /// Selects the member of the next round.
    round: usize,
    /// The version of the local replica of the record when it was last read.
    record_version: Version,
}

impl Repair {
    pub(crate) fn new(handles: Handles, seed: u64) -> Self {
        Self { handles, round: seed as usize, record_version: Version::ZERO }
    }

    pub(crate) async fn run(mut self, view_changed: Arc<Notify>) {
        let mut next_round = self.handles.clock.monotonic() + ROUND_INTERVAL;
        loop {
            self.compare_with_new_members().await;
            if self.handles.clock.monotonic() >= next_round {
                self.compare_with_next_member().await;
                self.check_record().await;
                next_round = self.handles.clock.monotonic() + ROUND_INTERVAL;
            }
            persist(&self.handles).await;
            let _ = timeout_at(next_round, view_changed.notified()).await;
        }
    }

    async fn compare_with_new_members(&self) {
        let catalog = self.handles.catalog();
        catalog.note_freezes(&self.handles.clock);
        let members = catalog.uncompared(&self.handles.view.load());
        let peers: Vec<PeerIx> = members.iter().map(|(peer, _)| *peer).collect();
        // A member that does not answer is left to the rounds, so that it cannot keep this node from becoming ready.
        if !peers.is_empty() && (!pull(&self.handles, &peers).await.is_empty() || catalog.has_compared()) {
            catalog.mark_compared(&members);
        }
    }

    async fn compare_with_next_member(&mut self) {
        let view = self.handles.view.load_full();
        let live: Vec<PeerIx> = view.others().map(|(peer, _)| peer).filter(|peer| view.is_alive(*peer)).collect();
        if !live.is_empty() {
            self.round = self.round.wrapping_add(1);
            pull(&self.handles, &[live[self.round % live.len()]]).await;
        }
    }

    /// Completes a change whose node failed after deciding it. The record's first replica does this for the cluster.
    async fn check_record(&mut self) {
        let handles = &self.handles;
        let key = record::key();
        let partition = Partition::of(&key);
        let view = handles.view.load_full();
        let store = handles.local.store_of(partition);
        if view.route(partition).serving.first() == Some(&view.me)
            && let Ok(KeyState::Present(version)) = read_store(store, move |core, now| core.inspect(&key, now)).await
            && version != self.record_version
            && let Ok(record) = Record::read(handles).await
        {
            match record.newer.clone() {
                // The next round checks whether this has succeeded.
                Some(newer) => drop(record.replace(handles, newer).await),
                None => self.record_version = version,
            }
        }
    }
}
