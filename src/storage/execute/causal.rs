//! Executes operations on causal keys. An ordinary command runs on the newest sibling, and its result replaces the set.

use bytes::Bytes;

use super::{Mutated, OUT_OF_MEMORY, Outcome, error};
use crate::base::counters::Counter;
use crate::base::encoding::Encoding;
use crate::base::entry::{Body, Entry, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::item::ItemOpKind;
use crate::base::limits::FRAME_BYTES_MAX;
use crate::base::metadata::ItemMetadata;
use crate::base::notify::Classes;
use crate::base::op::{Aspect, Op, OpKind, RenameStep};
use crate::base::reply::{ReplyRef, ReplySink};
use crate::base::wall::WallOffset;
use crate::commands::{causal, generic};
use crate::protocol::causal::set::{Context, Item, SiblingSet};
use crate::protocol::causal::{Reply, Request, SET_BYTES_MAX, SIBLINGS_MAX, Sibling};
use crate::protocol::record::encode;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::observers::Cause;
use crate::storage::store::{Store, Target};

const _: () = assert!(5 * SET_BYTES_MAX < FRAME_BYTES_MAX);

const BAD_CONTEXT: &str = "BADCONTEXT the context is malformed or belongs to another key";
const BEHIND: &str = "NOQUORUM no reachable replica has the writes that the context covers, applied: no";
const TOO_MANY: &str = "SIBLINGS the key is at its limit of 64 siblings or 8 MiB; read it and write with its context";
const TOO_LARGE: &str = "ERR the value exceeds the node's size limit or the 8 MiB limit of a causal key";
const UNRESOLVED: &str = "SIBLINGS the key has several values; resolve them before renaming it or changing its expiry";
const ONLY_STRINGS: &str = "WRONGTYPE a causal keyspace holds only strings";

impl Store {
    #[inline(never)]
    pub(super) fn execute_causal(&mut self, to: Target<'_>, op: &Op, sink: &mut impl ReplySink, mutated: Mutated<'_>) {
        let mut replies = ReplyBuf::new(sink.encoding());
        let result = match causal::request(op) {
            Some(request) => self
                .run_causal_request(to, request, mutated)
                .map(|reply| replies.reply(ReplyRef::Bulk(&encode(&reply)))),
            None => self.run_on_newest(to, op, &mut replies, mutated),
        };
        if let Err(text) = result {
            self.execution.refuse_either_key(op);
            return sink.reply(error(text));
        }
        super::forward(&replies, sink);
    }

    fn run_causal_request(&mut self, to: Target<'_>, request: Request, mutated: Mutated<'_>) -> Outcome<Reply> {
        let key = to.key.bytes;
        let now = to.now;
        let context = request.context().map(|text| Context::parse(text, key).ok_or(BAD_CONTEXT)).transpose()?;
        if context.as_ref().is_some_and(|context| self.is_behind(key, context)) {
            return Err(BEHIND);
        }

        let mut set = self.sibling_set(key, now);
        let before = set.siblings.len();
        let item = match request {
            Request::Get { .. } => {
                self.count_lookup(before > 0);
                return Ok(read_reply(key, set, self.wall));
            }
            Request::Put { value, ttl_ms, flags, .. } => {
                Some(Item { value, deadline: ttl_ms.map(|ms| now.saturating_add(ms)), marks: ItemMetadata::of(flags) })
            }
            Request::Delete { .. } => None,
        };

        let is_replaced = |dot| context.as_ref().map_or(item.is_none(), |context| context.covers(dot));
        set.siblings.retain(|dot, _| !is_replaced(*dot));
        if injected_bug!(DroppedSibling) {
            set.siblings.clear();
        }
        let unread: Vec<Version> = set.siblings.keys().copied().collect();
        let replaced = before - unread.len();

        if let Some(item) = &item {
            self.check_sibling_limits(key, &set, item.value.len())?;
            self.counters.add(Counter::SiblingsAdded, u64::from(!unread.is_empty()));
            self.data.events.record(Classes::STRING, "set", key);
        } else if replaced > 0 && unread.is_empty() {
            self.data.events.record(Classes::GENERIC, "del", key);
        }

        if item.is_some() || replaced > 0 {
            let dot = self.hlc.stamp(now, self.version(key));
            mutated(key, self.write_siblings(key, &mut set, dot, item).as_ref());
        }

        let context = Context { seen: set.seen, unread }.to_text(key);
        Ok(Reply { siblings: Vec::new(), count: set.siblings.len(), replaced, context })
    }

    fn check_sibling_limits(&mut self, key: &[u8], kept: &SiblingSet, bytes: usize) -> Outcome {
        let total = bytes + kept.siblings.values().map(|item| item.value.len()).sum::<usize>();
        let growth = (total + 1).saturating_sub(self.value_bytes(key));
        let (table, key) = self.find(key);
        if bytes > SET_BYTES_MAX.min(self.value_bytes_max) {
            Err(TOO_LARGE)
        } else if kept.siblings.len() >= SIBLINGS_MAX || total > SET_BYTES_MAX {
            self.counters.inc(Counter::SiblingsRefused);
            Err(TOO_MANY)
        } else if growth > 0 && !self.may_grow(table, key, growth) {
            self.counters.inc(Counter::OutOfMemory);
            Err(OUT_OF_MEMORY)
        } else {
            Ok(())
        }
    }

    /// Adds a write to `set`, stores it and returns its entry. A delete also has a dot, so that contexts include it.
    fn write_siblings(&mut self, key: &[u8], set: &mut SiblingSet, dot: Version, item: Option<Item>) -> Entry {
        set.seen.raise_floor(self.causal_floor(key));
        set.seen.add(dot);
        set.siblings.extend(item.map(|item| (dot, item)));
        let entry = set.to_entry(dot);
        self.replace_entry(Cause::Command, key, &entry);
        entry
    }

    /// Runs a command with each set replaced by its newest sibling, undoes it, and then applies its results.
    fn run_on_newest(&mut self, to: Target<'_>, op: &Op, replies: &mut ReplyBuf, mutated: Mutated<'_>) -> Outcome {
        let now = to.now;
        let would_drop_siblings = keeps_value(op.act) && self.sibling_set(&op.key, now).siblings.len() > 1;
        if would_drop_siblings && matches!(op.act, OpKind::Renaming(_)) {
            return Err(UNRESOLVED);
        }

        // `MEMORY USAGE` counts the whole set, but a set without live siblings must read as missing.
        let keeps_set = matches!(op.act, OpKind::Describe { aspect: Aspect::MemoryBytes })
            && !self.sibling_set(&op.key, now).siblings.is_empty();
        let mut savepoint = self.savepoint();
        for stored in generic::stored_keys(op) {
            if !keeps_set && self.peek(&stored).is_some_and(|entry| entry.encoding() == Some(Encoding::Siblings)) {
                self.replace_entry(Cause::Representation, &stored, &self.newest_sibling(&stored, now));
            }
        }

        let mut written = std::collections::BTreeMap::new();
        let mut on_change: Mutated<'_> =
            &mut |key, entry| _ = written.insert(Bytes::copy_from_slice(key), entry.version);
        self.execute_plain(to, op, replies, &mut on_change);

        let result_of = |(key, version): (Bytes, Version)| {
            (self.whole_entry(&key).unwrap_or(Entry { version, body: Body::Tombstone }), key)
        };
        let results: Vec<_> = written.into_iter().map(result_of).collect();

        let mut causal = results.iter().filter(|(_, key)| self.policy.keyspaces().is_causal(key));
        let checked =
            causal.try_for_each(
                |(entry, _)| if would_drop_siblings { Err(UNRESOLVED) } else { check_string(entry.as_ref()) },
            );
        if checked.is_ok() {
            savepoint.events = self.data.events.position();
        }
        self.data.roll_back(savepoint);
        checked?;

        for (entry, key) in results {
            self.apply_result(&key, entry, now, mutated);
        }
        Ok(())
    }

    fn apply_result(&mut self, key: &[u8], entry: Entry, now: UnixMs, mutated: Mutated<'_>) {
        if !self.policy.keyspaces().is_causal(key) {
            self.replace_entry(Cause::Command, key, &entry);
            return mutated(key, entry.as_ref());
        }
        let item = match entry.body {
            Body::Live { value, deadline, marks } => Some(Item { value, deadline, marks }),
            Body::Tombstone => None,
        };
        let mut set = self.sibling_set(key, now);
        set.siblings.clear();
        mutated(key, self.write_siblings(key, &mut set, entry.version, item).as_ref());
    }

    /// The newest sibling as a string with the version of its set, or a tombstone.
    pub(in crate::storage) fn newest_sibling(&self, key: &[u8], now: UnixMs) -> Entry {
        let newest = self.sibling_set(key, now).siblings.pop_last();
        let body = newest.map_or(Body::Tombstone, |(_, Item { value, deadline, marks })| Body::Live {
            value,
            deadline,
            marks,
        });
        Entry { version: self.version(key), body }
    }
}

/// Returns true for a write that the client does not expect to replace or delete the value.
fn keeps_value(kind: OpKind) -> bool {
    match kind {
        OpKind::Item(ItemOpKind::Put | ItemOpKind::Store | ItemOpKind::Count | ItemOpKind::Remove) => false,
        OpKind::Item(_) | OpKind::Expire { .. } | OpKind::Persist | OpKind::GetEx { .. } => kind.writes(),
        _ => matches!(kind, OpKind::Renaming(RenameStep::Load { .. } | RenameStep::Depart)),
    }
}

fn check_string(entry: EntryRef<'_>) -> Outcome {
    match entry.encoding() {
        Some(Encoding::Collection(_)) => Err(ONLY_STRINGS),
        _ if entry.value_len() > SET_BYTES_MAX => Err(TOO_LARGE),
        _ => Ok(()),
    }
}

fn read_reply(key: &[u8], set: SiblingSet, wall: WallOffset) -> Reply {
    let sibling = |(version, Item { value, deadline, marks }): (_, Item)| Sibling {
        version,
        value,
        expires_ms: deadline.map(|at| wall.to_wall(at)),
        flags: marks.flags,
    };
    let context = Context { seen: set.seen, unread: Vec::new() }.to_text(key);
    Reply {
        count: set.siblings.len(),
        siblings: set.siblings.into_iter().rev().map(sibling).collect(),
        replaced: 0,
        context,
    }
}
