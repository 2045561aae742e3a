//! Conditional operations on a value and its metadata, used by memcached, HTTP and native clients. Follows memcached
//! 1.6's `do_store_item`, `do_add_delta` and meta command handlers.
//!
//! Memcached keeps an item's CAS value when it touches the item or grants a recache token. Here the entry needs a new
//! version for replication, so it stores the old CAS value explicitly.

use std::num::NonZeroU64;

use bytes::Bytes;

use super::{Mutated, OUT_OF_MEMORY, Target, error};
use crate::base::encoding::is_reserved_cas;
use crate::base::hlc::UnixMs;
use crate::base::item::{
    ItemOpKind, ItemOptions, ItemOutcome, ItemReply, ItemValue, Mode, Precondition, cas_unique, short_cas,
};
use crate::base::metadata::ItemMetadata;
use crate::base::number::{unsigned_prefix, unsigned_text};
use crate::base::op::Expiry;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::base::wall::WallOffset;
use crate::commands::store::WRONG_TYPE;
use crate::protocol::dump;
use crate::protocol::patch::Splice;
use crate::storage::store::{OutOfMemory, Store};
use crate::storage::table::{Header, PackedRef, Value, collection_of};

const MALFORMED: &str = "ERR malformed item options";

const RESERVED_CAS: &str = "ERR this CAS value is reserved for internal use";

struct ItemCall<'a, S> {
    target: Target<'a>,
    options: &'a ItemOptions,
    sink: &'a mut S,
    mutated: Mutated<'a>,
}

/// A copy of an item that is about to be modified.
struct ItemCopy {
    value: Bytes,
    was_hit: bool,
    state: Header,
}

impl Header {
    fn cas(&self) -> u64 {
        cas_unique(self.version, self.marks)
    }

    /// Returns the metadata with the current CAS value stored explicitly.
    fn with_explicit_cas(&self) -> ItemMetadata {
        ItemMetadata { cas: NonZeroU64::new(self.cas()), ..self.marks }
    }

    fn is(&self, only: Precondition) -> bool {
        match only {
            Precondition::Cas(cas) => cas == self.cas() || cas == short_cas(self.cas()),
            Precondition::Version(version) => version == self.version,
        }
    }

    /// Returns true if a mismatched CAS value is older than the item's. A value derived from a version must come from
    /// an earlier version of this key. Client-assigned values are compared numerically.
    fn is_newer_than(&self, only: Precondition) -> bool {
        match (only, self.marks.cas) {
            (Precondition::Cas(cas), Some(own)) if own.get() != self.version.cas_unique() => cas < own.get(),
            (Precondition::Cas(cas), _) => cas >> 63 == 0,
            (Precondition::Version(_), _) => true,
        }
    }

    /// Returns true if this request wins the recache token. `before` is its threshold for `expiry`.
    fn wins_recache(&self, expiry: Option<UnixMs>, before: Option<UnixMs>, now: UnixMs) -> bool {
        let is_due = match (before, expiry) {
            (Some(before), Some(deadline)) => seconds_left(deadline, now) < seconds_left(before, now),
            _ => false,
        };
        !self.marks.is_promised && (self.marks.is_stale || is_due)
    }

    fn reply<'a>(&self, outcome: ItemOutcome, now: UnixMs) -> ItemReply<ItemValue<'a>> {
        ItemReply {
            version: self.version,
            marks: self.marks,
            ttl_ms: self.deadline.map(|deadline| deadline.saturating_sub(now)),
            age_ms: now.saturating_sub(self.version.unix_ms()),
            ..ItemReply::only(outcome)
        }
    }
}

/// Treats a CAS value of 0 as no condition, as memcached does.
fn effective_condition(only: Option<Precondition>) -> Option<Precondition> {
    only.filter(|only| *only != Precondition::Cas(0))
}

/// The remaining time to live, rounded up to whole seconds as in memcached.
fn seconds_left(deadline: UnixMs, now: UnixMs) -> u64 {
    deadline.saturating_sub(now).div_ceil(1_000)
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("values are bounded far below 4 GiB")
}

impl Store {
    fn resolve(&self, expiry: Expiry, present: Option<UnixMs>, now: UnixMs) -> Option<UnixMs> {
        match expiry {
            Expiry::Keep => present,
            Expiry::Clear => None,
            Expiry::Until(at) => Some(self.wall.deadline(at, now)),
        }
    }

    pub(super) fn item(
        &mut self,
        target: Target<'_>,
        kind: ItemOpKind,
        value: &Bytes,
        sink: &mut impl ReplySink,
        mutated: Mutated<'_>,
    ) {
        match kind {
            ItemOpKind::Read => return self.item_read(target, true, false, sink),
            ItemOpKind::Peek => {
                let ItemOptions { bare, unseen, .. } = ItemOptions::split(value).unwrap_or_default().1;
                let wall = self.wall;
                if unseen && let Some(live) = self.peek_value(target).filter(|live| live.collection_type().is_some()) {
                    return reply_dump(live, bare, target.now, wall, sink);
                }
                return self.item_read(target, false, bare, sink);
            }
            _ => {}
        }

        let Some((data, options)) = ItemOptions::split(value) else { return sink.reply(error(MALFORMED)) };
        if options.cas.is_some_and(|cas| is_reserved_cas(cas.get())) {
            return sink.reply(error(RESERVED_CAS));
        }
        if needs_string(kind, &options) && self.holds_collection(target) {
            return sink.reply(error(WRONG_TYPE));
        }

        let call = ItemCall { target, options: &options, sink: &mut *sink, mutated };
        let done = match kind {
            ItemOpKind::Read | ItemOpKind::Peek => Ok(()),
            ItemOpKind::Fetch => self.item_fetch(call, true),
            ItemOpKind::Touch => self.item_fetch(call, false),
            ItemOpKind::Put => self.item_put(call, &data),
            ItemOpKind::Store => self.item_store(call, &data),
            ItemOpKind::Remove => self.item_remove(call),
            ItemOpKind::Count => self.item_count(call),
        };
        if let Err(OutOfMemory) = done {
            sink.reply(error(OUT_OF_MEMORY));
        }
    }

    pub(super) fn item_read(&mut self, target: Target<'_>, is_use: bool, bare: bool, sink: &mut impl ReplySink) {
        let at = self.locate(target.table, target.key, target.now, is_use);
        self.count_lookup(at.is_some());
        let tables = &mut self.data.tables;
        let table = target.table;
        let Some((was_hit, live)) = at.and_then(|at| {
            let was_hit = if is_use { tables.mark_hit(table, at) } else { tables[table].at(at)?.was_hit() };
            Some((was_hit, tables[table].at(at)?))
        }) else {
            return sink.reply(ReplyRef::Null);
        };
        if live.collection_type().is_some() {
            return sink.reply(error(WRONG_TYPE));
        }
        let value = || live.shared().map_or_else(|| ItemValue::Copied(live.value()), ItemValue::Shared);
        let reply = Header::of(live).reply(ItemOutcome::Done, target.now);
        let len = length(live.value_bytes());
        let value = (!bare).then(value);
        sink.reply(ReplyRef::Item(&ItemReply { was_hit, len, value, ..reply }));
    }

    fn item_fetch(&mut self, call: ItemCall<'_, impl ReplySink>, may_win: bool) -> Result<(), OutOfMemory> {
        let ItemCall { target, options, sink, mutated } = call;
        let is_use = !options.unseen;
        let state = self.peek_value(target).map(Header::of);
        let (deadline, won) = match state {
            Some(state) => {
                let deadline = self.resolve(options.expiry, state.deadline, target.now);
                let before = options.recache.map(|time| self.wall.deadline(time, target.now));
                let expiry = if options.recache_last { deadline } else { state.deadline };
                (deadline, may_win && state.wins_recache(expiry, before, target.now))
            }
            None => (None, false),
        };

        match (state, options.vivify) {
            (None, Some(expiry)) => return self.item_vivify(ItemCall { target, options, sink, mutated }, expiry),
            (Some(_), _) if won || options.expiry != Expiry::Keep => {}
            _ => {
                self.item_read(target, is_use, options.bare, sink);
                return Ok(());
            }
        }

        if is_use {
            self.value(target);
        }
        let Some(ItemCopy { value, was_hit, state }) = self.present(target) else {
            unreachable!("the item was found above");
        };
        self.count_lookup(true);

        let marks = state.with_explicit_cas();
        let after = ItemMetadata { is_promised: marks.is_promised || won, ..marks };
        let version = self.write_patch(target, &[], deadline, after, mutated)?;
        self.keep_hit(target.table, target.key, was_hit || is_use);

        let reply = ItemReply { version, marks, won, was_hit, ..state.reply(ItemOutcome::Done, target.now) };
        let len = length(value.len());
        let value = (!options.bare).then_some(ItemValue::Shared(&value));
        sink.reply(ReplyRef::Item(&ItemReply { len, value, ..reply }));
        Ok(())
    }

    /// Creates an empty item on a miss and grants the client the recache token.
    fn item_vivify(&mut self, call: ItemCall<'_, impl ReplySink>, expiry: Expiry) -> Result<(), OutOfMemory> {
        let ItemCall { target, options, sink, mutated } = call;
        self.count_lookup(false);
        let deadline = self.resolve(expiry, None, target.now);
        let marks = ItemMetadata { cas: options.cas, ..ItemMetadata::default() };
        let promised = ItemMetadata { is_promised: true, ..marks };
        let version = self.store(target, Value::Copied(b""), deadline, promised, mutated)?;
        self.keep_hit(target.table, target.key, !options.unseen);
        let reply = Header { version, deadline, marks }.reply(ItemOutcome::Created, target.now);
        let value = (!options.bare).then_some(ItemValue::Copied(b""));
        sink.reply(ReplyRef::Item(&ItemReply { won: true, value, ..reply }));
        Ok(())
    }

    fn item_put(&mut self, call: ItemCall<'_, impl ReplySink>, data: &Bytes) -> Result<(), OutOfMemory> {
        let ItemCall { target, options, sink, mutated } = call;
        let deadline = self.resolve(options.expiry, None, target.now);
        let marks = ItemMetadata { cas: options.cas, ..ItemMetadata::of(options.flags) };
        let version = self.store(target, Value::Owned(data), deadline, marks, mutated)?;
        let reply = Header { version, deadline, marks }.reply(ItemOutcome::Done, target.now);
        sink.reply(ReplyRef::Item(&ItemReply { len: length(data.len()), ..reply }));
        Ok(())
    }

    fn item_store(&mut self, call: ItemCall<'_, impl ReplySink>, data: &Bytes) -> Result<(), OutOfMemory> {
        let ItemCall { target, options, sink, mutated } = call;
        let joins = matches!(options.mode, Mode::Append | Mode::Prepend);
        let marks = ItemMetadata { cas: options.cas, ..ItemMetadata::of(options.flags) };

        let Some(state) = self.peek_value(target).map(Header::of) else {
            let expiry = match (options.mode, options.only, options.vivify) {
                (Mode::Set | Mode::Replace, Some(_), _) => return reply_outcome(ItemOutcome::Missing, sink),
                (Mode::Set | Mode::Add, ..) => options.expiry,
                (Mode::Append | Mode::Prepend, _, Some(expiry)) => expiry,
                (Mode::Replace | Mode::Append | Mode::Prepend, ..) => {
                    return reply_outcome(ItemOutcome::NotStored, sink);
                }
            };

            let deadline = self.resolve(expiry, None, target.now);
            let version = self.store(target, Value::Owned(data), deadline, marks, mutated)?;
            let reply = Header { version, deadline, marks }.reply(ItemOutcome::Created, target.now);
            sink.reply(ReplyRef::Item(&ItemReply { len: length(data.len()), ..reply }));
            return Ok(());
        };

        let mut deadline = self.resolve(options.expiry, None, target.now);
        let mut new_marks = marks;
        match (options.mode, options.only) {
            (Mode::Add, _) => {
                // As in memcached, a failed `add` marks the item as recently used.
                self.value(target);
                return reply_outcome(ItemOutcome::NotStored, sink);
            }
            (Mode::Set | Mode::Replace, Some(only)) if !state.is(only) => {
                if !options.stale || effective_condition(options.only).is_none() || !state.is_newer_than(only) {
                    return reply_mismatch(state, target.now, sink);
                }
                deadline = state.deadline;
                new_marks = ItemMetadata { is_stale: true, is_promised: state.marks.is_promised, ..marks };
            }
            (Mode::Append | Mode::Prepend, only) => {
                if effective_condition(only).is_some_and(|only| !state.is(only)) {
                    return reply_mismatch(state, target.now, sink);
                }
                deadline = state.deadline;
                new_marks.flags = state.marks.flags;
            }
            (Mode::Set | Mode::Replace, _) => {}
        }

        let (version, len) = if joins {
            let Some((splice, len)) = self.join(target, data, options) else {
                return reply_outcome(ItemOutcome::NotStored, sink);
            };
            (self.write_patch(target, &[splice], deadline, new_marks, mutated)?, len)
        } else {
            (self.store(target, Value::Owned(data), deadline, new_marks, mutated)?, data.len())
        };

        let reply = Header { version, deadline, marks: new_marks }.reply(ItemOutcome::Done, target.now);
        sink.reply(ReplyRef::Item(&ItemReply { len: length(len), ..reply }));
        Ok(())
    }

    /// Returns the splice that appends or prepends `data` and the resulting length, or `None` if that is too long.
    fn join<'d>(&mut self, target: Target<'_>, data: &'d [u8], options: &ItemOptions) -> Option<(Splice<'d>, usize)> {
        let limit = if options.bytes_max > 0 { options.bytes_max as usize } else { usize::MAX };
        let limit = limit.min(self.value_bytes_max);
        let len = self.peek_value(target)?.value().len();
        let offset = if options.mode == Mode::Append { len } else { 0 };
        (len + data.len() <= limit).then(|| (Splice::insert(offset, data), len + data.len()))
    }

    fn item_remove(&mut self, call: ItemCall<'_, impl ReplySink>) -> Result<(), OutOfMemory> {
        let ItemCall { target, options, sink, mutated } = call;
        let Some(state) = self.peek_value(target).map(Header::of) else {
            return reply_outcome(ItemOutcome::Missing, sink);
        };
        if options.only.is_some_and(|only| !state.is(only)) {
            return reply_mismatch(state, target.now, sink);
        }
        if !options.strip && !options.stale {
            self.remove(target, mutated);
            return reply_outcome(ItemOutcome::Done, sink);
        }

        let Some(present) = self.present(target) else { return reply_outcome(ItemOutcome::Missing, sink) };
        let mut deadline = state.deadline;
        let mut marks = state.marks;
        if options.strip {
            deadline = None;
            marks = ItemMetadata { cas: state.with_explicit_cas().cas, ..ItemMetadata::of(options.flags) };
        }
        if options.stale {
            marks = ItemMetadata { is_stale: true, is_promised: false, cas: None, ..marks };
        }
        marks.cas = options.cas.or(marks.cas);
        deadline = self.resolve(options.expiry, deadline, target.now);

        let value = if options.strip { Bytes::new() } else { present.value };
        let version = if options.strip {
            self.store(target, Value::Owned(&value), deadline, marks, mutated)?
        } else {
            self.write_patch(target, &[], deadline, marks, mutated)?
        };
        self.keep_hit(target.table, target.key, present.was_hit && !options.strip);

        let reply = Header { version, deadline, marks }.reply(ItemOutcome::Done, target.now);
        sink.reply(ReplyRef::Item(&ItemReply { len: length(value.len()), ..reply }));
        Ok(())
    }

    fn item_count(&mut self, call: ItemCall<'_, impl ReplySink>) -> Result<(), OutOfMemory> {
        let ItemCall { target, options, sink, mutated } = call;
        let mut digits = [0; 20];
        let Some(present) = self.present(target) else {
            let Some(expiry) = options.vivify else { return reply_outcome(ItemOutcome::Missing, sink) };
            let text = unsigned_text(options.initial, &mut digits);
            let deadline = self.resolve(expiry, None, target.now);
            let marks = ItemMetadata { cas: options.cas, ..ItemMetadata::default() };
            let version = self.store(target, Value::Copied(text), deadline, marks, mutated)?;
            let reply = Header { version, deadline, marks }.reply(ItemOutcome::Created, target.now);
            let value = (!options.bare).then_some(ItemValue::Copied(text));
            sink.reply(ReplyRef::Item(&ItemReply { len: length(text.len()), value, ..reply }));
            return Ok(());
        };

        let state = present.state;
        if present.value.is_empty() {
            return reply_outcome(ItemOutcome::NotNumber, sink);
        }
        if effective_condition(options.only).is_some_and(|only| !state.is(only)) {
            return reply_mismatch(state, target.now, sink);
        }
        let Some(number) = unsigned_prefix(&present.value) else { return reply_outcome(ItemOutcome::NotNumber, sink) };

        let counted =
            if options.down { number.saturating_sub(options.delta) } else { number.wrapping_add(options.delta) };
        let text = unsigned_text(counted, &mut digits);
        // A result that fits overwrites the old value in place, padded with spaces.
        let in_place = text.len() <= present.value.len();
        let mut padded = text.to_vec();
        padded.resize(text.len().max(present.value.len()), b' ');

        let kept = if in_place { state.marks } else { ItemMetadata::of(state.marks.flags) };
        let marks = ItemMetadata { cas: options.cas, ..kept };
        let deadline = self.resolve(options.expiry, state.deadline, target.now);
        let version = self.store(target, Value::Owned(&padded.into()), deadline, marks, mutated)?;
        self.keep_hit(target.table, target.key, present.was_hit && in_place);

        let reply = Header { version, deadline: state.deadline, marks }.reply(ItemOutcome::Done, target.now);
        let value = (!options.bare).then_some(ItemValue::Copied(text));
        sink.reply(ReplyRef::Item(&ItemReply { len: length(text.len()), value, ..reply }));
        Ok(())
    }

    /// Copies the current item. A large value is shared.
    fn present(&mut self, target: Target<'_>) -> Option<ItemCopy> {
        self.peek_value(target).map(|live| ItemCopy {
            value: live.shared().map_or_else(|| Bytes::copy_from_slice(live.value()), Bytes::clone),
            was_hit: live.was_hit(),
            state: Header::of(live),
        })
    }
}

/// Returns false if the operation only replaces or deletes the value, and so also applies to a collection.
fn needs_string(kind: ItemOpKind, options: &ItemOptions) -> bool {
    match kind {
        ItemOpKind::Put => false,
        ItemOpKind::Store | ItemOpKind::Remove => {
            options.stale
                || options.strip
                || matches!(options.mode, Mode::Append | Mode::Prepend)
                || matches!(options.only, Some(Precondition::Cas(_)))
        }
        ItemOpKind::Read | ItemOpKind::Peek | ItemOpKind::Fetch | ItemOpKind::Touch | ItemOpKind::Count => true,
    }
}

/// Replies with a collection's Trellis payload, or only with an estimate of its length.
fn reply_dump(live: PackedRef<'_>, bare: bool, now: UnixMs, wall: WallOffset, sink: &mut impl ReplySink) {
    let payload = match collection_of(live).filter(|_| !bare).map(|it| dump::pack_for_client(it, wall)).transpose() {
        Ok(payload) => payload,
        Err(text) => return sink.reply(error(text)),
    };
    let estimate = live.memory().max(live.value_bytes()).min(dump::COLLECTION_BYTES_MAX);
    let len = length(payload.as_ref().map_or(estimate, Bytes::len));
    let value = payload.as_ref().map(ItemValue::Shared);
    sink.reply(ReplyRef::Item(&ItemReply { len, value, ..Header::of(live).reply(ItemOutcome::Done, now) }));
}

fn reply_outcome(outcome: ItemOutcome, sink: &mut impl ReplySink) -> Result<(), OutOfMemory> {
    sink.reply(ReplyRef::Item(&ItemReply::only(outcome)));
    Ok(())
}

fn reply_mismatch(state: Header, now: UnixMs, sink: &mut impl ReplySink) -> Result<(), OutOfMemory> {
    sink.reply(ReplyRef::Item(&state.reply(ItemOutcome::Differs, now)));
    Ok(())
}
