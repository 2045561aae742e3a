//! Reads a replica's files into memory, and replaces them with what is in memory. Every function blocks.
//!
//! The data thread stores what another one reads. The allocator lets only the thread that has allocated a key reuse its
//! memory, so a node that had loaded its keys elsewhere would grow to twice their size as they are overwritten.

use std::io;

use bytes::Bytes;
use tokio::sync::mpsc::{self, error::TrySendError};

use crate::cluster::raft::Log;
use crate::disk::raft::{BlockReader, Marker, ReplicaFiles, damaged};
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::shared;
use crate::protocol::strong::log::{Checkpoint, Trailer};
use crate::storage::strong::StateMachine;

/// The pieces that are passed to the data thread together have about this size.
const BATCH_BYTES: usize = 256 << 10;

/// What the files have for the state machine, in order.
pub(super) enum Piece {
    /// The snapshot's clock and client sessions.
    Head(Vec<u8>),
    /// Some of the snapshot's keys.
    Page(Bytes),
    /// The effects of a committed log entry.
    Entry(Bytes),
}

impl Piece {
    /// Returns `None` if the piece is malformed.
    pub(super) fn apply(self, machine: &mut StateMachine) -> Option<()> {
        match self {
            Self::Head(block) => machine.restore(&block),
            Self::Page(page) => shared::within(&page, || machine.store.replay_committed(&page)),
            Self::Entry(effects) => machine.apply(&effects),
        }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + if let Self::Page(bytes) | Self::Entry(bytes) = self { bytes.len() } else { 0 }
    }
}

/// Sends the pieces of the snapshot and the log. Returns `None` if the replica has no files.
pub(super) fn read(files: &mut ReplicaFiles, to: &mpsc::Sender<Vec<Piece>>) -> io::Result<Option<Log>> {
    let Some(mut snapshot) = files.recover()? else { return Ok(None) };

    // `blocking_send` panics on a runtime's thread, where the simulator runs this. Its channel is never full.
    let send = |batch| match to.try_send(batch) {
        Err(TrySendError::Full(batch)) => to.blocking_send(batch).ok(),
        sent => sent.ok(),
    };
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut add = |piece: Piece| {
        bytes += piece.bytes();
        batch.push(piece);
        if bytes >= BATCH_BYTES {
            bytes = 0;
            send(std::mem::take(&mut batch))?;
        }
        Some(())
    };

    let (mut log, _) = read_pieces(&mut snapshot, &mut add)?;
    files.replay(&snapshot, |block| log.recover(block, |effects| add(Piece::Entry(effects.clone()))))?;
    send(batch).ok_or_else(|| damaged(&snapshot.name))?;
    Ok(Some(log))
}

/// Call this once the machine has all pieces. Returns whether the replica must copy a leader because it was repaired.
pub(super) fn finish(files: &mut ReplicaFiles, log: &mut Log, machine: &mut StateMachine) -> io::Result<bool> {
    // After a failed sync, Linux keeps the pages readable but never writes them, so the files must be written again.
    if files.has_marker(Marker::Unsynced)? {
        replace_files(files, log, machine)?;
        log.snapshot = log.applied.clone();
    }
    files.remove_obsolete()?;

    let members = &log.applied.members;
    if members.voters == [log.state.replica] && members.outgoing.is_empty() {
        // No other replica can have more.
        files.remove_marker(Marker::Repaired)?;
    }
    files.has_marker(Marker::Repaired)
}

/// Returns the log at the snapshot's position, and the entry from which the data is consistent, if that is known.
pub(crate) fn read_snapshot(snapshot: &mut BlockReader, machine: &mut StateMachine) -> io::Result<(Log, Option<u64>)> {
    read_pieces(snapshot, &mut |piece| piece.apply(machine))
}

fn read_pieces(snapshot: &mut BlockReader, add: &mut dyn FnMut(Piece) -> Option<()>) -> io::Result<(Log, Option<u64>)> {
    let name = snapshot.name.clone();
    let checkpoint: Checkpoint = decode_payload(&snapshot.expect_block()?).map_err(|_| damaged(&name))?;
    add(Piece::Head(snapshot.expect_block()?)).ok_or_else(|| damaged(&name))?;

    // An empty block ends the pages.
    loop {
        let page = snapshot.expect_block()?;
        if page.is_empty() {
            break;
        }
        add(Piece::Page(page.into())).ok_or_else(|| damaged(&name))?;
    }

    let mut log = Log::new(checkpoint);
    let Some(block) = snapshot.trailer()? else { return Ok((log, None)) };
    let Trailer { lineage, complete_at } = decode_payload(&block).map_err(|_| damaged(&name))?;
    log.lineage = lineage;
    Ok((log, Some(complete_at)))
}

/// Writes the data as a snapshot at the log's applied position, and the later entries as its log.
pub(crate) fn replace_files(files: &mut ReplicaFiles, log: &Log, machine: &mut StateMachine) -> io::Result<()> {
    let new = files.create_files()?;
    new.snapshot.append(&encode_payload(&log.applied))?;

    let (mut block, mut cursor) = machine.begin_snapshot();
    while !block.is_empty() {
        new.snapshot.append(&block)?;
        block.clear();
        machine.store.continue_snapshot(&mut cursor, &mut block);
    }
    new.snapshot.append(&[])?;

    let trailer = Trailer { lineage: log.lineage.clone(), complete_at: log.applied.index };
    new.snapshot.append(&encode_payload(&trailer))?;
    files.install(new, &log.unapplied())
}
