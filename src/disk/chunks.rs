//! A node's blob chunks: files named by their hash, or memory without a data directory. Calls may block.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::FileSystem;
use crate::config::Fsync;
use crate::protocol::history::Hash;

pub(crate) const DIRECTORY: &str = "chunks";
/// Number of locks. Each is held during the I/O for its chunks.
const STRIPES: usize = 256;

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
    free_memory: AtomicU64,
    count: AtomicU64,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ChunkStore {
    pub(crate) fn open(files: Option<Arc<dyn FileSystem>>, fsync: Fsync, memory_bytes_max: u64) -> io::Result<Self> {
        let names = files.as_ref().map(|files| files.names()).transpose()?.unwrap_or_default();
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        let store = Self {
            files,
            fsync,
            stripes,
            unsynced: Mutex::default(),
            free_memory: memory_bytes_max.into(),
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

    /// Does not block.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Relaxed) == 0
    }

    /// Reads, verifies and unmarks a chunk. A corrupt copy is removed and reported as `InvalidData`.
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
        let (mut stripe, mut chunk) = (self.stripe(hash), Chunk { is_verified: true, ..Chunk::default() });
        if let Some(concurrent) = stripe.get_mut(&hash) {
            concurrent.is_marked = false;
            return Ok(());
        }
        if let Some(files) = &self.files {
            self.write(&**files, hash, data).inspect_err(|_| drop(files.remove(&hash.to_string())))?;
        } else {
            let reserved = self.free_memory.fetch_update(Relaxed, Relaxed, |free| free.checked_sub(data.len() as u64));
            reserved.map_err(|_| io::ErrorKind::StorageFull)?;
            chunk.data = Bytes::copy_from_slice(data);
        }
        stripe.insert(hash, chunk);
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
            self.free_memory.fetch_add(chunk.data.len() as u64, Relaxed);
            self.count.fetch_sub(1, Relaxed);
        }
        Ok(())
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
