//! Reads and changes jobs, routes and hooks at `quorum`. Callers validate names and check permissions.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::actors::connection::handles::Handles;
use crate::actors::router::{Batch, CallGroup};
use crate::actors::runtime::task::join_all;
use crate::base::error::{Kind, OwnedError, RequestError, STOPPING};
use crate::base::level::Level;
use crate::base::op::Op;
use crate::base::reply::Wire;
use crate::base::slot::Partition;
use crate::cluster::view::PeerIx;
use crate::commands::request::Request;
use crate::jobs::hook::{self, HOOKS_MAX};
use crate::jobs::job::{self, Job};
use crate::jobs::list::{Filter, PAGE_MAX, Position, Query, Subject};
use crate::jobs::op::{SystemOp, SystemReply};
use crate::jobs::route::{self, Route};
use crate::protocol::hook::{Hook, HookTable};
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::Ask;
use crate::protocol::native::frame::Call;
use crate::protocol::record::{decode, encode};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::{EncodedReplies, HookTask, Task};

/// Operations per batch. Larger batches would delay clients' requests.
const BATCH_MAX: usize = 256;
/// Records that a listing reads at once, and the bytes after which its page ends.
const READS_MAX: usize = 64;
const PAGE_BYTES: usize = 8 << 20;
/// Attempts to copy the hook table to a partition.
const COPY_ATTEMPTS: usize = 3;
const UNREADABLE: RequestError<'_> = Kind::Command("ERR").maybe_applied("unreadable record; upgrade every member");

#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error(transparent)]
    Request(#[from] OwnedError),
    #[error("a cluster can have at most {HOOKS_MAX} hooks")]
    TooMany,
}

pub(crate) type RecordResult<T = SystemReply> = Result<T, OwnedError>;

/// A page of a listing. It can be short, or even empty, although more follow.
pub(crate) struct Page<T> {
    pub(crate) records: Vec<(Position, T)>,
    pub(crate) next: Option<Position>,
}

/// Access to the scheduler's records from any thread.
#[derive(Clone, Copy)]
pub(crate) struct Records<'a>(pub(crate) &'a Handles);

impl Handles {
    /// Runs a task on the group's leader.
    pub(crate) async fn call_group(&self, group: GroupId, task: Task) -> Result<EncodedReplies, OwnedError> {
        self.routers[group.spread(self.routers.len())].send(CallGroup(group, task)).await.map_err(|_| STOPPING)?
    }
}

impl Records<'_> {
    /// Executes operations built by [`SystemOp::on`], in order per key, and returns a result for each.
    pub(crate) async fn execute_all(self, ops: &[Op]) -> Vec<RecordResult> {
        let handles = self.0;
        let mut results = Vec::with_capacity(ops.len());
        for ops in ops.chunks(BATCH_MAX) {
            let requests = ops.iter().cloned().map(Request::One).collect();
            let now = handles.clock.monotonic();
            let batch = Batch::new(requests, Wire::Resp3, Level::Quorum, now);
            let replies = handles.routers[handles.local.shard_of(Partition::of(&ops[0].key))].send(batch).await;
            results.extend((0..ops.len()).map(|n| read_reply(replies.as_ref().map_err(|_| STOPPING)?, n)));
        }
        results
    }

    pub(crate) async fn execute(self, key: Bytes, op: &SystemOp) -> RecordResult {
        self.execute_all(&[op.on(key)]).await.remove(0)
    }

    async fn get<T: DeserializeOwned>(self, key: Bytes) -> RecordResult<Option<T>> {
        let record = self.execute(key, &SystemOp::Get).await?.record;
        Ok(record.map(|record| decode(&record).ok_or(UNREADABLE)).transpose()?)
    }

    pub(crate) async fn job(self, collection: &str, id: &str) -> RecordResult<Option<Job>> {
        self.get(job::key(collection, id)).await
    }

    pub(crate) async fn route(self, id: &str) -> RecordResult<Option<Route>> {
        self.get(route::key(id)).await
    }

    pub(crate) async fn hooks(self) -> RecordResult<HookTable> {
        Ok(self.get(hook::table_key(hook::PRIMARY)).await?.unwrap_or_default())
    }

    /// Sets or removes a hook and returns whether it existed. On success every coordinator applies the change. After
    /// an error some may, and repeating the call completes it.
    pub(crate) async fn set_hook(self, id: &str, hook: Option<Hook>) -> Result<bool, HookError> {
        let reply = self.execute(hook::table_key(hook::PRIMARY), &SystemOp::SetHook { id: id.into(), hook }).await?;
        let record = reply.record.ok_or(HookError::TooMany)?;
        let table: HookTable = decode(&record).ok_or_else(|| OwnedError::from(UNREADABLE))?;
        let copy = SystemOp::CopyHooks(record).on(Bytes::new());
        let mut copies: Vec<Op> = Partition::all().map(|p| Op { key: hook::table_key(p), ..copy.clone() }).collect();
        for _ in 0..COPY_ATTEMPTS {
            let mut results = self.execute_all(&copies).await.into_iter();
            copies.retain(|_| matches!(results.next(), Some(Err(_))));
        }
        // A group that starts later takes the table from its leader's node.
        let keyspaces = self.0.view.load().keyspaces.clone();
        let groups = keyspaces.iter().filter(|keyspace| keyspace.is_active).flat_map(|keyspace| keyspace.groups());
        let calls: Vec<_> = groups.map(|group| self.call_group(group, HookTask::SetTable(table.clone()))).collect();
        let message = if join_all(calls).await.iter().any(Result::is_err) {
            "the change did not reach every strong keyspace; repeat it"
        } else if !copies.is_empty() {
            "the change did not reach every partition; repeat it"
        } else {
            return Ok(reply.existed);
        };
        Err(HookError::Request(Kind::NoQuorum.maybe_applied(message).into()))
    }

    pub(super) async fn call_group(self, group: GroupId, task: HookTask) -> RecordResult<Vec<(Bytes, Bytes)>> {
        let replies = self.0.call_group(group, Task::Hooks(task)).await?;
        read_reply(&replies.decode(Wire::Resp3).ok_or(UNREADABLE)?, 0)
    }

    /// Lists jobs by trigger time, then ID.
    pub(crate) async fn list_jobs(self, filter: Filter, after: Position, limit: usize) -> RecordResult<Page<Job>> {
        let query = Query { subject: Subject::Jobs(filter.clone()), after, limit: limit.clamp(1, PAGE_MAX) };
        let mut page = self.list(query, |position| job::key(&position.collection, &position.id)).await?;
        page.records.retain(|(_, job)| filter.matches(job));
        Ok(page)
    }

    /// Lists routes by ID.
    pub(crate) async fn list_routes(self, after: Position, limit: usize) -> RecordResult<Page<Route>> {
        self.list(Query { subject: Subject::Routes, after, limit: limit.clamp(1, PAGE_MAX) }, |position| {
            route::key(&position.id)
        })
        .await
    }

    /// Finds candidates in the replicas' indexes, then reads their current records.
    pub(super) async fn list<T: DeserializeOwned>(
        self,
        mut query: Query,
        key: impl Fn(&Position) -> Bytes,
    ) -> RecordResult<Page<T>> {
        let limit = query.limit;
        query.limit += 1;
        let positions = self.positions(&query).await?;

        let mut page = Page { records: Vec::new(), next: None };
        let mut seen = BTreeSet::new();
        let mut bytes = 0;
        for chunk in positions[..limit.min(positions.len())].chunks(READS_MAX) {
            let reads: Vec<Op> = chunk.iter().map(|position| SystemOp::Get.on(key(position))).collect();
            for (position, reply) in chunk.iter().zip(self.execute_all(&reads).await) {
                // Replicas that disagree list a job at two times.
                if let Some(record) = reply?.record.filter(|_| seen.insert((&position.collection, &position.id))) {
                    bytes += record.len();
                    page.records.push((position.clone(), decode(&record).ok_or(UNREADABLE)?));
                }
            }

            page.next = chunk.last().filter(|last| Some(*last) != positions.last()).cloned();
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        Ok(page)
    }

    /// Merges the pages of all live members. Fails unless they include a quorum of every partition.
    pub(crate) async fn positions(self, query: &Query) -> RecordResult<Vec<Position>> {
        let view = self.0.view.load_full();
        let members = view.peers().map(|(peer, _)| peer).filter(|peer| view.may_answer(*peer));
        let pages =
            join_all(members.map(|peer| async move { Some((peer, self.positions_on(peer, query).await?)) })).await;
        let (answered, pages): (BTreeSet<PeerIx>, Vec<Vec<Position>>) = pages.into_iter().flatten().unzip();
        let has_quorum = |p| view.route(p).required(Level::Quorum).is_met_by(&|peer| answered.contains(peer));
        if !Partition::all().all(has_quorum) {
            return Err(Kind::NoQuorum.not_applied("too few replicas answered").into());
        }
        Ok(pages.into_iter().flatten().collect::<BTreeSet<_>>().into_iter().take(query.limit).collect())
    }

    async fn positions_on(self, peer: PeerIx, query: &Query) -> Option<Vec<Position>> {
        if peer == self.0.view.load().me {
            return self.0.local.list_jobs(query).await.ok();
        }
        self.0.ask_peer(peer, Call::ask(&Ask::Jobs(&encode(query)))).await
    }
}

fn read_reply<T: DeserializeOwned>(replies: &ReplyBuf, n: usize) -> RecordResult<T> {
    if let Some(error) = replies.error(n) {
        return Err(error.into());
    }
    let bulk = replies.slices(n..n + 1).collect::<Vec<_>>().concat();
    Ok(memchr::memchr(b'\n', &bulk).and_then(|header| decode(&bulk[header + 1..])).ok_or(UNREADABLE)?)
}
