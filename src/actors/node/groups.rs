//! Opens the Raft directory and starts the supervisor of this node's replicas.

use std::sync::Arc;

use actix::Addr;

use super::data::DataArbiters;
use super::placement::subscribe;
use super::{DiskError, identity};
use crate::actors::replication::Replication;
use crate::actors::ring::SetGroupChecks;
use crate::actors::store::shards::Local;
use crate::actors::strong::{COMPACTION_BYTES, Groups, Running, Supervisor};
use crate::config::Config;
use crate::disk::{FileSystem, OpenError, raft, subdirectory};
use crate::net::Net;
use crate::protocol::keyspace::GroupId;

/// Small, so that simulated faults often interrupt a snapshot.
const SIMULATED_COMPACTION_BYTES: u64 = 2_048;
/// So short that a simulated follower needs a snapshot after a brief outage.
const SIMULATED_KEPT_LOG_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct RaftDirectory {
    files: Option<Arc<dyn FileSystem>>,
    stored: Vec<GroupId>,
}

impl RaftDirectory {
    pub(super) fn open(config: &Config) -> Result<Self, DiskError> {
        let Some(path) = config.data_dir.as_ref().map(|path| path.join(raft::DIRECTORY)) else {
            return Ok(Self::default());
        };
        let files = subdirectory(path);
        let stored = raft::stored_groups(&*files).map_err(|error| OpenError::Io { place: files.place(), error })?;
        Ok(Self { stored, files: Some(files) })
    }

    pub(super) fn start(self, data: &DataArbiters<'_>, local: Local, bulk_links: Addr<Replication>) -> Arc<Groups> {
        let DataArbiters { config, world, live, disk, view, ring, dialer, .. } = *data;
        let groups = Arc::new(Groups {
            node: dialer.identity.node.clone(),
            clock: world.clock,
            view: view.clone(),
            local,
            bulk_links,
            files: self.files,
            data_dir: config.data_dir.clone(),
            settings: live.clone(),
            space: disk.map(|disk| disk.space().clone()),
            fsync: config.fsync,
            compaction_bytes: if matches!(world.net, Net::Os) { COMPACTION_BYTES } else { SIMULATED_COMPACTION_BYTES },
            kept_log_bytes_max: if matches!(world.net, Net::Os) { usize::MAX } else { SIMULATED_KEPT_LOG_BYTES },
            value_bytes_max: config.value_bytes_max,
            arbiters: data.placements.iter().filter_map(|placement| placement.arbiter.clone()).collect(),
            running: Running::default(),
        });

        let seed = identity::derive_seed(world, 5) ^ dialer.identity.incarnation;
        ring.do_send(SetGroupChecks(groups.clone()));
        let supervisor = Supervisor { groups: groups.clone(), stored: self.stored, seed };
        subscribe(ring, &data.placements[0].start(|_| supervisor));
        groups
    }
}
