//! Asks every store and Raft group that may have documents of a search index.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::groups::Selection;
use super::query::{Cluster, Query, search_stores};
use crate::actors::router::context::{NOT_JOINED, RouterContext};
use crate::base::error::{ErrorText, OwnedError};
use crate::base::feature::Feature;
use crate::base::reply::{CATCHING_UP, STOPPING};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::Route;
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::strong::listing::KeysTask;
use crate::search::{Corpus, Definition, Reply, Request, Spread, Status, Task, Verb};

/// The pause before a store that is not ready is asked again doubles up to this.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);
/// No attempt starts this close to the deadline.
const ATTEMPT_MIN: Duration = Duration::from_millis(500);

/// The stores and Raft groups that have one index's documents.
pub(crate) struct Sources<'a> {
    cluster: Cluster<'a>,
    definition: &'a Definition,
    groups: Selection<'a>,
    has_leaderless_keys: bool,
    /// A pending keyspace overlaps the index, so some keys are moving from the stores to Raft groups.
    is_moving: bool,
}

impl<'a> Sources<'a> {
    pub(in crate::actors::router) fn new(cluster: Cluster<'a>, definition: &'a Definition) -> Result<Self, ErrorText> {
        let router = cluster.router;
        let view = router.view.load();
        router.prepare_routing(&view, router.clock.monotonic());
        view.require(Feature::Search).map_err(|error| format!("ERR search is not available: {error}"))?;
        if router.awaits_join() {
            return Err(OwnedError::from(NOT_JOINED).into());
        }

        let is_leaderless = |prefix: &Bytes| view.keyspaces.group_of_prefix(0, prefix).is_none();
        let has_leaderless_keys = view.keyspaces.has_leaderless_keys() && definition.prefixes.iter().any(is_leaderless);
        let groups = Selection::with_prefixes(cluster, Some(0), &definition.prefixes);

        let overlaps = |prefix: &[u8]| {
            definition.prefixes.iter().any(|indexed| indexed.starts_with(prefix) || prefix.starts_with(indexed))
        };
        // A rule defines a keyspace, and its shards are Raft groups. Only database 0 is searched.
        let is_moving = view
            .keyspaces
            .iter()
            .any(|rule| !rule.is_active && rule.shards > 0 && rule.has_database(0) && overlaps(&rule.prefix));
        Ok(Self { cluster, definition, groups, has_leaderless_keys, is_moving })
    }

    /// Returns true if a change of keyspaces has made these the wrong sources.
    fn have_moved(&self) -> Result<bool, ErrorText> {
        let current = Self::new(self.cluster, self.definition)?;
        Ok(current.groups.ids() != self.groups.ids()
            || current.has_leaderless_keys != self.has_leaderless_keys
            || current.is_moving != self.is_moving)
    }

    pub(crate) async fn status(&self) -> Result<Status, ErrorText> {
        let mut total = Status::default();
        for reply in self.ask_once(&self.request(Task::Describe)).await? {
            if let Reply::Status(status) | Reply::NotReady(status) = reply {
                total.add(status);
            }
        }
        Ok(total)
    }

    /// Runs a query everywhere. Scores need the statistics of all stores first. Returns `None` if the sources have
    /// changed, or if `is_current` says that the definition has.
    pub(crate) async fn run(
        &self,
        verb: Verb,
        args: &[Bytes],
        uses_scores: bool,
        is_current: &dyn Fn() -> bool,
    ) -> Result<Option<Vec<Reply>>, ErrorText> {
        let router = self.cluster.router;
        let is_one_store = if self.has_leaderless_keys {
            self.groups.ids().is_empty() && router.has_one_store(&router.view.load())
        } else {
            self.groups.ids().len() == 1
        };

        let spread = if is_one_store {
            Spread::OneStore
        } else if uses_scores {
            let Some(replies) = self.ask(Task::Count(verb, args.to_vec()), is_current).await? else { return Ok(None) };
            let mut total = Corpus::default();
            for reply in replies {
                if let Reply::Corpus(corpus) = reply {
                    total.add(corpus);
                }
            }
            Spread::Stores(Some(total))
        } else {
            Spread::Stores(None)
        };
        self.ask(Task::Run(verb, args.to_vec(), spread), is_current).await
    }

    fn request(&self, task: Task) -> Arc<Request> {
        Arc::new(Request { revision: self.definition.revision, task })
    }

    /// Waits until every index is complete.
    async fn ask(&self, task: Task, is_current: &dyn Fn() -> bool) -> Result<Option<Vec<Reply>>, ErrorText> {
        let request = self.request(task);
        let clock = self.cluster.router.clock;
        let mut pause = Duration::from_millis(1);
        loop {
            let replies = self.ask_once(&request).await?;
            if self.have_moved()? {
                return Ok(None);
            }

            let unready = replies.iter().find_map(|reply| match reply {
                Reply::NotReady(status) => Some(status),
                _ => None,
            });
            let Some(status) = unready else { return Ok(Some(replies)) };
            if !is_current() {
                return Ok(None);
            }
            if clock.is_due_within(self.cluster.options.deadline, ATTEMPT_MIN) {
                return Err(self.not_ready_error(status));
            }

            tokio::time::sleep(pause).await;
            pause = POLL_INTERVAL_MAX.min(2 * pause);
        }
    }

    fn not_ready_error(&self, status: &Status) -> ErrorText {
        if self.is_moving {
            "LOADING the keys of the index are moving to a strong keyspace".into()
        } else if status.lacks_memory {
            "OOM the index is incomplete, and the node has no memory for more of it".into()
        } else {
            let percent = (100.0 * status.progress.unwrap_or(1.0)).min(99.0).floor();
            format!("LOADING the index is being built, {percent}% done").into()
        }
    }

    async fn ask_once(&self, request: &Arc<Request>) -> Result<Vec<Reply>, ErrorText> {
        if self.is_moving {
            return Ok(vec![Reply::NotReady(Status::unstarted())]);
        }

        let router = self.cluster.router;
        let mut replies = Vec::new();
        if !self.groups.ids().is_empty() {
            let task = KeysTask::Query(encode_payload(&**request).into());
            replies = Box::pin(self.groups.ask(task)).await.map_err(OwnedError::from)?;
        }
        if self.has_leaderless_keys && router.view.load().is_standalone() {
            replies.extend(search_stores(router, request, PartitionSet::FULL).await.map_err(|_| STOPPING)?);
        } else if self.has_leaderless_keys {
            let query = Query::Search(request.clone());
            let results = Box::pin(self.cluster.ask(PartitionSet::FULL, &query)).await.map_err(OwnedError::from)?;
            replies.extend(results.into_iter().flat_map(|result| result.replies));
        }

        for reply in &replies {
            if let Reply::Failed(line) = reply {
                return Err(ErrorText(line.clone()));
            }
        }
        Ok(replies)
    }
}

/// Answers a peer for partitions that this node serves. The error is a reply line.
pub(in crate::actors::router) async fn answer_peer(
    router: &RouterContext,
    body: &[u8],
) -> Result<Vec<u8>, &'static str> {
    let (partitions, request): (PartitionSet, Request) =
        decode_payload(body).map_err(|_| "ERR invalid search request")?;
    let view = router.view.load_full();
    router.prepare_routing(&view, router.clock.monotonic());

    // The sender's view may be older, and name a node that has dropped a partition.
    // A node on standby may have missed writes, so it yields to other replicas until it has caught up.
    let is_served = |route: &Route| route.serving.contains(&view.me) && !view.standby.yields(view.me, route);
    if !partitions.iter().all(|partition| is_served(view.route(partition))) {
        return Err(CATCHING_UP);
    }

    let replies = search_stores(router, &Arc::new(request), partitions).await.map_err(|_| STOPPING)?;
    Ok(encode_payload(&replies))
}
