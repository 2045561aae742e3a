//! Reads a replica's files into memory, and replaces them with what is in memory. Every function blocks.

use std::io;

use crate::cluster::raft::Log;
use crate::disk::raft::{BlockReader, Marker, ReplicaFiles, damaged};
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::strong::log::{Checkpoint, Trailer};
use crate::storage::strong::StateMachine;

/// Returns the log, and whether the replica must copy a leader because it has been repaired.
pub(super) fn load(files: &mut ReplicaFiles, machine: &mut StateMachine) -> io::Result<(Log, bool)> {
    let Some(mut snapshot) = files.recover()? else { return Ok((Log::default(), false)) };
    let (mut log, _) = read_snapshot(&mut snapshot, machine)?;
    files.replay(&snapshot, |block| log.recover(block, |effects| machine.apply(effects)))?;
    if files.has_marker(Marker::Unsynced)? {
        replace_files(files, &log, machine)?;
        log.snapshot = log.applied.clone();
    }
    files.remove_obsolete()?;
    let members = &log.applied.members;
    if members.voters == [log.state.replica] && members.outgoing.is_empty() {
        // No other replica can have more.
        files.remove_marker(Marker::Repaired)?;
    }
    Ok((log, files.has_marker(Marker::Repaired)?))
}

/// Returns the log at the snapshot's position, and the entry from which the data is consistent, if that is known.
pub(crate) fn read_snapshot(snapshot: &mut BlockReader, machine: &mut StateMachine) -> io::Result<(Log, Option<u64>)> {
    let name = snapshot.name.clone();
    let at: Checkpoint = decode_payload(&snapshot.expect_block()?).map_err(|_| damaged(&name))?;
    machine.restore(&snapshot.expect_block()?).ok_or_else(|| damaged(&name))?;
    while let page @ [_, ..] = &snapshot.expect_block()?[..] {
        machine.store.replay_committed(page).ok_or_else(|| damaged(&name))?;
    }
    let mut log = Log::new(at);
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
    new.snapshot.append(&encode_payload(&Trailer { lineage: log.lineage.clone(), complete_at: log.applied.index }))?;
    files.install(new, &log.unapplied())
}
