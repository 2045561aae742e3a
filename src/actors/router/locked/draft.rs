//! A *draft* is a trial run of a transaction. It changes no store, and logs its writes for the commit.
//!
//! Operations run on copies in a workspace. One whose value is too large to copy from another node is tried there, and
//! undone.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use corosensei::stack::DefaultStack;
use futures_util::future::LocalBoxFuture;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::abort::{Abort, TIMED_OUT};
use super::values::{KeyMap, ReadValue, Values};
use crate::actors::router::spanning::{Isolated, Source};
use crate::base::database::RESERVED_KEY;
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::base::limits::{HUGE_VALUE_BYTES, LARGE_VALUE_BYTES, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};
use crate::base::memory::{ROUTED_COPIES, check_copies};
use crate::base::op::Op;
use crate::base::reply::{ReplyKind, Wire};
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::base::vec_map::VecMap;
use crate::commands::locking::estimate_growth;
use crate::commands::overlay::COPIED_BYTES_MAX;
use crate::commands::replay::{Ending, Replay, Step};
use crate::commands::session::subscriptions::PubSubCommand;
use crate::commands::upgrade::needs_extended_commands;
use crate::commands::{ErrorText, generic, local_copy};
use crate::protocol::keyspace::Keyspaces;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::Workspace;

/// Maximum drafts that a router runs at once. This also bounds its Lua interpreters.
const WORKSPACES_MAX: usize = 8;
/// The cost of one remote operation, in equivalent bytes copied.
const TRY_COST_BYTES: usize = 16 * 1024;
/// The further cost of each earlier write that the operation must repeat, apart from its value.
const REPLAY_COST_BYTES: usize = 4 * ITEM_BYTES;
/// The writes of a partition must fit one operation.
const LOG_BYTES_MAX: usize = VALUE_BYTES_MAX - 1024 * 1024;
/// The memory of a key or a logged write, apart from its bytes.
const ITEM_BYTES: usize = 128;

pub(super) const TOO_LARGE: &str = "ERR the transaction reads or writes too much data, nothing was done";

/// The stored keys of one operation.
type OpKeys = smallvec::SmallVec<[Bytes; 2]>;

/// The idle workspaces of a router, each with the stack on which its scripts run.
pub(super) struct Workspaces {
    idle: RefCell<Vec<(Workspace, Option<DefaultStack>)>>,
    permits: Semaphore,
}

impl Default for Workspaces {
    fn default() -> Self {
        Self { idle: RefCell::default(), permits: Semaphore::new(WORKSPACES_MAX) }
    }
}

/// Where the current value of a key is.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Location {
    Workspace,
    /// On its coordinator. It is copied once the `cost` of remote operations reaches its size.
    Remote {
        bytes: usize,
        cost: usize,
    },
}

/// The writes of a run.
#[derive(Default)]
pub(super) struct Log {
    pub(super) steps: VecMap<Partition, Vec<Step>>,
    /// The first key of each write, and the bytes by which the write's keys grew.
    pub(super) growth: Vec<(Bytes, i64)>,
    /// The keys of all writes.
    pub(super) keys: indexmap::IndexSet<Bytes, foldhash::fast::RandomState>,
    /// The partition whose writes copy a value of another one, and so must commit first.
    pub(super) copies_to: Option<Partition>,
    pub(super) bytes: usize,
    pub(super) messages: Vec<PubSubCommand>,
}

/// One run of a transaction.
pub(super) struct Draft<'d, 'a> {
    pub(super) values: &'d mut Values<'a>,
    pub(super) keyspaces: Arc<Keyspaces>,
    workspace: Workspace,
    pub(super) stack: Option<DefaultStack>,
    _permit: SemaphorePermit<'d>,
    pub(super) locations: KeyMap<Location>,
    copied_bytes: usize,
    pub(super) log: Log,
    pub(super) rng: SmallRng,
    /// The time at which the current unit, a `MULTI` or one command of a pipeline, began.
    pub(super) now: UnixMs,
    /// The index of the current unit.
    pub(super) unit: usize,
    /// Set once the run has failed. All later operations fail too.
    pub(super) abort: Option<Abort>,
}

/// The operation that repeats a partition's writes on its coordinator.
pub(super) fn replay(values: &Values<'_>, writes: Vec<Step>, ending: Ending) -> Op {
    let mut keys: BTreeSet<Bytes> = writes.iter().flat_map(|step| generic::stored_keys(&step.op)).collect();
    match &ending {
        Ending::Commit => {}
        Ending::Try(step) => keys.extend(generic::stored_keys(&step.op)),
        Ending::Read { key, .. } => {
            keys.insert(key.clone());
        }
    }

    let bases = keys.into_iter().map(|key| (key.clone(), values.bases[&key].version)).collect();
    let takes_leases = false;
    Replay { bases, writes, ending }.to_op(takes_leases)
}

impl Isolated for Draft<'_, '_> {
    /// After an abort, operations only get error replies.
    fn send(&mut self, ops: Vec<Op>, wire: Wire) -> LocalBoxFuture<'_, ReplyBuf> {
        Box::pin(async move {
            let mut replies = ReplyBuf::new(wire);
            if self.abort.is_none() {
                let keys = Vec::from_iter(ops.iter().flat_map(generic::stored_keys));
                self.abort = self.locate(&keys).await.err();
            }

            for (index, op) in ops.into_iter().enumerate() {
                if self.abort.is_none() {
                    self.abort = self.apply(op, &mut replies).await.err();
                }
                let lacks_reply = replies.replies() == index;
                if lacks_reply {
                    replies.push_error(b"ERR the transaction was aborted");
                }
            }
            replies
        })
    }

    fn describe<'a>(&'a mut self, key: &'a Bytes) -> LocalBoxFuture<'a, Option<Source>> {
        Box::pin(async move {
            if self.abort.is_none() {
                self.abort = self.locate(std::slice::from_ref(key)).await.err();
            }
            if let Location::Remote { bytes, .. } = self.locations.get(key)? {
                return Some(Source { bytes: *bytes, version: None });
            }

            let (version, bytes) = self.workspace.describe(key, self.now)?;
            // A copy that only names its source must commit before the source changes. With two such copies, each might
            // have to commit first. If this draft has written the source, no store has that value yet.
            let may_copy_by_version = self.log.copies_to.is_none() && !self.log.keys.contains(key);
            Some(Source { bytes, version: may_copy_by_version.then_some(version) })
        })
    }
}

impl<'d, 'a> Draft<'d, 'a> {
    /// Waits for a free workspace.
    pub(super) async fn new(workspaces: &'d Workspaces, values: &'d mut Values<'a>, seed: u64) -> Result<Self, Abort> {
        let router = values.locks.router;
        let deadline = values.locks.options.deadline;
        let Ok(Ok(permit)) = router.clock.timeout_at(deadline, workspaces.permits.acquire()).await else {
            return Err(TIMED_OUT.into());
        };

        let idle = workspaces.idle.borrow_mut().pop();
        let (mut workspace, stack) = idle.unwrap_or_else(|| (Workspace::new(router.value_bytes_max.get(), seed), None));
        let keyspaces = router.view.load().keyspaces.clone();
        let rng = SmallRng::seed_from_u64(seed);
        workspace.begin(keyspaces.clone(), router.clock.wall_offset(), router.spare_bytes());

        Ok(Self {
            values,
            keyspaces,
            workspace,
            stack,
            _permit: permit,
            locations: KeyMap::default(),
            copied_bytes: 0,
            log: Log::default(),
            rng,
            now: 0,
            unit: 0,
            abort: None,
        })
    }

    /// Gives the workspace back.
    pub(super) fn finish(mut self, workspaces: &Workspaces) -> Log {
        for key in self.locations.keys() {
            self.workspace.remove(key);
        }
        workspaces.idle.borrow_mut().push((self.workspace, self.stack));
        self.log
    }

    /// Returns true for a read whose keys are all in the workspace, where it needs no further copies.
    pub(super) async fn can_read_in_workspace(&mut self, op: &Op) -> Result<bool, Abort> {
        let keys: Vec<Bytes> = generic::stored_keys(op).collect();
        let is_plain = |key: &Bytes| self.keyspaces.group_of(key).is_none();
        if op.act.writes() || !generic::pattern_prefixes(op).is_empty() || !keys.iter().all(is_plain) {
            return Ok(false);
        }

        Box::pin(self.locate(&keys)).await?;
        Ok(keys.iter().all(|key| self.locations[key] == Location::Workspace))
    }

    /// Executes an operation, and appends its reply. Unless its keys are in the workspace, they share a partition.
    pub(super) async fn apply(&mut self, op: Op, out: &mut ReplyBuf) -> Result<(), Abort> {
        if op.value.len() >= HUGE_VALUE_BYTES {
            check_copies(ROUTED_COPIES, op.value.len(), self.values.locks.router.spare_bytes())
                .map_err(ErrorText::from)?;
        }

        let keys: OpKeys = generic::stored_keys(&op).collect();
        let mut is_local = self.are_in_workspace(&keys);
        if !is_local {
            Box::pin(self.locate(&keys)).await?;
            is_local = self.are_in_workspace(&keys);
        }
        if !is_local {
            Box::pin(self.copy_if_cheaper(&keys)).await?;
            is_local = self.are_in_workspace(&keys);
        }

        let step = Step { op, now: self.now, seed: self.rng.random() };
        let growth = if is_local {
            self.workspace.execute(&step, out)
        } else {
            Box::pin(self.try_remote(&step, &keys, out)).await?
        };
        match growth {
            Some(growth) => self.log_write(step, keys, growth),
            None => Ok(()),
        }
    }

    fn are_in_workspace(&self, keys: &[Bytes]) -> bool {
        keys.iter().all(|key| self.locations.get(key) == Some(&Location::Workspace))
    }

    /// Logs a write whose keys have grown by `growth` bytes. Fails if the transaction cannot commit such a write.
    fn log_write(&mut self, step: Step, keys: OpKeys, growth: i64) -> Result<(), Abort> {
        if keys.iter().any(|key| self.keyspaces.group_of(key).is_some()) {
            return Err(ErrorText::from(self.keyspaces.cross_slot(&keys)).into());
        }
        let view = self.values.locks.router.view.load();
        if !view.supports(Feature::ExtendedCommands) && needs_extended_commands(&step.op) {
            return Err(ErrorText::from("ERR this command needs every member to be upgraded, nothing was done").into());
        }

        self.log.bytes += 2 * step.op.key.len() + step.op.value.len() + ITEM_BYTES;
        if local_copy::source(&step.op).is_some() {
            self.log.copies_to = Some(Partition::of(&step.op.key));
        }
        self.log.growth.push((step.op.key.clone(), growth));
        self.log.steps.entry(Partition::of(&step.op.key)).or_default().push(step);
        self.log.keys.extend(keys);
        if self.log.bytes > LOG_BYTES_MAX { Err(ErrorText::from(TOO_LARGE).into()) } else { Ok(()) }
    }

    /// Records where each new key is, and copies its value into the workspace if possible.
    pub(super) async fn locate(&mut self, keys: &[Bytes]) -> Result<(), Abort> {
        let new_keys: BTreeSet<&Bytes> = keys.iter().filter(|key| !self.locations.contains_key(*key)).collect();
        if new_keys.iter().any(|key| is_system(key)) {
            return Err(ErrorText::from(RESERVED_KEY).into());
        }

        let unknown: Vec<Bytes> =
            new_keys.iter().filter(|key| !self.values.bases.contains_key(**key)).map(|key| (*key).clone()).collect();
        if !unknown.is_empty() {
            if self.values.locks.router.clock.is_past(self.values.locks.options.deadline) {
                return Err(TIMED_OUT.into());
            }
            self.values.load(unknown).await?;
        }

        for key in new_keys {
            let base = &self.values.bases[key];
            if let Some(copy) = base.copy() {
                self.copied_bytes += copy.bytes().min(LARGE_VALUE_BYTES);
                self.workspace.insert(copy);
            }
            self.copied_bytes += key.len() + ITEM_BYTES;

            let location = if base.is_remote() {
                Location::Remote { bytes: base.bytes.unwrap_or(0), cost: 0 }
            } else {
                Location::Workspace
            };
            self.locations.insert(key.clone(), location);
        }

        if self.copied_bytes > TRANSACTION_BYTES_MAX { Err(ErrorText::from(TOO_LARGE).into()) } else { Ok(()) }
    }

    /// The logged writes that an operation on this key must follow.
    fn earlier_writes(&self, key: &[u8]) -> Vec<Step> {
        match self.log.steps.get(&Partition::of(key)) {
            Some(steps) if self.keyspaces.group_of(key).is_none() => steps.clone(),
            _ => Vec::new(),
        }
    }

    /// Copies a remote value once that is cheaper than trying further operations there, each after all earlier writes.
    async fn copy_if_cheaper(&mut self, keys: &[Bytes]) -> Result<(), Abort> {
        for key in keys {
            let Location::Remote { bytes, cost } = self.locations[key] else { continue };
            let writes = self.earlier_writes(key);
            let replay_cost: usize = writes.iter().map(|step| step.op.value.len() + REPLAY_COST_BYTES).sum();
            let cost = cost + TRY_COST_BYTES + replay_cost;
            if cost < bytes || bytes > COPIED_BYTES_MAX {
                self.locations.insert(key.clone(), Location::Remote { bytes, cost });
                continue;
            }

            let ending = Ending::Read { key: key.clone(), now: Some(self.now), bytes_max: COPIED_BYTES_MAX };
            let reply = self.values.send(vec![replay(self.values, writes, ending)], Wire::Resp2).await?;
            ErrorText::check(&reply)?;
            let ReadValue { version, bytes, copy } = ReadValue::decode(key, &reply, 0)?;
            let is_too_large = version.is_some() && copy.is_none();
            if is_too_large {
                self.locations.insert(key.clone(), Location::Remote { bytes, cost });
                continue;
            }

            self.copied_bytes += bytes;
            if let Some(copy) = &copy {
                self.workspace.insert(copy);
            }
            self.locations.insert(key.clone(), Location::Workspace);
        }
        Ok(())
    }

    /// Tries a step on the coordinator. If it may have written, returns the estimated growth.
    async fn try_remote(&mut self, step: &Step, keys: &[Bytes], out: &mut ReplyBuf) -> Result<Option<i64>, Abort> {
        let op = replay(self.values, self.earlier_writes(&step.op.key), Ending::Try(step.clone()));
        let reply = self.values.send(vec![op], out.wire()).await?;
        let wrote = step.op.act.writes() && reply.kind(0) != Some(ReplyKind::Error);
        out.append_all(reply);
        if !wrote {
            return Ok(None);
        }

        for key in keys {
            if self.locations[key] == Location::Workspace {
                // The write ran only on the coordinator, so the copy is stale. A size of 0 makes the next use of the
                // key try to copy it again.
                self.workspace.remove(key);
                self.locations.insert(key.clone(), Location::Remote { bytes: 0, cost: 0 });
            }
        }
        Ok(Some(estimate_growth(&step.op)))
    }
}
