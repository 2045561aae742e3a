//! Copies a snapshot to a follower that is too far behind for the log. The follower requests several blocks ahead.
//!
//! A *copy* is the leader's snapshot followed by its log, sent as the blocks of those files.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use tokio::sync::mpsc;

use super::state::{BlockRequest, Exit, Group, Groups, Respond};
use crate::actors::runtime::task::spawn_with_result;
use crate::base::feature::Feature;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::cluster::raft::SnapshotOffer;
use crate::disk::raft::{CopyReader, CopyWriter, NewFiles, ReplicaFiles};
use crate::disk::{Room, Space};
use crate::protocol::keyspace::{GroupId, ReplicaId};
use crate::protocol::native::decode_payload;
use crate::protocol::strong::call::{GroupRequest, GroupResponse};
use crate::protocol::strong::log::{Checkpoint, HardState};

/// The blocks in flight, and their size if they are all as large as the last one.
const WINDOW_BLOCKS_MAX: usize = 128;
const WINDOW_BYTES_MAX: usize = 16 << 20;
/// A small node sends at most its memory limit divided by this.
const WINDOW_SHARE: usize = 32;
/// A larger block is sent in pieces, which bounds the bytes in flight.
const PIECE_BYTES: usize = 256 << 10;
/// A copy that did not fit is repeated once the disk has this much more room.
const MORE_ROOM_BYTES: u64 = 1 << 20;

/// A copy of the leader's files that is being received.
struct Download {
    groups: Arc<Groups>,
    id: GroupId,
    offer: SnapshotOffer,
    state: HardState,
    /// The old files will be set aside, so the copy frees no space.
    keeps_old_files: bool,
}

enum DownloadEnd {
    Complete,
    /// The sender stopped answering, or no longer leads.
    Interrupted,
    NoRoom,
}

impl Group {
    /// Answers [`GroupRequest::ReadSnapshot`]. Dropping `respond` makes the reader wait for the next offer.
    pub(super) fn upload(&mut self, reader: ReplicaId, index: u64, number: u64, respond: Respond) {
        if number == 0 {
            let (sender, requests) = mpsc::channel(WINDOW_BLOCKS_MAX);
            self.snapshots.transfers.uploads.retain(|_, sender| !sender.is_closed());
            self.snapshots.transfers.uploads.insert(reader, sender);

            let groups = self.groups.clone();
            let last_index = self.replica.status().last_index;
            let task = spawn_with_result(send_blocks(groups, self.files.clone(), index, last_index, requests));
            self.spawn(task, |group, result| {
                if let Ok(Err(error)) = result {
                    tracing::warn!(group = %group.id, %error, "cannot read the Raft snapshot; writing a new one");
                    group.replica.request_snapshot();
                }
                Ok(())
            });
        }

        if let Some(upload) = self.snapshots.transfers.uploads.get(&reader) {
            let _ = upload.try_send(BlockRequest { number, applied: self.replica.applied().index, respond });
        }
    }

    pub(super) fn download(&mut self, offer: SnapshotOffer) {
        let transfers = &mut self.snapshots.transfers;
        let space = self.groups.space.as_deref();
        let free = space.map_or(u64::MAX, Space::free_bytes);
        // Files that may hold writes that the leader lacks are kept for the operator, so the copy must fit beside them.
        let keeps_old_files = self.replica.set_aside_cause().is_some();

        if transfers.is_downloading {
            return;
        }
        if space.is_some_and(|space| space.room() == Room::Critical) {
            transfers.lacked_room_at = if keeps_old_files { transfers.lacked_room_at.or(Some(free)) } else { None };
            return;
        }
        if keeps_old_files && transfers.lacked_room_at.is_some_and(|lacked| free <= lacked + MORE_ROOM_BYTES) {
            return;
        }

        transfers.is_downloading = true;
        transfers.lacked_room_at = None;
        let state = HardState { term: offer.term(), ..self.replica.hard_state() };
        let download =
            Download { groups: self.groups.clone(), id: self.id, offer: offer.clone(), state, keeps_old_files };
        self.spawn(download.run(self.files.clone()), move |group, result| {
            let (end, new) = result?;
            group.finish_download(offer, end, new, free)
        });
    }

    /// Stops the replica to install the copy, or else discards it. `free` is the disk space before the download.
    fn finish_download(
        &mut self,
        offer: SnapshotOffer,
        end: DownloadEnd,
        new: NewFiles,
        free: u64,
    ) -> Result<(), Exit> {
        debug_assert!(self.snapshots.transfers.is_downloading, "only one download runs at a time");
        match end {
            DownloadEnd::Complete => {
                // `Err` asks for a restart that installs the copy. `Ok` means that the copy is no longer needed.
                if let Err(install) = self.replica.accept_snapshot(offer.clone()) {
                    self.snapshots.transfers.downloaded = Some((offer, new));
                    return Err(install.into());
                }
            }
            DownloadEnd::Interrupted => {}
            DownloadEnd::NoRoom => self.snapshots.transfers.lacked_room_at = Some(free),
        }

        let files = self.files.clone();
        self.spawn(self.groups.blocking(move || files.discard_files(&new)), |group, result| {
            group.snapshots.transfers.is_downloading = false;
            Ok(result?)
        });
        Ok(())
    }
}

/// Answers consecutive requests for the snapshot at `index`, and for the log up to `last_index`.
async fn send_blocks(
    groups: Arc<Groups>,
    files: ReplicaFiles,
    index: u64,
    last_index: u64,
    mut requests: mpsc::Receiver<BlockRequest>,
) -> io::Result<()> {
    let mut copy = groups.blocking(move || CopyReader::open(&files, last_index)).await?;
    let piece_bytes = if groups.view.load().supports(Feature::LargeValues) { PIECE_BYTES } else { usize::MAX };

    let mut rest = Bytes::new();
    for number in 0.. {
        let request = groups.clock.timeout_at(groups.clock.monotonic() + 2 * REQUEST_TIMEOUT, requests.recv()).await;
        let Ok(Some(BlockRequest { number: requested, applied, respond })) = request else { break };
        if requested != number {
            break;
        }

        // Writes continue during the transfer, and the log in memory may drop their entries before it ends. So extend
        // the copy with them from disk. Memory then needs only those written while the receiver loads it.
        copy.last_index = copy.last_index.max(applied);
        if rest.is_empty() {
            (rest, copy) = groups.blocking(move || Ok((Bytes::from(copy.next_block()?), copy))).await?;
        }

        // The first block has the position of the snapshot, which may have been replaced since the offer.
        if number == 0 && !decode_payload(&rest).is_ok_and(|checkpoint: Checkpoint| checkpoint.index == index) {
            break;
        }

        let response = if rest.len() > piece_bytes {
            GroupResponse::BlockPiece(rest.split_to(piece_bytes))
        } else {
            GroupResponse::Block(std::mem::take(&mut rest))
        };
        let is_sent = respond.send(response).is_ok();
        if !is_sent || (copy.is_complete() && rest.is_empty()) {
            break;
        }
    }
    Ok(())
}

impl Download {
    async fn run(self, files: ReplicaFiles) -> io::Result<(DownloadEnd, NewFiles)> {
        let Self { groups, id, offer, state, keeps_old_files } = &self;
        let view = groups.view.load_full();
        let supports = |feature| view.find(&offer.node).is_some_and(|(peer, _)| view.peer_supports(peer, feature));
        let window_max = if supports(Feature::LongRequests) { WINDOW_BLOCKS_MAX } else { 1 };
        let new = groups.blocking(move || files.create_files()).await?;
        let mut copy = CopyWriter::new(new, *state, supports(Feature::ReplicaChecks));
        let request = async |block| {
            let request = Arc::new(GroupRequest::ReadSnapshot { reader: state.replica, index: offer.index, block });
            groups.ask_through(&groups.bulk_links, &offer.node, *id, &request).await
        };

        let mut numbers = 0..;
        let mut responses = FuturesOrdered::new();
        let mut window = 1_usize;
        let mut pieces = Vec::new();
        let window_bytes = groups.settings.memory.share(WINDOW_SHARE, 4 * PIECE_BYTES, WINDOW_BYTES_MAX);
        while !copy.is_complete() {
            for number in numbers.by_ref().take(window.saturating_sub(responses.len())) {
                responses.push_back(request(number));
            }

            let response = groups.clock.timeout_at(groups.clock.monotonic() + REQUEST_TIMEOUT, responses.next()).await;
            let (mut bytes, ends_block) = match response {
                Ok(Some(GroupResponse::Block(bytes))) => (bytes, true),
                Ok(Some(GroupResponse::BlockPiece(bytes))) => (bytes, false),
                _ => return Ok((DownloadEnd::Interrupted, copy.files)),
            };

            // Each response grows the window by one, up to the number of such blocks that fit in its bytes.
            window = (window + 1).min(window_bytes / bytes.len().max(1)).clamp(1, window_max);

            if !ends_block {
                pieces.extend_from_slice(&bytes);
                continue;
            }
            if !pieces.is_empty() {
                pieces.extend_from_slice(&bytes);
                bytes = std::mem::take(&mut pieces).into();
            }

            let space = if *keeps_old_files { groups.space.clone() } else { None };
            let append = move || {
                let end = if space.is_some_and(|space| !space.has_room_beside_margin(bytes.len() as u64)) {
                    Some(DownloadEnd::NoRoom)
                } else {
                    let belongs_to_copy = copy.append(&bytes)?;
                    if belongs_to_copy { None } else { Some(DownloadEnd::Interrupted) }
                };
                Ok((end, copy))
            };
            let end;
            (end, copy) = groups.blocking(append).await?;
            if let Some(end) = end {
                return Ok((end, copy.files));
            }
        }
        Ok((DownloadEnd::Complete, copy.files))
    }
}
