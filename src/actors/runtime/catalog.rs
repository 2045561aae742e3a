//! This node's copy of the catalog, which all threads read. `actors::catalog` changes and replicates it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;

use super::clock::Clock;
use super::task::spawn_blocking;
use crate::base::feature::Feature;
use crate::base::mutex::lock;
use crate::cluster::link::Moment;
use crate::cluster::view::{PeerIx, View};
use crate::config::Config;
use crate::disk::OpenError;
use crate::disk::small_files::SmallFiles;
use crate::net::Net;
use crate::protocol::catalog::{Catalog, CatalogVersion, Section};
use crate::search::{Definitions, SharedDefinitions};

type Listener = Box<dyn Fn(&Catalog) + Send + Sync>;

/// The result, without a majority, of an edit that leaves this node's possibly stale catalog unchanged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoChange {
    /// For applications that load their libraries whenever they start.
    Succeeds,
    /// A revoked password must not be reported as removed while other members accept it.
    Fails,
}

/// A handle to the node's catalog. The default is empty and has no file.
#[derive(Clone, Default)]
pub(crate) struct SharedCatalog(Arc<State>);

#[derive(Default)]
struct State {
    current: ArcSwap<Catalog>,
    /// The parsed definitions of its search indexes.
    indexes: SharedDefinitions,
    /// Its lock also orders the replacements of `current`.
    listeners: Mutex<Vec<Listener>>,
    /// The latest catalog that one of another bootstrap has replaced.
    displaced: Mutex<Option<Arc<Catalog>>>,
    file: Option<SmallFiles>,
    is_simulated: bool,
    /// Held while the file is written.
    writing: Arc<tokio::sync::Mutex<()>>,
    written: Mutex<Written>,
    /// Held during a change through this node.
    changing: tokio::sync::Mutex<()>,
    /// The live members with which the catalog has been compared, and their incarnations.
    compared: Mutex<Vec<(PeerIx, u64)>>,
    /// The end of the latest freeze after which `compared` was emptied.
    freeze_handled: Mutex<Moment>,
    has_caught_up: AtomicBool,
    search_started: OnceLock<Moment>,
}

/// The version in the file, and the error of the last write if it failed.
#[derive(Default)]
struct Written {
    version: CatalogVersion,
    error: Option<String>,
    /// This process has replaced the file.
    is_replaced: bool,
}

impl std::fmt::Debug for SharedCatalog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(&self.load(), f)
    }
}

impl SharedCatalog {
    /// Loads the catalog from the data directory, if there is one.
    pub(crate) fn open(config: &Config, net: Net) -> Result<Self, OpenError> {
        let file = config.data_dir.as_deref().map(SmallFiles::new);
        let catalog = file.as_ref().map(SmallFiles::read_catalog).transpose()?.unwrap_or_default();
        Ok(Self(Arc::new(State {
            written: Mutex::new(Written { version: catalog.version(), ..Written::default() }),
            indexes: Arc::new(ArcSwap::from_pointee(Definitions::default().updated(&catalog))),
            current: ArcSwap::from_pointee(catalog),
            file,
            is_simulated: !matches!(net, Net::Os),
            ..State::default()
        })))
    }

    /// The current catalog. Takes no lock.
    pub(crate) fn load(&self) -> Arc<Catalog> {
        self.0.current.load_full()
    }

    pub(crate) fn indexes(&self) -> &SharedDefinitions {
        &self.0.indexes
    }

    /// Calls `listener` now, and with each new catalog before `load` returns it. It may run on any thread.
    pub(crate) fn on_change(&self, listener: Listener) {
        let mut listeners = lock(&self.0.listeners);
        listener(&self.load());
        listeners.push(listener);
    }

    /// Replaces the catalog in memory, unless the current one is at least as new.
    pub(crate) fn install(&self, catalog: Arc<Catalog>, bootstrap: Option<u64>) {
        let listeners = lock(&self.0.listeners);
        if catalog.version().supersedes(self.load().version(), bootstrap) {
            // The listeners come first, so that no thread sees a catalog without the state that they derive from it.
            for listener in listeners.iter() {
                listener(&catalog);
            }
            if catalog.revision(Section::Indexes) != self.0.indexes.load().revision {
                self.0.indexes.store(Arc::new(self.0.indexes.load().updated(&catalog)));
            }
            if catalog.version().bootstrap != self.load().version().bootstrap {
                *lock(&self.0.displaced) = Some(self.load());
            }
            self.0.current.store(catalog);
        }
    }

    /// The catalog of a bootstrap that has lost, even if the winner's has just replaced it.
    pub(crate) fn of_bootstrap(&self, bootstrap: u64) -> Arc<Catalog> {
        let current = self.load();
        lock(&self.0.displaced).clone().filter(|old| old.version().bootstrap == bootstrap).unwrap_or(current)
    }

    /// The version in the file, or the current one if there is no data directory.
    pub(crate) fn stored_version(&self) -> CatalogVersion {
        if self.0.file.is_some() { lock(&self.0.written).version } else { self.load().version() }
    }

    /// Returns true if the file has this version, or there is no data directory.
    pub(crate) fn is_stored(&self, version: CatalogVersion) -> bool {
        self.0.file.is_none() || lock(&self.0.written).version == version
    }

    /// Writes the current catalog to the file unless it is there already.
    pub(crate) async fn persist(&self) {
        let Some(file) = self.0.file.clone() else { return };
        let writing = self.0.writing.clone().lock_owned().await;
        let state = self.0.clone();
        let catalog = self.load();
        if self.is_stored(catalog.version()) {
            return;
        }

        let write = move || {
            // The write continues if the caller gives up.
            let _writing = writing;
            // Members with older disks may have changed an earlier version while this node was down.
            let is_replaced = lock(&state.written).is_replaced;
            let kept = if is_replaced { Ok(()) } else { file.keep_catalog() };
            let result = kept.and_then(|()| file.write_catalog(&catalog));

            let mut written = lock(&state.written);
            match result {
                Ok(()) => *written = Written { version: catalog.version(), error: None, is_replaced: true },
                Err(error) => {
                    if written.error.replace(error.to_string()).is_none() {
                        tracing::warn!(%error, "cannot write the catalog of users and function libraries");
                    }
                }
            }
        };

        if self.0.is_simulated { write() } else { drop(spawn_blocking(write).await) }
    }

    /// Why the file is out of date.
    pub(crate) fn disk_error(&self) -> Option<String> {
        lock(&self.0.written).error.clone()
    }

    /// Waits for the earlier changes through this node.
    pub(crate) async fn begin_change(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.changing.lock().await
    }

    /// The live members with which the catalog has not been compared since they became reachable.
    pub(crate) fn uncompared(&self, view: &View) -> Vec<(PeerIx, u64)> {
        let live = view.others().filter(|(ix, _)| view.is_alive(*ix) && view.peer_supports(*ix, Feature::Catalog));
        let mut live: Vec<_> = live.map(|(ix, peer)| (ix, peer.member.incarnation)).collect();
        let mut compared = lock(&self.0.compared);
        compared.retain(|member| live.contains(member));
        live.retain(|member| !compared.contains(member));
        live
    }

    /// Requires new comparisons after each freeze, during which the other members may have changed the catalog.
    pub(crate) fn note_freezes(&self, clock: &Clock) {
        let mut handled = lock(&self.0.freeze_handled);
        if clock.freezes().has_occurred_since(*handled, clock.uptime()) {
            *handled = clock.freezes().latest().ended;
            lock(&self.0.compared).clear();
        }
    }

    /// For how long the node has looked for other members. The first call starts the count.
    pub(crate) fn search_time(&self, clock: &Clock) -> Duration {
        clock.uptime().saturating_sub(*self.0.search_started.get_or_init(|| clock.uptime()))
    }

    pub(crate) fn has_compared(&self) -> bool {
        !lock(&self.0.compared).is_empty()
    }

    pub(crate) fn mark_compared(&self, members: &[(PeerIx, u64)]) {
        lock(&self.0.compared).extend_from_slice(members);
    }

    /// Returns true from the first time that the node has joined and compared its catalog with every live member.
    pub(crate) fn has_caught_up(&self, view: &View, has_joined: bool) -> bool {
        let has_caught_up = &self.0.has_caught_up;
        if has_joined && !has_caught_up.load(Ordering::Relaxed) && self.uncompared(view).is_empty() {
            has_caught_up.store(true, Ordering::Relaxed);
        }
        has_caught_up.load(Ordering::Relaxed)
    }
}
