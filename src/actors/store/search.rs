//! Answers search queries, and fetches the offloaded values that they or an index need.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use actix::prelude::*;
use bytes::Bytes;

use super::deferred::NeedsValues;
use super::shards::{Gone, Local};
use super::{DeferredReply, StoreActor, Unread};
use crate::actors::runtime::indexing;
use crate::base::hlc::UnixMs;
use crate::cluster::partition_set::PartitionSet;
use crate::search::{Reply, Request};
use crate::storage::search::{SearchSetup, Searched};

/// The values that a query needs can change while it waits for the disk.
const FETCHES_MAX: u8 = 8;
/// The value of `index_fetch_due` during a fetch.
const FETCHING: UnixMs = UnixMs::MAX;
const FETCH_RETRY_MS: u64 = 1_000;
const DOCUMENTS_CHANGED: &str = "BUSY the documents changed while they were read from disk, applied: no";

#[derive(Message)]
#[rtype(result = "Result<Reply, Unread>")]
struct Search {
    /// `None` only loads the values, which indexes them.
    query: Option<(Arc<Request>, PartitionSet)>,
    /// The keys whose values must be in memory.
    keys: Vec<Bytes>,
    fetches: u8,
}

impl NeedsValues for Search {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter()
    }

    fn refused(&self, why: &'static str) -> Result<Reply, Unread> {
        Ok(Reply::Failed(why.into()))
    }
}

handlers!(
    fn handle(self: &mut StoreActor, search: Search, ctx: &mut Context<Self>) -> DeferredReply<Search> {
        let mut search = match self.with_values(search, ctx) {
            Ok(search) => search,
            Err(deferred) => return deferred,
        };
        // Without a query, loading the values was the whole job. `Unread` here only means that there is no reply.
        let Some((request, partitions)) = &search.query else { return DeferredReply::now(Err(Unread)) };

        let is_selected: &dyn Fn(_) -> bool = &|partition| partitions.contains(partition);
        let among = (*partitions != PartitionSet::FULL).then_some(is_selected);
        let never_pause = UnixMs::MAX;
        match self.core.search_index(request, among, self.clock.unix_ms(), never_pause) {
            Searched::Reply(reply) => self.after_persist(Ok(reply)).ignore_disk_failure(),
            Searched::NeedsValues(keys) if search.fetches < FETCHES_MAX => {
                search.keys.extend(keys);
                search.fetches += 1;
                self.handle(search, ctx)
            }
            _ => DeferredReply::now(search.refused(DOCUMENTS_CHANGED)),
        }
    }
);

impl StoreActor {
    pub(crate) fn with_search(mut self, setup: SearchSetup) -> Self {
        self.core.search_setup = Some(setup);
        self
    }

    /// Does a step of work on the indexes. Returns true if more remains.
    pub(super) fn maintain_indexes(&mut self, now: UnixMs, ctx: &mut Context<Self>) -> bool {
        let has_work = indexing::maintain(&mut self.core, self.clock);
        let due = self.index_fetch_due.load(Relaxed);
        if now < due {
            return has_work || due == FETCHING;
        }

        let keys = self.core.unread_keys();
        if keys.is_empty() {
            return has_work;
        }

        let due = self.index_fetch_due.clone();
        due.store(FETCHING, Relaxed);
        let fetch: DeferredReply<Search> = self.handle(Search { query: None, keys, fetches: 0 }, ctx);
        fetch.deliver(move |reply| {
            // Without a query, `Ok` can only be the `Reply::Failed` of a refused fetch.
            let was_refused = reply.is_ok();
            let next_fetch = if was_refused { now + FETCH_RETRY_MS } else { 0 };
            due.store(next_fetch, Relaxed);
        });
        true
    }
}

impl Local {
    /// Returns each store's reply for these partitions.
    pub(crate) async fn search(&self, request: &Arc<Request>, partitions: PartitionSet) -> Result<Vec<Reply>, Gone> {
        let search = || Search { query: Some((request.clone(), partitions)), keys: Vec::new(), fetches: 0 };
        self.ask_all(search).await?.into_iter().map(|reply| reply.map_err(|Unread| Gone)).collect()
    }
}
