//! Asks the coordinators of partitions about their keys, and fails over to the next replica if one is unreachable.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::actors::replication::LinkError;
use crate::actors::router::context::RouterContext;
use crate::actors::router::ops::RequestOptions;
use crate::actors::router::transport::Attempts;
use crate::actors::runtime::task::join_all;
use crate::actors::store::ScannedPage;
use crate::actors::store::shards::Gone;
use crate::base::error::{Kind, Reason, RequestError};
use crate::base::hlc::UnixMs;
use crate::base::limits::CLOCK_AHEAD_MAX;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::PeerIx;
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask, Key, Page, PeerRequest, decode_payload, encode_payload};
use crate::search;

/// A flush that cannot start within this time is dropped, because the client may have received `applied: unknown` and
/// written new data. Includes the allowed clock skew.
const FLUSH_BEGINS_WITHIN: Duration = CLOCK_AHEAD_MAX.saturating_add(Duration::from_millis(200));
/// The round trips to another member that [`FLUSH_BEGINS_WITHIN`] has to cover.
const FLUSH_ROUND_TRIPS: u64 = 2;
pub(super) const UNREACHABLE: RequestError<'_> =
    Kind::NoQuorum.not_applied("some keys have no replica that could be reached");

/// A request sent to each coordinator.
#[derive(Clone, Debug)]
pub(super) enum Query {
    /// The size of a database.
    Count(u8),
    Keys(Bytes),
    Scan(Scan),
    RandomKey {
        database: u8,
        draw: u64,
    },
    /// Flushes one database, or all.
    Flush(Option<u8>),
    Wait {
        replicas: usize,
        timeout: Duration,
    },
    Search(Arc<search::Request>),
}

#[derive(Clone, Debug)]
pub(super) struct Scan {
    /// The position at which the first partition starts. The others start at 0.
    pub(super) from: (Partition, u64),
    pub(super) count: usize,
    pub(super) pattern: Bytes,
}

/// One member's result. A query sets only the field that it asks for.
#[derive(Debug, Default)]
pub(super) struct MemberResult {
    pub(super) partitions: PartitionSet,
    pub(super) count: u64,
    pub(super) keys: Vec<Bytes>,
    pub(super) pages: Vec<ScannedPage>,
    pub(super) replies: Vec<search::Reply>,
    /// The flush may have been applied, but too few replicas acknowledged it in time.
    pub(super) is_unconfirmed: bool,
}

/// The cluster, as one command sees it.
#[derive(Clone, Copy)]
pub(crate) struct Cluster<'a> {
    pub(crate) router: &'a RouterContext,
    pub(crate) options: RequestOptions,
}

impl Cluster<'_> {
    /// Asks the coordinators of `partitions`.
    pub(super) async fn ask(
        self,
        mut partitions: PartitionSet,
        query: &Query,
    ) -> Result<Vec<MemberResult>, RequestError<'static>> {
        let mut results = Vec::new();
        let mut attempts = Attempts::FIRST;
        loop {
            let view = self.router.view.load_full();
            let mut shares = VecMap::<PeerIx, PartitionSet>::new();
            for partition in partitions.iter() {
                if let Some(peer) = self.router.coordinator(view.route(partition)) {
                    shares.entry(peer).or_default().insert(partition);
                }
            }
            // This node may have coordinated writes before it paused and handed over.
            if matches!(query, Query::Wait { .. }) && !self.served_by(view.me).is_empty() {
                shares.entry(view.me).or_default();
            }

            for (_, result) in self.ask_members(shares, query).await {
                partitions = partitions.difference(&result.partitions);
                results.push(result);
            }

            if partitions.is_empty() {
                return Ok(results);
            }
            if !attempts.wait(self.router, self.options.deadline).await {
                return Err(UNREACHABLE);
            }
        }
    }

    /// Asks each member once. Returns the results of those that need not be asked again.
    pub(super) async fn ask_members(
        self,
        shares: VecMap<PeerIx, PartitionSet>,
        query: &Query,
    ) -> Vec<(PeerIx, MemberResult)> {
        let calls = shares.into_iter().map(async |(peer, partitions)| {
            let from = match query {
                Query::Scan(Scan { from: (first, position), .. }) if partitions.contains(*first) => *position,
                _ => 0,
            };
            // Any replica may have coordinated an earlier write.
            let asked =
                if let Query::Wait { .. } = query { partitions.union(&self.served_by(peer)) } else { partitions };

            let result = if peer == self.router.me {
                self.ask_local(asked, query, from).await.ok()?
            } else {
                self.ask_peer(peer, asked, query, from).await?
            };
            Some((peer, MemberResult { partitions, ..result }))
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    fn served_by(self, peer: PeerIx) -> PartitionSet {
        let view = self.router.view.load();
        PartitionSet::FULL.iter().filter(|partition| view.route(*partition).serving.contains(&peer)).collect()
    }

    async fn ask_local(self, partitions: PartitionSet, query: &Query, from: u64) -> Result<MemberResult, Gone> {
        let local = &self.router.local;
        let mut result = MemberResult::default();
        match *query {
            Query::Count(database) => result.count = local.count_in(database, partitions).await?,
            Query::Keys(ref pattern) => result.keys = local.keys(partitions, pattern).await?,
            Query::Scan(ref scan) => result.pages = local.scan(partitions, from, scan.count, &scan.pattern).await?,
            Query::RandomKey { database, draw } => {
                if let Some(key) = local.random_key_in(database, partitions, draw).await? {
                    result.keys.push(key);
                }
            }
            Query::Flush(database) => {
                result.is_unconfirmed = !local.flush_in(database, partitions, self.options.level, UnixMs::MAX).await?;
            }
            Query::Wait { replicas, timeout } => {
                result.count = local.await_replicas(partitions, replicas, timeout).await? as u64
            }
            Query::Search(ref request) => result.replies = search_stores(self.router, request, partitions).await?,
        }
        Ok(result)
    }

    async fn ask_peer(self, peer: PeerIx, partitions: PartitionSet, query: &Query, from: u64) -> Option<MemberResult> {
        let Self { router, options } = self;

        // A byte after the bitmap of partitions names the database. Without it, a flush concerns every database, and
        // the other queries concern database 0.
        let mut bits = partitions.to_bytes().to_vec();
        if let Query::Count(database @ 1..)
        | Query::RandomKey { database: database @ 1.., .. }
        | Query::Flush(Some(database)) = query
        {
            bits.push(*database);
        }
        let bits = &bits[..];

        let payload;
        let ask = match query {
            Query::Count(_) => Ask::Count(bits),
            Query::Keys(pattern) => Ask::Keys { partitions: bits, pattern },
            Query::Scan(Scan { count, pattern, .. }) => {
                Ask::Scan { partitions: bits, from, count: u32::try_from(*count).unwrap_or(u32::MAX), pattern }
            }
            Query::RandomKey { .. } => Ask::RandomKey(bits),
            Query::Flush(_) => {
                let begin_by = router.clock.unix_ms()
                    + router.clock.allow(FLUSH_BEGINS_WITHIN, FLUSH_ROUND_TRIPS).as_millis() as UnixMs;
                Ask::Flush { partitions: bits, level: options.level, begin_by }
            }
            Query::Wait { replicas, timeout } => Ask::Wait {
                partitions: bits,
                replicas: u32::try_from(*replicas).unwrap_or(u32::MAX),
                timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
            },
            Query::Search(request) => {
                // Despite its name, `Ask::Rules` also carries other peer requests.
                payload = PeerRequest::Search(&encode_payload(&(partitions, &**request))).encode();
                Ask::Rules(&payload)
            }
        };
        let answer = router.clock.timeout_at(options.deadline, router.call(peer, Call::ask(&ask))).await.ok()?;

        let must_fail_over = match &answer {
            Ok(payload) => frame::decode_error(payload).is_some_and(|error| error.reason == Reason::CatchingUp),
            // Congestion does not justify failing over to a second coordinator.
            Err(error) => *error != LinkError::Busy,
        };
        if must_fail_over {
            router.avoid(peer);
        }
        decode(query, answer)
    }
}

/// Asks this node's stores, once they have dropped their copies of keys that moved to Raft groups.
pub(super) async fn search_stores(
    router: &RouterContext,
    request: &Arc<search::Request>,
    partitions: PartitionSet,
) -> Result<Vec<search::Reply>, Gone> {
    if router.view.load().keyspaces.has_strong() {
        Box::pin(router.local.drop_stale_copies()).await?;
    }
    router.local.search(request, partitions).await
}

/// Returns `None` if the query must be repeated. A flush that may have been applied is not, because that would delete
/// later writes.
fn decode(query: &Query, answer: Result<Bytes, LinkError>) -> Option<MemberResult> {
    if let (Query::Flush(_), Err(LinkError::Broken { .. })) = (query, &answer) {
        return Some(MemberResult { is_unconfirmed: true, ..MemberResult::default() });
    }

    let payload = answer.ok()?;
    let mut result = MemberResult::default();
    let to_bytes = |keys: Vec<Key<'_>>| keys.into_iter().map(|Key(key)| payload.slice_ref(key)).collect();
    let page = |page: Page<'_>| ScannedPage {
        partition: Partition(page.partition),
        keys: to_bytes(page.keys),
        next: page.next,
    };

    match frame::decode_answer(&payload)? {
        Answer::Count(count) => result.count = count,
        Answer::Keys(keys) => result.keys = to_bytes(keys),
        Answer::Scanned(pages) => result.pages = pages.into_iter().map(page).collect(),
        Answer::Done => {}
        Answer::Reply(replies) => result.replies = decode_payload(replies).ok()?,
        Answer::Failed(_) if frame::decode_error(&payload)?.kind == Kind::NoQuorum => result.is_unconfirmed = true,
        _ => return None,
    }
    Some(result)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::reply::STOPPING;
    use crate::protocol::native::Message as Native;

    #[test]
    fn flush_is_retried_only_if_not_applied() {
        let reply = |answer| Ok(frame::to_bytes(&Native::Answer { id: 1, answer }).slice(frame::LENGTH_BYTES..));
        let broken = || Err(LinkError::Broken { within: Duration::ZERO });
        for (answer, is_unconfirmed) in [
            (reply(Answer::Done), Some(false)),
            (reply(Answer::Failed("NOQUORUM too few, applied: unknown")), Some(true)),
            (reply(Answer::Failed(STOPPING)), None),
            (broken(), Some(true)),
            (Err(LinkError::Unreachable), None),
        ] {
            assert_eq!(decode(&Query::Flush(None), answer).map(|found| found.is_unconfirmed), is_unconfirmed);
        }
        assert!(decode(&Query::Count(0), broken()).is_none());
        assert_eq!(decode(&Query::Count(0), reply(Answer::Keys(vec![Key(b"k")]))).unwrap().keys, ["k"]);
    }
}
