//! Fault-injection tests of persistence: acknowledged writes survive, recovery yields a prefix of the changes, and
//! corruption is detected.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::channel;

use super::faulty_fs::{Fault, FaultyFileSystem};
use super::*;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::Version;
use crate::base::metadata::ItemMetadata;
use crate::config::Fsync;
use crate::protocol::journal::{Change, NodeRecord, close_block, open_block};
use crate::protocol::native::encode_payload;

const KEYS: u64 = 7;
/// Small enough to trigger frequent snapshots.
const LOG_BYTES: u64 = 700;

fn change(n: u64, out: &mut Vec<u8>) {
    let key = [(n % KEYS) as u8];
    let value = [n as u8; 20];
    let body = BodyRef::Live { value: &value, deadline: None, marks: ItemMetadata::default() };
    let entry = EntryRef { version: Version { time: n, origin: 1 }, body };
    Change::Entry { key: &key, entry }.encode(out);
}

fn node() -> Vec<u8> {
    encode_payload(&NodeRecord { id: "a".into(), cluster: "c".into(), membership: vec![1, 2, 3] })
}

/// The number of the last change to each key.
type Held = BTreeMap<Vec<u8>, u64>;

/// The expected state after this many changes.
fn after(changes: u64) -> Held {
    (1..=changes).map(|n| (vec![(n % KEYS) as u8], n)).collect()
}

fn read(faulty_fs: &FaultyFileSystem) -> Result<Held, OpenError> {
    let directory = Directory::open(Arc::new(faulty_fs.clone()))?;
    let mut held = Held::new();
    directory.replay(|change| {
        let Change::Entry { key, entry } = change else { panic!("unexpected change: {change:?}") };
        let present = held.entry(key.to_vec()).or_default();
        *present = entry.version.time.max(*present);
    })?;
    Ok(held)
}

/// A minimal node that persists numbered changes.
struct TestNode {
    disk: Disk,
    now: Arc<AtomicU64>,
    /// Changes made so far.
    made: u64,
    /// The last acknowledged change.
    acknowledged: u64,
    snapshot: u64,
}

impl TestNode {
    fn start(faulty_fs: &FaultyFileSystem, fsync: Fsync) -> Result<Self, OpenError> {
        let made = read(faulty_fs)?.into_values().max().unwrap_or(0);
        let now = Arc::new(AtomicU64::new(1_000_000));
        let clock = now.clone();
        let config =
            WriterConfig { fsync, stores: 1, now: Box::new(move || clock.load(Ordering::Relaxed)), cold: None };
        let disk = Directory::open(Arc::new(faulty_fs.clone()))?.begin_with(config, node(), LOG_BYTES)?;
        Ok(Self { disk, now, made, acknowledged: made, snapshot: 0 })
    }

    /// Makes a change and supplies any requested snapshot. Returns true if the change was persisted. Like a real store,
    /// the node also makes changes while client writes are refused.
    fn count(&mut self) -> bool {
        let is_persisted = self.make();
        self.supply_snapshot();
        is_persisted
    }

    /// Makes a change without supplying a snapshot.
    fn make(&mut self) -> bool {
        self.now.fetch_add(1_100, Ordering::Relaxed);
        self.made += 1;
        let mut bytes = Vec::new();
        change(self.made, &mut bytes);
        let (done, wait) = channel();
        self.disk.post(bytes, Some(Box::new(move |result| done.send(result).expect("receiver is alive"))));
        let is_persisted = wait.recv().expect("callback runs").is_ok();
        if is_persisted {
            self.acknowledged = self.made;
        }
        is_persisted
    }

    /// Supplies the requested snapshot in two pages.
    fn supply_snapshot(&mut self) {
        let wanted = self.disk.snapshot();
        if wanted == self.snapshot {
            return;
        }
        self.snapshot = wanted;
        let numbers: Vec<u64> = after(self.made).into_values().collect();
        let (first, second) = numbers.split_at(numbers.len() / 2);
        // Without a callback, this change may still be unsynced when the snapshot completes.
        let mut again = Vec::new();
        change(self.made, &mut again);
        self.disk.post(again, None);
        for (part, last) in [(first, false), (second, true)] {
            let mut page = Vec::new();
            let taken = Arc::new(AtomicBool::new(false));
            for n in part {
                change(*n, &mut page);
            }
            self.disk.write_snapshot_page(wanted, page, last, taken);
        }
    }

    fn stop(self) -> bool {
        let (done, wait) = channel();
        self.disk.close(Box::new(move |result| done.send(result).expect("receiver is alive")));
        wait.recv().expect("callback runs").is_ok()
    }
}

/// Checks that the recovered state is a prefix of the changes and includes all acknowledged ones.
fn check(held: &Held, node: &TestNode, what: &str) {
    let last = held.values().copied().max().unwrap_or(0);
    assert_eq!(*held, after(last), "{what}: a change is missing in the middle");
    assert!(
        (node.acknowledged..=node.made).contains(&last),
        "{what}: {last} of {} kept and {} made",
        node.acknowledged,
        node.made
    );
}

fn start_empty(fsync: Fsync) -> (FaultyFileSystem, TestNode) {
    let faulty_fs = FaultyFileSystem::default();
    let node = TestNode::start(&faulty_fs, fsync).unwrap();
    (faulty_fs, node)
}

/// Fails each file operation in turn, once or repeatedly and with both error kinds, then cuts the power.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn acknowledged_writes_survive_any_fault() {
    let mut cases = 0;
    for (fault, lasts) in [(Fault::Full, 1), (Fault::Full, 9), (Fault::Broken, 1), (Fault::Broken, 9)] {
        for from in 0.. {
            let (faulty_fs, mut node) = start_empty(Fsync::Always);
            faulty_fs.fail(fault, from, lasts);
            let mut all_persisted = true;
            let mut since = 0;
            for n in 0..60 {
                all_persisted &= node.count();
                since += u64::from(faulty_fs.has_failed());
                // Check at the end, and right after the fault, before a snapshot hides its effects.
                for draw in if n == 59 { 0..6 } else { 0..u64::from((1..5).contains(&since)) } {
                    let what = format!("{fault:?} {lasts} from {from}, power cut {draw} after {n}");
                    check(&read(&faulty_fs.after_power_cut(draw * 31 + from)).expect(&what), &node, &what);
                    cases += 1;
                }
            }
            let disk = node.disk.clone();
            node.stop();
            // Only snapshots are checked. Small temporary files are removed at startup.
            let last = format!("data-{:010}.new", disk.snapshot());
            let is_left = |name: &String| name.starts_with("data-") && name.ends_with(".new") && *name != last;
            let left: Vec<String> = faulty_fs.names().unwrap().into_iter().filter(is_left).collect();
            assert!(left.is_empty(), "{fault:?} {lasts} from {from}: {left:?} take up room");
            if !faulty_fs.has_failed() {
                assert!(from > 60 && all_persisted);
                break;
            }
        }
    }
    assert!(cases > 2_000, "{cases} cases");
}

/// Injects faults under the policies that sync in the background.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn power_cut_after_fault_leaves_a_prefix() {
    for (fsync, fault, from) in [Fsync::EverySec, Fsync::Os]
        .into_iter()
        .flat_map(|fsync| [Fault::Full, Fault::Broken].map(|fault| (fsync, fault)))
        .flat_map(|(fsync, fault)| (0..150).map(move |from| (fsync, fault, from)))
    {
        let (faulty_fs, mut node) = start_empty(fsync);
        faulty_fs.fail(fault, from, 1);
        for n in 0..60 {
            node.count();
            let what = format!("{fsync:?} {fault:?} from {from}, power cut after {n}");
            let held = read(&faulty_fs.after_power_cut(from * 31 + n)).expect(&what);
            assert_eq!(held, after(held.values().copied().max().unwrap_or(0)), "{what}");
        }
        node.stop();
    }
}

#[test]
fn writes_resume_after_recovery_snapshot() {
    let (faulty_fs, mut node) = start_empty(Fsync::Always);
    assert!((0..5).all(|_| node.count()));
    faulty_fs.fail(Fault::Full, 0, 20);
    assert!(!node.count());
    let status = node.disk.status(0);
    assert!(status.error.is_some() && status.errors > 0, "{status:?}");
    let refused = (0..).take_while(|_| !node.count()).count();
    assert!(refused > 1, "writes must fail until a snapshot completes");
    assert_eq!(node.disk.status(0).error, None);
    check(&read(&faulty_fs.after_power_cut(1)).unwrap(), &node, "after it works again");
    assert!(node.stop());
}

#[test]
fn sync_fails_while_log_has_a_gap() {
    let (faulty_fs, mut node) = start_empty(Fsync::Always);
    assert!(node.count());
    let is_synced = |node: &TestNode| {
        let (done, wait) = channel();
        node.disk.sync(Box::new(move |result| done.send(result).expect("receiver is alive")));
        wait.recv().expect("callback runs").is_ok()
    };
    assert!(is_synced(&node));
    faulty_fs.fail(Fault::Full, 0, 1);
    assert!(!node.make());
    // The new log accepts writes, but only a snapshot covers the gap before it.
    while node.disk.snapshot() == node.snapshot {
        node.now.fetch_add(1_100, Ordering::Relaxed);
        assert!(!is_synced(&node));
    }
    assert!(!is_synced(&node));
    while !node.count() {}
    assert!(is_synced(&node) && node.stop());
}

#[test]
fn node_record_is_written_after_recovery() {
    let (faulty_fs, mut node) = start_empty(Fsync::Always);
    assert!(node.count());
    faulty_fs.fail(Fault::Full, 0, 20);
    let membership = vec![4, 5];
    let record = NodeRecord { id: "a".into(), cluster: "c".into(), membership: membership.clone() };
    node.disk.save_node_record(encode_payload(&record));
    assert!(!node.count());
    while !node.count() {}
    let directory = Directory::open(Arc::new(faulty_fs.after_power_cut(1))).unwrap();
    assert_eq!(directory.node.map(|node| node.membership), Some(membership));
    assert!(node.stop());
}

#[test]
fn process_crash_loses_no_acknowledged_write() {
    for fsync in [Fsync::EverySec, Fsync::Os] {
        let (faulty_fs, mut node) = start_empty(fsync);
        for n in 0..100 {
            assert!(node.count());
            check(&read(&faulty_fs.after_crash()).unwrap(), &node, &format!("{fsync:?} {n}"));
        }
        node.stop();
    }
}

#[test]
fn power_cut_loses_only_a_suffix() {
    let mut lost = 0;
    for fsync in [Fsync::EverySec, Fsync::Os] {
        let (faulty_fs, mut node) = start_empty(fsync);
        for n in 0..60 {
            assert!(node.count());
            for draw in 0..12 {
                let held = read(&faulty_fs.after_power_cut(draw * 131 + n)).unwrap();
                let last = held.values().copied().max().unwrap_or(0);
                assert_eq!(held, after(last), "{fsync:?} {n} {draw}");
                lost += node.acknowledged.saturating_sub(last);
            }
        }
        node.stop();
    }
    assert!(lost > 0, "the simulated disk must lose some unsynced data");
}

/// A false sync can lose data, but recovery must detect it or yield a consistent prefix.
#[test]
fn false_sync_is_detected_or_leaves_a_prefix() {
    let mut detected = 0;
    let mut rolled_back = 0;
    for from in 0..120 {
        let (faulty_fs, mut node) = start_empty(Fsync::Always);
        faulty_fs.fail(Fault::FalseSync, from, 3);
        // Cut the power before later syncs persist the data.
        while !faulty_fs.has_failed() {
            assert!(node.count());
        }
        assert!(node.count());
        match read(&faulty_fs.after_power_cut(from * 7 + 1)) {
            Err(OpenError::Damaged { .. }) => detected += 1,
            Err(other) => panic!("{other}"),
            Ok(held) => {
                let last = held.values().copied().max().unwrap_or(0);
                assert_eq!(held, after(last), "{from}");
                rolled_back += u32::from(last < node.acknowledged);
            }
        }
        node.stop();
    }
    assert!(detected + rolled_back > 0, "no false sync had any effect");
}

#[test]
fn data_survives_repeated_restarts() {
    let mut faulty_fs = FaultyFileSystem::default();
    for incarnation in 1..20 {
        let mut node = TestNode::start(&faulty_fs, Fsync::Always).unwrap();
        assert_eq!(node.made, (incarnation - 1) * 9);
        assert!((0..9).all(|_| node.count()));
        let next = faulty_fs.after_power_cut(incarnation);
        node.stop();
        faulty_fs = next;
    }
}

#[test]
fn startup_excludes_snapshot_from_log_size() {
    let faulty_fs = FaultyFileSystem::default();
    let mut before = TestNode::start(&faulty_fs, Fsync::Always).unwrap();
    let has_snapshot =
        || faulty_fs.names().unwrap().iter().any(|name| name.starts_with("data-") && !name.ends_with(".new"));
    while !has_snapshot() {
        assert!(before.count());
    }
    assert!(before.stop());
    let directory = Directory::open(Arc::new(faulty_fs.after_crash())).unwrap();
    let all_but_one = directory.bytes() - 1;
    let config = WriterConfig { fsync: Fsync::Always, stores: 1, now: Box::new(|| 2_000_000), cold: None };
    let disk = directory.begin_with(config, node(), all_but_one).unwrap();
    // The second reply proves that the writer ran its periodic work after the first.
    for _ in 0..2 {
        let (done, wait) = channel();
        disk.post(Vec::new(), Some(Box::new(move |result| done.send(result).expect("receiver is alive"))));
        assert_eq!(wait.recv(), Ok(Ok(())));
    }
    assert_eq!(disk.snapshot(), 0);
}

#[test]
fn corruption_is_reported_in_one_line() {
    let written = || {
        let (faulty_fs, mut node) = start_empty(Fsync::Always);
        assert!((0..5).all(|_| node.count()));
        assert!(node.stop());
        faulty_fs
    };
    let refusal = |edit: &dyn Fn(&FaultyFileSystem)| {
        let faulty_fs = written();
        edit(&faulty_fs);
        let error = read(&faulty_fs).unwrap_err().to_string();
        assert!(!error.contains('\n'));
        error
    };
    let log = directory::log_name(1);
    assert!(refusal(&|p| p.edit(&log, |bytes| bytes[60] ^= 1)).contains("log-0000000001 is damaged at byte 56"));
    assert!(refusal(&|p| p.edit(&log, |bytes| bytes[8] = 9)).contains("another version of Trellis wrote it (format 9"));
    assert!(refusal(&|p| p.edit("node", |bytes| bytes.truncate(50))).contains("node is damaged"));
    // A missing log must not be mistaken for an empty node.
    assert!(refusal(&|p| p.remove(&log).unwrap()).contains("log-0000000001 is damaged at byte 0"));
    assert!(refusal(&|p| p.edit(&log, Vec::clear)).contains("log-0000000001 is damaged at byte 0"));
    // A corrupt header followed by data is not a torn write.
    assert!(refusal(&|p| p.edit(&log, |bytes| bytes[20] ^= 1)).contains("log-0000000001 is damaged at byte 0"));
    assert!(refusal(&|p| p.edit(&log, |bytes| bytes[..100].fill(0))).contains("log-0000000001 is damaged at byte 0"));
    let only_foreign = |p: &FaultyFileSystem| {
        for name in &p.names().unwrap() {
            p.remove(name).unwrap();
        }
        drop(p.create("precious.txt"));
    };
    assert!(refusal(&only_foreign).contains("not a Trellis data directory: it contains `precious.txt`"));
    let with_note = written();
    drop(with_note.create("precious.txt.new"));
    assert_eq!(read(&with_note).unwrap(), after(5));
    assert!(with_note.names().unwrap().contains(&"precious.txt.new".to_owned()));
    // An incomplete last block is not corruption.
    let faulty_fs = written();
    faulty_fs.edit(&log, |bytes| bytes.extend_from_slice(b"a block of"));
    assert_eq!(read(&faulty_fs).unwrap(), after(5));
    // A forged block inside it is ignored.
    let mut forged = Vec::new();
    open_block(&mut forged);
    close_block(&mut forged, 0, 0, u64::MAX);
    faulty_fs.edit(&log, |bytes| bytes.extend([b"begun", &forged[..]].concat()));
    assert_eq!(read(&faulty_fs).unwrap(), after(5));
}

#[test]
fn directory_lock_is_exclusive() {
    let place = tempfile::tempdir().unwrap();
    let first = OsFileSystem::take(place.path()).unwrap();
    assert!(first.is_some() && OsFileSystem::take(place.path()).unwrap().is_none());
    drop(first);
    assert!(OsFileSystem::take(place.path()).unwrap().is_some());
}

#[test]
fn files_are_private_and_lost_found_is_ignored() {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("new/data");
    let file_system = OsFileSystem::take(&path).unwrap().unwrap();
    file_system.create("node.new").unwrap();
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&path), mode(&path.join("lock")), mode(&path.join("node.new"))), (0o700, 0o600, 0o600));
    std::fs::create_dir(path.join("lost+found")).unwrap();
    assert!(Directory::open(Arc::new(file_system)).is_ok());
}

#[test]
fn data_is_set_aside_with_its_offloaded_values_before_any_later_change_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let open = |path: &Path| Directory::open(lock_directory(path).unwrap().unwrap()).unwrap();
    let now = Arc::new(AtomicU64::new(1_000_000));
    let cold = ColdStore::open(dir.path()).unwrap();
    let clock = now.clone();
    let version = Version { time: 1, origin: 1 };
    let clock = Box::new(move || clock.load(Ordering::Relaxed));
    let config = WriterConfig { fsync: Fsync::Always, stores: 1, now: clock, cold: Some(cold.clone()) };
    let disk = open(dir.path()).begin(config, node()).unwrap();
    let mut node = TestNode { disk, now, made: 0, acknowledged: 0, snapshot: 0 };
    let large = bytes::Bytes::from(vec![7; 4_096]);
    cold.insert([("cold".into(), version, large.clone())]);
    cold.persist().unwrap();
    assert!(node.count() && node.count());
    // A file in place of the directory makes the first attempt fail.
    let obstacle = dir.path().join(set_aside::DIRECTORY);
    let cause = LwwSetAsideCause::Forgotten(1);
    std::fs::write(&obstacle, "").unwrap();
    node.disk.set_aside(SetAside { cause, data_dir: dir.path().into(), catalog: Arc::default(), wall_ms: 0 });
    assert!((0..10).all(|_| !node.count()));
    std::fs::remove_file(&obstacle).unwrap();
    assert!((0..100_000).any(|_| node.count()));
    cold.delete(vec![("cold".into(), version)]);
    cold.persist().unwrap();
    let folder = set_aside::list(dir.path()).unwrap().remove(0).0;
    let mut changes = 0;
    open(&folder).replay(|_| changes += 1).unwrap();
    assert_eq!(changes, 2);
    assert_eq!(ColdStore::open(&folder).unwrap().read(b"cold", version).unwrap(), Some(large));
}

#[test]
fn a_corrupt_chunk_stays_until_an_intact_copy_is_stored() {
    let files = FaultyFileSystem::default();
    let hash = crate::protocol::history::Hash::of(b"chunk");
    let store = chunks::ChunkStore::open(Some(Arc::new(files.clone())), Fsync::Always, None, Arc::default()).unwrap();
    store.put(hash, b"chunk").unwrap();
    files.edit(&hash.to_string(), |bytes| bytes[0] ^= 1);
    assert!(store.get(hash).is_err() && store.is_empty());
    assert_eq!(files.names().unwrap(), [format!("{hash}.corrupt")]);
    store.put(hash, b"chunk").unwrap();
    assert_eq!(files.names().unwrap(), [hash.to_string()]);
}
