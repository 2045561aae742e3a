//! The scripts that a node knows. Each arbiter keeps those that it uses, so that `EVALSHA` normally takes no lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use lru::LruCache;

use crate::base::mutex::lock;
use crate::commands::eval::{Script, Sha};

const LOADED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The limit for scripts sent with `EVAL`, which applications may generate without end, and for an arbiter's scripts.
const RECENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The memory of a cached script, apart from its source.
const OVERHEAD_BYTES: usize = 256;

#[derive(Debug)]
struct Lru<const BYTES_MAX: usize> {
    scripts: LruCache<Sha, Arc<Script>>,
    bytes: usize,
}

impl<const BYTES_MAX: usize> Default for Lru<BYTES_MAX> {
    fn default() -> Self {
        Self { scripts: LruCache::unbounded(), bytes: 0 }
    }
}

impl<const BYTES_MAX: usize> Lru<BYTES_MAX> {
    fn get(&mut self, sha: &Sha) -> Option<Arc<Script>> {
        self.scripts.get(sha).cloned()
    }

    fn insert(&mut self, script: &Arc<Script>) {
        if self.scripts.put(script.sha, script.clone()).is_none() {
            self.bytes += script.source.len() + OVERHEAD_BYTES;
        }
        while self.bytes > BYTES_MAX
            && let Some((_, oldest)) = self.scripts.pop_lru()
        {
            self.bytes -= oldest.source.len() + OVERHEAD_BYTES;
        }
    }
}

#[derive(Debug, Default)]
struct Pools {
    loaded: Lru<LOADED_BYTES_MAX>,
    evaluated: Lru<RECENT_BYTES_MAX>,
}

/// The node's scripts.
#[derive(Debug, Default)]
pub(in crate::actors::connection) struct ScriptCache {
    pools: Mutex<Pools>,
    flushes: AtomicU64,
}

/// An arbiter's scripts.
#[derive(Default)]
pub(in crate::actors::connection) struct LocalScripts {
    scripts: Lru<RECENT_BYTES_MAX>,
    flushes: u64,
}

impl ScriptCache {
    pub(in crate::actors::connection) fn get(&self, local: &mut LocalScripts, sha: &Sha) -> Option<Arc<Script>> {
        let flushes = self.flushes.load(Ordering::Acquire);
        if local.flushes != flushes {
            *local = LocalScripts { flushes, ..LocalScripts::default() };
        }
        local.scripts.get(sha).or_else(|| {
            let mut pools = lock(&self.pools);
            let script = pools.loaded.get(sha).or_else(|| pools.evaluated.get(sha))?;
            local.scripts.insert(&script);
            Some(script)
        })
    }

    pub(in crate::actors::connection) fn add_loaded(&self, script: &Arc<Script>) {
        lock(&self.pools).loaded.insert(script);
    }

    pub(in crate::actors::connection) fn add_evaluated(&self, script: &Arc<Script>) {
        lock(&self.pools).evaluated.insert(script);
    }

    pub(in crate::actors::connection) fn flush(&self) {
        *lock(&self.pools) = Pools::default();
        self.flushes.fetch_add(1, Ordering::Release);
    }
}
