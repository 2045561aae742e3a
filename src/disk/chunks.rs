//! A node's blob chunks: files named by their hash, or memory without a data directory. Calls may block.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use super::missing_chunks::MissingChunks;
use super::{FileSystem, Room, Space};
use crate::base::hlc::UnixMs;
use crate::base::memory::{Account, MemoryUse, NodeMemory};
use crate::base::mutex::lock;
use crate::config::Fsync;
use crate::protocol::history::Hash;

pub(crate) const DIRECTORY: &str = "chunks";
/// Suffix of a corrupt chunk's file. It may be the last copy, so it stays until an intact one is stored.
pub(super) const CORRUPT: &str = ".corrupt";
/// Number of locks. Each is held during the I/O for its chunks.
const STRIPES: usize = 256;
/// Space for chunks on a node that has neither a data directory nor a memory limit.
const MEMORY_BYTES_DEFAULT: usize = 1 << 30;

#[derive(Default)]
struct Chunk {
    /// Empty if the chunk is a file.
    data: Bytes,
    is_marked: bool,
    is_verified: bool,
}

type Stripe = BTreeMap<Hash, Chunk>;

pub(crate) struct ChunkStore {
    files: Option<Arc<dyn FileSystem>>,
    fsync: Fsync,
    stripes: Vec<Mutex<Stripe>>,
    unsynced: Mutex<Vec<(Hash, u64)>>,
    space: Option<Arc<Space>>,
    memory: Mutex<Account>,
    /// Lock it after a stripe, not before.
    missing: Mutex<MissingChunks>,
    count: AtomicU64,
}

impl ChunkStore {
    pub(crate) fn open(
        files: Option<Arc<dyn FileSystem>>,
        fsync: Fsync,
        space: Option<Arc<Space>>,
        memory: Arc<NodeMemory>,
    ) -> io::Result<Self> {
        let names = files.as_ref().map(|files| files.names()).transpose()?.unwrap_or_default();
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        let store = Self {
            files,
            fsync,
            stripes,
            unsynced: Mutex::default(),
            space,
            memory: Mutex::new(Account::new(memory)),
            missing: Mutex::default(),
            count: 0.into(),
        };
        for hash in names.iter().filter_map(|name| name.parse().ok()) {
            store.stripe(hash).insert(hash, Chunk::default());
            store.count.fetch_add(1, Relaxed);
        }
        Ok(store)
    }

    fn stripe(&self, hash: Hash) -> MutexGuard<'_, Stripe> {
        lock(&self.stripes[usize::from(hash.0[0]) % STRIPES])
    }

    /// The number of chunks. Does not block.
    pub(crate) fn len(&self) -> u64 {
        self.count.load(Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        lock(&self.memory).own().bytes
    }

    /// Returns false if a new chunk would probably be refused.
    pub(crate) fn may_have_room(&self) -> bool {
        let memory = lock(&self.memory);
        let has_memory = || memory.own().bytes < memory.unevictable_max().unwrap_or(MEMORY_BYTES_DEFAULT);
        self.space.as_ref().map_or_else(has_memory, |space| space.room() == Room::Ample)
    }

    pub(crate) fn missing(&self) -> MutexGuard<'_, MissingChunks> {
        lock(&self.missing)
    }

    /// Notes a record of a chunk, written at `written_ms`. A chunk whose stripe is busy counts as missing until repair
    /// has looked for it.
    pub(crate) fn expect(&self, hash: Hash, written_ms: UnixMs) {
        let stripe = self.stripes[usize::from(hash.0[0]) % STRIPES].try_lock();
        if !stripe.as_ref().is_ok_and(|stripe| stripe.contains_key(&hash)) {
            self.missing().insert(hash, written_ms);
        }
    }

    /// Reads, verifies and unmarks a chunk. A corrupt copy is renamed, and reported as `InvalidData`.
    pub(crate) fn get(&self, hash: Hash) -> io::Result<Option<Bytes>> {
        self.get_into(hash, Vec::new())
    }

    /// [`Self::get`] with an empty buffer from the caller.
    pub(crate) fn get_into(&self, hash: Hash, mut data: Vec<u8>) -> io::Result<Option<Bytes>> {
        let mut stripe = self.stripe(hash);
        let Some(chunk) = stripe.get_mut(&hash) else { return Ok(None) };
        chunk.is_marked = false;
        let Some(files) = &self.files else { return Ok(Some(chunk.data.clone())) };
        ignore_missing(files.open(&hash.to_string()).and_then(|mut file| file.read_to_end(&mut data)).map(drop))?;
        if Hash::of(&data) != hash {
            self.missing().insert(hash, 0);
            if !data.is_empty() {
                files.rename(&hash.to_string(), &format!("{hash}{CORRUPT}"))?;
            }
            self.remove(&mut stripe, hash)?;
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("chunk {hash} is corrupt")));
        }
        chunk.is_verified = true;
        Ok(Some(data.into()))
    }

    /// Stores a chunk unless it is present, and unmarks it.
    pub(crate) fn put(&self, hash: Hash, data: &[u8]) -> io::Result<()> {
        if self.get(hash)?.is_some() {
            return Ok(());
        }

        let mut stripe = self.stripe(hash);
        let mut chunk = Chunk { is_verified: true, ..Chunk::default() };
        if let Some(concurrent) = stripe.get_mut(&hash) {
            concurrent.is_marked = false;
            return Ok(());
        }

        if let Some(files) = &self.files {
            let admitted = self.space.as_ref().map(|space| space.admit_upload(data.len() as u64));
            let _admitted = admitted.map(|admitted| admitted.ok_or(io::ErrorKind::StorageFull)).transpose()?;
            self.write(&**files, hash, data).inspect_err(|_| drop(files.remove(&hash.to_string())))?;
            // There is usually no corrupt copy to remove.
            let _ = files.remove(&format!("{hash}{CORRUPT}"));
        } else {
            let mut memory = lock(&self.memory);
            let bytes = memory.own().bytes + data.len();
            if bytes > memory.unevictable_max().unwrap_or(MEMORY_BYTES_DEFAULT) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            memory.report(MemoryUse::fixed(bytes));
            chunk.data = Bytes::copy_from_slice(data);
        }

        stripe.insert(hash, chunk);
        self.missing().0.remove(&hash);
        self.count.fetch_add(1, Relaxed);
        Ok(())
    }

    fn write(&self, files: &dyn FileSystem, hash: Hash, data: &[u8]) -> io::Result<()> {
        let file = files.create(&hash.to_string())?;
        file.append(data)?;
        match self.fsync {
            Fsync::Always => file.sync().and_then(|()| files.sync_names())?,
            Fsync::EverySec => lock(&self.unsynced).push((hash, data.len() as u64)),
            Fsync::Os => {}
        }
        Ok(())
    }

    /// Syncs the files that were written since the last call. Returns the first error.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let unsynced = std::mem::take(&mut *lock(&self.unsynced));
        let Some(files) = self.files.as_ref().filter(|_| !unsynced.is_empty()) else { return Ok(()) };
        let mut result = Ok(());
        for (hash, size) in unsynced {
            result = result.and(ignore_missing(files.cut(&hash.to_string(), size)));
        }
        result.and(files.sync_names())
    }

    /// Marks and lists all chunks, each with whether it was written or verified since the node started.
    pub(crate) fn mark_all(&self) -> BTreeMap<Hash, bool> {
        let mut all = BTreeMap::new();
        for stripe in &self.stripes {
            for (hash, chunk) in lock(stripe).iter_mut() {
                chunk.is_marked = true;
                all.insert(*hash, chunk.is_verified);
            }
        }
        all
    }

    pub(crate) fn mark(&self, hash: Hash) {
        self.stripe(hash).entry(hash).and_modify(|chunk| chunk.is_marked = true);
    }

    /// Removes a chunk unless it was used after it was marked. Returns true if it was removed.
    pub(crate) fn remove_marked(&self, hash: Hash) -> io::Result<bool> {
        let mut stripe = self.stripe(hash);
        let is_marked = stripe.get(&hash).is_some_and(|chunk| chunk.is_marked);
        if is_marked {
            self.remove(&mut stripe, hash)?;
        }
        Ok(is_marked)
    }

    fn remove(&self, stripe: &mut Stripe, hash: Hash) -> io::Result<()> {
        if let Some(files) = &self.files {
            ignore_missing(files.remove(&hash.to_string()))?;
        }
        if let Some(chunk) = stripe.remove(&hash) {
            let mut memory = lock(&self.memory);
            let bytes = memory.own().bytes - chunk.data.len();
            memory.report(MemoryUse::fixed(bytes));
            self.count.fetch_sub(1, Relaxed);
        }
        Ok(())
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
