//! Serves anti-entropy requests from peers. The stores compute the responses, and the repair actor decides whether a
//! partition may be compared now.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use bytes::Bytes;

use crate::actors::connection::{ConnectionContext, Failed, local_reads};
use crate::actors::repair::LockForRepair;
use crate::actors::router::Refill;
use crate::actors::store::shards::{Local, read_store};
use crate::actors::store::{AskRangeDigests, Discard, Match, Peek, ReadChunk, ReleaseTokens};
use crate::base::hlc::Version;
use crate::base::limits::{CLOCK_AHEAD_MAX, DISTANT_SLICE_ENTRIES_MAX, SYNC_ENTRIES_PER_FRAME};
use crate::base::slot::{PARTITIONS, Partition};
use crate::cluster::partition_set::PartitionSet;
use crate::protocol::chunk::ChunkRequest;
use crate::protocol::native::{
    Answer, Ask, Digests, EntryFingerprints, Key, RangeDigests, Roots, SUM_BYTES, decode_payload, divergent_indices,
};
use crate::protocol::retention;
use crate::storage::{Ranges, position};

pub(super) const NOT_PARTITIONS: Failed = Failed("ERR invalid partition set");
pub(super) const UNREAD: Failed = Failed("ERR values can't be fetched from disk now");
pub(super) const UNKNOWN_REQUEST: Failed = Failed("ERR unknown request");
const NOT_RANGES: Failed = Failed("ERR invalid partition ranges");

/// Handles one anti-entropy request.
pub(super) async fn answer(
    context: &ConnectionContext,
    ask: Ask<'_>,
    payload: &Bytes,
    reply: &impl Fn(Answer<'_>),
) -> Result<(), Failed> {
    let local = &context.handles.local;
    match ask {
        Ask::Roots(request) => reply(compare_roots(context, &request).await?),
        Ask::Digests(request) => reply(digests(context, &request).await?),
        Ask::Sums(request) => reply(sums(local, request).await?),
        Ask::Prints(request) => prints(local, request, payload, reply).await?,
        Ask::Slice { partition, from, count } => slice(local, checked(partition)?, from, count, reply).await?,
        Ask::Discard { keys, deleted } => {
            discard(local, &keys, deleted, payload).await.map(|()| reply(Answer::Done))?
        }
        Ask::CheckClock(theirs) => {
            let is_ahead = theirs > context.now() + CLOCK_AHEAD_MAX.as_millis() as u64;
            reply(if is_ahead { Answer::Failed("ERR the sender's clock is ahead") } else { Answer::Done });
        }
        Ask::Reads(keys) => reads(context, &keys, payload).await.map(|()| reply(Answer::Done))?,
        Ask::Ages { partition, page } => {
            let partition = checked(partition)?;
            let ages = read_store(local.store_of(partition), move |core, _| core.ages(partition, page.into()));
            reply(Answer::Counts(ages.await?));
        }
        Ask::Delivered(node) => {
            let partitions = local_reads::delivered(&context.handles, node).await.unwrap_or_default();
            reply(Answer::Partitions(&partitions.to_bytes()));
        }
        Ask::Chunk(request) => match retention::decode_request(request) {
            Some(keys) => reply(retentions(local, &keys, payload).await?),
            None => reply(Answer::Reply(&chunk(local, request).await?)),
        },
        Ask::Release(request) => {
            let request: ReleaseTokens =
                decode_payload(request).map_err(|_| Failed("ERR invalid request for write tokens"))?;
            local.ask_all(|| request.clone()).await?;
            reply(Answer::Done);
        }
        _ => return Err(UNKNOWN_REQUEST),
    }
    Ok(())
}

async fn compare_roots(context: &ConnectionContext, request: &Roots<'_>) -> Result<Answer<'static>, Failed> {
    let partitions = partitions(request.partitions)?;
    let width = (usize::from(request.width), request.salt);
    // Check the routes first, so that the digests include every write accepted under earlier routes.
    let agreed = context.handles.view.load().marks(&partitions) == request.marks;
    let ours = context.handles.local.roots(partitions, request.recent, width).await?;
    Ok(differences(&ours, request.sums, agreed))
}

fn differences(ours: &[u8], theirs: &[u8], agreed: bool) -> Answer<'static> {
    let (compared, apart) = divergent_indices(ours, theirs);
    let compared = u32::try_from(compared).expect("frames are bounded far below 4 GiB");
    Answer::Apart { compared, apart, agreed }
}

async fn digests(context: &ConnectionContext, request: &Digests<'_>) -> Result<Answer<'static>, Failed> {
    let partitions = partitions(request.partitions)?;
    let node = request.node.parse().map_err(|_| NOT_PARTITIONS)?;
    let free = context.handles.sync.send(LockForRepair { node, partitions }).await?;
    let mut found = context.handles.local.digests(free, request.recent).await?.into_iter().peekable();
    let digest = |partition| found.next_if(|(at, _)| *at == partition).map(|(_, digest)| digest);
    Ok(Answer::Digests(partitions.iter().map(digest).collect()))
}

fn ranges(partition: u16, depth: u8, numbers: Vec<u32>) -> Result<(Partition, Ranges), Failed> {
    checked(partition).ok().zip(Ranges::new(depth, numbers)).ok_or(NOT_RANGES)
}

async fn sums(local: &Local, request: RangeDigests<'_>) -> Result<Answer<'static>, Failed> {
    let (partition, ranges) = ranges(request.partition, request.depth, request.ranges)?;
    let ours = local.store_of(partition).send(AskRangeDigests { partition, scope: request.scope, ranges }).await?;
    Ok(differences(&ours.sums, request.sums, false))
}

async fn prints(
    local: &Local,
    request: EntryFingerprints<'_>,
    payload: &Bytes,
    reply: &impl Fn(Answer<'_>),
) -> Result<(), Failed> {
    let (partition, ranges) = ranges(request.partition, request.depth, request.ranges)?;
    // A page may exceed its nominal size, because keys with the same hash are never split across pages.
    if request.prints.len() > 2 * SYNC_ENTRIES_PER_FRAME * SUM_BYTES {
        return Err(NOT_RANGES);
    }
    let within = (request.from, request.to);
    let prints = payload.slice_ref(request.prints);
    let ask = Match { partition, scope: request.scope, ranges, within, prints };
    let found = local.store_of(partition).send(ask).await?;
    let versions = found.entries.iter().map(|(key, version)| (Key(key), *version)).collect();
    reply(Answer::Unmatched { versions, lacking: found.lacking, end: found.end });
    Ok(())
}

async fn slice(
    local: &Local,
    partition: Partition,
    from: u64,
    count: u16,
    reply: &impl Fn(Answer<'_>),
) -> Result<(), Failed> {
    let store = local.store_of(partition);
    let count = count.clamp(1, DISTANT_SLICE_ENTRIES_MAX).into();
    let (keys, next) = read_store(store, move |core, now| core.slice_keys(partition, from, count, now)).await?;
    let held = store.send(Peek(keys.clone())).await?.map_err(|_| UNREAD)?;
    let next = keys.get(held.len()).map(|unread| position(unread)).or(next);
    let mut entries = Vec::with_capacity(held.len());
    entries.extend(keys.iter().zip(&held).filter_map(|(key, entry)| Some((Key(key), entry.as_ref()?.as_ref()))));
    // If the keys of one position do not fit in a slice, the comparison finds the rest.
    reply(Answer::Slice { entries, next: next.map(|next| next.max(from.saturating_add(1))) });
    Ok(())
}

async fn discard(local: &Local, keys: &[(Key<'_>, Version)], deleted: bool, payload: &Bytes) -> Result<(), Failed> {
    let mut shards = vec![Vec::new(); local.stores.len()];
    for (Key(key), version) in keys {
        shards[local.shard_of(Partition::of(key))].push((payload.slice_ref(key), *version));
    }
    let keys_by_store = local.stores.iter().zip(shards).filter(|(_, keys)| !keys.is_empty());
    for (store, keys) in keys_by_store {
        store.send(Discard { keys, deleted }).await?;
    }
    Ok(())
}

async fn reads(context: &ConnectionContext, keys: &[Key<'_>], payload: &Bytes) -> Result<(), Failed> {
    let local = &context.handles.local;
    let mut shards = vec![Vec::new(); local.stores.len()];
    for Key(key) in keys {
        shards[local.shard_of(Partition::of(key))].push(payload.slice_ref(key));
    }
    for (shard, keys) in shards.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty()) {
        let keys = local.apply_reads(shard, keys).await?;
        if !keys.is_empty() {
            context.handles.routers[shard].do_send(Refill { shard, keys });
        }
    }
    Ok(())
}

async fn chunk(local: &Local, request: &[u8]) -> Result<Vec<u8>, Failed> {
    let ChunkRequest { key, cursor } = decode_payload(request).map_err(|_| Failed("ERR invalid chunk request"))?;
    let chunk = local.store_of(Partition::of(key)).send(ReadChunk { key: Bytes::copy_from_slice(key), cursor }).await?;
    chunk.ok().flatten().ok_or(Failed("ERR the value is not available"))
}

async fn retentions(local: &Local, keys: &[Key<'_>], payload: &Bytes) -> Result<Answer<'static>, Failed> {
    let partition = keys.first().map(|key| Partition::of(key.0));
    let partition = partition.filter(|first| keys.iter().all(|key| Partition::of(key.0) == *first));
    let partition = partition.ok_or(Failed("ERR the keys must have one partition"))?;
    let keys = keys.iter().map(|key| payload.slice_ref(key.0)).collect();
    let found = local.retentions(partition, keys).await?;
    Ok(Answer::Counts(found.into_iter().map(|retention| retention as u64).collect()))
}

fn checked(partition: u16) -> Result<Partition, Failed> {
    if partition < PARTITIONS { Ok(Partition(partition)) } else { Err(NOT_PARTITIONS) }
}

pub(super) fn partitions(bits: &[u8]) -> Result<PartitionSet, Failed> {
    bits.try_into().map(PartitionSet::from_bytes).map_err(|_| NOT_PARTITIONS)
}
