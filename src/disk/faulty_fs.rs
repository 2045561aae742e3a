//! An in-memory file system that models the page cache, power failures and I/O errors.

#![cfg_attr(not(test), allow(dead_code, reason = "the simulator uses only some of the faults"))]

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::disk::{FileSystem, Sink};

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The disk is full. Appends write only half of their data.
    Full,
    /// An I/O error. As on Linux, a failed sync marks its pages as clean: they stay readable, no later sync writes
    /// them, and they read as zeros after a power failure.
    Broken,
    /// Syncs report success without persisting anything.
    FalseSync,
}

#[derive(Clone, Default)]
struct File {
    bytes: Vec<u8>,
    /// The synced contents.
    on_disk: Vec<u8>,
    /// The parts whose sync has failed.
    lost: Vec<Range<usize>>,
}

impl File {
    /// The contents on disk once all dirty pages are written.
    fn written_back(&self) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        for range in &self.lost {
            for byte in bytes.iter_mut().take(range.end).skip(range.start) {
                *byte = 0;
            }
        }
        bytes
    }
}

#[derive(Default)]
struct State {
    files: Vec<File>,
    names: BTreeMap<String, usize>,
    names_on_disk: BTreeMap<String, usize>,
    /// Writes and syncs so far.
    done: u64,
    /// The fault, the first affected operation and the number of affected operations.
    fault: Option<(Fault, u64, u64)>,
    /// The next sync of a file whose name ends with this fails.
    failing_suffix: Option<&'static str>,
    space: Option<(u64, u64)>,
}

impl State {
    /// Counts an operation and returns its fault, if any.
    fn fault(&mut self) -> Option<Fault> {
        self.done += 1;
        self.fault.filter(|(_, from, count)| (*from..from + count).contains(&self.done)).map(|(fault, ..)| fault)
    }

    /// Like [`Self::fault`], for the sync of a file.
    fn sync_fault(&mut self, file: usize) -> Option<Fault> {
        let is_named = |suffix: &str| self.names.iter().any(|(name, number)| *number == file && name.ends_with(suffix));
        let is_chosen = self.failing_suffix.take_if(|suffix| is_named(suffix)).is_some();
        self.fault().or(is_chosen.then_some(Fault::Broken))
    }
}

/// A fault-injecting file system. Clones share state.
#[derive(Clone, Default)]
pub(crate) struct FaultyFileSystem(Arc<Mutex<State>>);

struct Open(FaultyFileSystem, usize);

fn error(fault: Fault) -> io::Error {
    match fault {
        Fault::Full => io::ErrorKind::StorageFull.into(),
        Fault::Broken | Fault::FalseSync => io::Error::other("input/output error"),
    }
}

impl FaultyFileSystem {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("lock is not poisoned")
    }

    /// Fails `count` operations after the next `from`.
    pub(crate) fn fail(&self, fault: Fault, from: u64, count: u64) {
        let mut state = self.state();
        state.fault = Some((fault, state.done + 1 + from, count));
    }

    /// Fails the next sync of a file whose name ends with `suffix`.
    pub(super) fn fail_sync_of(&self, suffix: &'static str) {
        self.state().failing_suffix = Some(suffix);
    }

    /// Sets the free space and size to report. Writes do not change them.
    pub(crate) fn set_space(&self, space: Option<(u64, u64)>) {
        self.state().space = space;
    }

    /// Returns true once the fault has triggered.
    pub(super) fn has_failed(&self) -> bool {
        let state = self.state();
        state.fault.is_some_and(|(_, from, _)| state.done >= from)
    }

    /// The state after a process crash, which preserves the page cache.
    pub(super) fn after_crash(&self) -> Self {
        let state = self.state();
        let files = state.files.iter().map(|file| File { on_disk: file.written_back(), ..file.clone() }).collect();
        let names = state.names.clone();
        let names_on_disk = state.names.clone();
        Self(Arc::new(Mutex::new(State { files, names, names_on_disk, ..State::default() })))
    }

    /// The state after a power failure. `draw` selects which unsynced data survives.
    pub(super) fn after_power_cut(&self, draw: u64) -> Self {
        let state = self.state();
        let names = if draw.is_multiple_of(3) { &state.names } else { &state.names_on_disk };
        let torn = |file: &File| {
            let mut bytes = file.on_disk.clone();
            let complete = file.written_back();
            let pending = complete.get(bytes.len()..).unwrap_or_default();
            let kept = (draw / 3) as usize % (pending.len() + 1);
            let begins = bytes.len();
            bytes.extend_from_slice(&pending[..kept]);
            if draw.is_multiple_of(2) && kept > 1 {
                // Blocks are written in any order.
                let end = (begins + kept / 2).min(begins + 64);
                bytes[begins..end].fill(0);
            }
            File { on_disk: bytes.clone(), bytes, lost: Vec::new() }
        };
        let files = state.files.iter().map(torn).collect();
        let names_on_disk = names.clone();
        let names = names.clone();
        Self(Arc::new(Mutex::new(State { files, names, names_on_disk, ..State::default() })))
    }

    /// Modifies a file's contents.
    pub(super) fn edit(&self, name: &str, how: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        let number = state.names[name];
        how(&mut state.files[number].bytes);
    }
}

impl FileSystem for FaultyFileSystem {
    fn place(&self) -> String {
        "platter".into()
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.state().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + Send>> {
        let state = self.state();
        let number = state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(Cursor::new(state.files[*number].bytes.clone())))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn Sink>> {
        let mut state = self.state();
        if let Some(fault) = state.fault().filter(|fault| *fault != Fault::FalseSync) {
            return Err(error(fault));
        }
        state.files.push(File::default());
        let number = state.files.len() - 1;
        state.names.insert(name.into(), number);
        Ok(Arc::new(Open(self.clone(), number)))
    }

    fn cut(&self, name: &str, length: u64) -> io::Result<()> {
        let mut state = self.state();
        let number = state.names[name];
        let file = &mut state.files[number];
        file.bytes.truncate(length as usize);
        for range in &mut file.lost {
            range.end = range.end.min(length as usize);
        }
        file.on_disk = file.written_back();
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        if let Some(fault) = state.fault().filter(|fault| *fault != Fault::FalseSync) {
            return Err(error(fault));
        }
        let number = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.names.insert(to.into(), number);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.state().names.remove(name).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn space(&self) -> Option<(u64, u64)> {
        self.state().space
    }

    fn sync_names(&self) -> io::Result<()> {
        let mut state = self.state();
        match state.fault() {
            Some(Fault::FalseSync) => Ok(()),
            Some(fault) => Err(error(fault)),
            None => {
                state.names_on_disk = state.names.clone();
                Ok(())
            }
        }
    }
}

impl Sink for Open {
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.0.state();
        let fault = state.fault().filter(|fault| *fault != Fault::FalseSync);
        let written = if fault.is_some() { &bytes[..bytes.len() / 2] } else { bytes };
        state.files[self.1].bytes.extend_from_slice(written);
        fault.map_or(Ok(()), |fault| Err(error(fault)))
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.0.state();
        let fault = state.sync_fault(self.1);
        let file = &mut state.files[self.1];
        match fault {
            None => file.on_disk = file.written_back(),
            Some(Fault::FalseSync) => return Ok(()),
            Some(fault) => {
                file.lost.push(file.on_disk.len()..file.bytes.len());
                return Err(error(fault));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_a_failed_sync_are_readable_until_the_power_fails() {
        let read = |disk: &FaultyFileSystem| io::read_to_string(disk.open("1.log").unwrap()).unwrap();
        let disk = FaultyFileSystem::default();
        let log = disk.create("1.log").unwrap();
        let other = disk.create("1.snapshot").unwrap();
        disk.sync_names().unwrap();
        log.append(b"a").and_then(|()| log.sync()).unwrap();
        disk.fail_sync_of(".log");
        other.sync().unwrap();
        log.append(b"b").and_then(|()| log.sync()).unwrap_err();
        log.append(b"c").and_then(|()| log.sync()).unwrap();
        let restarted = disk.after_crash();
        restarted.cut("1.log", 3).unwrap();
        for disk in [disk, restarted] {
            assert_eq!(read(&disk), "abc");
            assert_eq!(read(&disk.after_power_cut(1)), "a\0c");
        }
    }
}
