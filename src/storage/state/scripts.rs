//! What a store's owner and its scripts exchange.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::hlc::UnixMs;
use crate::commands::ErrorText;
use crate::commands::session::subscriptions::PubSubCommand;
use crate::protocol::resp::encode::ReplyBuf;
use crate::script::timer::ScriptControl;

#[derive(Default)]
pub(crate) struct Scripts {
    /// Returns Unix microseconds. Without it, only the number of steps limits a script.
    pub(crate) clock: Option<Box<dyn Fn() -> u64 + Send + Sync>>,
    pub(crate) control: Arc<ScriptControl>,
    /// When the scripts of the current batch must leave this thread. One that cannot continue elsewhere fails.
    pub(crate) deadline: Option<UnixMs>,
    /// A Raft group can run a script again on another thread. It then gets no reply, and `needs_thread` is set.
    pub(in crate::storage) may_change_thread: bool,
    pub(in crate::storage) needs_thread: bool,
    /// The store is the main shard.
    pub(crate) is_in_main_shard: bool,
    /// Why the last script was stopped and undone, unless it will run again.
    pub(in crate::storage) stopped: Option<ErrorText>,
    /// The batch follows a quorum read, so every key must be declared.
    pub(crate) needs_quorum: bool,
    /// The deadline is that of a lease, and the batch is not a transaction, so its rest can run under a new one.
    pub(crate) may_renew_lease: bool,
    /// The router can run a script that needs other stores or more time again as a transaction.
    pub(crate) may_need_locks: bool,
    /// A script must run again, and the later operations of the batch must wait for it.
    pub(crate) is_postponed: bool,
    /// The time of the current batch's trial run, if it has one.
    pub(crate) trial_us: Option<u64>,
    /// The `PUBLISH` commands of committed scripts.
    pub(crate) messages: Vec<PubSubCommand>,
    /// A script that grows the store beyond this size is undone.
    pub(in crate::storage) memory_bytes_max: Option<usize>,
    /// Collects the further keys that a command accesses, which include those that `SORT` derives from patterns.
    pub(in crate::storage) visited: Option<Vec<Bytes>>,
    /// Reused for the replies of a command's operations.
    pub(in crate::storage) replies: ReplyBuf,
    /// Reused for the reply of a script.
    pub(in crate::storage) buffer: Vec<u8>,
}
