//! Reads the keys of strong mode as of one moment, for backup and export. Only a few pages are in memory at a time.

use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream, Stream, StreamExt, TryStreamExt};

use trellis::base::database::split;
use trellis::base::entry::Body;
use trellis::base::glob;
use trellis::base::hlc::UnixMs;
use trellis::client::{Error, Item};
use trellis::protocol::backup::{Request, Shard, ShardTask};
use trellis::protocol::dump::CollectionPart;
use trellis::storage::ShardImage;

use super::items::{self, Group};
use crate::connection::admin::{reason, send};
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::terminal;

pub(crate) const NAME: &str = "@default";
const NOT_ADMIN: &str = "warning: keys are not copied as of one moment, which needs strong mode and an admin";

/// A read of the main shard.
pub(crate) struct MainShard {
    copy: u64,
    /// The next page, unless all were read.
    page: Option<u64>,
    image: ShardImage,
    /// The database and prefix of each keyspace.
    keyspaces: Vec<(u8, Bytes)>,
    started_at: UnixMs,
}

/// What a read returns at a time.
pub(crate) enum Piece {
    Keys(Box<ShardImage>),
    Part(CollectionPart),
}

/// Why a read has stopped.
pub(crate) enum Stop {
    /// It may succeed if it starts again.
    Interrupted(Failure),
    NotAdmin,
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Interrupted(failure) | Stop::Failed(failure) => failure,
            Stop::NotAdmin => Self::Request("the user is no longer an admin".into()),
        }
    }
}

impl MainShard {
    /// Reads the first page. If there is no such shard, or the user may not read it, says so and returns `None`.
    /// Large collections are returned whole, unless it is opened `in_parts`.
    pub(crate) async fn open(cluster: &Cluster, in_parts: bool) -> Result<Option<Self>, Failure> {
        let (status, rule) = cluster.page(format!("GET v1/keyspaces/{NAME}").as_bytes()).await?;
        if status == 403 {
            terminal::report(NOT_ADMIN);
            return Ok(None);
        } else if status >= 500 {
            return Err(Failure::Request(format!("cannot read the mode: {}", reason(status, &rule))));
        } else if rule["state"] != "active" {
            if !cluster.json {
                terminal::report("note: in lww mode, keys that change meanwhile are not copied as of one moment");
            }
            return Ok(None);
        }

        let list = cluster.admin_ok(b"v1/keyspaces").await?;
        let range =
            |rule: &serde_json::Value| Some((rule["db"].as_u64()? as u8, rule["prefix"].as_str()?.to_owned().into()));
        let keyspaces = list["keyspaces"].as_array().into_iter().flatten().filter_map(range).collect();
        let started_at = cluster.client.time().await.map_err(|error| cluster.failure(&error))?;

        let image = ShardImage::new(rand::random());
        let image = if in_parts { image.passing_parts() } else { image };
        let mut shard = Self { copy: rand::random(), page: Some(0), image, keyspaces, started_at };
        match shard.read_page(cluster).await {
            Err(Stop::NotAdmin) => terminal::report(NOT_ADMIN),
            result => return result.map(|()| Some(shard)).map_err(Failure::from),
        }
        Ok(None)
    }

    async fn read_page(&mut self, cluster: &Cluster) -> Result<(), Stop> {
        let Some(page) = self.page else { return Ok(()) };
        let shard = Shard { keyspace: NAME.into(), number: 0 };
        let (status, body) = send(cluster, &Request::Shard(shard, ShardTask::Read { copy: self.copy, page })).await?;
        let failure = || Failure::Request(format!("cannot read the keys: {}", reason(status, &body)));
        match self.image.add(&body) {
            Some(is_last) => self.page = (!is_last).then_some(page + 1),
            None if status == 403 => return Err(Stop::NotAdmin),
            None if status == 409 => return Err(Stop::Interrupted(failure())),
            None => return Err(failure().into()),
        }
        Ok(())
    }

    /// Returns some of the keys, or `None` after the last.
    pub(crate) async fn next(&mut self, cluster: &Cluster) -> Result<Option<Piece>, Stop> {
        loop {
            if let Some(keys) = self.image.take_part(self.page.is_none(), rand::random()) {
                return Ok(Some(Piece::Keys(Box::new(keys))));
            } else if let Some(part) = self.image.take_collection_part() {
                return Ok(Some(Piece::Part(part)));
            } else if self.page.is_none() {
                return Ok(None);
            }
            self.read_page(cluster).await?;
        }
    }

    /// Leaves out the keys that this shard has. Without keyspaces, the scan does not start.
    pub(crate) fn other_keys<'a>(
        shard: Option<&Self>,
        keys: impl Stream<Item = Result<Bytes, Error>> + 'a,
    ) -> LocalBoxStream<'a, Result<Bytes, Error>> {
        let Some(keyspaces) = shard.map(|shard| shard.keyspaces.clone()) else { return keys.boxed_local() };
        if keyspaces.is_empty() {
            return stream::empty().boxed_local();
        }

        let is_selected = move |(database, key): (u8, &[u8])| {
            keyspaces.iter().any(|(db, prefix)| *db == database && key.starts_with(prefix))
        };
        keys.try_filter(move |key| ready(is_selected(split(key)))).boxed_local()
    }

    async fn next_group(&mut self, cluster: &Cluster, pattern: &[u8]) -> Result<Option<Group>, Failure> {
        let mut group = Group::exact_at(self.started_at);
        let selects = |key: &[u8]| glob::matches(pattern, split(key).1);

        let keys = match self.next(cluster).await? {
            Some(Piece::Keys(keys)) => keys,
            Some(Piece::Part(part)) => {
                group.part = selects(&part.key).then_some(part);
                return Ok(Some(group));
            }
            None => return Ok(None),
        };

        for (key, entry) in keys.values(&selects) {
            let entry = entry.map_err(|error| Failure::Request(format!("{}: {error}", key.escape_ascii())))?;
            let Body::Live { value, deadline, marks } = entry.body else { continue };
            let ttl = deadline.map(|at| Duration::from_millis(at.saturating_sub(self.started_at)));
            let flags = marks.flags;
            let is_stale = marks.is_stale;
            let is_promised = marks.is_promised;
            let item = Item { value, version: entry.version, ttl, flags, is_stale, is_promised };

            // Only collections have a CAS unique here.
            let list = if marks.cas.is_some() { &mut group.collections } else { &mut group.items };
            if ttl != Some(Duration::ZERO) {
                list.push((key, item));
            }
        }
        Ok(Some(group))
    }
}

/// Streams the items that match `pattern`: those of the main shard, and then those of `keys` that it does not have. See
/// [`items::of_keys`] for `bytes_max`. Unless that is the maximum, the main shard's large collections come in parts.
pub(crate) async fn groups<'a>(
    cluster: &'a Cluster,
    pattern: &'a [u8],
    keys: impl Stream<Item = Result<Bytes, Error>> + 'a,
    bytes_max: usize,
) -> Result<LocalBoxStream<'a, Result<Group, Failure>>, Failure> {
    let shard = MainShard::open(cluster, bytes_max < usize::MAX).await?;
    let others = items::of_keys(cluster, MainShard::other_keys(shard.as_ref(), keys), bytes_max);

    let own = stream::try_unfold(shard, move |shard| async move {
        let Some(mut shard) = shard else { return Ok(None) };
        Ok(shard.next_group(cluster, pattern).await?.map(|group| (group, Some(shard))))
    });
    Ok(own.chain(others.map_err(|error| cluster.failure(&error))).boxed_local())
}
