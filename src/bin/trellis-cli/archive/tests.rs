//! Tests that write backups, damage them and read them.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use trellis::base::metadata::ItemMetadata;
use trellis::client::{Item, Version};

use super::directory::Directory;
use super::folder::{ENTRIES, Folder, MANIFEST};
use super::reader::{Entry, Reader};
use super::writer::Writer;

type TestEntry = (Vec<u8>, Vec<u8>, Option<u32>, (u32, bool, bool));

fn folder(dir: &Path) -> Arc<dyn Folder> {
    Arc::new(Directory(dir.to_owned()))
}

fn write(dir: &Path, blocks: &[Vec<TestEntry>]) -> Vec<Entry> {
    let mut writer = Writer::create(folder(dir)).unwrap();
    for block in blocks {
        let item = |&(ref key, ref value, ttl, (flags, is_stale, is_promised)): &TestEntry| {
            let ttl = ttl.map(|ms| Duration::from_millis(ms.into()));
            let item = Item { value: value.clone().into(), version: Version::ZERO, ttl, flags, is_stale, is_promised };
            (Bytes::from(key.clone()), item)
        };
        writer = writer.add(&block.iter().map(item).collect::<Vec<_>>(), 1000).unwrap();
    }
    writer.finish().unwrap();
    let entry = |&(ref key, ref value, ttl, (flags, is_stale, is_promised)): &TestEntry| {
        let marks = ItemMetadata { flags, is_stale, is_promised, cas: None };
        let deadline = ttl.map(|ms| 1000 + u64::from(ms));
        Entry { key: key.clone().into(), value: value.clone().into(), deadline, marks }
    };
    blocks.iter().flatten().map(entry).collect()
}

fn read(dir: &Path) -> io::Result<Vec<Entry>> {
    let mut reader = Reader::open(folder(dir))?;
    let mut entries = Vec::new();
    while let Some(block) = reader.next_block()? {
        entries.extend(reader.read(&block)?);
    }
    assert_eq!(reader.count(), entries.len() as u64);
    Ok(entries)
}

/// Returns the error for a backup, and asserts that it is one line and names the file.
fn read_error(dir: &Path, file: &str) -> String {
    let summary = read(dir).unwrap_err().to_string();
    assert!(summary.starts_with(dir.join(file).to_str().unwrap()) && !summary.contains('\n'), "{summary}");
    summary
}

fn blocks() -> impl Strategy<Value = Vec<Vec<TestEntry>>> {
    prop::collection::vec(prop::collection::vec(any::<TestEntry>(), 0..4), 0..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn round_trips_and_detects_corruption(
        blocks in blocks(),
        (at, bit) in (any::<prop::sample::Index>(), 0u8..8),
        more: u8,
    ) {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path().join("backup");
        let written = write(&dir, &blocks);
        prop_assert_eq!(read(&dir).unwrap(), written);
        for file in [ENTRIES, MANIFEST] {
            let path = dir.join(file);
            let whole = fs::read(&path).unwrap();
            let at = at.index(whole.len());
            let mut changed = whole.clone();
            changed[at] ^= 1 << bit;
            for bad in [changed, whole[..at].to_vec(), [&whole[..], &[more]].concat()] {
                fs::write(&path, bad).unwrap();
                read_error(&dir, file);
            }
            fs::write(&path, whole).unwrap();
        }
        prop_assert!(read(&dir).is_ok());
    }
}

#[test]
fn detects_every_bit_flip() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path().join("backup");
    write(&dir, &[vec![(b"key".to_vec(), b"value".to_vec(), Some(5), (7, true, false))]]);
    for file in [ENTRIES, MANIFEST] {
        let whole = fs::read(dir.join(file)).unwrap();
        for bit in 0..whole.len() * 8 {
            let mut changed = whole.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.join(file), changed).unwrap();
            read_error(&dir, file);
        }
        fs::write(dir.join(file), whole).unwrap();
    }
}

#[test]
fn backup_is_private_and_never_overwritten() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path().join("backup");
    fs::create_dir(&dir).unwrap();
    write(&dir, &[]);
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!([mode(&dir), mode(&dir.join(ENTRIES)), mode(&dir.join(MANIFEST))], [0o700, 0o600, 0o600]);
    let summary = Writer::create(folder(&dir)).err().unwrap().to_string();
    assert!(summary.contains("is not empty"), "{summary}");
    assert_eq!(read(&dir).unwrap(), []);
}

#[test]
fn unfinished_backup_is_rejected_and_removed() {
    let temp_dir = tempfile::tempdir().unwrap();
    let writer = Writer::create(folder(temp_dir.path())).unwrap();
    assert!(read_error(temp_dir.path(), MANIFEST).contains("never finished"));
    drop(writer);
    assert!(Writer::create(folder(temp_dir.path())).is_ok());
}
