//! Writes a replica's snapshots page by page, and copies them between replicas.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::Groups;
use super::group::{Group, Respond};
use crate::base::limits::REQUEST_TIMEOUT;
use crate::cluster::raft::SnapshotOffer;
use crate::disk::raft::{BlockReader, BlockWriter};
use crate::disk::{Counted, Room};
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::strong::call::{GroupRequest, GroupResponse};
use crate::protocol::strong::log::{Checkpoint, ReplicaId};
use crate::storage::SnapshotCursor;

/// The least time between two compactions for lack of disk space.
const PAUSE_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
enum Stage {
    #[default]
    None,
    Writing,
    /// The pages may hold effects up to `executed`, so the snapshot is valid once that entry is committed.
    Written {
        at: Checkpoint,
        file: Arc<BlockWriter>,
        executed: u64,
    },
    Installing(Checkpoint),
}

/// An open snapshot that another replica is downloading. It stays readable when a newer one replaces it.
struct Upload {
    file: BlockReader,
    /// The snapshot's index and the number of the next block.
    next: (u64, u64),
    used_at: Instant,
}

#[derive(Default)]
pub(super) struct Snapshots {
    stage: Stage,
    begun_at: Option<Instant>,
    written: Option<Counted>,
    uploads: BTreeMap<ReplicaId, Upload>,
    is_downloading: bool,
    pub(super) downloaded: Option<(SnapshotOffer, Arc<BlockWriter>)>,
}

impl Snapshots {
    pub(super) fn close_unused(&mut self, now: Instant) {
        self.uploads.retain(|_, upload| now < upload.used_at + 2 * REQUEST_TIMEOUT);
    }
}

impl Group {
    pub(super) fn begin_snapshot_if_due(&mut self) {
        if matches!(self.snapshots.stage, Stage::None) && (self.replica.wants_snapshot() || self.needs_compaction()) {
            self.snapshots.stage = Stage::Writing;
            self.snapshots.begun_at = Some(self.groups.clock.monotonic());
            self.snapshots.written = self.groups.space.as_ref().map(|space| space.begin_snapshot());
            let (at, (head, cursor)) = (self.replica.begin_snapshot(), self.machine.begin_snapshot());
            let (files, position) = (self.files.clone(), encode_payload(&at));
            let create = move || {
                let file = files.create_snapshot()?;
                file.append(&position).and_then(|()| file.append(&head)).map(|()| file)
            };
            self.spawn(self.groups.blocking(create), |group, file| {
                group.write_page(at, file?, cursor);
                Ok(())
            });
        }
    }

    fn needs_compaction(&self) -> bool {
        // Different thresholds keep the replicas of a group from compacting at the same time.
        let threshold = self.groups.compaction_bytes + self.replica.id() % self.groups.compaction_bytes / 2;
        let is_due = self.files.needs_compaction(threshold);
        let Some(space) = &self.groups.space else { return is_due };
        let ((snapshot, logs), live) = (self.files.sizes(), self.machine.store.memory_bytes() as u64);
        let has_paused = || self.snapshots.begun_at.is_none_or(|at| self.groups.clock.monotonic() >= at + PAUSE_MIN);
        (is_due || space.needs_compaction(snapshot, logs, live) && has_paused())
            && space.fits(live.min(snapshot + logs))
    }

    fn write_page(&mut self, at: Checkpoint, file: Arc<BlockWriter>, mut cursor: SnapshotCursor) {
        let mut page = Vec::new();
        self.machine.store.continue_snapshot(&mut cursor, &mut page);
        let (is_last, executed) = (page.is_empty(), self.replica.executed());
        self.snapshots.written.iter_mut().for_each(|written| written.add(page.len() as u64));
        let space = self.groups.space.clone();
        let write = move || {
            space.iter().for_each(|space| space.prepare_write(page.len() as u64));
            append(&file, &page).map(|()| file)
        };
        self.spawn(self.groups.blocking(write), move |group, file| {
            if is_last {
                group.snapshots.stage = Stage::Written { at, file: file?, executed };
            } else {
                group.write_page(at, file?, cursor);
            }
            Ok(())
        });
    }

    /// Returns the snapshot that the next log write must install.
    pub(super) fn snapshot_to_install(&mut self) -> Option<Arc<BlockWriter>> {
        let Stage::Written { at, file, executed } = &self.snapshots.stage else { return None };
        let file = (*executed <= self.replica.applied().index).then(|| file.clone())?;
        self.snapshots.stage = Stage::Installing(at.clone());
        self.replica.request_sync();
        Some(file)
    }

    pub(super) fn finish_snapshot(&mut self) {
        if let Stage::Installing(at) = &self.snapshots.stage {
            self.replica.finish_snapshot(at.clone());
            self.snapshots.stage = Stage::Writing;
            let files = self.files.clone();
            self.spawn(self.groups.blocking(move || files.remove_obsolete()), |group, result| {
                (group.snapshots.stage, group.snapshots.written) = (Stage::None, None);
                Ok(result?)
            });
        }
    }

    /// Answers [`GroupRequest::ReadSnapshot`]. Dropping `respond` makes the reader wait for the next offer.
    pub(super) fn upload(&mut self, reader: ReplicaId, (index, number): (u64, u64), respond: Respond) {
        let open = self.snapshots.uploads.remove(&reader).filter(|upload| upload.next == (index, number));
        if open.is_none() && number > 0 {
            return;
        }
        let files = self.files.clone();
        let read = move || {
            let mut file = open.map_or_else(|| files.open_snapshot(), |upload| Ok(upload.file))?;
            Ok((file.expect_block()?, file))
        };
        self.spawn(self.groups.blocking(read), move |group, result| {
            match result {
                Ok((block, _))
                    if number == 0 && !decode_payload(&block).is_ok_and(|at: Checkpoint| at.index == index) => {}
                Ok((block, file)) => {
                    let upload = Upload { file, next: (index, number + 1), used_at: group.groups.clock.monotonic() };
                    group.snapshots.uploads.insert(reader, upload);
                    let _ = respond.send(GroupResponse::Block(block.into()));
                }
                Err(error) => {
                    tracing::warn!(group = %group.id, %error, "cannot read the Raft snapshot; writing a new one");
                    group.replica.request_snapshot();
                }
            }
            Ok(())
        });
    }

    pub(super) fn download(&mut self, offer: SnapshotOffer) {
        let lacks_space = self.groups.space.as_ref().is_some_and(|space| space.room() == Room::Critical);
        if lacks_space || std::mem::replace(&mut self.snapshots.is_downloading, true) {
            return;
        }
        let (groups, id, reader, files) = (self.groups.clone(), self.id, self.replica.id(), self.files.clone());
        let work = async move {
            let file = groups.blocking(move || files.create_snapshot()).await?;
            io::Result::Ok((copy(&groups, id, reader, &offer, &file).await?.then_some(offer), file))
        };
        self.spawn(work, |group, result| {
            let (offer, file) = result?;
            if let Some(offer) = offer
                && let Err(install) = group.replica.accept_snapshot(offer.clone())
            {
                group.snapshots.downloaded = Some((offer, file));
                return Err(install.into());
            }
            group.snapshots.is_downloading = false;
            let files = group.files.clone();
            group.spawn(group.groups.blocking(move || files.discard_snapshot(&file)), |_, result| Ok(result?));
            Ok(())
        });
    }
}

/// Appends a block, and syncs the file after the empty block that ends it.
fn append(file: &BlockWriter, block: &[u8]) -> io::Result<()> {
    file.append(block)?;
    if block.is_empty() { file.sync() } else { Ok(()) }
}

/// Returns false if the sender stopped answering.
async fn copy(
    groups: &Groups,
    id: GroupId,
    reader: ReplicaId,
    offer: &SnapshotOffer,
    file: &Arc<BlockWriter>,
) -> io::Result<bool> {
    for block in 0.. {
        let request = Arc::new(GroupRequest::ReadSnapshot { reader, index: offer.index, block });
        let response = timeout(REQUEST_TIMEOUT, groups.ask(&offer.node, id, &request)).await;
        let Ok(GroupResponse::Block(bytes)) = response else { return Ok(false) };
        let (file, is_last) = (file.clone(), bytes.is_empty());
        groups.blocking(move || append(&file, &bytes)).await?;
        if is_last {
            break;
        }
    }
    Ok(true)
}
