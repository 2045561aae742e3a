//! Streams items in groups for export and backup. Buffers a few pages of keys and `BUDGET_BYTES` of values, or one value
//! if it is larger.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream, TryStreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use trellis::base::database::{split, stored_key};
use trellis::base::hlc::UnixMs;
use trellis::base::limits::CLOCK_AHEAD_MAX;
use trellis::client::{Error, Item, Level, Value};
use trellis::protocol::dump::CollectionPart;

use crate::connection::cluster::Cluster;
use crate::connection::retry::{ATTEMPTS_MAX, RETRY_DELAY, is_transient, with_retries};

/// Maximum keys per page, and therefore per group.
const PAGE_KEYS: usize = 1000;
/// Pages whose value lengths are fetched concurrently.
const PAGES_AT_ONCE: usize = 4;
/// Maximum size of a group, unless a single value is larger.
pub(crate) const GROUP_BYTES: usize = 8 * 1024 * 1024;
/// Maximum groups in flight.
pub(crate) const GROUPS_AT_ONCE: usize = 4;
/// Maximum bytes in flight.
const BUDGET_BYTES: usize = GROUPS_AT_ONCE * GROUP_BYTES;

/// Limits the bytes in flight between a file and the cluster.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Semaphore>);

impl Budget {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES)))
    }

    /// Waits to reserve `bytes`, or the whole budget if `bytes` exceeds it.
    pub(crate) async fn take(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = u32::try_from(bytes.min(BUDGET_BYTES)).expect("BUDGET_BYTES is less than 4 GiB");
        self.0.clone().acquire_many_owned(bytes).await.expect("the semaphore is never closed")
    }
}

/// Items fetched together.
pub(crate) struct Group {
    /// A node's time just before the read.
    pub(crate) at: UnixMs,
    pub(crate) items: Vec<(Bytes, Item)>,
    /// Their values are Trellis payloads.
    pub(crate) collections: Vec<(Bytes, Item)>,
    /// A key that is alone in its group and was not read.
    pub(crate) too_large: Option<Bytes>,
    /// A part of a large collection, which is alone in its group.
    pub(crate) part: Option<CollectionPart>,
    /// The times to live count from at most this long after `at`. `None` if they count from exactly then.
    delay_ms: Option<u64>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// Fetches the items of `keys` in any order, skipping keys that no longer exist. A value of more than `bytes_max`
/// is left to the caller.
pub(crate) fn of_keys(
    cluster: &Cluster,
    keys: impl Stream<Item = Result<Bytes, Error>>,
    bytes_max: usize,
) -> impl Stream<Item = Result<Group, Error>> {
    let budget = Budget::new();
    let pages = keys.try_chunks(PAGE_KEYS).map_err(|error| error.1);
    let grouped = pages.map_ok(|keys| group_by_size(cluster, keys)).try_buffer_unordered(PAGES_AT_ONCE);
    let groups = grouped.map_ok(|groups| stream::iter(groups.into_iter().map(Ok))).try_flatten();

    let read = move |(mut keys, bytes): (Vec<Bytes>, usize)| {
        let budget = budget.clone();
        async move {
            let too_large = keys.pop_if(|_| bytes > bytes_max);
            let _permit = Some(budget.take(bytes).await);
            let mut group = Group { too_large, _permit, ..Group::exact_at(0) };
            group.read(cluster, keys).await.map(|()| group)
        }
    };
    groups.map_ok(read).try_buffer_unordered(GROUPS_AT_ONCE)
}

/// Splits keys into groups and estimates the size of each.
async fn group_by_size(cluster: &Cluster, keys: Vec<Bytes>) -> Result<Vec<(Vec<Bytes>, usize)>, Error> {
    // One replica is enough for an estimate. Keep keys that it lacks, because other replicas may have them.
    let lengths = cluster.client.lengths(&keys).consistency(Level::One).await?;

    let mut groups: Vec<(Vec<Bytes>, usize)> = Vec::new();
    for (key, length) in keys.into_iter().zip(lengths) {
        let more = key.len() + length.unwrap_or(0);
        match groups.last_mut().filter(|(_, bytes)| bytes + more <= GROUP_BYTES) {
            Some((keys, bytes)) => {
                keys.push(key);
                *bytes += more;
            }
            None => groups.push((vec![key], more)),
        }
    }
    Ok(groups)
}

impl Group {
    pub(crate) fn exact_at(at: UnixMs) -> Self {
        Self {
            at,
            items: Vec::new(),
            collections: Vec::new(),
            too_large: None,
            part: None,
            delay_ms: None,
            _permit: None,
        }
    }

    pub(crate) async fn read(&mut self, cluster: &Cluster, keys: Vec<Bytes>) -> Result<(), Error> {
        let mut attempt = 1;
        let found = loop {
            self.at = cluster.client.time().await?;
            match cluster.at_level(cluster.client.dump_items(&keys)).await {
                Ok(found) => break found,
                Err(error) if attempt < ATTEMPTS_MAX && is_transient(&error) => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
            attempt += 1;
        };

        for (key, found) in keys.into_iter().zip(found) {
            match found {
                Some((item, false)) => self.items.push((key, item)),
                Some((item, true)) => self.collections.push((key, item)),
                None => {}
            }
        }

        if self.items.iter().chain(&self.collections).any(|(_, item)| item.ttl.is_some()) {
            let now = with_retries(async || cluster.client.time().await).await?;
            self.delay_ms = Some(now.saturating_sub(self.at));
        }
        Ok(())
    }

    /// Makes the times to live count from `at`, unless the read took less than `tolerance_ms`. An item has only its
    /// remaining time, which is short by the time until the node read it.
    pub(crate) async fn correct_ttls(&mut self, cluster: &Cluster, tolerance_ms: u64) -> Result<(), Error> {
        let Some(delay_ms) = self.delay_ms.filter(|delay_ms| *delay_ms >= tolerance_ms) else { return Ok(()) };

        let mut commands = Vec::new();
        let mut ttls = Vec::new();
        for (key, item) in self.items.iter_mut().chain(&mut self.collections) {
            if let Some(ttl) = &mut item.ttl {
                let (database, name) = split(key);
                commands.push(vec![stored_key(database, b"PEXPIRETIME"), key.slice_ref(name)]);
                ttls.push(ttl);
            }
        }
        if commands.is_empty() {
            return Ok(());
        }

        let ask = async || cluster.client.pipeline(commands.clone(), cluster.level).await.into_iter().collect();
        let replies: Vec<Value> = with_retries(ask).await?;

        let error_max = Duration::from_millis(delay_ms) + CLOCK_AHEAD_MAX;
        for (ttl, reply) in ttls.into_iter().zip(replies) {
            // A reply that is negative or further off belongs to a later write than the value does.
            let Value::Int(expires_at @ 0..) = reply else { continue };
            let exact = Duration::from_millis(expires_at.unsigned_abs().saturating_sub(self.at));
            if exact.abs_diff(*ttl) <= error_max {
                *ttl = exact;
            }
        }
        Ok(())
    }
}

/// Returns the cluster's key count, if available.
pub(crate) async fn count(cluster: &Cluster) -> Option<u64> {
    let mut total = 0;
    for database in 0..cluster.client.databases().await.ok()? {
        let Ok(Value::Int(keys)) = cluster.client.command([stored_key(database, b"DBSIZE")]).await else { return None };
        total += u64::try_from(keys).ok()?;
    }
    Some(total)
}
