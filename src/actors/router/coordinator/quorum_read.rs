//! Quorum reads: the first phase of every operation at `quorum` or `all` that depends on the current value.
//!
//! The coordinator reads each key from enough replicas and acquires leases on the keys that it will modify. It then
//! merges newer entries, repairs stale replicas and identifies requests that were already executed. The rules are in
//! `storage::concurrency::lease` and `cluster::quorum_read`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_128;

use crate::actors::replication::{LinkError, Outgoing, Push};
use crate::actors::router::context::{NO_QUORUM_BEFORE, RouterContext};
use crate::actors::store::{Ballot, Held, KeyQuery, MayHaveEvicted, Merge, QuorumRead, Record};
use crate::base::counters::Counter;
use crate::base::entry::{Body, Entry};
use crate::base::error::{BUSY, Kind, Reason, RequestError, STOPPING};
use crate::base::hlc::{UnixMs, Version};
use crate::base::id::RequestId;
use crate::base::key_map::KeyMap;
use crate::base::level::Level;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::outcome::Outcome;
use crate::base::reply::ReplyKind;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::key_replies::KeyReplies;
use crate::cluster::quorum_read::{KeyRead, Verdict, abbreviate};
use crate::cluster::tally::Progress;
use crate::cluster::view::{PeerIx, View};
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{
    Answer, Ask, CachedReply, Holding, Key, QuorumReadKey as KeyAsked, QuorumWriteMeta, RecordRef, Refusal,
    encode_payload,
};

/// Keys that one [`refill`] fetches.
const REFILL_KEYS_MAX: usize = 256;
/// How long reads stop relying on repairs after one has failed.
const AVOID_REPAIRS: Duration = Duration::from_secs(1);
const NO_DISK: RequestError<'_> =
    Kind::NoQuorum.not_applied("the disk of this node is full or has failed: cannot store replicated entries");
const FAR_FUTURE: RequestError<'_> = Kind::NoQuorum.not_applied("a replica holds a version from the far future");
const IN_DOUBT: &[u8] = b"-TIMEOUT an earlier attempt started and may have been superseded, applied: unknown\r\n";

/// The parameters of a quorum read for one key.
#[derive(Debug, Default)]
pub(super) struct ReadRequest {
    /// Whether to acquire a lease, because a write will depend on the result.
    pub(super) lease: bool,
    /// An operation uses a part of the value, so it must not mistake an evicted value for an empty one.
    pub(super) is_partial: bool,
    /// Requests on this key that may already have been executed.
    pub(super) requests: SmallVec<[RequestId; 1]>,
    /// For a retry, the start of the first attempt in Unix milliseconds.
    pub(super) begun_ms: Option<UnixMs>,
    /// The transaction that the write belongs to. A replica on which its lock has expired grants no lease.
    pub(super) holder: Option<RequestId>,
}

/// Asks for these keys, and for their leases if `lease` is set.
pub(super) fn queries(keys: impl IntoIterator<Item = Bytes>, lease: bool) -> KeyMap<ReadRequest> {
    let mut queries = KeyMap::<ReadRequest>::default();
    for key in keys {
        queries.get_or_default(key).lease = lease;
    }
    queries
}

/// The result of a quorum read.
#[derive(Debug, Default)]
pub(super) struct QuorumReadResult {
    /// The ballot under which the leases were granted.
    pub(super) ballot: Version,
    /// Per key, the newest version; enough replicas hold it now.
    pub(super) newest: KeyMap<Version>,
    /// No replica was asked: the ballot is that of an earlier read, and `newest` is empty.
    pub(super) is_reused: bool,
    /// Replies for requests that were, or may have been, executed already.
    pub(super) resolved: BTreeMap<RequestId, Outcome>,
    /// The values of immutable keys that another write could still replace.
    pub(super) undecided: Vec<Candidate>,
}

/// The newest value of an immutable key in a quorum read, if it is not known to be decided.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) key: Bytes,
    pub(super) version: Version,
    /// A hash of the keyspace, key, value and expiry time, which a new proposal does not change.
    pub(super) id: u128,
}

impl Candidate {
    fn of(router: &RouterContext, view: &View, key: &Bytes, read: &KeyRead) -> Option<Self> {
        let keyspace = view.keyspaces.immutable(key)?.id;
        let version = read.newest_version();
        let Body::Live { value, deadline, .. } = &read.newest()?.body else { return None };
        let id = xxh3_128(&encode_payload(&(keyspace, key, xxh3_128(value), deadline)));
        let candidate = Self { key: key.clone(), version, id };
        let mut others = view.route(Partition::of(key)).replicas().filter(|peer| *peer != view.me);
        if !candidate.is_decided(router)
            && read.newer().is_none()
            && others.all(|peer| read.version_of(peer) == Some(version))
        {
            router.note_decided(id, version);
        }
        (!candidate.is_decided(router)).then_some(candidate)
    }

    pub(super) fn is_decided(&self, router: &RouterContext) -> bool {
        router.decisions.borrow().get(&self.id).is_some_and(|since| *since <= self.version)
    }
}

/// The reason a quorum read failed.
#[derive(Debug)]
pub(super) enum QuorumError {
    /// A transient conflict: another coordinator holds a lease with this ballot, or cluster views differ.
    Conflict(Version),
    /// Too few replicas responded, although enough appear to be up.
    NoResponse,
    /// An error for the client.
    Rejected(RequestError<'static>),
}

impl QuorumError {
    /// Returns the version that the next ballot must exceed.
    pub(super) fn above(&self) -> Version {
        if let Self::Conflict(theirs) = self { *theirs } else { Version::ZERO }
    }
}

impl From<actix::MailboxError> for QuorumError {
    fn from(_: actix::MailboxError) -> Self {
        Self::Rejected(STOPPING)
    }
}

/// One key and the responses received for it.
struct KeyState<'v> {
    key: Bytes,
    query: ReadRequest,
    replies: KeyReplies<'v>,
    /// The GC watermark of the key's partition.
    gc_watermark: Version,
}

impl KeyState<'_> {
    fn needs_value(&self) -> bool {
        self.query.is_partial && self.replies.newest().is_none_or(|entry| entry.body == Body::Tombstone)
    }

    fn needs_repair(&self) -> bool {
        self.replies.full().is_some_and(|read| read.heard().any(|peer| read.lacks(peer)))
    }

    fn counted(&self, ballot: Version) -> Option<QuorumWriteMeta> {
        let route = self.replies.route.mark;
        // Responses do not include the base version of the newest entry.
        self.query.lease.then_some(QuorumWriteMeta { route, base: Version::ZERO, lease: Some(ballot) })
    }

    fn resolve_requests(&self, view: &View, settled: &mut BTreeMap<RequestId, Outcome>) {
        let Some(read) = self.replies.full() else { return };
        let majority = self.replies.route.required(Level::Quorum);
        let version = read.newest_version();
        let doubt = || Outcome { kind: ReplyKind::Error, reply: Bytes::from_static(IN_DOUBT), version };
        for (request, verdict) in read.verdicts(&majority, &self.query.requests, self.query.begun_ms) {
            // A request with several keys is in doubt if it is so for any of them.
            // A superseded write of an immutable key may have lost to another value.
            if let Verdict::Done(outcome) = verdict
                && (outcome.version == version || view.keyspaces.immutable(&self.key).is_none())
            {
                settled.entry(request).or_insert(outcome);
            } else {
                settled.insert(request, doubt());
            }
        }
    }
}

/// Fetches keys that this replica has evicted. After a failure, the next reported read of a key tries again.
pub(crate) async fn refill(router: Rc<RouterContext>, shard: usize, keys: Vec<Bytes>) {
    let view = router.view.load_full();
    let held = keys.into_iter().filter(|key| view.route(Partition::of(key)).holders.contains(&view.me));
    let queries = held.take(REFILL_KEYS_MAX).map(|key| (key, ReadRequest::default())).collect();
    // The first replica to reply may have evicted the key too.
    let level = if view.others().all(|(peer, _)| view.is_alive(peer)) { Level::All } else { Level::Quorum };
    let reader = Reader::new(&router, &view, shard, level);
    let refill = async {
        let (ballot, mut keys) = reader.read_local(queries).await?;
        let _ = reader.receive(&mut keys, ballot).await;
        keys.retain(|key| key.replies.progress() == Progress::Met);
        reader.merge(&keys, ballot).await
    };
    let _ = tokio::time::timeout(REQUEST_TIMEOUT, refill).await;
}

/// Repair records for one replica, with the indexes of their keys.
#[derive(Default)]
struct RepairBatch {
    bytes: Vec<u8>,
    records: Vec<Outgoing>,
    about: Vec<usize>,
}

/// Reads keys of one shard, with this node as coordinator.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) router: &'a RouterContext,
    pub(super) view: &'a View,
    pub(super) shard: usize,
    pub(super) level: Level,
    /// The ballot must exceed this version.
    pub(super) above: Version,
}

impl<'a> Reader<'a> {
    pub(super) fn new(router: &'a RouterContext, view: &'a View, shard: usize, level: Level) -> Self {
        Self { router, view, shard, level, above: Version::ZERO }
    }

    /// Performs the read. If it or its repair fails, no operation has been executed.
    pub(super) async fn run(self, queries: KeyMap<ReadRequest>) -> Result<QuorumReadResult, QuorumError> {
        if queries.is_empty() {
            return Ok(QuorumReadResult::default());
        }
        let (ballot, mut keys) = self.read_local(queries.entries).await?;
        let received = self.receive(&mut keys, ballot).await;
        // Merge even after a failure, so that the next round need not resend these entries and has space for the others.
        self.merge(&keys, ballot).await?;
        received?;
        let mut found = QuorumReadResult { ballot, ..QuorumReadResult::default() };
        self.repair(&keys, ballot).await?;
        found.newest = KeyMap { entries: Vec::with_capacity(keys.len()), index: queries.index };
        for queried in &mut keys {
            queried.resolve_requests(self.view, &mut found.resolved);
            if let Some(read) = queried.replies.full() {
                found.undecided.extend(Candidate::of(self.router, self.view, &queried.key, read));
            }
            let newest = queried.replies.newest().map_or(Version::ZERO, |entry| entry.version);
            found.newest.entries.push((std::mem::take(&mut queried.key), newest));
        }
        Ok(found)
    }

    /// Reads the local entries and chooses the ballot.
    async fn read_local(self, queries: Vec<(Bytes, ReadRequest)>) -> Result<(Version, Vec<KeyState<'a>>), QuorumError> {
        let Self { router, view, shard, level, above } = self;
        let routes: Vec<_> = queries.iter().map(|(key, _)| view.route(Partition::of(key))).collect();
        let mut questions = Vec::with_capacity(queries.len());
        let mut requests = Vec::with_capacity(queries.len());
        for ((key, query), route) in queries.iter().zip(&routes) {
            questions.push(KeyQuery { key: key.clone(), route: route.mark, lease: query.lease });
            requests.extend(query.requests.iter().copied());
        }
        let local_result =
            router.local.stores[shard].send(QuorumRead { ballot: Ballot::Own { above }, questions, requests }).await?;
        let remembered: BTreeMap<RequestId, Outcome> = local_result.answered.into_iter().collect();
        let now = router.clock.unix_ms();
        let mut keys = Vec::with_capacity(queries.len());
        for (n, ((key, query), held)) in queries.into_iter().zip(local_result.held).enumerate() {
            let (ours, settled) = match held {
                Held::Entry(entry, settled) => (entry, settled),
                Held::Leased(theirs) => return Err(QuorumError::Conflict(above.max(theirs))),
                Held::OtherRoute => return Err(QuorumError::Conflict(above)),
            };
            let mut replies = KeyReplies::new(routes[n], level, view.me, ours, now);
            for request in &query.requests {
                if let Some(outcome) = remembered.get(request) {
                    replies.evaluate().remembers(view.me, *request, outcome.clone());
                }
            }
            // Retries and immutable keys depend on more than the newest version.
            if query.begun_ms.is_some() || view.keyspaces.immutable(&key).is_some() {
                let read = replies.evaluate();
                if let Some(since) = local_result.known[n] {
                    read.knows_since(read.newest_version(), since);
                }
            }
            keys.push(KeyState { key, query, replies, gc_watermark: settled });
        }
        Ok((local_result.ballot, keys))
    }

    /// Queries the replicas and collects responses until each key's quorum is met or impossible.
    async fn receive(self, keys: &mut [KeyState<'_>], ballot: Version) -> Result<(), QuorumError> {
        let Self { router, view, mut above, .. } = self;
        let mut queried: VecMap<PeerIx, Vec<usize>> = VecMap::new();
        for (n, key) in keys.iter().enumerate() {
            for peer in key.replies.route.replicas().filter(|peer| *peer != view.me) {
                queried.entry(peer).or_insert_with(|| Vec::with_capacity(keys.len() - n)).push(n);
            }
        }
        // A whole quorum may have evicted a value that another replica still has.
        let absent: Vec<Bytes> = keys.iter().filter(|key| key.needs_value()).map(|key| key.key.clone()).collect();
        let asks_all = !absent.is_empty() && router.local.stores[self.shard].send(MayHaveEvicted(absent)).await?;
        // A replica with a full disk may always answer first, and refuse every repair.
        let avoids_repairs = router.clock.monotonic() < router.avoids_repairs_until.get();
        let needs_more = |key: &KeyState<'_>| asks_all && key.needs_value() || avoids_repairs && key.needs_repair();
        let is_awaited = |peer: &PeerIx| (asks_all || avoids_repairs) && view.is_alive(*peer);
        let mut awaited: Vec<PeerIx> = queried.keys().copied().filter(is_awaited).collect();
        let mut busy = false;
        let asks = queried.into_iter().map(|(peer, queried)| ask(router, peer, queried, &*keys, ballot));
        let mut asks: FuturesUnordered<_> = asks.collect::<Vec<_>>().into_iter().collect();
        while keys
            .iter()
            .any(|key| key.replies.progress() == Progress::Pending || !awaited.is_empty() && needs_more(key))
        {
            let Some((peer, queried, payload)) = asks.next().await else { break };
            awaited.retain(|other| *other != peer);
            let (holdings, answered, known) = match payload.as_ref().map(|payload| frame::decode_answer(payload)) {
                Ok(Some(Answer::Survey { holdings, answered, known })) if holdings.len() == queried.len() => {
                    (holdings, answered, known)
                }
                other => {
                    busy |= match other {
                        Ok(Some(Answer::Failed(line))) => {
                            RequestError::parse(line.as_bytes()).reason == Reason::Overloaded
                        }
                        other => matches!(other, Err(LinkError::Busy)),
                    };
                    for n in &queried {
                        keys[*n].replies.evaluate().is_lost(peer);
                    }
                    continue;
                }
            };
            for (n, holding) in queried.iter().zip(&holdings) {
                keys[*n].replies.receive(peer, holding, keys[*n].gc_watermark);
                if let Holding::Leased { above: theirs } = holding {
                    above = above.max(*theirs);
                }
            }
            if holdings.iter().any(|holding| matches!(holding, Holding::OtherRoute)) {
                router.pull_from(peer);
            }
            for (n, since) in known {
                if let Some(subject) = queried.get(n as usize).and_then(|n| keys[*n].replies.full_mut())
                    && let Some(version) = subject.version_of(peer)
                {
                    subject.knows_since(version, since);
                }
            }
            for (CachedReply { request, kind, reply }, version) in answered {
                let outcome = Outcome { kind, reply: Bytes::copy_from_slice(reply), version };
                for n in &queried {
                    if keys[*n].query.requests.contains(&request) {
                        keys[*n].replies.evaluate().remembers(peer, request, outcome.clone());
                    }
                }
            }
        }
        for read in keys.iter_mut().filter_map(|key| key.replies.full_mut()) {
            read.apply_horizon();
        }
        check_quorums(view, keys, busy, above)
    }

    /// Merges newer entries into the local store.
    async fn merge(self, keys: &[KeyState<'_>], ballot: Version) -> Result<(), QuorumError> {
        let record = |(n, queried): (u32, &KeyState<'_>)| {
            let read = queried.replies.full()?;
            let entry = read.newer()?.clone();
            let behind = read.behind_newest();
            let answered = behind.map(|(request, outcome)| Box::new((request, outcome.kind, outcome.reply.clone())));
            let key = queried.key.clone();
            let record = match queried.counted(ballot) {
                // Merge even if the key was evicted locally: the read must reflect the other replicas.
                None => Record::Known { key, entry, answered },
                counted => Record::Entry { key, entry, answered, counted },
            };
            Some((n, record))
        };
        let records: Vec<_> = (0u32..).zip(keys).filter_map(record).collect();
        if records.is_empty() {
            return Ok(());
        }
        let merged = self.router.local.stores[self.shard].send(Merge(records)).await?;
        match merged.refused.first() {
            Some((_, Refusal::FarFuture)) => Err(QuorumError::Rejected(FAR_FUTURE)),
            Some((_, Refusal::Disk)) => Err(QuorumError::Rejected(NO_DISK)),
            Some((_, Refusal::Lease | Refusal::Route | Refusal::Missing)) => Err(QuorumError::Conflict(ballot)),
            None => Ok(()),
        }
    }

    /// Sends the newest version to stale replicas and checks that a quorum has it, so that later quorum reads cannot return
    /// an older one.
    ///
    /// Repairs queue behind the shard's own writes. If they arrived first, those writes would appear to conflict with a
    /// newer write from another coordinator.
    async fn repair(self, keys: &[KeyState<'_>], ballot: Version) -> Result<(), QuorumError> {
        let Self { router, view, shard, .. } = self;
        let mut batches: VecMap<PeerIx, RepairBatch> = VecMap::new();
        for (n, queried) in keys.iter().enumerate() {
            let (key, Some(subject)) = (&queried.key, queried.replies.full()) else { continue };
            let Some(entry) = subject.newest().map(Entry::as_ref) else { continue };
            for peer in subject.heard().filter(|peer| subject.lacks(*peer)) {
                let batch = batches.entry(peer).or_default();
                let theirs = subject.version_of(peer).unwrap_or_default();
                let entry = abbreviate(key, entry, theirs);
                let behind = subject.behind_newest();
                let answered = behind.map(|(request, o)| CachedReply { request, kind: o.kind, reply: &o.reply });
                let counted = queried.counted(ballot);
                frame::encode_record(&RecordRef::Entry { key, entry, answered, counted }, &mut batch.bytes);
                let partition = Partition::of(key);
                let route = counted.map(|counted| counted.route);
                batch.records.push(Outgoing { end: batch.bytes.len(), partition, op: n as u32, route });
                batch.about.push(n);
            }
        }
        if batches.is_empty() {
            return Ok(());
        }
        let pushed = join_all(batches.into_iter().map(async |(peer, RepairBatch { bytes, records, about })| {
            router.count(Counter::ReadRepairs, records.len() as u64);
            let taken = router.local.replications[shard].send(Push { peer, bytes, records }).await.unwrap_or(false);
            (peer, about, taken)
        }))
        .await;
        for (n, queried) in keys.iter().enumerate() {
            let took = |peer| {
                pushed.iter().find(|(to, about, _)| *to == peer && about.binary_search(&n).is_ok()).map(|push| push.2)
            };
            if queried.replies.full().is_some_and(|read| !read.is_settled(view.me, took)) {
                // A replica has granted another lease, is unreachable or cannot store the entry.
                router.avoids_repairs_until.set(router.clock.monotonic() + AVOID_REPAIRS);
                return Err(QuorumError::Conflict(ballot));
            }
        }
        Ok(())
    }
}

/// Returns an error with the cause if any key lacks a quorum.
fn check_quorums(view: &View, keys: &mut [KeyState<'_>], busy: bool, above: Version) -> Result<(), QuorumError> {
    let unmet = keys.iter_mut().filter(|key| key.replies.progress() != Progress::Met);
    let unmet: Vec<_> = unmet.map(|key| key.replies.evaluate()).collect();
    let is_down = |peer| !view.may_answer_soon(peer);
    if unmet.is_empty() {
        Ok(())
    } else if !unmet.iter().all(|read| read.may_be_met(is_down)) {
        Err(QuorumError::Rejected(NO_QUORUM_BEFORE))
    } else if busy {
        Err(QuorumError::Rejected(BUSY))
    } else if unmet.iter().any(|read| read.is_retryable()) {
        Err(QuorumError::Conflict(above))
    } else {
        Err(QuorumError::NoResponse)
    }
}

/// Queries one replica. The request is encoded immediately, so the future does not borrow `keys`.
fn ask(
    router: &RouterContext,
    peer: PeerIx,
    queried: Vec<usize>,
    keys: &[KeyState<'_>],
    ballot: Version,
) -> impl Future<Output = (PeerIx, Vec<usize>, Result<Bytes, LinkError>)> + use<> {
    let question = |n: &usize| {
        let KeyState { key, query, replies, .. } = &keys[*n];
        KeyAsked { key: Key(key), have: replies.live_version(), route: replies.route.mark, lease: query.lease }
    };
    let about = |(at, n): (u32, &usize)| {
        let query = &keys[*n].query;
        query.requests.iter().chain(&query.holder).map(move |request| (at, *request))
    };
    let mut requests = Vec::with_capacity(queried.len());
    requests.extend((0u32..).zip(&queried).flat_map(about));
    let call = Call::ask(&Ask::Survey { ballot, keys: queried.iter().map(question).collect(), requests });
    let answer = router.call(peer, call);
    async move { (peer, queried, answer.await) }
}
