//! Executes operations on system keys, and limits their memory.

use super::finished::FINISHED;
use crate::base::entry::{Body, BodyRef, Entry, EntryRef};
use crate::base::eviction::Eviction;
use crate::base::hlc::{UnixMs, Version};
use crate::base::metadata::ItemMetadata;
use crate::base::notify::Classes;
use crate::base::op::Op;
use crate::base::system_key::{self, Kind, is_system};
use crate::commands::store::{CommandResult, Reply};
use crate::jobs::job::shift_record;
use crate::jobs::op::{Effect, SystemOp};
use crate::protocol::blob::Name;
use crate::protocol::record::{decode, encode};
use crate::storage::merge::Applied;
use crate::storage::observers::Cause;
use crate::storage::store::{DISK_FULL, OUT_OF_MEMORY, Store, Target};
use crate::storage::table::{ContentBody, Key, Value};
use crate::storage::write::Mutated;

impl Store {
    pub(in crate::storage) fn execute_system(&mut self, op: &Op, now: UnixMs, mutated: Mutated<'_>) -> CommandResult {
        let system_op: SystemOp = decode(&op.value).ok_or("ERR unknown system operation; upgrade every member")?;
        // A password can be changed on a full node, as in Redis. The catalog has its own limit.
        let lacks_room = system_op.needs_memory()
            && system_key::name(Kind::Catalog, &op.key).is_none()
            && (self.is_disk_full || !self.has_system_room(op.key.len() + op.value.len()));
        if let SystemOp::DeleteTransient(delivered) = system_op {
            self.delete_in_advance(&op.key, delivered, now, mutated);
        }

        let (table, key) = self.find(&op.key);
        let stored = self.data.tables[table].peek(key).filter(|entry| !entry.expired(now));
        let stored = stored.map(|entry| (entry.value(), entry.version()));

        let wall = self.wall;
        let next_version = self.hlc.next(now);
        let shifted = stored.and_then(|(record, _)| shift_record(&op.key, record, wall.0));
        let record = stored.map(|(record, version)| (shifted.as_deref().unwrap_or(record), version));
        let (effect, reply) = system_op.evaluate(record, next_version, wall.to_wall(now));

        match effect {
            Some(Effect::Put(record, _)) if lacks_room && stored.is_none_or(|(old, _)| record.len() > old.len()) => {
                return Err(if self.is_disk_full { DISK_FULL } else { OUT_OF_MEMORY }.into());
            }
            Some(Effect::Put(record, expires_at)) => {
                let record = shift_record(&op.key, &record, -wall.0).unwrap_or(record);
                mutated(&op.key, self.put_system(&op.key, &record, expires_at.map(|at| wall.to_cluster(at)), now))
            }
            Some(Effect::Delete) => {
                self.remove(Target { table, key, now }, mutated);
                if !is_system(&op.key) {
                    self.data.events.record(Classes::GENERIC, "del", &op.key);
                }
            }
            None => {}
        }
        Ok(Reply::Bulk(encode(&reply).into()))
    }

    /// Deletes a write that has yet to arrive, and no later one. A hook's event can reach a quorum before its write.
    fn delete_in_advance(&mut self, key: &[u8], version: Version, now: UnixMs, mutated: Mutated<'_>) {
        // A tombstone at the direct successor would mean an eviction, which repair does not spread.
        let tombstone = Entry { version: version.successor().successor(), body: Body::Tombstone };
        if self.policy.is_replicated()
            && self.version(key) < version
            && self.restore(key, &tombstone, now) == Applied::Newer
        {
            mutated(key, tombstone.as_ref());
        }
    }

    /// Stores a record as this node's own write, regardless of the memory limit.
    pub(in crate::storage) fn put_system<'a>(
        &mut self,
        key: &[u8],
        record: &'a [u8],
        deadline: Option<UnixMs>,
        now: UnixMs,
    ) -> EntryRef<'a> {
        let version = self.hlc.stamp(now, self.version(key));
        let marks = ItemMetadata::default();
        let body = ContentBody::Live { value: Value::Copied(record), deadline, marks };
        self.insert_versioned(self.write_of(Cause::Command, key), body, version);
        EntryRef { version, body: BodyRef::Live { value: record, deadline, marks } }
    }

    /// Returns true if a new record fits. Records displace cached keys up to three quarters of the memory limit. The
    /// rest is left for attempt histories and for the cache.
    pub(in crate::storage) fn has_system_room(&self, bytes: usize) -> bool {
        let fits = match self.policy.mode() {
            Eviction::Disk => !self.cold.is_full,
            policy if policy.evicts() => self.unevictable_bytes() + bytes <= self.policy.budget(),
            _ => self.node_bytes() + bytes <= self.policy.budget(),
        };
        self.policy.budget() == 0 || fits && self.node_system_bytes() + bytes <= self.policy.budget() / 4 * 3
    }

    pub(super) fn node_system_bytes(&self) -> usize {
        self.usage().system_bytes + self.memory.others().system
    }

    /// Starts the work that a record causes, after a write, a merge or a replay.
    pub(in crate::storage) fn system_key_stored(&mut self, table: usize, key: Key<'_>) {
        self.apply_database_flush(key.bytes);
        let jobs = self.data.jobs.get(table);
        let table = &self.data.tables[table];
        if system_key::name(Kind::Hooks, key.bytes).is_some()
            && let Some(entry) = table.peek(key)
        {
            self.data.hooks.adopt_hooks(entry.value());
        } else if let Some(name) = system_key::name(Kind::Blob, key.bytes) {
            let chunk = str::from_utf8(name).ok().and_then(Name::parse).and_then(Name::chunk);
            self.system.new_chunks.extend(chunk.zip(table.version(key).map(Version::unix_ms)));
        } else if let Some(index) = jobs {
            self.system.new_due = self.system.new_due.into_iter().chain(index.next_due(self.wall)).min();
            for (has_jobs, (state, ..)) in self.system.has_finished.iter_mut().zip(FINISHED) {
                *has_jobs |= index.counts[state as usize] > 0;
            }
        }
    }

    /// Removes records whose retention has ended. Returns true if it reached `limit` examined records.
    pub(in crate::storage) fn sweep_system(&mut self, limit: usize, now: UnixMs) -> bool {
        let mut examined = 0;
        self.usage().system_bytes > 0
            && (0..self.data.tables.len()).any(|table| {
                examined += self.data.sweep_system(table, now, self.policy.is_replicated());
                examined >= limit
            })
    }
}
