//! Recovers a node's identity, membership, data and last known time from its data directory.

use std::path::Path;
use std::time::Duration;

use super::replay::Replay;
use crate::actors::ring;
use crate::actors::runtime::clock::Clock;
use crate::base::eviction::Eviction;
use crate::base::formats::Formats;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::cluster::membership::{Held, Member, Membership};
use crate::cluster::view::{View, ViewBuilder};
use crate::config::{Config, SEEDS_MAX};
use crate::disk::{ColdStore, Directory, Disk, OpenError, WriterConfig, lock_directory};
use crate::protocol::journal::Change;
use crate::storage::Store;

/// The final sync may last until this long after the stop began, but gets at least [`CLOSE_MIN`]. Acknowledged writes
/// are already as durable as `--fsync` requires.
const CLOSE_BY: Duration = Duration::from_secs(4);
const CLOSE_MIN: Duration = Duration::from_millis(700);

/// The reason why a data directory is unusable.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The directory cannot be read or written.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The directory belongs to another node or cluster.
    #[error("data-dir {place} belongs to {what} `{there}`, not `{asked}`")]
    Another {
        /// The directory.
        place: String,
        /// Node or cluster.
        what: &'static str,
        /// The stored name.
        there: String,
        /// The configured name.
        asked: String,
    },
    /// The stored membership is invalid.
    #[error("data-dir {place}: node: {why}")]
    Members {
        /// The directory.
        place: String,
        /// The cause.
        why: String,
    },
}

/// What the data directory recorded about the node's previous run. Zero without one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastRun {
    pub(super) ended_ms: UnixMs,
    pub(super) members: usize,
}

/// State recovered from the node's previous incarnation.
pub(super) struct Recovered {
    directory: Directory,
    /// The stored node ID.
    pub(super) id: Option<NodeId>,
    /// The stored membership, including this node.
    pub(super) membership: Membership,
}

impl Recovered {
    /// Opens the configured data directory, if any.
    pub(super) fn open(config: &Config) -> Result<Option<Self>, DiskError> {
        config.data_dir.as_deref().map(|path| Self::of(path, config)).transpose()
    }

    fn of(path: &Path, config: &Config) -> Result<Self, DiskError> {
        let place = path.display().to_string();
        let taken = lock_directory(path).map_err(|error| OpenError::Io { place: place.clone(), error })?;
        let directory = Directory::open(taken.ok_or_else(|| OpenError::Locked(place.clone()))?)?;
        let Some(record) = &directory.node else {
            return Ok(Self { directory, id: None, membership: Membership::default() });
        };

        let mismatch = |what, there: &str, asked: &str| {
            let place = place.clone();
            let there = there.to_owned();
            let asked = asked.to_owned();
            Err(DiskError::Another { place, what, there, asked })
        };
        if record.cluster != config.cluster_name.as_str() {
            return mismatch("cluster", &record.cluster, config.cluster_name.as_str());
        }
        if let Some(asked) = config.node_id.as_ref().filter(|id| id.as_str() != record.id) {
            return mismatch("node", &record.id, asked.as_str());
        }

        let wrong = |why: String| DiskError::Members { place: place.clone(), why };
        let id = record.id.parse().map_err(|_| wrong(format!("`{}` is not a node id", record.id)))?;
        ring::decode_tables(&directory.node_extension).map_err(wrong)?;
        let membership = ring::read_membership(&record.membership).map_err(wrong)?;
        Ok(Self { directory, id: Some(id), membership })
    }

    /// Builds the initial view from the stored members and their features.
    pub(super) fn initial_view(&self, me: &Member) -> (Membership, ViewBuilder, View) {
        let (membership, view_builder, mut view) = ring::initial_view(me, self.membership.clone());
        let (features, rules) = ring::decode_tables(&self.directory.node_extension).expect("checked when opened");
        view.formats().insert(self.directory.formats);
        if !rules.is_empty() {
            view.formats().insert(Formats::V4);
        }
        view.set_features(ring::learn_features(&view, me, &membership, &features.unwrap_or_default()));
        view.set_rules(rules.into());
        (membership, view_builder, view)
    }

    /// This node's stored member record.
    pub(super) fn me(&self) -> Option<&Member> {
        self.id.as_ref().and_then(|id| self.membership.member(id))
    }

    /// Adds the stored members to the seeds, so that the node can rejoin when the configured seeds are down.
    pub(super) fn seeded(&self, config: &Config) -> Config {
        let mut config = config.clone();
        let others = self.membership.present().filter(|member| Some(&member.id) != self.id.as_ref());
        let known = others.map(|member| member.address.clone()).filter(|address| !config.seeds.contains(address));
        let known: Vec<String> = known.take(SEEDS_MAX - config.seeds.len()).collect();
        config.seeds.extend(known);
        config
    }

    /// The lowest incarnation above all previous ones.
    pub(super) fn next_incarnation(&self) -> u64 {
        self.me().map_or(0, |me| me.incarnation.max(me.held.incarnation) + 1)
    }

    /// When the node last ran, and with how many members.
    pub(super) fn last_run(&self) -> LastRun {
        LastRun { ended_ms: self.directory.last_ms, members: self.membership.present().count() }
    }

    /// The partitions that the node held when it last ran, if any.
    pub(super) fn held(&self) -> Option<Held> {
        let held = self.me().filter(|me| !me.is_tombstone()).map(|me| me.held);
        held.filter(|held| !held.partitions.is_empty())
    }

    /// Opens the cold store if it exists or the eviction policy needs it.
    fn cold(config: &Config) -> Result<Option<ColdStore>, OpenError> {
        let Some(place) = config.data_dir.as_deref() else { return Ok(None) };
        if config.eviction != Eviction::Disk && !ColdStore::is_in(place) {
            return Ok(None);
        }
        let refused = |error| OpenError::Io { place: place.display().to_string(), error };
        ColdStore::open(place).map(Some).map_err(refused)
    }

    /// Replays the data into each store on its own thread, then starts the log writer.
    pub(super) fn load(
        self,
        stores: &mut [Store],
        clock: Clock,
        config: &Config,
        node: Vec<u8>,
    ) -> Result<Disk, OpenError> {
        let directory = &self.directory;
        let now = clock.unix_ms();
        let had_cold = config.data_dir.as_deref().is_some_and(ColdStore::is_in);
        let cold = Self::cold(config)?;
        let (_, rules) = ring::decode_tables(&directory.node_extension).expect("checked when opened");
        let keyspaces = std::sync::Arc::new(rules.keyspaces());

        let read = |store: &mut Store| {
            // A logged flush must spare immutable keys.
            store.start_with_keyspaces(keyspaces.clone());
            let mut replay = Replay::begin(store, cold.as_ref());
            let mut lacks = false;
            directory.replay(|change| {
                replay.apply(change, now);
                lacks |= matches!(change, Change::Cold { .. }) && !had_cold;
            })?;
            if lacks {
                return Err(directory.lacks_cold());
            }
            replay.finish().map_err(|error| directory.io(error))
        };

        std::thread::scope(|scope| {
            let reading: Vec<_> = stores.iter_mut().map(|store| scope.spawn(|| read(store))).collect();
            reading.into_iter().try_for_each(|thread| thread.join().expect("replay of validated data does not panic"))
        })?;

        let keys: usize = stores.iter().map(Store::len).sum();
        let took_ms = clock.unix_ms() - now;
        tracing::info!(keys, bytes = directory.bytes(), took_ms, fsync = config.fsync.name(), "data read from disk");

        let writer_config =
            WriterConfig { fsync: config.fsync, stores: stores.len(), now: Box::new(move || clock.unix_ms()), cold };
        self.directory.begin(writer_config, node)
    }
}

/// Syncs and closes the log of a node that has been stopping for `elapsed`.
pub(super) async fn close(disk: &Disk, elapsed: Duration) {
    let (done, wait) = tokio::sync::oneshot::channel();
    disk.close(Box::new(move |result| {
        let _ = done.send(result);
    }));
    if !matches!(tokio::time::timeout(CLOSE_BY.saturating_sub(elapsed).max(CLOSE_MIN), wait).await, Ok(Ok(Ok(())))) {
        tracing::warn!("final disk sync failed or timed out");
    }
}
