//! The leader's side of backup and restore.
//!
//! In a keyspace with *history*, system keys record the changes of each key. A backup splits a large collection into
//! *parts*, each of which is restored by an operation of its own.

use bytes::Bytes;

use super::StateMachine;
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::op::{Expiry, ExpiryTime, Op, SetReply, When};
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink, Wire};
use crate::base::system_key::{self, Kind};
use crate::commands::restore;
use crate::protocol::backup::ShardTask;
use crate::protocol::dump;
use crate::protocol::journal::Change;
use crate::protocol::native::encode_payload;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::observers::Cause;
use crate::storage::store::OUT_OF_MEMORY;
use crate::storage::table::{ContentBody, Value, is_well_formed};

const NOT_EMPTY: &str = "ERR a keyspace with history must be empty; drop it only if an interrupted restore filled it";
const INVALID: &str = "ERR an entry is unreadable or belongs to another keyspace";

impl StateMachine {
    /// An error means that nothing was changed.
    pub(super) fn execute_backup_task(&mut self, task: &ShardTask, now: UnixMs) -> Result<ReplyBuf, &'static str> {
        let mut replies = ReplyBuf::new(Wire::Resp3);
        match task {
            ShardTask::Read { copy, page } => {
                let page = self.read_copy(*copy, *page, now)?;
                replies.write(&encode_payload(&page));
                replies.close(ReplyKind::Value);
            }
            ShardTask::CheckEmpty if self.store.is_empty() && !self.has_history() => replies.reply(ReplyRef::Int(0)),
            ShardTask::CheckEmpty => return Err(NOT_EMPTY),
            ShardTask::Write(entries) => {
                let keys = self.restore_entries(entries, now)?;
                replies.reply(ReplyRef::Int(keys));
            }
        }
        Ok(replies)
    }

    /// Executes operations without events, hooks or history, even if the group's rule is not active yet.
    pub(super) fn import(&mut self, ops: &[Op], now: UnixMs) -> ReplyBuf {
        let mut replies = ReplyBuf::new(Wire::Resp2);
        let events = self.store.data.events.position();
        if self.admit(ops, &mut replies) {
            for op in ops {
                self.store.execute_nested(op, now, &mut replies, &mut |_, _| {});
            }
        }
        self.store.data.events.roll_back(events);
        replies
    }

    pub(super) fn has_history(&self) -> bool {
        let segments = self.store.data.tables.iter().flat_map(|table| table.segments());
        segments.flat_map(|segment| segment.iter_all()).any(|(entry, _)| is_history(entry.key()))
    }

    /// Returns the number of users' keys. Entries that an earlier attempt has stored are accepted.
    fn restore_entries(&mut self, mut encoded: &[u8], now: UnixMs) -> Result<i64, &'static str> {
        if !self.has_room(encoded.len()) {
            return Err(OUT_OF_MEMORY);
        }

        // Check all entries before storing any, so that an error changes nothing.
        let mut missing = Vec::new();
        let mut keys = 0;
        while !encoded.is_empty() {
            let Some(Change::Entry { key, entry }) = Change::take(&mut encoded) else { return Err(INVALID) };
            let BodyRef::Live { value, deadline, marks } = entry.body else { return Err(INVALID) };
            if let Some(is_last) = dump::is_last_part(value).filter(|_| marks.encoding() != Encoding::String) {
                // A part is alone in its block.
                self.restore_part(key, value, deadline, now)?;
                return Ok(is_last.into());
            }

            let deadline = deadline.map(|at| self.store.wall.to_cluster(at));
            let entry = EntryRef { body: BodyRef::Live { value, deadline, marks }, ..entry };
            if !self.may_restore(key, entry, marks.encoding()) {
                return Err(INVALID);
            }

            match self.store.whole_entry(key) {
                Some(present) if present.as_ref().body != entry.body => return Err(NOT_EMPTY),
                Some(_) => {}
                None => missing.push((key, ContentBody::Live { value: Value::Copied(value), deadline, marks })),
            }
            keys += i64::from(!is_history(key));
        }

        // Expired values are stored too, so that their expiry is added to their history.
        for (key, body) in missing {
            let version = self.store.hlc.stamp(now, Version::ZERO);
            self.store.insert_versioned(self.store.write_of(Cause::Command, key), body, version);
            self.blocked.note_write(key);
        }
        Ok(keys)
    }

    fn may_restore(&self, key: &[u8], entry: EntryRef<'_>, encoding: Encoding) -> bool {
        match encoding {
            Encoding::String => self.holds(key) || is_history(key),
            Encoding::Collection(_) => self.holds(key) && is_well_formed(entry),
            Encoding::Delta | Encoding::Reference | Encoding::Siblings => false,
        }
    }

    /// Stores one part of a large collection.
    fn restore_part(
        &mut self,
        key: &[u8],
        payload: &[u8],
        deadline: Option<UnixMs>,
        now: UnixMs,
    ) -> Result<(), &'static str> {
        if !self.holds(key) {
            return Err(INVALID);
        }

        let expiry = deadline.map_or(Expiry::Clear, |at| Expiry::Until(ExpiryTime::At(at as i64)));
        let op = restore::op(Bytes::copy_from_slice(key), (expiry, When::Absent, SetReply::Done), payload);
        let replies = self.import(&[op], now);
        if replies.error(0).is_some() { Err(INVALID) } else { Ok(()) }
    }
}

pub(super) fn is_history(key: &[u8]) -> bool {
    system_key::name(Kind::History, key).is_some()
}
