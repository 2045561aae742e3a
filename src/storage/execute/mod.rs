//! Executes operations on the store. Redis commands are implemented in `commands` and run through `transaction`.

mod all_or_nothing;
mod causal;
pub(super) mod databases;
mod events;
mod immutable;
mod item;
mod listing;
mod prefetch;
mod replay;
mod script;
pub(super) mod sequence;
pub(super) mod slow;
mod steps;
mod transaction;

use std::borrow::Cow;

use super::store::{OUT_OF_MEMORY, OutOfMemory, Store, Target};
use super::table::{ContentBody, KeyLocation, PackedRef, Value};
use super::write::Mutated;
use crate::base::counters::Counter;
use crate::base::database::RESERVED_KEY;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::item::ItemOpKind;
use crate::base::limits::HUGE_VALUE_BYTES;
use crate::base::memory::ARGUMENT_COPIES;
use crate::base::metadata::ItemMetadata;
use crate::base::op::{Expiry, Op, OpKind, RenameStep, SetReply, When};
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink, Wire};
use crate::base::system_key::is_system;
use crate::commands::properties::Span;
use crate::commands::replay::NAME as REPLAY;
use crate::commands::store::{WRONG_TYPE, send};
use crate::commands::strings::{self, Set};
use crate::commands::{self, bits, conditions, dispatch, expiry, generic, keys, numbers, objects, untouched};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::writer::ReplyWriter;

use transaction::KeyTransaction;

/// The result of an operation, or the error to reply with.
type Outcome<T = ()> = Result<T, &'static str>;

/// Like [`Mutated`]. Only the path of a plain `SET` is generic over it, so that other operations are compiled once.
trait Report: FnMut(&[u8], EntryRef<'_>) {}

impl<F: FnMut(&[u8], EntryRef<'_>)> Report for F {}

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
        self.execute_on(self.target(&op.key, now), op, sink, mutated);
    }

    /// Like [`Store::execute`], with the key location precomputed by [`Store::prefetch_keys`].
    pub fn execute_at(
        &mut self,
        location: KeyLocation,
        op: &Op,
        now: UnixMs,
        sink: &mut impl ReplySink,
        mutated: &mut impl FnMut(&[u8], EntryRef<'_>),
    ) {
        self.execute_on(Target::at(location, &op.key, now), op, sink, mutated);
    }

    #[inline]
    fn execute_on(&mut self, to: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: &mut impl Report) {
        if self.needs_guard(op) {
            return self.execute_guarded(to, op, sink, mutated);
        }
        self.execute_unguarded(to, op, sink, mutated);
    }

    /// [`Store::execute`], compiled once for all uses within the store.
    pub(super) fn execute_nested(&mut self, op: &Op, now: UnixMs, replies: &mut ReplyBuf, mutated: Mutated<'_>) {
        self.execute_nested_on(self.target(&op.key, now), op, replies, mutated);
    }

    pub(super) fn execute_nested_on(&mut self, to: Target<'_>, op: &Op, out: &mut ReplyBuf, mut mutated: Mutated<'_>) {
        self.execute_on(to, op, out, &mut mutated);
    }

    #[inline(always)]
    fn execute_unguarded(&mut self, to: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: &mut impl Report) {
        if !self.policy.keyspaces().is_empty()
            && generic::stored_keys(op).any(|key| self.policy.keyspaces().is_causal(&key))
            && !has_nested_commands(op)
        {
            self.execute_causal(to, op, sink, mutated);
        } else {
            self.execute_plain(to, op, sink, mutated);
        }
    }

    #[inline]
    fn execute_plain(&mut self, to: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: &mut impl Report) {
        if self.data.events.is_enabled() && !matches!(op.act, OpKind::System { .. } | OpKind::Command { .. }) {
            self.execute_with_events(to, op, sink, mutated);
        } else {
            self.execute_quietly(to, op, sink, mutated);
        }
    }

    /// Executes an operation without completing its keyspace events.
    #[inline]
    fn execute_quietly(&mut self, target: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: &mut impl Report) {
        // GET and unconditional SET run directly: one table lookup, and no intermediate reply.
        match op.act {
            OpKind::Get => self.get(target, sink),
            _ if is_system(&op.key) && !matches!(op.act, OpKind::System { .. }) => sink.reply(error(RESERVED_KEY)),
            OpKind::Set { expiry, when: When::Always, answer: SetReply::Done, flags }
                if !matches!(expiry, Expiry::Keep) && !self.data.events.is_enabled() =>
            {
                let expires_at =
                    if let Expiry::Until(at) = expiry { Some(self.wall.deadline(at, target.now)) } else { None };
                sink.reply(
                    match self.store(target, Value::Owned(&op.value), expires_at, ItemMetadata::of(flags), mutated) {
                        Ok(_) => ReplyRef::Ok,
                        Err(OutOfMemory) => error(OUT_OF_MEMORY),
                    },
                );
            }
            OpKind::Command { .. } => match generic::name(op) {
                Some(commands::eval::NAME) => self.run_script(target, op, sink, mutated),
                Some(untouched::NAME) => forward(&self.run_untouched(op, target.now, sink.encoding(), mutated), sink),
                Some(REPLAY) => self.run_replay(target, op, sink, mutated),
                _ => self.run_generic(target, op, sink, mutated),
            },
            _ => self.run_command(target, op, sink, mutated),
        }
    }

    #[cold]
    fn run_untouched(&mut self, op: &Op, now: UnixMs, wire: Wire, mutated: Mutated<'_>) -> ReplyBuf {
        let mut reply = ReplyBuf::new(wire);
        self.reads.is_untouched = true;
        match untouched::inner(op) {
            Some(read) => self.execute_nested(&read, now, &mut reply, mutated),
            None => reply.reply(error("ERR malformed operation")),
        }
        self.reads.is_untouched = self.reads.is_on_follower;
        reply
    }

    #[inline(never)]
    fn run_command(&mut self, target: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: Mutated<'_>) {
        if needs_string(op) && self.holds_collection(target) {
            return sink.reply(error(WRONG_TYPE));
        }
        // Another replica may still have a key that this cache has evicted. Its copy must not survive the invalidation.
        let is_cached = self.policy.is_replicated() && self.policy.may_evict(&op.key);
        let may_be_evicted = is_cached && invalidates(op) && self.peek_value(target).is_none();
        let before = may_be_evicted.then(|| self.data.tables[target.table].version(target.key));
        let mut failed = false;
        self.dispatch(target, op, sink, mutated, &mut failed);
        if !failed && before.is_some_and(|version| version == self.data.tables[target.table].version(target.key)) {
            self.remove(target, mutated);
        }
    }

    #[inline(never)]
    fn run_generic(&mut self, target: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: Mutated<'_>) {
        let mut buffer = std::mem::take(&mut self.execution.reply_buffer);
        let mut args = generic::ArgRefs::new();
        let mut out = ReplyWriter::new(&mut buffer, sink.encoding());

        let result = dispatch::resolve(op, &mut args).and_then(|(command, run)| {
            let has_limit = self.memory.limit() > 0;
            if has_limit && command.needs_memory && !self.may_grow(target.table, target.key, op.value.len()) {
                self.counters.inc(Counter::OutOfMemory);
                return Err(OUT_OF_MEMORY.into());
            }
            if op.value.len() >= HUGE_VALUE_BYTES && command.needs_memory {
                self.check_copies(ARGUMENT_COPIES, op.value.len())?;
            }
            if has_limit && matches!(command.span, Span::SetStrings | Span::SetDocuments) {
                return self.run_all_or_nothing(target, mutated, &mut |tx| run(tx, &args, &mut out));
            }
            run(&mut KeyTransaction { store: self, target, mutated, is_generic: true }, &args, &mut out)
        });

        match result {
            Ok(()) if out.bytes().len() < HUGE_VALUE_BYTES => sink.reply_encoded(out.bytes(), out.kind()),
            Ok(()) => {
                let kind = out.kind();
                return sink.reply_owned(buffer.into(), kind);
            }
            Err(error) => send(&Err(error), sink),
        }
        self.execution.reuse_buffer(buffer);
    }

    /// Maps each operation kind to its implementation. New commands use [`OpKind::Command`] and need no entry here.
    /// Sets `failed` if a command returns an error.
    fn dispatch(
        &mut self,
        to: Target<'_>,
        op: &Op,
        sink: &mut impl ReplySink,
        mutated: Mutated<'_>,
        failed: &mut bool,
    ) {
        let tx = &mut KeyTransaction { store: self, target: to, mutated, is_generic: false };
        let result = match op.act {
            OpKind::Command { .. } => return self.run_generic(to, op, sink, mutated),
            OpKind::System { .. } => self.execute_system(op, to.now, mutated),
            OpKind::Set { expiry, when, answer, flags } => {
                strings::run_set(tx, Set { expiry, answer, flags }, when, &op.value)
            }
            OpKind::SetIf { expiry, comparison, answer, operand_bytes } => {
                strings::run_set_if(tx, Set { expiry, answer, flags: 0 }, comparison, operand_bytes, &op.value)
            }
            OpKind::GetDel => strings::run_getdel(tx),
            OpKind::GetEx { expiry } => strings::run_getex(tx, expiry),
            OpKind::Append => strings::run_append(tx, &op.value),
            OpKind::Strlen => strings::run_strlen(tx),
            OpKind::GetRange { start, end } => strings::run_getrange(tx, start, end),
            OpKind::SetRange { offset } => strings::run_setrange(tx, offset, &op.value),
            OpKind::Incr { by } => numbers::run_incr(tx, by),
            OpKind::IncrFloat => numbers::run_incrbyfloat(tx, &op.value),
            OpKind::Exists => keys::run_exists(tx),
            OpKind::Touch => keys::run_touch(tx),
            OpKind::Type => keys::run_type(tx),
            OpKind::Delete => keys::run_del(tx),
            OpKind::Renaming(RenameStep::Delete) => keys::run_delete(tx, None),
            OpKind::Renaming(RenameStep::Depart) => keys::run_delete(tx, Some("rename_from")),
            OpKind::Ttl { ms, absolute } => expiry::run_ttl(tx, ms, absolute),
            OpKind::Expire { at, when } => expiry::run_expire(tx, at, when),
            OpKind::Persist => expiry::run_persist(tx),
            OpKind::DeleteIf { comparison } => conditions::run_delete_if(tx, comparison, &op.value),
            OpKind::Digest => conditions::run_digest(tx),
            OpKind::GetBit { at } => bits::run_getbit(tx, at),
            OpKind::SetBit { at, on } => bits::run_setbit(tx, at, on),
            OpKind::BitCount { start, end, unit } => bits::run_bitcount(tx, start, end, unit),
            OpKind::BitPos { on, open, start, end, unit } => bits::run_bitpos(tx, on, open, start, end, unit),
            OpKind::BitField | OpKind::BitFieldGet => bits::run_bitfield(tx, &op.value, op.act.writes()),
            OpKind::Describe { aspect } => objects::run_describe(tx, aspect),
            // These operations use store internals and write their own replies.
            OpKind::Get => return self.get(to, sink),
            OpKind::Look => return self.watch_key(to, sink),
            OpKind::Unchanged { since } => return self.unchanged(to, since, sink),
            OpKind::Absent { skip } => return self.absent(to, skip, sink),
            OpKind::Whole => return self.whole(to, sink),
            OpKind::Load { skip } | OpKind::Renaming(RenameStep::Load { skip }) => return self.load(to, skip, sink),
            OpKind::Fold(how) => return self.fold(to, how, sink),
            OpKind::Unload { skip } | OpKind::Renaming(RenameStep::Unload { skip }) => {
                return self.unload(to, op.act, skip, sink, mutated);
            }
            OpKind::Item(kind) => return self.item(to, kind, &op.value, sink, mutated),
        };

        *failed = result.is_err();
        send(&result, sink);
    }

    #[inline]
    fn get(&mut self, target: Target<'_>, sink: &mut impl ReplySink) {
        let found = self.value(target).map(|live| sink.reply(bulk(live))).is_some();
        if !found {
            sink.reply(ReplyRef::Null);
        }
        self.count_lookup(found);
    }

    /// Returns the value and marks it as recently used.
    fn value(&mut self, target: Target<'_>) -> Option<PackedRef<'_>> {
        self.read(target.table, target.key, target.now, true)
    }

    /// Returns the value without marking it as used.
    fn peek_value(&mut self, target: Target<'_>) -> Option<PackedRef<'_>> {
        self.read(target.table, target.key, target.now, false)
    }

    fn holds_collection(&self, target: Target<'_>) -> bool {
        let entry = self.data.tables[target.table].peek(target.key);
        entry.is_some_and(|entry| entry.collection_type().is_some() && entry.is_visible(target.now))
    }

    fn count_lookup(&mut self, hit: bool) {
        self.counters.inc(if hit { Counter::Hits } else { Counter::Misses });
    }

    /// Stores a value and reports the change. An expiry time in the past deletes the key.
    fn store(
        &mut self,
        target: Target<'_>,
        value: Value<'_>,
        deadline: Option<UnixMs>,
        marks: ItemMetadata,
        mut mutated: impl FnMut(&[u8], EntryRef<'_>),
    ) -> Result<Version, OutOfMemory> {
        if deadline.is_some_and(|deadline| deadline <= target.now) {
            return Ok(self.remove(target, &mut mutated));
        }
        let version = self.write(target, ContentBody::Live { value, deadline, marks })?;
        mutated(target.key.bytes, EntryRef { version, body: BodyRef::Live { value: value.bytes(), deadline, marks } });
        Ok(version)
    }
}

/// Returns true for a script or a replay. The rules of keyspaces apply to each of its commands instead.
fn has_nested_commands(op: &Op) -> bool {
    matches!(generic::name(op), Some(commands::eval::NAME | REPLAY))
}

/// Returns true for operations that delete or replace an existing value but may do nothing if the key is absent.
fn invalidates(op: &Op) -> bool {
    match op.act {
        OpKind::Delete | OpKind::GetDel | OpKind::DeleteIf { .. } | OpKind::Expire { .. } | OpKind::SetIf { .. } => {
            true
        }
        OpKind::Set { when, .. } => when == When::Present,
        OpKind::Item(kind) => matches!(kind, ItemOpKind::Remove | ItemOpKind::Store | ItemOpKind::Count),
        // The deletion of a transient key.
        OpKind::System { .. } => !is_system(&op.key),
        _ => false,
    }
}

/// Returns true for operations that fail on a collection.
fn needs_string(op: &Op) -> bool {
    use OpKind::*;
    match op.act {
        Set { answer, .. } => answer == SetReply::Old,
        Get
        | Strlen
        | GetRange { .. }
        | GetDel
        | GetEx { .. }
        | Append
        | SetRange { .. }
        | Incr { .. }
        | IncrFloat
        | SetIf { .. }
        | DeleteIf { .. }
        | Digest
        | GetBit { .. }
        | SetBit { .. }
        | BitCount { .. }
        | BitPos { .. }
        | BitField
        | BitFieldGet => true,
        // These check the type themselves.
        Fold(_) | Item(_) => false,
        Exists
        | Type
        | Touch
        | Ttl { .. }
        | Delete
        | Expire { .. }
        | Persist
        | Describe { .. }
        | Look
        | Unchanged { .. }
        | Absent { .. }
        | Whole
        | Load { .. }
        | Unload { .. }
        | Renaming(_)
        | Command { .. }
        | System { .. } => false,
    }
}

/// The reply that carries a value, shared when it is large.
fn bulk(live: PackedRef<'_>) -> ReplyRef<'_> {
    if live.collection_type().is_some() {
        return error(WRONG_TYPE);
    }
    live.shared().map_or_else(|| ReplyRef::Bulk(live.value()), ReplyRef::Shared)
}

/// Sends the first reply of a buffer.
fn forward(replies: &ReplyBuf, sink: &mut impl ReplySink) {
    let kind = replies.kind(0).unwrap_or(ReplyKind::Value);
    match replies.whole_shared(0) {
        Some(whole) => sink.reply_owned(whole.clone(), kind),
        None => sink.reply_encoded(&replies.slices(0..1).collect::<Vec<_>>().concat(), kind),
    }
}

fn error(text: &'static str) -> ReplyRef<'static> {
    ReplyRef::Error(Cow::Borrowed(text))
}
