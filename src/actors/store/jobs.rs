//! The stores' operations for the scheduler, and the reporting of expired keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use actix::MailboxError;
use tokio::sync::Notify;

use super::shards::{Gone, Local};
use super::{Outbound, StoreActor, is_first_serving};
use crate::actors::runtime::visit::visit;
use crate::base::hlc::UnixMs;
use crate::base::level::Level;
use crate::base::slot::Partition;
use crate::cluster::view::View;
use crate::jobs::list::{Position, Query};
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::Role;
use crate::storage::jobs::finished::Policies;
use crate::storage::jobs::{DueJob, DuePolicy, JobStats};
use crate::storage::values::field_expiry::{Cursor, ExpiredFields};

/// Wakes the scheduler once, for a job that is due before its next poll.
pub(super) struct Alarm {
    next_poll: UnixMs,
    wake: Arc<Notify>,
}

/// This node's current role in a partition.
pub(crate) fn role(view: &View, partition: Partition) -> Role {
    let route = view.route(partition);
    let has_quorum = || route.required(Level::Quorum).is_met_by(&|peer| view.is_alive(*peer));

    if !route.replicas().any(|peer| peer == view.me) {
        Role::None
    } else if !route.holders.contains(&view.me) || view.standby.yields(view.me, route) || !has_quorum() {
        Role::Behind
    } else if route.serving.first() == Some(&view.me) {
        Role::Coordinator
    } else {
        Role::Replica
    }
}

impl StoreActor {
    /// Follows up on writes: reports expired keys and new chunk records, makes room, and wakes waiting tasks.
    #[inline]
    pub(super) fn after_writes(&mut self, now: UnixMs) {
        if self.core.has_expiries(now) {
            self.report_expiries(now);
        }
        self.core.drop_jobs_for_room();
        self.announce_chunks();
        self.wake_watchers();
        self.wake_blocked(now);

        let due = self.core.system.take_new_due();
        if let Some(alarm) = self.scheduler_alarm.take_if(|alarm| due < alarm.next_poll) {
            alarm.wake.notify_one();
        }
    }

    /// Tells the chunk store which chunks it should have.
    #[inline]
    pub(super) fn announce_chunks(&mut self) {
        for (hash, written_ms) in self.core.system.take_new_chunks() {
            if let Some(chunks) = &self.chunks {
                chunks.expect(hash, written_ms);
            }
        }
    }

    fn coordinates(&self) -> impl Fn(Partition) -> bool + use<> {
        let view = self.view.load();
        move |partition| is_first_serving(&view, partition)
    }

    fn report_expiries(&mut self, now: UnixMs) {
        let view = self.view.load();
        let mut out = Outbound::default();
        self.core.watch_expiries(|key| is_first_serving(&view, Partition::of(key)));
        self.core.report_expiries(|p| role(&view, p), now, &mut |key, job| out.side_effect(0, key, job));
        self.replicate(out, Level::One, ReplyBuf::default());
    }
}

impl Local {
    /// Selects each store's due jobs, as `Store::due_jobs` does, and sets its alarm.
    pub(crate) async fn poll_jobs(
        &self,
        policy: Arc<impl DuePolicy + Send + Sync + 'static>,
        wake: Arc<Notify>,
    ) -> Result<Vec<(Vec<(String, Vec<DueJob>)>, UnixMs)>, Gone> {
        self.visit_all(move |store| {
            let (jobs, next) = store.core.due_jobs(&*policy, store.clock.unix_ms());
            store.scheduler_alarm = Some(Alarm { next_poll: next, wake });
            (jobs, next)
        })
        .await
    }

    /// The routes that have finished jobs.
    pub(crate) async fn finished_routes(&self) -> Result<BTreeSet<String>, Gone> {
        Ok(self.visit_all(|store| store.core.routes_with_finished_jobs()).await?.into_iter().flatten().collect())
    }

    /// See `Store::apply_retention`.
    pub(crate) async fn apply_retention(&self, policies: Arc<Policies>) -> Result<bool, Gone> {
        let apply = move |store: &mut StoreActor| store.core.apply_retention(&policies, store.clock.unix_ms());
        Ok(self.visit_all(apply).await?.contains(&true))
    }

    /// Continues a search for expired hash fields in the partitions that this node coordinates.
    pub(crate) async fn expired_fields(&self, shard: usize, from: Cursor) -> Result<ExpiredFields, MailboxError> {
        let search = move |store: &mut StoreActor| {
            let view = store.view.load();
            store.core.expired_fields(from, |p| role(&view, p) == Role::Coordinator, store.clock.unix_ms())
        };
        visit(&self.stores[shard], search).await
    }

    /// One page of the jobs or routes on this node.
    pub(crate) async fn list_jobs(&self, query: &Query) -> Result<Vec<Position>, Gone> {
        let asked = query.clone();
        let pages = self.visit_all(move |store| store.core.list_jobs(&asked)).await?;
        let sorted: BTreeSet<_> = pages.into_iter().flatten().collect();
        Ok(sorted.into_iter().take(query.limit).collect())
    }

    /// Counts the jobs that this node coordinates, so that the sum over all nodes counts each job once.
    pub(crate) async fn job_stats(&self) -> Result<JobStats, Gone> {
        let count = |store: &mut StoreActor| store.core.job_stats(store.coordinates(), store.clock.unix_ms());
        Ok(self.visit_all(count).await?.into_iter().fold(JobStats::default(), JobStats::merged))
    }

    /// Like [`Self::job_stats`], but only by state, and optionally for one collection.
    pub(crate) async fn count_jobs(&self, collection: Option<&str>) -> Result<[u64; 4], Gone> {
        let collection = collection.map(str::to_owned);
        let stores = self.visit_all(|store| store.core.count_jobs(store.coordinates(), collection)).await?;
        Ok(std::array::from_fn(|state| stores.iter().map(|counts| counts[state]).sum()))
    }
}
