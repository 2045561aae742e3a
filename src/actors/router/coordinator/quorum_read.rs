//! Quorum reads: the first phase of every operation at `quorum` or `all` that depends on the current value.
//!
//! The coordinator reads each key from enough replicas and acquires leases on the keys that it will modify. It then
//! merges newer entries, repairs stale replicas and identifies requests that were already executed. The rules are in
//! `storage::concurrency::lease` and `cluster::quorum_read`.
//!
//! A *lease* reserves a key for one coordinator's writes, and its *ballot* is the version that orders it among
//! competing leases. [`KeyReplies::full`] is `None` in the usual case, where the replicas agree and need no repair.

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
    pub(super) lock_owner: Option<RequestId>,
}

/// Whether a quorum read also leases its keys for a write.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ReadMode {
    ReadOnly,
    Lease,
}

/// Builds the same request for each key.
pub(super) fn queries(keys: impl IntoIterator<Item = Bytes>, mode: ReadMode) -> KeyMap<ReadRequest> {
    let mut queries = KeyMap::<ReadRequest>::default();
    for key in keys {
        queries.get_or_default(key).lease = mode == ReadMode::Lease;
    }
    queries
}

/// The result of a quorum read.
#[derive(Debug, Default)]
pub(super) struct QuorumReadResult {
    /// The ballot under which the leases were granted.
    pub(super) ballot: Version,
    /// Per key, the newest version, or zero if it has no entry. Enough replicas hold it now.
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
    /// Returns `None` unless the key is immutable and has an undecided value. Records a decision that the read proves.
    fn of(router: &RouterContext, view: &View, key: &Bytes, read: &KeyRead) -> Option<Self> {
        let keyspace = view.keyspaces.immutable(key)?.id;
        let version = read.newest_version();
        let Body::Live { value, deadline, .. } = &read.newest()?.body else { return None };
        let id = xxh3_128(&encode_payload(&(keyspace, key, xxh3_128(value), deadline)));
        let candidate = Self { key: key.clone(), version, id };

        // A value that every replica has is decided.
        let mut others = view.route(Partition::of(key)).replicas().filter(|peer| *peer != view.me);
        if !candidate.is_decided(router)
            && read.newer().is_none()
            && others.all(|peer| read.version_of(peer) == Some(version))
        {
            router.note_decided(id, version);
        }
        if candidate.is_decided(router) { None } else { Some(candidate) }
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
    /// Returns the version that the next ballot must exceed, or zero if any ballot will do.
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
    /// The GC watermark of the key's partition: the version up to which tombstones may have been dropped.
    gc_watermark: Version,
}

impl KeyState<'_> {
    fn needs_value(&self) -> bool {
        self.query.is_partial && self.replies.newest().is_none_or(|entry| entry.body == Body::Tombstone)
    }

    fn needs_repair(&self) -> bool {
        self.replies.full().is_some_and(|read| read.heard().any(|peer| read.lacks(peer)))
    }

    fn write_meta(&self, ballot: Version) -> Option<QuorumWriteMeta> {
        let route = self.replies.route.mark;
        // Responses do not include the base version of the newest entry.
        self.query.lease.then_some(QuorumWriteMeta { route, base: Version::ZERO, lease: Some(ballot) })
    }

    /// Adds the replies for this key's requests that were, or may have been, executed already.
    fn resolve_requests(&self, view: &View, resolved: &mut BTreeMap<RequestId, Outcome>) {
        let Some(read) = self.replies.full() else { return };
        let majority = self.replies.route.required(Level::Quorum);
        let version = read.newest_version();
        let in_doubt = || Outcome { kind: ReplyKind::Error, reply: Bytes::from_static(IN_DOUBT), version };

        for (request, verdict) in read.verdicts(&majority, &self.query.requests, self.query.begun_ms) {
            // A request with several keys is in doubt if it is so for any of them.
            // A superseded write of an immutable key may have lost to another value.
            if let Verdict::Done(outcome) = verdict
                && (outcome.version == version || view.keyspaces.immutable(&self.key).is_none())
            {
                resolved.entry(request).or_insert(outcome);
            } else {
                resolved.insert(request, in_doubt());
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
    /// In ascending order.
    key_indexes: Vec<usize>,
}

/// A replica's answer to a [`RepairBatch`].
struct RepairOutcome {
    peer: PeerIx,
    key_indexes: Vec<usize>,
    is_accepted: bool,
}

/// Reads keys of one store, with this node as coordinator.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) router: &'a RouterContext,
    pub(super) view: &'a View,
    pub(super) shard: usize,
    pub(super) level: Level,
    /// The ballot must exceed this version. Zero sets no bound.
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
        // Merge even after a failure, so that the next round need not resend these entries and has space for the
        // others.
        self.merge(&keys, ballot).await?;
        received?;
        self.repair(&keys, ballot).await?;

        // The keys keep their order, so the index of the queries is valid for the result.
        let newest = KeyMap { entries: Vec::with_capacity(keys.len()), index: queries.index };
        let mut result = QuorumReadResult { ballot, newest, ..QuorumReadResult::default() };
        for state in &mut keys {
            state.resolve_requests(self.view, &mut result.resolved);
            if let Some(read) = state.replies.full()
                && let Some(candidate) = Candidate::of(self.router, self.view, &state.key, read)
            {
                result.undecided.push(candidate);
            }
            let newest = state.replies.newest().map_or(Version::ZERO, |entry| entry.version);
            result.newest.entries.push((std::mem::take(&mut state.key), newest));
        }
        Ok(result)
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
        let local_states = queries.into_iter().zip(local_result.held);
        for (index, ((key, query), held)) in local_states.enumerate() {
            let (local_entry, gc_watermark) = match held {
                Held::Entry(entry, gc_watermark) => (entry, gc_watermark),
                Held::Leased(theirs) => return Err(QuorumError::Conflict(above.max(theirs))),
                Held::OtherRoute => return Err(QuorumError::Conflict(above)),
            };

            let mut replies = KeyReplies::new(routes[index], level, view.me, local_entry, now);
            for request in &query.requests {
                if let Some(outcome) = remembered.get(request) {
                    replies.evaluate().remembers(view.me, *request, outcome.clone());
                }
            }
            // Retries and immutable keys depend on more than the newest version.
            if query.begun_ms.is_some() || view.keyspaces.immutable(&key).is_some() {
                let read = replies.evaluate();
                if let Some(since) = local_result.known[index] {
                    read.knows_since(read.newest_version(), since);
                }
            }
            keys.push(KeyState { key, query, replies, gc_watermark });
        }
        Ok((local_result.ballot, keys))
    }

    /// Queries the replicas and collects responses until each key's quorum is met or impossible.
    async fn receive(self, keys: &mut [KeyState<'_>], ballot: Version) -> Result<(), QuorumError> {
        let Self { router, view, mut above, .. } = self;
        let mut keys_by_peer: VecMap<PeerIx, Vec<usize>> = VecMap::new();
        for (index, key) in keys.iter().enumerate() {
            for peer in key.replies.route.replicas().filter(|peer| *peer != view.me) {
                keys_by_peer.entry(peer).or_insert_with(|| Vec::with_capacity(keys.len() - index)).push(index);
            }
        }

        // A whole quorum may have evicted a value that another replica still has.
        let absent: Vec<Bytes> = keys.iter().filter(|key| key.needs_value()).map(|key| key.key.clone()).collect();
        let asks_all = !absent.is_empty() && router.local.stores[self.shard].send(MayHaveEvicted(absent)).await?;
        // A replica with a full disk may always answer first, and refuse every repair. After a failed repair, wait for
        // the other live replicas too, which may form a quorum without it.
        let avoids_repairs = router.clock.monotonic() < router.avoids_repairs_until.get();
        let needs_more = |key: &KeyState<'_>| asks_all && key.needs_value() || avoids_repairs && key.needs_repair();
        let is_awaited = |peer: &PeerIx| (asks_all || avoids_repairs) && view.is_alive(*peer);
        let mut awaited: Vec<PeerIx> = keys_by_peer.keys().copied().filter(is_awaited).collect();

        // Every request is sent here, before the first answer is awaited.
        let mut asks = FuturesUnordered::new();
        for (peer, queried) in keys_by_peer {
            asks.push(ask(router, peer, queried, keys, ballot));
        }

        let is_pending = |key: &KeyState<'_>| key.replies.progress() == Progress::Pending;
        let mut is_busy = false;
        while keys.iter().any(|key| is_pending(key) || (!awaited.is_empty() && needs_more(key))) {
            let Some((peer, queried, payload)) = asks.next().await else { break };
            awaited.retain(|other| *other != peer);

            match payload.as_ref().map(|payload| frame::decode_answer(payload)) {
                Ok(Some(Answer::Survey { holdings, answered, known })) if holdings.len() == queried.len() => {
                    let highest_lease = self.record_holdings(keys, peer, &queried, &holdings);
                    above = above.max(highest_lease);
                    record_requests(keys, peer, &queried, known, answered);
                }
                failure => {
                    // Count the replica as failed for each key, so that the wait ends if a quorum is now impossible.
                    is_busy |= is_overloaded(&failure);
                    for &index in &queried {
                        keys[index].replies.evaluate().is_lost(peer);
                    }
                }
            }
        }

        for read in keys.iter_mut().filter_map(|key| key.replies.full_mut()) {
            // A replica that lacks the key reports its *horizon*, one version that stands in for the tombstones it has
            // dropped. An older value may have been overwritten or deleted, so it is treated as deleted.
            read.apply_horizon();
        }
        check_quorums(view, keys, is_busy, above)
    }

    /// Records a replica's state of the keys at the indexes `queried`. Returns the version that a ballot must exceed
    /// to replace its conflicting leases, or zero if it has none.
    fn record_holdings(
        &self,
        keys: &mut [KeyState<'_>],
        peer: PeerIx,
        queried: &[usize],
        holdings: &[Holding<'_>],
    ) -> Version {
        let mut highest_lease = Version::ZERO;
        for (&index, holding) in queried.iter().zip(holdings) {
            let state = &mut keys[index];
            state.replies.receive(peer, holding, state.gc_watermark);
            if let Holding::Leased { above } = holding {
                highest_lease = highest_lease.max(*above);
            }
        }

        if holdings.iter().any(|holding| matches!(holding, Holding::OtherRoute)) {
            // The replica routes a key differently, so fetch its membership, which may be newer.
            self.router.pull_from(peer);
        }
        highest_lease
    }

    /// Merges newer entries into the local store.
    async fn merge(self, keys: &[KeyState<'_>], ballot: Version) -> Result<(), QuorumError> {
        let record = |(index, state): (u32, &KeyState<'_>)| {
            let read = state.replies.full()?;
            let entry = read.newer()?.clone();
            // Store the reply of the request that wrote this entry too, so that a retry finds it.
            let writer = read.behind_newest();
            let answered = writer.map(|(request, outcome)| Box::new((request, outcome.kind, outcome.reply.clone())));

            let key = state.key.clone();
            let record = match state.write_meta(ballot) {
                // Merge even if the key was evicted locally: the read must reflect the other replicas.
                None => Record::Known { key, entry, answered },
                counted => Record::Entry { key, entry, answered, counted },
            };
            Some((index, record))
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

    /// Sends the newest version to stale replicas and checks that a quorum has it, so that later quorum reads cannot
    /// return an older one.
    ///
    /// Repairs queue behind the store's own writes. If they arrived first, those writes would appear to conflict with a
    /// newer write from another coordinator.
    async fn repair(self, keys: &[KeyState<'_>], ballot: Version) -> Result<(), QuorumError> {
        let Self { router, view, shard, .. } = self;
        let batches = repair_batches(keys, ballot);
        if batches.is_empty() {
            return Ok(());
        }

        let outcomes =
            join_all(batches.into_iter().map(async |(peer, RepairBatch { bytes, records, key_indexes })| {
                router.count(Counter::ReadRepairs, records.len() as u64);
                let is_accepted =
                    router.local.replications[shard].send(Push { peer, bytes, records }).await.unwrap_or(false);
                RepairOutcome { peer, key_indexes, is_accepted }
            }))
            .await;

        for (index, state) in keys.iter().enumerate() {
            // `None` for a replica that was sent no repair of this key.
            let has_accepted = |peer| {
                let outcome = outcomes.iter().find(|outcome| outcome.peer == peer)?;
                let has_key = outcome.key_indexes.binary_search(&index).is_ok();
                has_key.then_some(outcome.is_accepted)
            };
            if state.replies.full().is_some_and(|read| !read.is_settled(view.me, has_accepted)) {
                // A replica has granted another lease, is unreachable or cannot store the entry.
                router.avoids_repairs_until.set(router.clock.monotonic() + AVOID_REPAIRS);
                return Err(QuorumError::Conflict(ballot));
            }
        }
        Ok(())
    }
}

/// Returns true if a query failed because the replica or the link to it is overloaded.
fn is_overloaded(answer: &Result<Option<Answer<'_>>, &LinkError>) -> bool {
    match answer {
        Ok(Some(Answer::Failed(line))) => RequestError::parse(line.as_bytes()).reason == Reason::Overloaded,
        Err(LinkError::Busy) => true,
        _ => false,
    }
}

/// Records what a replica remembers of earlier requests. `known` and `answered` are those of [`Answer::Survey`], whose
/// holdings must be recorded first.
fn record_requests(
    keys: &mut [KeyState<'_>],
    peer: PeerIx,
    queried: &[usize],
    known: Vec<(u32, Version)>,
    answered: Vec<(CachedReply<'_>, Version)>,
) {
    for (position, since) in known {
        if let Some(&index) = queried.get(position as usize)
            && let Some(read) = keys[index].replies.full_mut()
            && let Some(version) = read.version_of(peer)
        {
            read.knows_since(version, since);
        }
    }

    for (CachedReply { request, kind, reply }, version) in answered {
        let outcome = Outcome { kind, reply: Bytes::copy_from_slice(reply), version };
        for &index in queried {
            if keys[index].query.requests.contains(&request) {
                keys[index].replies.evaluate().remembers(peer, request, outcome.clone());
            }
        }
    }
}

/// Encodes the newest entry of each key for the replicas that answered without it.
fn repair_batches(keys: &[KeyState<'_>], ballot: Version) -> VecMap<PeerIx, RepairBatch> {
    let mut batches: VecMap<PeerIx, RepairBatch> = VecMap::new();
    for (index, state) in keys.iter().enumerate() {
        let key = &state.key;
        let Some(read) = state.replies.full() else { continue };
        let Some(newest) = read.newest().map(Entry::as_ref) else { continue };

        for peer in read.heard().filter(|peer| read.lacks(*peer)) {
            let peer_version = read.version_of(peer).unwrap_or_default();
            // Only a reference is sent if the value is large, or is probably on its way to the replica already.
            let entry = abbreviate(key, newest, peer_version);
            let writer = read.behind_newest();
            let answered =
                writer.map(|(request, Outcome { kind, reply, .. })| CachedReply { request, kind: *kind, reply });
            let meta = state.write_meta(ballot);

            let batch = batches.entry(peer).or_default();
            frame::encode_record(&RecordRef::Entry { key, entry, answered, counted: meta }, &mut batch.bytes);
            let partition = Partition::of(key);
            let route = meta.map(|meta| meta.route);
            batch.records.push(Outgoing { end: batch.bytes.len(), partition, op: index as u32, route });
            batch.key_indexes.push(index);
        }
    }
    batches
}

/// Returns an error with the cause if any key lacks a quorum.
fn check_quorums(view: &View, keys: &mut [KeyState<'_>], is_busy: bool, above: Version) -> Result<(), QuorumError> {
    let unmet = keys.iter_mut().filter(|key| key.replies.progress() != Progress::Met);
    let unmet: Vec<_> = unmet.map(|key| key.replies.evaluate()).collect();
    let is_down = |peer| !view.may_answer_soon(peer);

    if unmet.is_empty() {
        Ok(())
    } else if !unmet.iter().all(|read| read.may_be_met(is_down)) {
        Err(QuorumError::Rejected(NO_QUORUM_BEFORE))
    } else if is_busy {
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
    let question = |index: &usize| {
        let KeyState { key, query, replies, .. } = &keys[*index];
        KeyAsked { key: Key(key), have: replies.live_version(), route: replies.route.mark, lease: query.lease }
    };

    let requests_of = |(position, index): (u32, &usize)| {
        let query = &keys[*index].query;
        query.requests.iter().chain(&query.lock_owner).map(move |request| (position, *request))
    };
    let mut requests = Vec::with_capacity(queried.len());
    requests.extend((0u32..).zip(&queried).flat_map(requests_of));

    let call = Call::ask(&Ask::Survey { ballot, keys: queried.iter().map(question).collect(), requests });
    let answer = router.call(peer, call);
    async move { (peer, queried, answer.await) }
}
