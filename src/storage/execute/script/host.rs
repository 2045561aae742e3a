//! Executes the commands that a script calls, and holds their effects until it ends.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Buf, Bytes};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use smallvec::SmallVec;

use crate::base::database;
use crate::base::entry::{Body, Entry};
use crate::base::error::Kind;
use crate::base::hlc::Version;
use crate::base::limits::ATOMIC_BATCH_BYTES_MAX;
use crate::base::op::{Op, OpKind, RenameStep};
use crate::base::reply::{NEEDS_LOCKS, RERUN, ReplyKind, Wire};
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::commands::eval::{Call, RunInputs, is_keyless, rerun_with};
use crate::commands::request::{ClusterOp, Gather, LcsOptions, MultiKeyCommand, Request};
use crate::commands::session::subscriptions::PubSubCommand;
use crate::commands::{Context, ErrorText, database_op, generic, steps};
use crate::protocol::key_query::KeyQuery;
use crate::protocol::resp::encode::{ReplyBuf, header};
use crate::protocol::resp::value::Value;
use crate::script::calls::{Called, Calls, time_reply};
use crate::script::timer::{TIME_LIMIT, Timer};
use crate::script::{Host, MEMORY_LIMIT};
use crate::storage::execute::databases::{selected, swapped_key};
use crate::storage::execute::sequence::Sequence;
use crate::storage::execute::{OUT_OF_MEMORY, Target};
use crate::storage::store::Store;
use crate::storage::values::lcs::Lcs;

/// The time that a script gets inside the store, where it blocks the thread and cannot be killed. It then runs again as
/// a transaction. If its lease ends sooner, it runs again with a new one.
const BLOCKING_MS_MAX: u64 = 100;
/// The memory for a script's undo log, its growth of the store and one command's reply.
const HELD_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Each undeclared key may need a lease.
const UNDECLARED_MAX: usize = 16 * 1024;

const CANNOT_LIST: &str = "CROSSSLOT a script cannot list or flush all keys until every member is upgraded, or while \
    it writes a strong keyspace, nothing was done";

pub(super) struct ScriptHost<'a> {
    pub(super) store: &'a mut Store,
    pub(super) writes: SmallVec<[(Bytes, Entry); 2]>,
    pub(super) messages: Vec<PubSubCommand>,
    /// Keys that the coordinator must read or lease first. The run continues, to find all of them at once.
    undeclared: BTreeSet<Bytes>,
    needs_new_lease: bool,
    needs_locks: bool,
    pub(super) needs_time: bool,
    target: Target<'a>,
    op: &'a Op,
    call: &'a Call<'a>,
    inputs: RunInputs,
    rng: SmallRng,
    pub(super) calls: Calls<'a>,
    /// Built on first use.
    declared: Option<BTreeSet<Bytes>>,
    /// The size of `writes` and `messages`.
    effect_bytes: usize,
    initial_bytes: usize,
    started_ms: Option<u64>,
    timer: Timer,
}

impl Host for ScriptHost<'_> {
    fn call(&mut self, args: &[&[u8]], wire: Wire, reply: &mut Vec<u8>) -> Result<(), ErrorText> {
        let value = match self.calls.interpret(args, &self.store.scripts.control) {
            Called::Reply(value) => value,
            Called::Request(request) => {
                let mut replies = std::mem::take(&mut self.store.scripts.replies);
                replies.set_wire(wire);
                self.request(request, &mut replies, reply)?;
                replies.clear();
                self.store.scripts.replies = replies;
                return Ok(());
            }
            Called::Publish { message, bytes, receivers } => {
                self.effect_bytes += bytes;
                self.messages.push(message);
                Value::Int(receivers)
            }
            Called::Time => {
                // As in Redis, the time stands still during a script.
                let now = self.inputs.time_us.or(self.store.scripts.trial_us).unwrap_or_else(|| self.now_us());
                time_reply(self.store.wall.to_wall_us(*self.inputs.time_us.insert(now)))
            }
        };

        value.encode(wire, reply);
        self.check_memory(0)
    }

    fn permits(&self, args: &[&[u8]]) -> bool {
        self.calls.permits(args)
    }

    fn check_time(&mut self) -> Result<(), ErrorText> {
        let now = self.now_us() / 1_000;
        let scripts = &self.store.scripts;
        let started = *self.started_ms.get_or_insert(now);
        self.timer.check(&scripts.control, self.op, Duration::from_millis(now.saturating_sub(started)))?;
        let slice_ends = started + BLOCKING_MS_MAX;
        let deadline = scripts.deadline.filter(|deadline| now >= *deadline);
        if deadline.is_none() && (now < slice_ends || !scripts.may_need_locks) {
            return Ok(());
        }
        self.needs_new_lease = scripts.may_renew_lease && deadline.is_some_and(|deadline| deadline < slice_ends);
        self.needs_time = !self.needs_new_lease;
        Err(TIME_LIMIT.into())
    }

    fn now_us(&self) -> u64 {
        self.store.scripts.clock.as_ref().map_or(self.target.now * 1_000, |clock| clock())
    }

    fn random_seed(&mut self) -> u64 {
        self.rng.random()
    }
}

impl<'a> ScriptHost<'a> {
    pub(super) fn new(store: &'a mut Store, target: Target<'a>, op: &'a Op, call: &'a Call<'a>) -> Self {
        let inputs = call.inputs.unwrap_or_else(|| RunInputs { seed: store.execution.rng().random(), time_us: None });
        let context = Context { now: target.now, value_bytes_max: store.value_bytes_max };
        // The first check may come only after a slow command has used up the lease.
        let clock = if store.scripts.needs_quorum { store.scripts.clock.as_ref() } else { None };

        Self {
            started_ms: clock.map(|clock| clock() / 1_000),
            initial_bytes: store.memory_bytes() + store.data.undo_bytes(),
            store,
            writes: SmallVec::new(),
            messages: Vec::new(),
            undeclared: BTreeSet::new(),
            needs_new_lease: false,
            needs_locks: false,
            needs_time: false,
            target,
            op,
            call,
            inputs,
            rng: SmallRng::seed_from_u64(inputs.seed),
            calls: Calls::new(op, call, context),
            declared: None,
            effect_bytes: 0,
            timer: Timer::default(),
        }
    }

    /// The error that asks for another run, if one is needed.
    pub(super) fn rerun(&self) -> Option<ErrorText> {
        if self.needs_locks || self.needs_time && self.store.scripts.may_need_locks {
            return Some(NEEDS_LOCKS.into());
        }
        // Most key names do not depend on the time, so the second run still gets the current one.
        let inputs = RunInputs { time_us: self.call.inputs.and(self.inputs.time_us), ..self.inputs };
        (self.needs_new_lease || !self.undeclared.is_empty()).then(|| rerun_with(inputs, &self.undeclared))
    }

    /// Stops a script that needs other stores. It fails with `error` unless the router can run it as a transaction.
    fn leave_store(&mut self, error: String) -> ErrorText {
        self.needs_locks = self.store.scripts.may_need_locks;
        error.into()
    }

    fn request(&mut self, request: Request, replies: &mut ReplyBuf, out: &mut Vec<u8>) -> Result<(), ErrorText> {
        let mut combined = ReplyBuf::new(replies.wire());
        match request {
            Request::One(op) => return self.execute(&op, replies).map(|()| copy_reply(replies, 0, out)),
            Request::Many(Gather::SetAllIfAbsent, sets) => {
                self.execute_steps(&steps::set_all_steps(sets), replies)?;
                steps::set_all_reply(replies, 0..replies.replies(), &mut combined);
            }
            Request::Many(gather, ops) => {
                return self.execute_steps(&ops, replies).map(|()| combine(gather, replies, out));
            }
            Request::Several(command) => {
                self.execute_steps(&steps::steps(&command), replies)?;
                match *command {
                    MultiKeyCommand::Lcs { ask, .. } => combined.push_value(&self.lcs(replies, ask)?),
                    _ => steps::reply(replies, 0..replies.replies(), &command, &mut combined),
                }
            }
            Request::Cluster(ClusterOp::Wait { .. }) => combined.push_value(&Value::Int(0)),
            Request::Cluster(op) if self.store.scripts.is_in_main_shard && self.is_in_shard(&op) => {
                combined.push_value(&self.execute_on_databases(&op)?);
            }
            Request::Cluster(op) if op.swapped().is_some() && !self.is_in_shard(&op) => {
                combined.push_value(&Value::error(database_op::swap_refusal(self.store.policy.keyspaces())));
            }
            Request::Cluster(op) => combined.push_value(&self.list(&op)?),
        }

        copy_reply(&combined, 0, out);
        Ok(())
    }

    fn list(&mut self, op: &ClusterOp) -> Result<Value, ErrorText> {
        let Some(query) = KeyQuery::of_read(op) else { return Err(self.leave_store(CANNOT_LIST.into())) };
        if !self.may_access_all() || self.store.policy.keyspaces().has_strong() {
            let prefix = query.literal_prefix();
            if self.store.policy.keyspaces().group_of_prefix(query.database, &prefix).is_none() {
                return Err(self.leave_store(CANNOT_LIST.into()));
            }
            generic::check_key(&prefix)?;
            self.admit(&database::stored_key(query.database, &prefix))?;
        }
        self.check_time()?;
        Ok(self.store.list(op, query, self.rng.random(), self.target.now))
    }

    fn is_in_shard(&self, op: &ClusterOp) -> bool {
        database_op::is_in_shard(op, self.store.policy.keyspaces())
    }

    /// Flushes and swaps change one key at a time, so that they can be undone with the script.
    fn execute_on_databases(&mut self, op: &ClusterOp) -> Result<Value, ErrorText> {
        let is_slow = self.store.is_slow_on_databases(op) || op.writes() && self.store.len() > UNDECLARED_MAX;
        if self.store.scripts.may_change_thread && is_slow {
            self.needs_time = true;
            return Err(TIME_LIMIT.into());
        } else if let Some(query) = KeyQuery::of_read(op) {
            self.check_time()?;
            return Ok(self.store.list(op, query, self.rng.random(), self.target.now));
        } else if let Some(pair) = op.swapped() {
            self.store.swap_key_by_key(pair, self.target.now)?;
            let affected_keys = self.store.keys_in(&pair).into_iter().flat_map(|key| [swapped_key(pair, &key), key]);
            for key in affected_keys {
                // This wakes the clients that are blocked on the key.
                self.writes.push((key, Entry { version: Version::ZERO, body: Body::Tombstone }));
            }
            self.check_memory(0)?;
        } else {
            for key in self.store.keys_in(&selected(database_op::query(op).map(|query| query.database))) {
                // Unlike `DEL`, this emits no keyspace event.
                self.execute(&Op::new(key, OpKind::Renaming(RenameStep::Delete)), &mut ReplyBuf::default())?;
            }
        }
        self.store.invalidate_all();
        Ok(Value::OK)
    }

    fn lcs(&mut self, replies: &ReplyBuf, options: LcsOptions) -> Result<Value, ErrorText> {
        const PAIRS_PER_CHECK: usize = 64 * 1024;
        if steps::failed(replies, 0..2).is_some() {
            return Ok(Value::error(steps::LCS_WRONG_TYPE));
        }
        let [a, b] = [0, 1].map(|n| steps::bulk(replies, n).unwrap_or_default());
        let bytes = Lcs::table_bytes(a.len(), b.len()).filter(|bytes| *bytes <= options.table_bytes_max);
        self.store.check_copies(1, bytes.ok_or(MEMORY_LIMIT)?)?;
        let mut lcs = Lcs::new(&a, &b);
        while lcs.fill(PAIRS_PER_CHECK) {
            self.check_time()?;
        }
        Ok(lcs.reply(options.want))
    }

    /// Executes operations of which one can skip the next ones.
    fn execute_steps(&mut self, ops: &[Op], replies: &mut ReplyBuf) -> Result<(), ErrorText> {
        let mut sequence = Sequence::new(true);
        while let Some(n) = sequence.next(self.store, ops, replies) {
            self.execute(&ops[n], replies).and_then(|()| self.check_time()).inspect_err(|_| {
                self.store.take_skip();
                self.store.clear_register();
            })?;
        }
        Ok(())
    }

    fn execute(&mut self, op: &Op, replies: &mut ReplyBuf) -> Result<(), ErrorText> {
        if self.store.scripts.may_change_thread && self.store.is_slow(op) {
            self.needs_time = true;
            return Err(TIME_LIMIT.into());
        }

        self.admit(&op.key)?;
        let is_first_key = op.key == self.target.key.bytes;
        let target = if is_first_key { self.target } else { self.store.target(&op.key, self.target.now) };
        for key in generic::other_stored_keys(op) {
            self.admit(&key)?;
        }
        // An undeclared key can have a hook, whose event needs memory too.
        if self.store.may_be_observed(op) {
            self.store.begin_observed(op, self.target.now)?;
        }

        self.store.scripts.visited = Some(Vec::new());
        let needs_values = self.store.records_changes();
        std::mem::swap(&mut self.rng, self.store.execution.rng());
        self.store.execute_nested_on(target, op, replies, &mut |key, entry| {
            self.effect_bytes += key.len() + size_of::<(Bytes, Entry)>();
            let entry = entry.to_entry_with(|value| {
                // Without a log or replicas, a small change to a large string is reported whole.
                self.effect_bytes += if needs_values { value.len() } else { value.len().min(op.value.len()) };
                if needs_values { self.calls.arena.copy(value) } else { Bytes::new() }
            });
            self.writes.push((if key == op.key { op.key.clone() } else { self.calls.arena.copy(key) }, entry));
        });
        std::mem::swap(&mut self.rng, self.store.execution.rng());

        for key in self.store.scripts.visited.take().iter().flatten() {
            self.admit(key)?;
        }

        // Redis never fails for lack of memory after a script's first write, so scripts do not expect to end halfway.
        if !self.writes.is_empty()
            && replies.error(replies.replies() - 1).is_some_and(|error| error.kind == Kind::OutOfMemory)
        {
            return Err(OUT_OF_MEMORY.into());
        }
        self.check_memory(replies.remaining())
    }

    /// Returns true if this store has every key outside strong keyspaces.
    fn may_access_all(&self) -> bool {
        self.store.scripts.may_need_locks && self.store.has_all_keys()
    }

    /// Checks that the script can access a stored key here.
    fn admit(&mut self, key: &Bytes) -> Result<(), ErrorText> {
        if is_system(key) {
            return Err(database::RESERVED_KEY.into());
        }

        let may_access = self.may_access_all() && self.store.policy.keyspaces().group_of(key).is_none();
        if may_access && !self.store.has_cold() {
            return Ok(());
        }
        if !may_access && !self.store.scripts.is_in_main_shard && is_keyless(self.op) {
            self.undeclared.insert(key.clone());
            return Err(self.leave_store(RERUN.into()));
        }
        if *key == self.op.key {
            return Ok(());
        }

        let store = &*self.store;
        let partition = Partition::of(key);
        if !may_access && store.policy.keyspaces().scope(key) != store.policy.keyspaces().scope(&self.op.key) {
            return Err(self.leave_store(store.policy.keyspaces().cross_slot([&self.op.key, key])));
        }

        let is_cold = store.has_cold() && store.is_cold(key).is_some();
        let needs_quorum = store.scripts.needs_quorum
            || store.policy.is_replicated() && store.policy.keyspaces().immutable(key).is_some();
        if is_cold || needs_quorum || store.may_lack_values(partition) && store.is_unknown(key) {
            let declared = self.declared.get_or_insert_with(|| generic::stored_keys(self.op).collect());
            if is_cold || !declared.contains(key) {
                if declared.len() + self.undeclared.len() >= UNDECLARED_MAX {
                    self.undeclared.clear();
                    return Err(format!(
                        "ERR the script exceeded the limit of {UNDECLARED_MAX} keys, nothing was done"
                    )
                    .into());
                }
                self.effect_bytes += key.len();
                self.undeclared.insert(key.clone());
            }
        }

        if is_cold { Err(RERUN.into()) } else { Ok(()) }
    }

    fn check_memory(&self, reply_bytes: usize) -> Result<(), ErrorText> {
        let held =
            (self.store.memory_bytes() + self.store.data.undo_bytes()).saturating_sub(self.initial_bytes) + reply_bytes;
        if held <= HELD_BYTES_MAX && self.effect_bytes <= ATOMIC_BATCH_BYTES_MAX {
            Ok(())
        } else {
            Err(MEMORY_LIMIT.into())
        }
    }
}

fn copy_reply(replies: &ReplyBuf, n: usize, out: &mut Vec<u8>) {
    for slice in replies.slices(n..n + 1) {
        out.extend_from_slice(slice);
    }
}

/// Builds the reply of a command such as `DEL` or `MGET` from those of its operations.
fn combine(gather: Gather, replies: &ReplyBuf, out: &mut Vec<u8>) {
    let all = 0..replies.replies();
    let wire = replies.wire();
    match (gather, steps::failed(replies, all.clone())) {
        (Gather::Array, _) => {
            header(out, b'*', all.len());
            for n in all {
                // `MGET` treats a key of another type as absent.
                if replies.kind(n) == Some(ReplyKind::Error) {
                    Value::Null.encode(wire, out)
                } else {
                    copy_reply(replies, n, out)
                }
            }
        }
        (_, Some(n)) => copy_reply(replies, n, out),
        (Gather::Sum, None) => {
            let count = |n| if let Some(ReplyKind::Int(count)) = replies.kind(n) { count } else { 0 };
            Value::Int(all.map(count).sum()).encode(wire, out);
        }
        (Gather::AllOk | Gather::SetAllIfAbsent, None) => Value::OK.encode(wire, out),
    }
}
