//! Decides the value of a leaderless immutable key by single-decree Paxos, with `storage::concurrency::lease` as the
//! acceptor.
//!
//! A value is decided once a quorum has accepted it under one lease, or every replica has it. Finding it on a quorum
//! proves nothing: repair may have copied it there, while another replica has a failed write with a higher version.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_128;

use super::key_map::KeyMap;
use super::quorum_read::{self, QuorumError, QuorumReadResult, ReadRequest};
use super::{RequestOptions, RouterContext};
use crate::actors::store::{Execute, ExecuteDecided, Executed, QuorumContext, Restamp};
use crate::base::counters::Counter;
use crate::base::entry::Body;
use crate::base::hlc::Version;
use crate::base::level::Level;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::cluster::quorum_read::KeyRead;
use crate::cluster::view::View;
use crate::commands::generic;
use crate::protocol::native::encode_payload;

/// The decisions that a router remembers.
const DECISIONS_MAX: usize = 65_536;
/// How long to wait for every replica, before proposing a value again instead.
const READ_ALL_MAX: Duration = Duration::from_millis(50);

/// The version from which each value is decided, by [`Candidate::id`].
#[derive(Default)]
pub(super) struct Decisions(BTreeMap<u128, Version>);

impl Decisions {
    fn insert(&mut self, id: u128, version: Version) {
        if self.0.len() >= DECISIONS_MAX {
            // IDs are hashes, so the next one is a random choice.
            let victim = self.0.range(id..).chain(&self.0).next().map_or(id, |(next, _)| *next);
            self.0.remove(&victim);
        }
        self.0.entry(id).or_insert(version);
    }
}

/// The newest value of an immutable key in a quorum read, if it is not known to be decided.
#[derive(Debug)]
pub(super) struct Candidate {
    key: Bytes,
    version: Version,
    /// A hash of the keyspace, key, value and expiry time, which a new proposal does not change.
    id: u128,
}

impl Candidate {
    pub(super) fn of(router: &RouterContext, view: &View, key: &Bytes, read: &KeyRead) -> Option<Self> {
        let (keyspace, version) = (view.keyspaces.immutable(key)?.id, read.newest_version());
        let Body::Live { value, deadline, .. } = &read.newest()?.body else { return None };
        let id = xxh3_128(&encode_payload(&(keyspace, key, xxh3_128(value), deadline)));
        let candidate = Self { key: key.clone(), version, id };
        let mut others = view.route(Partition::of(key)).replicas().filter(|peer| *peer != view.me);
        if !candidate.is_decided(router)
            && read.newer().is_none()
            && others.all(|peer| read.version_of(peer) == Some(version))
        {
            router.decisions.borrow_mut().insert(id, version);
        }
        (!candidate.is_decided(router)).then_some(candidate)
    }

    fn is_decided(&self, router: &RouterContext) -> bool {
        router.decisions.borrow().0.get(&self.id).is_some_and(|since| *since <= self.version)
    }
}

/// Raises level `one` to `quorum` if an operation uses an immutable key.
#[inline]
pub(super) fn raise_level(view: &View, ops: &[Op], options: RequestOptions) -> RequestOptions {
    let is_too_low = view.keyspaces.has_immutable()
        && options.level == Level::One
        && ops.iter().any(|op| view.keyspaces.uses_immutable(op));
    if is_too_low && !injected_bug!(LocalFirstWrite) {
        RequestOptions { level: Level::Quorum, ..options }
    } else {
        options
    }
}

/// A quorum read that succeeds only if the immutable values that it finds are decided. Otherwise it tries to decide
/// them, and the caller must repeat it.
pub(super) async fn read_decided(
    router: &Rc<RouterContext>,
    view: &View,
    shard: usize,
    queries: KeyMap<ReadRequest>,
    (level, above): (Level, Version),
) -> Result<QuorumReadResult, QuorumError> {
    let mut found = quorum_read::run(router, view, shard, queries, (level, above)).await?;
    let read_again = |candidates: &[Candidate], lease, level| {
        let query = |candidate: &Candidate| (candidate.key.clone(), ReadRequest { lease, ..ReadRequest::default() });
        Box::pin(quorum_read::run(router, view, shard, candidates.iter().map(query).collect(), (level, above)))
    };
    if !found.undecided.is_empty() {
        let _ =
            tokio::time::timeout(router.clock.allow(READ_ALL_MAX, 2), read_again(&found.undecided, false, Level::All))
                .await;
        found.undecided.retain(|candidate| !candidate.is_decided(router));
    }
    if found.undecided.is_empty() {
        return Ok(found);
    }
    let leased = read_again(&found.undecided, true, Level::Quorum).await?;
    propose(router, view, shard, leased).await?;
    Err(QuorumError::Conflict(above))
}

/// Writes the undecided values again under the read's ballot, and remembers those that a quorum accepts.
async fn propose(router: &RouterContext, view: &View, shard: usize, read: QuorumReadResult) -> Result<(), QuorumError> {
    let keys: Vec<_> = (0u32..).zip(&read.undecided).map(|(n, value)| (n, value.key.clone(), value.version)).collect();
    let routes = keys.iter().map(|(_, key, _)| view.route(Partition::of(key)).mark).collect();
    let grounds =
        QuorumContext { routes, leased: vec![true; keys.len()], ballot: read.ballot, settled: BTreeMap::new() };
    let proposed = router.local.stores[shard].send(Restamp { keys, grounds, level: Level::Quorum }).await?;
    router.count(Counter::ImmutableProposals, proposed.written.len() as u64);
    let Some(commit) = proposed.commit else { return Ok(()) };
    let commit = commit.await.map_err(|_| QuorumError::NoResponse)?;
    for (n, version) in proposed.written {
        if !commit.short.contains(&n) && !commit.astray.contains(&n) && commit.newer.iter().all(|(lost, _)| *lost != n)
        {
            router.decisions.borrow_mut().insert(read.undecided[n as usize].id, version);
        }
    }
    Ok(())
}

/// Executes a batch after [`read_decided`]. Returns `None` if the node is stopping.
pub(super) async fn execute(
    router: &RouterContext,
    view: &View,
    shard: usize,
    batch: Execute,
    found: &QuorumReadResult,
) -> Option<Executed> {
    let immutable = found.newest.entries.iter().filter(|(key, _)| view.keyspaces.immutable(key).is_some());
    let decided: Vec<_> = immutable.map(|(key, version)| (key.clone(), *version)).collect();
    if decided.is_empty() {
        return router.local.stores[shard].send(batch).await.ok();
    }
    let (to, executed) = oneshot::channel();
    router.local.stores[shard].do_send(ExecuteDecided { batch, decided, to });
    executed.await.ok()
}

/// The operations that read an immutable key after a new write, each with the writer if it is in the same batch. Their
/// replies are valid only if that write succeeds.
pub(super) fn dependent_reads(
    view: &View,
    ops: &[Op],
    executed: &Executed,
    found: &QuorumReadResult,
) -> Vec<(u32, Option<u32>)> {
    if !view.keyspaces.has_immutable() {
        return Vec::new();
    }
    let writer = |version| executed.written.iter().find(|(_, written)| *written == version).map(|(n, _)| *n);
    let by_op = executed.read.chunk_by(|a, b| a.0 == b.0);
    by_op
        .flat_map(|reads| generic::stored_keys(&ops[reads[0].0 as usize]).zip(reads))
        .filter(|(key, (_, version))| view.keyspaces.immutable(key).is_some() && found.newest.get(key) < Some(version))
        .map(|(_, (n, version))| (*n, writer(*version)))
        .collect()
}
