//! Tests recovery from power failures, disk errors and damaged files.

use super::*;
use crate::disk::faulty_fs::{Fault, FaultyFileSystem};
use crate::protocol::journal::FILE_HEAD_BYTES;
use crate::protocol::strong::log::HardState;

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
        let (disk, mut synced) = (FaultyFileSystem::default(), 0);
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
    (3..6).for_each(|number| files.append(&block(number), true).unwrap());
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
