//! Decides the value of a leaderless immutable key by single-decree Paxos, with `storage::concurrency::lease` as the
//! acceptor.
//!
//! A value is decided once a quorum has accepted it under one lease, or every replica has it. Finding it on a quorum
//! proves nothing: repair may have copied it there, while another replica has a failed write with a higher version.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::quorum_read::{Candidate, QuorumError, QuorumReadResult, ReadMode, ReadRequest, Reader, queries};
use crate::actors::router::ops::RequestOptions;
use crate::actors::store::{Execute, ExecuteDecided, Executed, QuorumContext, Restamp};
use crate::base::counters::Counter;
use crate::base::hlc::Version;
use crate::base::key_map::KeyMap;
use crate::base::level::Level;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::cluster::view::View;
use crate::commands::generic;

/// How long to wait for every replica, before proposing a value again instead.
const READ_ALL_MAX: Duration = Duration::from_millis(50);
/// The round trips to another member that [`READ_ALL_MAX`] has to cover.
const READ_ALL_ROUND_TRIPS: u64 = 2;

/// Raises level `one` to `quorum` if an operation uses a leaderless immutable key.
#[inline]
pub(crate) fn raise_level(view: &View, ops: &[Op], options: RequestOptions) -> RequestOptions {
    let needs_quorum = |op: &Op| view.keyspaces.uses_immutable(op) && view.keyspaces.group_of(&op.key).is_none();
    let is_too_low = view.keyspaces.has_immutable() && options.level == Level::One && ops.iter().any(needs_quorum);
    let level = if is_too_low && !injected_bug!(LocalFirstWrite) { Level::Quorum } else { options.level };
    RequestOptions { level, ..options }
}

/// A quorum read that succeeds only if the immutable values that it finds are decided. Otherwise it tries to decide
/// them, and the caller must repeat it.
pub(super) async fn read_decided(
    reader: Reader<'_>,
    keys: KeyMap<ReadRequest>,
) -> Result<QuorumReadResult, QuorumError> {
    let mut read = reader.run(keys).await?;
    let read_again = |candidates: &[Candidate], mode, level| {
        let keys = candidates.iter().map(|candidate| candidate.key.clone());
        Box::pin(Reader { level, ..reader }.run(queries(keys, mode)))
    };

    if !read.undecided.is_empty() {
        // This read records the values that every replica has as decided. Its result is not needed.
        let timeout = reader.router.clock.allow(READ_ALL_MAX, READ_ALL_ROUND_TRIPS);
        let _ = tokio::time::timeout(timeout, read_again(&read.undecided, ReadMode::ReadOnly, Level::All)).await;
        read.undecided.retain(|candidate| !candidate.is_decided(reader.router));
    }
    if read.undecided.is_empty() {
        return Ok(read);
    }

    let leased_read = read_again(&read.undecided, ReadMode::Lease, Level::Quorum).await?;
    propose(reader, leased_read).await?;
    Err(QuorumError::Conflict(reader.above))
}

/// Writes the undecided values again under the read's ballot, and remembers those that a quorum accepts.
async fn propose(Reader { router, view, shard, .. }: Reader<'_>, read: QuorumReadResult) -> Result<(), QuorumError> {
    let keys: Vec<_> =
        (0u32..).zip(&read.undecided).map(|(index, value)| (index, value.key.clone(), value.version)).collect();
    let routes = keys.iter().map(|(_, key, _)| view.route(Partition::of(key)).mark).collect();
    let context =
        QuorumContext { routes, leased: vec![true; keys.len()], ballot: read.ballot, settled: BTreeMap::new() };
    let proposed = router.local.stores[shard].send(Restamp { keys, grounds: context, level: Level::Quorum }).await?;
    router.count(Counter::ImmutableProposals, proposed.written.len() as u64);

    let Some(commit) = proposed.commit else { return Ok(()) };
    let commit = commit.await.map_err(|_| QuorumError::NoResponse)?;
    for (index, version) in proposed.written {
        let is_superseded = commit.newer.iter().any(|(superseded, _)| *superseded == index);
        // `short` writes reached too few replicas. `astray` ones were refused, for example after a route change.
        if !is_superseded && !commit.short.contains(&index) && !commit.astray.contains(&index) {
            router.note_decided(read.undecided[index as usize].id, version);
        }
    }
    Ok(())
}

/// Executes a batch after [`read_decided`]. Returns `None` if the node is stopping.
pub(super) async fn send_decided(reader: Reader<'_>, batch: Execute, read: &QuorumReadResult) -> Option<Executed> {
    let Reader { router, view, shard, .. } = reader;
    let immutable = read.newest.entries.iter().filter(|(key, _)| view.keyspaces.immutable(key).is_some());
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
    read: &QuorumReadResult,
) -> Vec<(u32, Option<u32>)> {
    if !view.keyspaces.has_immutable() {
        return Vec::new();
    }

    let writer =
        |version| executed.written.iter().find(|(_, written)| *written == version).map(|(op_index, _)| *op_index);
    keys_read(ops, executed)
        .filter(|(key, (_, version))| view.keyspaces.immutable(key).is_some() && read.newest.get(key) < Some(version))
        .map(|(_, (op_index, version))| (*op_index, writer(*version)))
        .collect()
}

/// Pairs each entry of [`Executed::read`] with its key. The entries of an operation are in the order of its keys.
pub(super) fn keys_read<'a>(
    ops: &'a [Op],
    executed: &'a Executed,
) -> impl Iterator<Item = (Bytes, &'a (u32, Version))> {
    let by_op = executed.read.chunk_by(|(a, _), (b, _)| a == b);
    by_op.flat_map(|reads| {
        let (op_index, _) = reads[0];
        generic::stored_keys(&ops[op_index as usize]).zip(reads)
    })
}
