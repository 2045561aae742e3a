//! Targets for logs and snapshots: the files of a data directory or a Raft replica, and the changes in their blocks.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::{Arc, Mutex, MutexGuard};

use xxhash_rust::xxh3::xxh3_64;

use super::store::{CONTEXT, NOW, changes, is_valid, snapshot};
use crate::base::hlc::Hlc;
use crate::base::slot::{PARTITIONS, Partition};
use crate::disk::raft::BlockReader;
use crate::disk::{Directory, FileSystem, Sink};
use crate::protocol::journal::{BLOCK_HEAD_BYTES, Change, FILE_HEAD_BYTES, close_block};
use crate::protocol::native::decode_payload;
use crate::protocol::strong::log::{Checkpoint, Effects, LogBlock, Trailer};
use crate::storage::{Store, StoreConfig};

/// Separates the files in an input. Each starts with a byte that selects its name. If that byte is below 128, the
/// file's checksums are corrected.
pub const FILE_SEPARATOR: &[u8] = b"<file>";
/// The names that a file can have.
pub const FILE_NAMES: [&str; 6] =
    ["node", "log-0000000001", "data-0000000002", "log-0000000002", "log-0000000003", "log-0000000004"];

struct MemoryFiles(Mutex<BTreeMap<String, Vec<u8>>>);

impl MemoryFiles {
    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.0.lock().expect("a panic ends the process")
    }
}

impl FileSystem for MemoryFiles {
    fn place(&self) -> String {
        "memory".into()
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.files().keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(self.files().get(name).ok_or(io::ErrorKind::NotFound)?.clone())))
    }

    fn create(&self, _: &str) -> io::Result<Arc<dyn Sink>> {
        unreachable!("recovery creates no file")
    }

    fn cut(&self, name: &str, length: u64) -> io::Result<()> {
        self.files().get_mut(name).ok_or(io::ErrorKind::NotFound)?.truncate(length as usize);
        Ok(())
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        unreachable!("recovery renames no file")
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files().remove(name);
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Corrects the checksums of the header and of each complete block.
fn correct_checksums(file: &mut [u8]) -> Option<()> {
    let number = |bytes: &[u8], at: usize| Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
    let (head, mut rest) = file.split_at_mut_checked(FILE_HEAD_BYTES)?;
    let (fields, sum) = head.split_last_chunk_mut()?;
    *sum = xxh3_64(fields).to_le_bytes();
    loop {
        let length = number(rest, 8)?;
        let time = number(rest, 16)?;
        let synced = number(rest, 24)?;
        let block = rest.split_off_mut(..BLOCK_HEAD_BYTES.checked_add(length as usize)?)?;
        close_block(block, number(fields, 40)?, time, synced);
    }
}

/// Reads a file as a Raft replica does.
fn read_raft_file(files: &MemoryFiles, name: &str) {
    let Ok(mut reader) = BlockReader::open(files, name.into()) else { return };
    while let Ok(Some(block)) = reader.next_block() {
        let _ = (decode_payload::<Checkpoint>(&block), decode_payload::<Trailer>(&block));
        for entry in decode_payload::<LogBlock>(&block).map_or(Vec::new(), |block| block.entries) {
            let _ = decode_payload::<Effects<'_>>(&entry.data);
        }
    }
}

/// Opens a directory and returns its changes, as far as they can be decoded.
fn recover(files: &Arc<MemoryFiles>) -> Option<Vec<u8>> {
    let mut encoded = Vec::new();
    let _ = Directory::open(files.clone()).ok()?.replay(|change| change.encode(&mut encoded));
    Some(encoded)
}

/// A refused directory must be unchanged. An accepted one must give the same changes after another restart.
pub(super) fn data_files(input: &[u8]) {
    let mut given = BTreeMap::new();
    let mut start = 0;
    for end in memchr::memmem::find_iter(input, FILE_SEPARATOR).chain([input.len()]) {
        if let [selector, content @ ..] = &input[start..end] {
            let mut content = content.to_vec();
            if *selector < 128 {
                correct_checksums(&mut content);
            }
            given.insert(FILE_NAMES[usize::from(*selector) % FILE_NAMES.len()].to_owned(), content);
        }
        start = end + FILE_SEPARATOR.len();
    }
    let files = Arc::new(MemoryFiles(Mutex::new(given.clone())));
    for name in given.keys() {
        read_raft_file(&files, name);
    }
    match recover(&files) {
        Some(changes) => assert_eq!(recover(&files), Some(changes)),
        None => assert_eq!(*files.files(), given),
    }
}

/// Replays the changes of one partition, and returns the snapshot of the result.
fn replayed(encoded: &[u8], partition: Partition) -> Vec<u8> {
    let config = StoreConfig::unlimited(CONTEXT.value_bytes_max, 1);
    let mut store = Store::new(StoreConfig { shard: partition.0, shards: PARTITIONS, ..config }, Hlc::new(1, 500));
    store.begin_replay();
    // Replay does not validate a collection again, because its block has a checksum.
    for change in changes(encoded).filter(is_valid) {
        store.replay(&change, NOW);
    }
    store.enable_journal();
    store.tick(NOW);
    snapshot(&store)
}

/// The input is the content of a block. Each change must survive encoding, and the store must write a readable snapshot.
pub(super) fn replay(input: &[u8]) {
    for change in changes(input) {
        let mut encoded = Vec::new();
        change.encode(&mut encoded);
        assert_eq!(Change::take(&mut &encoded[..]), Some(change));
    }
    let Some(partition) = changes(input).find_map(|change| change.partition()) else { return };
    let snapshot = replayed(input, partition);
    let mut rest = &snapshot[..];
    while Change::take(&mut rest).is_some() {}
    assert!(rest.is_empty(), "the snapshot is unreadable");
    replayed(&snapshot, partition);
}
