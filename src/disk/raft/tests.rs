//! Tests recovery from power failures, disk errors and damaged files.

use super::*;
use crate::disk::faulty_fs::{Fault, FaultyFileSystem};
use crate::protocol::journal::FILE_HEAD_BYTES;
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::strong::log::{HardState, LogEntry};

const GROUP: GroupId = GroupId { keyspace: 1, shard: 0 };

/// Block `n` has the commit index `n`, and a snapshot holds the number of the last block before it.
fn block(commit: u64) -> LogBlock {
    LogBlock { state: HardState { commit, ..HardState::default() }, entries: Vec::new() }
}

/// Returns the number of the last block, and checks that none is missing before it.
fn recover(disk: &FaultyFileSystem) -> io::Result<(ReplicaFiles, u64)> {
    let mut files = ReplicaFiles::new(Arc::new(disk.clone()), GROUP);
    let Some(mut snapshot) = files.recover()? else { return Ok((files, 0)) };
    let mut last: u64 = decode_payload(&snapshot.expect_block()?).unwrap();
    files.replay(&snapshot, |read| {
        last += 1;
        assert_eq!(read, block(last));
        Some(())
    })?;
    Ok((files, last))
}

/// Recovers and writes `count` blocks. Syncs every third, and takes a snapshot at every seventh.
fn write(disk: &FaultyFileSystem, count: u64, synced: &mut u64) -> io::Result<()> {
    let (mut files, last) = recover(disk)?;
    for number in last + 1..=last + count {
        let sync = number.is_multiple_of(3);
        if number % 7 == 1 {
            files.start_log(&block(number))?;
            let snapshot = files.create_snapshot()?;
            snapshot.append(&encode_payload(&(number - 1)))?;
            files.install_snapshot(&snapshot)?;
            files.remove_obsolete()?;
        } else {
            files.append(&block(number), sync)?;
        }
        if sync {
            *synced = number;
        }
    }
    Ok(())
}

#[test]
fn synced_blocks_survive_a_power_failure_at_every_step() {
    for step in 0.. {
        let disk = FaultyFileSystem::default();
        let mut synced = 0;
        disk.fail(Fault::Full, step, 1);
        let is_complete = write(&disk, 20, &mut synced).is_ok();
        for draw in 0..24 {
            let disk = disk.after_power_cut(draw * 31 + step);
            let last = recover(&disk).unwrap().1;
            assert!(last >= synced, "step {step}, draw {draw}");
            write(&disk, 3, &mut 0).unwrap();
            assert_eq!(recover(&disk).unwrap().1, last + 3, "step {step}, draw {draw}");
        }
        if is_complete {
            break;
        }
    }
}

#[test]
fn damage_to_synced_data_is_an_error_that_names_the_file() {
    let disk = FaultyFileSystem::default();
    write(&disk, 2, &mut 0).unwrap();
    let mut files = recover(&disk).unwrap().0;
    for number in 3..6 {
        files.append(&block(number), true).unwrap();
    }
    let mut synced = Vec::new();
    for name in disk.names().unwrap() {
        disk.edit(&name, |bytes| synced.push((name.clone(), bytes.len())));
    }
    // This block records that the others were synced.
    files.append(&block(6), false).unwrap();
    for (name, len) in synced {
        for at in FILE_HEAD_BYTES..len {
            let copy = disk.after_crash();
            copy.edit(&name, |bytes| bytes[at] ^= 1);
            let error = recover(&copy).map(|(_, last)| last).unwrap_err();
            assert!(error.to_string().contains(&name), "{name} at {at}: {error}");
        }
    }
    disk.remove(&format!("{GROUP}.1.log")).unwrap();
    assert!(recover(&disk).is_err());
}

/// Returns the first page of the snapshot, the indexes in the log, and its commit index.
fn contents(disk: &FaultyFileSystem) -> (Vec<u8>, Vec<u64>, u64) {
    let mut files = ReplicaFiles::new(Arc::new(disk.clone()), GROUP);
    let mut snapshot = files.recover().unwrap().unwrap();
    let page = snapshot.expect_block().unwrap();
    let mut indexes = Vec::new();
    let mut commit = 0;
    let read = |block: LogBlock| {
        indexes.extend(block.entries.iter().map(|entry| entry.index));
        commit = commit.max(block.state.commit);
        Some(())
    };
    files.replay(&snapshot, read).unwrap();
    (page, indexes, commit)
}

/// A snapshot with one page, and a log of `entries` entries of 50 kB.
fn replica(disk: &FaultyFileSystem, page: &[u8], entries: u64) -> ReplicaFiles {
    let mut files = ReplicaFiles::new(Arc::new(disk.clone()), GROUP);
    let new = files.create_files().unwrap();
    for content in [page, b"", b"trailer"] {
        new.snapshot.append(content).unwrap();
    }
    files.install(new, &block(0)).unwrap();
    for index in 1..=entries {
        let entry = LogEntry { term: 0, index, changes_members: false, data: vec![7; 50_000].into() };
        files.append(&LogBlock { entries: vec![entry], ..block(index - 1) }, true).unwrap();
    }
    files
}

/// The pages may hold effects of the later entries, so a snapshot without them would have parts of transactions.
#[test]
fn a_copied_snapshot_is_installed_with_its_log_or_not_at_all() {
    let leader = replica(&FaultyFileSystem::default(), b"new", 9);
    let old = (b"old".to_vec(), vec![1], 0);
    let new = (b"new".to_vec(), Vec::from_iter(1..=7), 6);
    for step in 0.. {
        let disk = FaultyFileSystem::default();
        let mut files = replica(&disk, b"old", 1);
        disk.fail(Fault::Full, step, u64::MAX / 2);
        let mut copy = || {
            let mut reader = CopyReader::open(&leader, 6)?;
            let mut writer = CopyWriter::new(files.create_files()?, HardState::default(), true);
            while !writer.is_complete() {
                assert!(writer.append(&reader.next_block()?.into())?);
            }
            assert!(reader.is_complete());
            files.install(writer.files, &block(0))
        };
        let is_complete = copy().is_ok();
        for draw in 0..6 {
            let found = contents(&disk.after_power_cut(draw));
            assert!(found == new || found == old && !is_complete, "step {step}, draw {draw}: {found:?}");
        }
        if is_complete {
            break;
        }
    }
}
