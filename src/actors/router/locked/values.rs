//! Finds the values that a transaction starts from. It copies them from this node's replica where it can, and asks
//! the coordinator for small ones otherwise. A large value of another node stays there.
//!
//! A key's state before the transaction is its [`Base`]. A script may use keys that it has not declared. Those can be
//! read *speculatively*: from the local replica and without a lock. [`Values::validate`] locks them after the run,
//! which is repeated if a value was stale.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::abort::Abort;
use super::locks::{Locks, Observed};
use crate::actors::router::ops::RequestOptions;
use crate::actors::router::{direct, freshness};
use crate::actors::runtime::task::join_all;
use crate::actors::store::CopyUnlocked;
use crate::base::error::{Applied, Kind, Reason, RequestError, STOPPING};
use crate::base::hlc::Version;
use crate::base::level::Level;
use crate::base::lock::LockMode;
use crate::base::op::Op;
use crate::base::reply::Wire;
use crate::base::slot::Partition;
use crate::cluster::view::View;
use crate::commands::ErrorText;
use crate::commands::replay::{Ending, Found, Replay};
use crate::commands::steps::bulk;
use crate::protocol::keyspace::Mode;
use crate::protocol::locks::KeyState;
use crate::protocol::record::decode;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::ValueCopy;

/// The largest value that is copied from another node as soon as it is used.
const SMALL_VALUE_BYTES: usize = 16 * 1024;
/// Once a transaction has read this many keys, even a single node reads the rest without locks and locks them together.
const LOCKED_ONE_BY_ONE_MAX: usize = 256;
const PREFETCHED_KEYS_MAX: usize = 1_024;
const MALFORMED: RequestError<'_> = Kind::NoQuorum.not_applied("a coordinator sent a malformed value");

/// A script may use a million keys, for which a tree is several times slower. The order is that of insertion.
pub(super) type KeyMap<T> = indexmap::IndexMap<Bytes, T, foldhash::fast::RandomState>;

/// A key as it was before the transaction.
#[derive(Default)]
pub(super) struct Base {
    /// `None` if the key is absent.
    pub(super) version: Option<Version>,
    copy: Option<ValueCopy>,
    /// The size of the value, if the coordinator has been asked for it.
    pub(super) bytes: Option<usize>,
    /// The coordinator's report. Empty for a key that is not locked.
    pub(super) state: KeyState,
}

impl Base {
    pub(super) fn copy(&self) -> Option<&ValueCopy> {
        self.copy.as_ref().filter(|copy| Some(copy.version()) == self.version)
    }

    /// Returns true if the value exists, but not on this node.
    pub(super) fn is_remote(&self) -> bool {
        self.version.is_some() && self.copy().is_none()
    }
}

pub(super) struct Values<'a> {
    pub(super) locks: &'a Locks<'a>,
    pub(super) bases: KeyMap<Base>,
    /// Keys that were read from this node's replica without a lock.
    speculated: Vec<Bytes>,
    /// Whether further keys may be read without a lock.
    pub(super) may_speculate: bool,
    /// Unlocked copies of keys that the transaction has not used yet.
    prefetched: KeyMap<(KeyState, Option<ValueCopy>)>,
}

/// Returns true unless the key's keyspace has its own rules for finding the current value.
fn is_plain(view: &View, key: &[u8]) -> bool {
    view.keyspaces.of(key).is_none_or(|rule| rule.is_active && rule.mode == Mode::Lww && !rule.is_immutable())
}

impl<'a> Values<'a> {
    pub(super) fn new(locks: &'a Locks<'a>) -> Self {
        Self {
            locks,
            bases: KeyMap::default(),
            speculated: Vec::new(),
            may_speculate: true,
            prefetched: KeyMap::default(),
        }
    }

    /// Copies keys that a script will probably use next, which saves a round trip to the store for each.
    pub(super) async fn prefetch(&mut self, keys: &[Bytes]) -> Result<(), Abort> {
        let keys = &keys[..keys.len().min(PREFETCHED_KEYS_MAX)];
        let copies = self.copy_local(keys).await?;
        self.prefetched = keys.iter().cloned().zip(copies).collect();
        Ok(())
    }

    /// Every key that the transaction has used or tried to.
    pub(super) fn into_keys(self) -> impl Iterator<Item = Bytes> + use<> {
        self.bases.into_keys()
    }

    /// Frees the copies, so that the coordinators can change the values in place.
    pub(super) fn drop_copies(&mut self) {
        for base in self.bases.values_mut() {
            base.copy = None;
        }
        self.prefetched.clear();
    }

    /// Adds the bases of keys that were not declared.
    pub(super) async fn load(&mut self, keys: Vec<Bytes>) -> Result<(), Abort> {
        let loaded = self.try_load(keys.clone()).await;
        if let Err(Abort::Failed(_)) = loaded {
            // Remove the placeholders, which another run under these locks would mistake for absent keys.
            for key in &keys {
                self.bases.swap_remove(key);
            }
            self.speculated.retain(|key| self.bases.contains_key(key));
        }
        loaded
    }

    /// Loads each key in one of three ways: from its Raft group, speculatively, or under a new lock. After an error,
    /// `bases` may have placeholders, which look like absent keys.
    async fn try_load(&mut self, keys: Vec<Bytes>) -> Result<(), Abort> {
        let router = self.locks.router;
        let options = self.locks.options;
        let view = router.view.load_full();
        // Insert placeholders before anything can fail, so that a restart locks these keys from the beginning.
        self.bases.extend(keys.iter().map(|key| (key.clone(), Base::default())));

        // A new key's keyspace may require a higher level than the locks and earlier reads have used. The transaction
        // then restarts at that level.
        let client_chose_level = options.names_level;
        if !client_chose_level {
            let highest = keys.iter().filter_map(|key| view.keyspaces.level_of(key)).max_by_key(|level| *level as u8);
            if let Some(level) = highest
                && level as u8 > options.level as u8
            {
                return Err(Abort::NeedsLevel(level));
            }
        }

        // Keys of Raft groups have no locks, and are only read.
        let (strong, keys): (Vec<_>, Vec<_>) = keys.into_iter().partition(|key| view.keyspaces.group_of(key).is_some());
        self.read_from_coordinators(strong).await?;

        // Speculation saves a round of lock requests per key, but needs a complete local replica. Without replication,
        // locks are cheap, so it begins only after many keys.
        let is_readable_here =
            |key: &Bytes| view.route(Partition::of(key)).holders.contains(&view.me) && is_plain(&view, key);
        let speculates = self.may_speculate && (view.is_replicated() || self.bases.len() > LOCKED_ONE_BY_ONE_MAX);
        let (local, mut to_lock): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|key| speculates && is_readable_here(key));

        let copies = match self.take_prefetched(&local) {
            Some(copies) => copies,
            None => self.copy_local(&local).await?,
        };
        for (key, (state, copy)) in local.iter().zip(copies) {
            let base = Base { version: state.version(), copy, ..Base::default() };
            if base.is_remote() {
                // The key exists, but the store gave no copy of its value, so there is nothing to speculate on.
                to_lock.push(key.clone());
            } else {
                self.speculated.push(key.clone());
            }
            self.bases.insert(key.clone(), base);
        }

        if to_lock.is_empty() {
            return Ok(());
        }
        let observed = self.locks.extend(to_lock).await?;
        self.load_locked(observed).await
    }

    /// Removes and returns the prefetched copies of the keys. Returns `None` at the first key that has none.
    fn take_prefetched(&mut self, keys: &[Bytes]) -> Option<Vec<(KeyState, Option<ValueCopy>)>> {
        let mut copies = Vec::new();
        for key in keys {
            copies.push(self.prefetched.swap_remove(key)?);
        }
        Some(copies)
    }

    /// Locks the keys that were read without a lock. Returns true if they had their current values.
    pub(super) async fn validate(&mut self) -> Result<bool, Abort> {
        let keys = std::mem::take(&mut self.speculated);
        if keys.is_empty() {
            return Ok(true);
        }

        let used_versions: Vec<_> = keys.iter().map(|key| self.bases[key].version).collect();
        let observed = self.locks.extend(keys.clone()).await?;
        self.load_locked(observed).await?;
        Ok(keys.iter().map(|key| self.bases[key].version).eq(used_versions))
    }

    /// Sets the bases of locked keys from what their replicas reported with the locks. Reads a key if those reports do
    /// not determine its value.
    pub(super) async fn load_locked(&mut self, observed: Vec<(Bytes, Observed)>) -> Result<(), Abort> {
        let view = self.locks.router.view.load_full();
        let needs_no_quorum = self.locks.options.level == Level::One || view.is_standalone();

        let mut needs_read = Vec::new();
        let mut replicated_here = Vec::new();
        let mut keys = Vec::new();
        for (key, replicas) in observed {
            let state = replicas.at_coordinator.unwrap_or_default();
            // If another replica knows more, an ordinary read applies the rules for failovers and evicted keys.
            let is_current = !replicas.has_value_somewhere || (state.is_live && state.latest == replicas.latest);
            let is_known = replicas.at_coordinator.is_some() && is_current && !state.must_be_read;
            if !(needs_no_quorum && is_plain(&view, &key) && is_known) {
                needs_read.push(key.clone());
            }

            let base = Base { version: state.version(), copy: replicas.local_copy, bytes: None, state };
            if replicas.is_replicated_here {
                replicated_here.push(key.clone());
            }
            keys.push(key.clone());
            self.bases.insert(key, base);
        }

        self.read_from_coordinators(needs_read).await?;
        self.catch_up(replicated_here).await?;

        // Ask the coordinators for the values that are still missing, unless they have been asked already.
        keys.retain(|key| self.bases[key].is_remote() && self.bases[key].bytes.is_none());
        self.read_from_coordinators(keys).await
    }

    /// Copies the values that were still on their way to this node's replica.
    async fn catch_up(&mut self, mut keys: Vec<Bytes>) -> Result<(), Abort> {
        let router = self.locks.router;
        // The second pass first waits for the coordinators to deliver their writes.
        for waits in [false, true] {
            keys.retain(|key| self.bases[key].is_remote());
            if keys.is_empty() {
                break;
            }

            if waits {
                let view = router.view.load_full();
                let coordinators = keys.iter().filter_map(|key| router.coordinator(view.route(Partition::of(key))));
                let peers: BTreeSet<_> = coordinators.filter(|peer| *peer != view.me).collect();
                join_all(peers.into_iter().map(|peer| freshness::delivered(router, &view, peer))).await;
            }

            let copies = self.copy_local(&keys).await?;
            for (key, (_, copy)) in keys.iter().zip(copies) {
                self.bases.entry(key.clone()).or_default().copy = copy;
            }
        }
        Ok(())
    }

    async fn copy_local(&self, keys: &[Bytes]) -> Result<Vec<(KeyState, Option<ValueCopy>)>, Abort> {
        let local = &self.locks.router.local;
        let copies = keys.iter().map(|key| local.store_of(Partition::of(key)).send(CopyUnlocked(key.clone())));
        join_all(copies).await.into_iter().collect::<Result<_, _>>().map_err(|_| STOPPING.into())
    }

    /// Reads keys through their coordinators. At `quorum`, this also leases the keys for the commit.
    async fn read_from_coordinators(&mut self, keys: Vec<Bytes>) -> Result<(), Abort> {
        if keys.is_empty() {
            return Ok(());
        }

        let keyspaces = self.locks.router.view.load().keyspaces.clone();
        let takes_leases = self.locks.options.level != Level::One && self.locks.mode == LockMode::Write;
        let read = |key: &Bytes| {
            let ending = Ending::Read { key: key.clone(), now: None, bytes_max: SMALL_VALUE_BYTES };
            let takes_lease = takes_leases && keyspaces.group_of(key).is_none();
            Replay { bases: BTreeMap::new(), writes: Vec::new(), ending }.to_op(takes_lease)
        };
        let replies = self.send(keys.iter().map(read).collect(), Wire::Resp2).await?;
        ErrorText::check(&replies)?;

        for (index, key) in keys.into_iter().enumerate() {
            let ReadValue { version, bytes, copy } = ReadValue::decode(&key, &replies, index)?;
            let base = self.bases.entry(key).or_default();
            base.version = version;
            base.bytes = Some(bytes);
            base.copy = copy.or(base.copy.take());
        }
        Ok(())
    }

    /// Executes operations that change nothing. Fails if one could not be executed.
    pub(super) async fn send(&self, ops: Vec<Op>, wire: Wire) -> Result<ReplyBuf, Abort> {
        let replies = direct::send_all(self.locks.router, ops, RequestOptions { wire, ..self.locks.options }).await;
        let mut errors = (0..replies.replies()).filter_map(|index| replies.error(index));
        match errors.find(|error| error.kind.is_transient()) {
            Some(error) if error.reason == Reason::LockExpired => Err(Abort::Restart),
            Some(error) => Err(RequestError { outcome: error.outcome.map(|_| Applied::No), ..error }.into()),
            None => Ok(replies),
        }
    }
}

/// The reply to an [`Ending::Read`].
pub(super) struct ReadValue {
    /// `None` if the key is absent.
    pub(super) version: Option<Version>,
    pub(super) bytes: usize,
    /// `None` if the key is absent, or its value is too large to be sent.
    pub(super) copy: Option<ValueCopy>,
}

impl ReadValue {
    pub(super) fn decode(key: &[u8], replies: &ReplyBuf, index: usize) -> Result<Self, Abort> {
        let Some(reply) = bulk(replies, index) else { return Ok(Self { version: None, bytes: 0, copy: None }) };
        let Found { version, bytes, entry } = decode(&reply).ok_or(MALFORMED)?;
        let copy = match entry {
            Some(entry) => Some(ValueCopy::from_entry(key, entry).ok_or(MALFORMED)?),
            None => None,
        };
        Ok(Self { version: Some(version), bytes, copy })
    }
}
