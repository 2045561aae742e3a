//! Executes operations on the store. Redis commands are implemented in `protocol::commands` and run through
//! `transaction`.

mod item;
mod steps;
mod transaction;

use std::borrow::Cow;

use crate::base::counters::Counter;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::UnixMs;
use crate::base::item::ItemAct;
use crate::base::marks::Marks;
use crate::base::op::{Act, Expiry, Op, Renaming, SetAnswer, When, absolute};
use crate::base::reply::{ReplyRef, ReplySink};
use crate::protocol::commands::store::send;
use crate::protocol::commands::strings::Set;
use crate::protocol::commands::{bits, conditions, expiry, generic, keys, numbers, objects, strings};

use super::ahead::Aim;
use super::entries::Key;
use super::packed::{ContentBody, PackedRef, Value};
use super::store::{OutOfMemory, Store};
pub(super) use steps::Hand;
use transaction::KeyTransaction;

const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// A callback that receives the key and its new entry after every change.
pub(super) trait Mutated: FnMut(&[u8], EntryRef<'_>) {}
impl<F: FnMut(&[u8], EntryRef<'_>)> Mutated for F {}

/// The table, key and time of the running operation.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    table: usize,
    key: Key<'a>,
    now: UnixMs,
}

impl Store {
    /// Executes `op` at `now` and sends one reply to `sink`. If the key changes, `mutated` receives the new value or
    /// tombstone to replicate. An error reply means that nothing changed.
    pub fn execute(
        &mut self,
        op: &Op,
        now: UnixMs,
        sink: &mut impl ReplySink,
        mutated: &mut impl FnMut(&[u8], EntryRef<'_>),
    ) {
        let (table, key) = self.find(&op.key);
        self.execute_at(Aim { table: table as u32, hash: key.hash }, op, now, sink, mutated);
    }

    /// Like [`Store::execute`], with the key location precomputed by [`Store::aim`].
    pub fn execute_at(
        &mut self,
        aim: Aim,
        op: &Op,
        now: UnixMs,
        sink: &mut impl ReplySink,
        mutated: &mut impl FnMut(&[u8], EntryRef<'_>),
    ) {
        if self.notices.is_on() {
            self.execute_noticed(aim, op, now, sink, mutated);
        } else {
            self.execute_unnoticed(aim, op, now, sink, mutated);
        }
    }

    /// Like [`Store::execute_at`], but does not queue keyspace events.
    #[inline]
    pub(super) fn execute_unnoticed(
        &mut self,
        aim: Aim,
        op: &Op,
        now: UnixMs,
        sink: &mut impl ReplySink,
        mutated: &mut impl FnMut(&[u8], EntryRef<'_>),
    ) {
        let to = Target { table: aim.table as usize, key: Key { bytes: &op.key, hash: aim.hash }, now };
        // Another replica may still have a key that this cache has evicted. Its copy must not survive the invalidation.
        let may_be_evicted = (self.replicated && self.is_cache() && invalidates(op) && self.glance(to).is_none())
            .then(|| self.tables[to.table].version(to.key));
        self.dispatch(to, op, sink, mutated);
        if may_be_evicted.is_some_and(|version| version == self.tables[to.table].version(to.key)) {
            self.remove(to, mutated);
        }
    }

    /// Runs `GET` and unconditional `SET` directly: one table lookup, and no intermediate reply.
    #[inline]
    fn dispatch(&mut self, to: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: &mut impl Mutated) {
        match op.act {
            Act::Get => self.get(to, sink),
            Act::Set { expiry, when: When::Always, answer: SetAnswer::Done, flags }
                if !matches!(expiry, Expiry::Keep) && !self.notices.is_on() =>
            {
                let expires_at = if let Expiry::Until(at) = expiry { Some(absolute(at, to.now)) } else { None };
                sink.reply(match self.store(to, Value::Owned(&op.value), expires_at, flags, mutated) {
                    Ok(()) => ReplyRef::Ok,
                    Err(OutOfMemory) => error(OUT_OF_MEMORY),
                });
            }
            _ => self.run_command(to, op, sink, mutated),
        }
    }

    /// Maps each operation kind to its implementation. New commands use [`Act::Command`] and need no entry here.
    #[inline(never)]
    fn run_command(&mut self, to: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: &mut impl Mutated) {
        let tx = &mut KeyTransaction { store: self, target: to, mutated };
        let result = match op.act {
            Act::Command { .. } => generic::run(tx, op),
            Act::Set { expiry, when, answer, flags } => {
                strings::run_set(tx, Set { expiry, answer, flags }, when, &op.value)
            }
            Act::SetIf { expiry, comparison, answer, operand_bytes } => {
                strings::run_set_if(tx, Set { expiry, answer, flags: 0 }, comparison, operand_bytes, &op.value)
            }
            Act::GetDel => strings::run_getdel(tx),
            Act::GetEx { expiry } => strings::run_getex(tx, expiry),
            Act::Append => strings::run_append(tx, &op.value),
            Act::Strlen => strings::run_strlen(tx),
            Act::GetRange { start, end } => strings::run_getrange(tx, start, end),
            Act::SetRange { offset } => strings::run_setrange(tx, offset, &op.value),
            Act::Incr { by } => numbers::run_incr(tx, by),
            Act::IncrFloat => numbers::run_incrbyfloat(tx, &op.value),
            Act::Exists => keys::run_exists(tx),
            Act::Touch => keys::run_touch(tx),
            Act::Type => keys::run_type(tx),
            Act::Delete => keys::run_del(tx),
            Act::Renaming(Renaming::Delete) => keys::run_delete(tx, None),
            Act::Renaming(Renaming::Depart) => keys::run_delete(tx, Some("rename_from")),
            Act::Ttl { ms, absolute } => expiry::run_ttl(tx, ms, absolute),
            Act::Expire { at, when } => expiry::run_expire(tx, at, when),
            Act::Persist => expiry::run_persist(tx),
            Act::DeleteIf { comparison } => conditions::run_delete_if(tx, comparison, &op.value),
            Act::Digest => conditions::run_digest(tx),
            Act::GetBit { at } => bits::run_getbit(tx, at),
            Act::SetBit { at, on } => bits::run_setbit(tx, at, on),
            Act::BitCount { start, end, unit } => bits::run_bitcount(tx, start, end, unit),
            Act::BitPos { on, open, start, end, unit } => bits::run_bitpos(tx, on, open, start, end, unit),
            Act::BitField | Act::BitFieldGet => bits::run_bitfield(tx, &op.value, op.act.writes()),
            Act::Describe { aspect } => objects::run_describe(tx, aspect),
            // These operations use store internals and write their own replies.
            Act::Get => return self.get(to, sink),
            Act::Look => return self.look(to, sink),
            Act::Unchanged { since } => return self.unchanged(to, since, sink),
            Act::Absent { skip } => return self.absent(to, skip, sink),
            Act::Whole => return self.whole(to, sink),
            Act::Load { skip } | Act::Renaming(Renaming::Load { skip }) => return self.load(to, skip, sink),
            Act::Fold(how) => return self.fold(to, how, sink),
            Act::Unload { skip } | Act::Renaming(Renaming::Unload { skip }) => {
                return self.unload(to, skip, sink, mutated);
            }
            Act::Item(act) => return self.item(to, act, &op.value, sink, mutated),
        };
        send(&result, sink);
    }

    #[inline]
    fn get(&mut self, to: Target<'_>, sink: &mut impl ReplySink) {
        let found = self.value(to).map(|live| sink.reply(bulk(live))).is_some();
        if !found {
            sink.reply(ReplyRef::Null);
        }
        self.count_lookup(found);
    }

    /// Returns the value and marks it as recently used.
    fn value(&mut self, to: Target<'_>) -> Option<PackedRef<'_>> {
        self.read(to.table, to.key, to.now, true)
    }

    /// Returns the value without marking it as used.
    fn glance(&mut self, to: Target<'_>) -> Option<PackedRef<'_>> {
        self.read(to.table, to.key, to.now, false)
    }

    fn count_lookup(&mut self, hit: bool) {
        self.counters.inc(if hit { Counter::Hits } else { Counter::Misses });
    }

    /// Stores a value and reports the change. An expiry time in the past deletes the key.
    fn store(
        &mut self,
        to: Target<'_>,
        value: Value<'_>,
        deadline: Option<UnixMs>,
        flags: u32,
        mutated: &mut impl Mutated,
    ) -> Result<(), OutOfMemory> {
        if deadline.is_some_and(|deadline| deadline <= to.now) {
            self.remove(to, mutated);
            return Ok(());
        }
        let marks = Marks::of(flags);
        let version = self.write(to.table, to.key, ContentBody::Live { value, deadline, marks }, to.now)?;
        mutated(to.key.bytes, EntryRef { version, body: BodyRef::Live { value: value.bytes(), deadline, marks } });
        Ok(())
    }

    /// Deletes the key and reports the change.
    fn remove(&mut self, to: Target<'_>, mutated: &mut impl Mutated) {
        let version = self.delete(to.table, to.key, to.now);
        mutated(to.key.bytes, EntryRef { version, body: BodyRef::Tombstone });
    }
}

/// Returns true for operations that delete or replace an existing value but may do nothing if the key is absent.
fn invalidates(op: &Op) -> bool {
    match op.act {
        Act::Delete | Act::GetDel | Act::DeleteIf { .. } | Act::Expire { .. } | Act::SetIf { .. } => true,
        Act::Set { when, .. } => when == When::Present,
        Act::Item(act) => matches!(act, ItemAct::Remove | ItemAct::Store | ItemAct::Count),
        Act::Command { writes } => writes && generic::resolve(op).is_ok(),
        _ => false,
    }
}

/// The reply that carries a value, shared when it is large.
fn bulk(live: PackedRef<'_>) -> ReplyRef<'_> {
    live.shared().map_or_else(|| ReplyRef::Bulk(live.value()), ReplyRef::Shared)
}

fn error(text: &'static str) -> ReplyRef<'static> {
    ReplyRef::Error(Cow::Borrowed(text))
}
