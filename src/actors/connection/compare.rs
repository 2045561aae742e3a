//! Serves anti-entropy requests from peers. The stores compute the responses, and the repair actor decides whether a
//! partition may be compared now.

use bytes::Bytes;

use crate::actors::repair::Visit;
use crate::actors::router::Refill;
use crate::actors::store::shards::{Gone, Local};
use crate::actors::store::{Ages, ApplyReads, AskSums, Discard, Match};
use crate::base::hlc::Version;
use crate::base::limits::{CLOCK_AHEAD_MAX, SYNC_ENTRIES_PER_FRAME};
use crate::base::reply::STOPPING;
use crate::base::slot::{PARTITIONS, Partition};
use crate::protocol::native::{Answer, Ask, Digests, Key, PartitionDigest, PrintsOf, Roots, SUM_BYTES, SumsOf, apart};
use crate::storage::Ranges;

use super::peer::{NOT_PARTITIONS, partitions};
use super::pubsub::MEMBERS_ONLY;
use super::{Door, Entry};

const NOT_RANGES: Answer<'static> = Answer::Failed("ERR invalid partition ranges");

/// Handles one anti-entropy request.
pub(super) async fn answer(door: &Door, entry: &Entry, ask: Ask<'_>, payload: &Bytes, reply: &impl Fn(Answer<'_>)) {
    if !entry.is_peer() {
        return reply(MEMBERS_ONLY);
    }
    let local = &door.handles.local;
    let answered = match ask {
        Ask::Roots(asked) => compare_roots(door, &asked, reply).await,
        Ask::Digests(asked) => digests(door, &asked, reply).await,
        Ask::Sums(asked) => sums(local, asked, reply).await,
        Ask::Prints(asked) => prints(local, asked, payload, reply).await,
        Ask::Discard { keys, deleted } => discard(local, &keys, deleted, payload).await.map(|()| reply(Answer::Done)),
        Ask::CheckClock(theirs) => {
            let is_ahead = theirs > door.now() + CLOCK_AHEAD_MAX.as_millis() as u64;
            return reply(if is_ahead { Answer::Failed("ERR the sender's clock is ahead") } else { Answer::Done });
        }
        Ask::Reads(keys) => reads(door, &keys, payload).await.map(|()| reply(Answer::Done)),
        Ask::Ages { partition, page } => ages(local, Partition(partition), page, reply).await,
        _ => unreachable!("not an anti-entropy request"),
    };
    if answered.is_err() {
        reply(Answer::Failed(STOPPING));
    }
}

async fn compare_roots(door: &Door, asked: &Roots<'_>, reply: &impl Fn(Answer<'_>)) -> Result<(), Gone> {
    let Some(partitions) = partitions(asked.partitions) else { return refused(reply, NOT_PARTITIONS) };
    let width = (usize::from(asked.width), asked.salt);
    // Check the routes first, so that the digests include every write accepted under earlier routes.
    let agreed = door.handles.view.load().marks(&partitions) == asked.marks;
    let ours = door.handles.local.roots(partitions, asked.recent, width).await?;
    reply_apart(&ours, asked.sums, agreed, reply);
    Ok(())
}

fn refused(reply: &impl Fn(Answer<'_>), why: Answer<'_>) -> Result<(), Gone> {
    reply(why);
    Ok(())
}

fn reply_apart(ours: &[u8], theirs: &[u8], agreed: bool, reply: &impl Fn(Answer<'_>)) {
    let (compared, apart) = apart(ours, theirs);
    let compared = u32::try_from(compared).expect("frames are bounded far below 4 GiB");
    reply(Answer::Apart { compared, apart, agreed });
}

async fn digests(door: &Door, asked: &Digests<'_>, reply: &impl Fn(Answer<'_>)) -> Result<(), Gone> {
    let (Some(partitions), Ok(node)) = (partitions(asked.partitions), asked.node.parse()) else {
        return refused(reply, NOT_PARTITIONS);
    };
    let free = door.handles.sync.send(Visit { node, partitions }).await?;
    let mut found = door.handles.local.digests(free, asked.recent).await?.into_iter().peekable();
    let digest = |partition: Partition| -> Option<PartitionDigest> {
        found.next_if(|(at, _)| *at == partition).map(|(_, digest)| digest)
    };
    reply(Answer::Digests(partitions.iter().map(digest).collect()));
    Ok(())
}

fn ranges(partition: u16, depth: u8, numbers: Vec<u32>) -> Option<(Partition, Ranges)> {
    let ranges = Ranges::new(depth, numbers)?;
    (partition < PARTITIONS).then_some((Partition(partition), ranges))
}

async fn sums(local: &Local, asked: SumsOf<'_>, reply: &impl Fn(Answer<'_>)) -> Result<(), Gone> {
    let Some((partition, ranges)) = ranges(asked.partition, asked.depth, asked.ranges) else {
        return refused(reply, NOT_RANGES);
    };
    let ours = local.store_of(partition).send(AskSums { partition, scope: asked.scope, ranges }).await?;
    reply_apart(&ours.sums, asked.sums, false, reply);
    Ok(())
}

async fn prints(local: &Local, asked: PrintsOf<'_>, payload: &Bytes, reply: &impl Fn(Answer<'_>)) -> Result<(), Gone> {
    let ranges = ranges(asked.partition, asked.depth, asked.ranges);
    // A page may exceed its nominal size, because keys with the same hash are never split across pages.
    let fits = asked.prints.len() <= 2 * SYNC_ENTRIES_PER_FRAME * SUM_BYTES;
    let Some((partition, ranges)) = ranges.filter(|_| fits) else { return refused(reply, NOT_RANGES) };
    let within = (asked.from, asked.to);
    let prints = payload.slice_ref(asked.prints);
    let ask = Match { partition, scope: asked.scope, ranges, within, prints };
    let found = local.store_of(partition).send(ask).await?;
    let versions = found.entries.iter().map(|(key, version)| (Key(key), *version)).collect();
    reply(Answer::Unmatched { versions, lacking: found.lacking, end: found.end });
    Ok(())
}

async fn discard(local: &Local, keys: &[(Key<'_>, Version)], deleted: bool, payload: &Bytes) -> Result<(), Gone> {
    let mut shards = vec![Vec::new(); local.stores.len()];
    for (Key(key), version) in keys {
        shards[local.shard_of(Partition::of(key))].push((payload.slice_ref(key), *version));
    }
    for (store, keys) in local.stores.iter().zip(shards).filter(|(_, keys)| !keys.is_empty()) {
        store.send(Discard { keys, deleted }).await?;
    }
    Ok(())
}

async fn reads(door: &Door, keys: &[Key<'_>], payload: &Bytes) -> Result<(), Gone> {
    let local = &door.handles.local;
    let mut shards = vec![Vec::new(); local.stores.len()];
    for Key(key) in keys {
        shards[local.shard_of(Partition::of(key))].push(payload.slice_ref(key));
    }
    for (shard, keys) in shards.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty()) {
        let keys = local.stores[shard].send(ApplyReads(keys)).await?;
        if !keys.is_empty() {
            door.handles.routers[shard].do_send(Refill { shard, keys });
        }
    }
    Ok(())
}

async fn ages(local: &Local, partition: Partition, page: u16, reply: &impl Fn(Answer<'_>)) -> Result<(), Gone> {
    if partition.0 >= PARTITIONS {
        return refused(reply, NOT_PARTITIONS);
    }
    reply(Answer::Counts(local.store_of(partition).send(Ages(partition, page)).await?));
    Ok(())
}
