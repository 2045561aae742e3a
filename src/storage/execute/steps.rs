//! Steps of transactions and multi-key commands: `WATCH` checks, conditional skips, and moving a value between keys.
//! The caller performs the skips; see [`Store::take_skip`].

use bytes::Bytes;

use super::transaction::KeyTransaction;
use super::{Mutated, OUT_OF_MEMORY, Target, error};
use crate::base::full_value::{COLLECTION_PREFIX, FullValue};
use crate::base::hlc::Version;
use crate::base::limits::{BITOP_BYTES_MAX, HUGE_VALUE_BYTES};
use crate::base::metadata::ItemMetadata;
use crate::base::op::{BitOp, OpKind};
use crate::base::reply::{ReplyRef, ReplySink};
use crate::base::watch::WatchedVersion;
use crate::commands::steps::BITOP_TOO_LARGE;
use crate::commands::store::{Transaction, WRONG_TYPE};
use crate::protocol::dump;
use crate::storage::state::Register;
use crate::storage::store::{OutOfMemory, Store};
use crate::storage::table::{Value, ValueCopy, collection_of};
use crate::storage::values::bitop::combine;

/// The skip count that aborts the rest of a transaction.
const SKIP_ALL: usize = usize::MAX;

impl Store {
    /// Clears the register at the end of a transaction.
    pub fn clear_register(&mut self) {
        self.execution.replace_register(Register::Empty);
    }

    /// Returns the number of following operations to skip, and resets it.
    pub fn take_skip(&mut self) -> usize {
        std::mem::take(&mut self.execution.skip)
    }

    pub(super) fn watch_key(&mut self, target: Target<'_>, sink: &mut impl ReplySink) {
        let mut seen = self.seen(target);
        if !seen.live {
            let version = self.data.watched.watch(target.key.hash, seen.version(), target.now);
            seen = WatchedVersion::new(version, false);
        }
        sink.reply(ReplyRef::Bulk(seen.to_text().as_bytes()));
    }

    pub(super) fn unchanged(&mut self, target: Target<'_>, since: WatchedVersion, sink: &mut impl ReplySink) {
        let is_unchanged = since.is_unchanged(self.seen(target));
        self.continue_if(is_unchanged, SKIP_ALL, sink);
    }

    pub(super) fn absent(&mut self, target: Target<'_>, skip: u32, sink: &mut impl ReplySink) {
        let is_absent = self.peek_value(target).is_none();
        self.continue_if(is_absent, skip as usize, sink);
    }

    pub(super) fn whole(&mut self, target: Target<'_>, sink: &mut impl ReplySink) {
        let seen = self.seen(target);
        let found = self.value(target).map(|live| {
            let mut whole = FullValue::to_bytes(
                seen,
                live.deadline(),
                live.client_flags(),
                if collection_of(live).is_some() { &[] } else { live.value() },
            );
            if let Some(collection) = collection_of(live) {
                whole.splice(..0, COLLECTION_PREFIX.iter().copied());
                if let Err(text) = dump::append_collection(collection, &mut whole) {
                    return sink.reply(error(text));
                }
            }
            sink.reply(ReplyRef::Shared(&Bytes::from(whole)));
        });
        self.count_lookup(found.is_some());
        if found.is_none() {
            sink.reply(ReplyRef::Null);
        }
    }

    pub(super) fn load(&mut self, target: Target<'_>, skip: u32, sink: &mut impl ReplySink) {
        let found = self.value(target).map(|live| Register::Loaded(ValueCopy(live.to_packed())));
        self.count_lookup(found.is_some());
        let exists = found.is_some();
        self.execution.replace_register(found.unwrap_or(Register::Empty));
        self.continue_if(exists, skip as usize, sink);
    }

    pub(super) fn fold(&mut self, target: Target<'_>, operator: BitOp, sink: &mut impl ReplySink) {
        let (accumulated, processed) = match self.execution.replace_register(Register::Empty) {
            Register::Failed(text) => return self.fail_fold(text, sink),
            Register::Folded(bytes, processed) => (Some(bytes), processed),
            Register::Loaded(_) | Register::Empty => (None, 0),
        };
        // `AND` also clears the bytes after a short source.
        let cleared = accumulated.as_ref().filter(|_| operator == BitOp::And).map_or(0, Vec::len);
        let processed = processed + self.value_bytes(target.key.bytes).max(cleared) as u64;
        if self.holds_collection(target) {
            return self.fail_fold(WRONG_TYPE, sink);
        } else if processed > BITOP_BYTES_MAX {
            return self.fail_fold(BITOP_TOO_LARGE, sink);
        }
        let found = self.value(target);
        let exists = found.is_some();
        let folded = combine(operator, accumulated, found.map_or(&[][..], |live| live.value()));
        self.count_lookup(exists);
        sink.reply(ReplyRef::Int(folded.len() as i64));
        self.execution.replace_register(Register::Folded(folded, processed));
    }

    fn fail_fold(&mut self, text: &'static str, sink: &mut impl ReplySink) {
        self.execution.replace_register(Register::Failed(text));
        sink.reply(error(text));
    }

    pub(super) fn unload(
        &mut self,
        to: Target<'_>,
        act: OpKind,
        skip: u32,
        sink: &mut impl ReplySink,
        mutated: Mutated<'_>,
    ) {
        let stored = match self.execution.replace_register(Register::Empty) {
            Register::Loaded(source) => self.store_loaded(to, &source, matches!(act, OpKind::Renaming(_)), mutated),
            Register::Folded(bytes, _) if bytes.is_empty() => {
                if self.peek_value(to).is_some() {
                    self.remove(to, mutated);
                }
                Ok(0)
            }
            Register::Folded(bytes, _) => self.store_result(to, &bytes.into(), mutated),
            Register::Failed(_) | Register::Empty => return sink.reply(ReplyRef::Null),
        };
        self.reply_unloaded(stored, skip, sink);
    }

    fn store_result(&mut self, to: Target<'_>, value: &Bytes, mutated: Mutated<'_>) -> Result<usize, OutOfMemory> {
        if !self.admits_growth(to, value.len().saturating_sub(self.entry_bytes(to.table, to.key))) {
            return Err(OutOfMemory);
        }
        self.store(to, Value::Owned(value), None, ItemMetadata::default(), mutated).map(|_| value.len())
    }

    /// As in Redis, a value that `moves` needs no room, because its source is deleted next.
    fn store_loaded(
        &mut self,
        to: Target<'_>,
        source: &ValueCopy,
        moves: bool,
        mutated: Mutated<'_>,
    ) -> Result<usize, OutOfMemory> {
        let live = source.0.get();
        let growth = source.bytes().saturating_sub(self.entry_bytes(to.table, to.key));
        let is_derived = source.bytes() >= HUGE_VALUE_BYTES
            && self.may_log_operation(to.key.bytes)
            && !self.needs_effects(live.key());
        let has_room = match (moves, is_derived) {
            (true, _) => true,
            (false, true) => self.may_expand(to.table, to.key, growth),
            (false, false) => self.admits_growth(to, growth),
        };
        if !has_room {
            return Err(OutOfMemory);
        }

        // Eviction must not make room for both keys.
        let limit = self.memory.limit();
        let limits = moves.then(|| {
            (self.memory.set_limit(if limit > 0 { limit + growth } else { 0 }), self.memory.shard_limit.take())
        });

        let stored = if is_derived {
            self.write_copy(to, source, mutated);
            Ok(if live.collection_type().is_some() { 1 } else { live.value().len() })
        } else if let Some(collection) = collection_of(live) {
            let mut tx = KeyTransaction { store: self, target: to, mutated, is_generic: false };
            tx.put_collection(&collection.to_collection(), live.deadline()).map(|()| 1).map_err(|_| OutOfMemory)
        } else {
            let marks = ItemMetadata::of(live.client_flags());
            self.store(to, live.stored_value(), live.deadline(), marks, mutated).map(|_| live.value().len())
        };

        if let Some((limit, shard_limit)) = limits {
            self.memory.set_limit(limit);
            self.memory.shard_limit = shard_limit;
        }
        stored
    }

    fn reply_unloaded(&mut self, stored: Result<usize, OutOfMemory>, skip: u32, sink: &mut impl ReplySink) {
        sink.reply(match stored {
            Ok(len) => ReplyRef::Int(len as i64),
            Err(OutOfMemory) => {
                self.execution.skip = skip as usize;
                error(OUT_OF_MEMORY)
            }
        });
    }

    fn continue_if(&mut self, holds: bool, skip: usize, sink: &mut impl ReplySink) {
        self.execution.skip = if holds { 0 } else { skip };
        sink.reply(ReplyRef::Int(i64::from(holds)));
    }

    fn seen(&mut self, target: Target<'_>) -> WatchedVersion {
        // Read the version first, because the lookup may remove an expired entry.
        let version = self.data.tables[target.table].version(target.key).unwrap_or(Version::ZERO);
        let live = self.peek_value(target).is_some();
        WatchedVersion::new(if live { version } else { self.data.watched.newest(target.key.hash, version) }, live)
    }
}
