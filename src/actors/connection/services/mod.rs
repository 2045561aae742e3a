//! The services and state that all arbiters of a node share. [`super::handles::Handles::services`] returns them.
//!
//! These modules hold only state. The code that needs a connection or `Handles` to act on it is above them, in `flow`,
//! `push`, `redis` and `sentinel`.

pub(super) mod blocked;
mod drain;
pub(super) mod mailbox;
mod monitors;
mod pause;
mod recent_changes;
pub(super) mod reply_budget;
pub(super) mod script_cache;
pub(super) mod sentinel;
pub(super) mod tracking;
mod tracking_table;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use actix::Addr;
use tokio::sync::Semaphore;

use self::blocked::BlockedClients;
use self::drain::Drain;
use self::monitors::Monitors;
use self::pause::PauseState;
use self::recent_changes::RecentChanges;
use self::reply_budget::ReplyBudget;
use self::script_cache::ScriptCache;
use self::sentinel::SentinelState;
use self::tracking::Tracking;
use crate::access::denial_log::DenialLog;
use crate::access::runtime_users::RuntimeUsers;
use crate::actors::paths::Paths;
use crate::actors::runtime::blob_state::BlobState;
use crate::actors::runtime::ending::Ending;
use crate::actors::runtime::other_cluster::OtherCluster;
use crate::actors::runtime::rates::NodeRates;
use crate::actors::runtime::samples::Samples;
use crate::actors::strong::Groups;
use crate::base::limits::WATCHES_MAX;
use crate::base::memory::NodeMemory;

/// Each export is a process that reads the whole cluster.
const EXPORTS_MAX: usize = 2;

#[derive(Debug, Default)]
pub(crate) struct NodeServices {
    /// The steps of a graceful stop that precede `ConnectionTracker::stopping`.
    pub(crate) drain: Drain,
    /// This node's Raft replicas.
    pub(crate) groups: OnceLock<Arc<Groups>>,
    pub(crate) blobs: OnceLock<Arc<BlobState>>,
    pub(crate) paths: OnceLock<Addr<Paths>>,
    pub(crate) sentinel: SentinelState,
    /// Set before `Handles::departed` is notified, unless the node has left its cluster.
    pub(crate) ending: OnceLock<Ending>,
    pub(crate) other_clusters: Mutex<Vec<OtherCluster>>,
    /// Whether the other members have confirmed that they can use this node.
    pub(crate) is_usable: AtomicBool,
    /// Whether a client has asked for the slots.
    pub(super) was_probed: AtomicBool,
    /// Replies that clients have not read yet.
    pub(crate) replies: Arc<ReplyBudget>,
    pub(crate) rates: NodeRates,
    pub(crate) samples: Samples,
    pub(crate) permits: Permits,
    /// The client pause state.
    pub(super) pause_state: PauseState,
    pub(super) scripts: ScriptCache,
    pub(crate) library_changes: RecentChanges,
    /// Held while a function library loads.
    pub(super) library_loading: Arc<tokio::sync::Mutex<()>>,
    pub(super) blocked: BlockedClients,
    pub(super) users: Arc<RuntimeUsers>,
    pub(super) denials: Mutex<DenialLog>,
    pub(super) cursors: Mutex<crate::search::Cursors>,
    pub(super) tracking: Tracking,
    pub(super) monitors: Monitors,
    tickets: AtomicU64,
    flushes: AtomicU64,
}

/// Node-wide limits on long requests.
#[derive(Debug)]
pub(crate) struct Permits {
    /// A permit per watch stream.
    pub(crate) watches: Arc<Semaphore>,
    /// A permit per RDB file that is being sent.
    pub(super) exports: Semaphore,
}

impl Default for Permits {
    fn default() -> Self {
        Self { watches: Arc::new(Semaphore::new(WATCHES_MAX)), exports: Semaphore::new(EXPORTS_MAX) }
    }
}

impl NodeServices {
    /// The bound on unread replies scales with the limit of `memory`.
    pub(crate) fn new(memory: Arc<NodeMemory>) -> Self {
        Self { replies: Arc::new(ReplyBudget::within(memory)), ..Self::default() }
    }

    /// Allocates a sequence number for a blocked command.
    pub(super) fn next_ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::Relaxed)
    }

    /// Allocates a sequence number for a memcached `flush_all`.
    pub(super) fn next_flush(&self) -> u64 {
        self.flushes.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns true if `number` identifies the most recent `flush_all`.
    pub(super) fn is_last_flush(&self, number: u64) -> bool {
        self.flushes.load(Ordering::Relaxed) == number
    }
}
