//! Builds a store's search indexes in steps, and answers queries from them. The write path keeps them current.

use std::cell::RefCell;

use bytes::Bytes;

use super::observers::Maintained;
pub(crate) use super::state::SearchSetup;
use super::store::Store;
use super::table::{PackedRef, collection_of};
use crate::base::error::ErrorText;
use crate::base::hlc::UnixMs;
use crate::base::memory::NodeMemory;
use crate::base::slot::{PARTITIONS, Partition};
use crate::search::{Budget, Context, Linking, Plan, Reply, Request, Status, Task, result_bytes_max};
use crate::types::collection::CollectionType;

/// The work of one step, which takes a few milliseconds. A unit is a byte of a document.
const STEP_WORK: usize = 256 << 10;
const WORK_PER_DOCUMENT: usize = 256;
const WORK_PER_WALK: usize = STEP_WORK / 4;
/// The pages of dropped indexes that a step frees.
const FREED_PER_STEP: usize = 16;
/// Existing keys are indexed only while the node exceeds its memory limit by less than the limit divided by this.
const OVERSHOOT_DIVISOR: usize = 4;
const UNREAD_KEYS_MAX: usize = 256;
const UNREAD_BYTES_MAX: usize = 256 << 10;
const TOO_MUCH_ON_DISK: &str = "OOM the query reads more values from disk than fit in memory; make it match fewer";

pub(crate) enum Searched {
    Reply(Reply),
    /// The query needs these offloaded values. Load them, and repeat it.
    NeedsValues(Vec<Bytes>),
    /// It has passed the caller's time, but not its own timeout.
    Interrupted,
}

impl Store {
    fn follow_definitions(&mut self, now: UnixMs) {
        let indexes = &mut self.data.search;
        indexes.now = indexes.now.max(now);
        if let Some(definitions) = self.search_setup.as_ref().map(|setup| setup.definitions.load())
            && definitions.revision != indexes.revision
        {
            indexes.follow(&definitions, self.hash.of(b"search").hash);
            self.data.count_search_bytes();
        }
    }

    fn has_room_to_index(&self) -> bool {
        let fits = |memory: &NodeMemory| {
            memory.limit().is_none_or(|max| memory.total().bytes <= max + max / OVERSHOOT_DIVISOR)
        };
        self.search_setup.as_ref().is_none_or(|setup| fits(&setup.memory))
    }

    fn has_index_work(&self, maintained: &Maintained) -> bool {
        maintained.index.has_cleared()
            || maintained.index.outdated_key(self.data.search.now).is_some()
            || maintained.is_building() && self.has_room_to_index()
    }

    /// Does a bounded amount of work on the indexes. Returns true if more remains.
    pub(crate) fn maintain_indexes(&mut self, now: UnixMs) -> bool {
        self.follow_definitions(now);
        let Some(SearchSetup { linker, .. }) = &self.search_setup else { return false };
        let is_freeing = self.data.search.free_dropped(linker, FREED_PER_STEP);

        let next = self.next_index_to_advance();
        if let Some(position) = next {
            self.advance_index(position);
        }
        self.data.count_search_bytes();
        is_freeing || next.is_some()
    }

    fn next_index_to_advance(&self) -> Option<usize> {
        let indexes = self.data.search.all().iter().enumerate();
        let pending = indexes.filter(|(_, index)| self.has_index_work(index));
        // Small jobs come first. Indexes whose walks are at the same place then share them.
        let (position, _) =
            pending.min_by_key(|(_, index)| (index.is_building(), index.queue.is_empty(), index.walk))?;
        Some(position)
    }

    /// Returns the work on the graphs of vectors, which is for another thread.
    pub(crate) fn start_linking(&mut self, threads_max: usize) -> Option<Linking> {
        let linker = &self.search_setup.as_ref()?.linker;
        self.data.search.maintain_graphs(linker);
        linker.start(threads_max)
    }

    fn advance_index(&mut self, position: usize) {
        let mut work = 0;
        while work < STEP_WORK && self.has_index_work(&self.data.search.all()[position]) {
            work += match self.index_next(position) {
                Some(work) => work,
                None => self.continue_walk(position),
            };
        }

        let is_behind = self.has_index_work(&self.data.search.all()[position]);
        self.data.search.change(position, &mut |maintained| maintained.is_behind = is_behind);
        self.data.count_search_bytes();
    }

    /// Removes or indexes one document, if any is waiting, and returns the work that this took.
    fn index_next(&mut self, position: usize) -> Option<usize> {
        let now = self.data.search.now;
        let mut removed_bytes = None;
        let mut next = None;
        self.data.search.change(position, &mut |maintained| {
            removed_bytes = maintained.index.remove_cleared();
            if removed_bytes.is_none() {
                next = match maintained.index.outdated_key(now) {
                    Some(key) => Some(Bytes::copy_from_slice(key)),
                    None => maintained.queue.pop(),
                };
            }
        });
        let Some(key) = next else { return removed_bytes.map(|bytes| WORK_PER_DOCUMENT + bytes) };

        let (table, key) = self.find(&key);
        let entry = self.data.tables[table].peek(key);
        self.data.search.change(position, &mut |maintained| {
            // An offloaded value stays in the index for the fields from before `FT.ALTER`.
            let is_outdated = maintained.index.outdated_key(now) == Some(key.bytes);
            if is_outdated || entry.is_some_and(|entry| !entry.is_cold()) {
                maintained.index.remove(table, key.bytes);
            }
            if let Some(entry) = entry {
                maintained.add(table, entry, now);
            }
        });
        Some(WORK_PER_DOCUMENT + entry.map_or(0, |entry| entry.memory()))
    }

    /// Finds more existing keys for an index, and for the others that have got equally far.
    fn continue_walk(&mut self, position: usize) -> usize {
        let indexes = self.data.search.all();
        let Some(from) = indexes[position].walk else { return WORK_PER_WALK };
        let sharers = (0..indexes.len()).filter(|sharer| indexes[*sharer].walk == Some(from));
        let mut keys_by_index = Vec::from_iter(sharers.map(|sharer| (sharer, Vec::new())));

        let visit = |entry: PackedRef<'_>, is_live: bool| {
            let Some(kind) = entry.collection_type().filter(|_| is_live) else { return };
            for (sharer, keys) in &mut keys_by_index {
                if self.must_index(&indexes[*sharer], entry.key(), kind) {
                    keys.push(Bytes::copy_from_slice(entry.key()));
                }
            }
        };
        let next = self.walk(|_| true, from, visit);

        for (sharer, mut keys) in keys_by_index {
            self.data.search.change(sharer, &mut |maintained| {
                maintained.walk = next;
                maintained.queue.append(&mut keys);
            });
        }
        WORK_PER_WALK
    }

    /// Returns true if an index has yet to read a key that its walk has found.
    fn must_index(&self, maintained: &Maintained, key: &[u8], kind: CollectionType) -> bool {
        if maintained.index.definition.key_type != kind || !maintained.covers(key) {
            return false;
        }

        // A write may have indexed the key already, though perhaps before `FT.ALTER`.
        maintained.index.is_extended() || !maintained.index.contains(self.index(Partition::of(key)), key)
    }

    /// Panics unless each complete index equals one that is built from the stored values. Returns their number.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn verify_indexes(&self) -> usize {
        let now = self.data.search.now;
        let mut count = 0;
        for maintained in self.data.search.all() {
            if maintained.is_building() || self.has_index_work(maintained) {
                continue;
            }

            let mut rebuilt = Maintained::new(maintained.index.definition.clone(), 0);
            for (number, table) in self.data.tables.iter().enumerate().filter(|(_, table)| !table.is_empty()) {
                let entries = table.segments().iter().flat_map(|segment| segment.iter());
                for entry in entries.filter(|entry| maintained.covers(entry.key())) {
                    rebuilt.add(number, entry, now);
                }
            }

            let mut contents = maintained.index.contents(now);
            contents.retain(|key, _| !rebuilt.unread.contains(&key[..]));
            assert_eq!(contents, rebuilt.index.contents(now), "the index differs from its data");
            count += 1;
        }
        count
    }

    /// Some offloaded values that an index waits for. Loading them indexes them.
    pub(crate) fn unread_keys(&mut self) -> Vec<Bytes> {
        let indexes = self.data.search.all();
        let Some(position) = indexes.iter().position(|index| !index.unread.is_empty()) else { return Vec::new() };
        if !self.has_room_to_index() {
            return Vec::new();
        }

        let first = Vec::from_iter(indexes[position].unread.iter().take(UNREAD_KEYS_MAX).cloned());
        let (mut keys, flushed): (Vec<_>, Vec<_>) = first.into_iter().partition(|key| self.is_cold(key).is_some());
        self.data.search.change(position, &mut |maintained| {
            for key in &flushed {
                maintained.unread.remove(key);
            }
        });

        keys.truncate(self.fitting(&keys, UNREAD_BYTES_MAX));
        keys
    }

    /// Answers for the partitions that `among` selects, or for all. Stops early once the store's clock passes
    /// `pause_at`.
    pub(crate) fn search_index(
        &mut self,
        request: &Request,
        among: Option<&dyn Fn(Partition) -> bool>,
        now: UnixMs,
        pause_at: UnixMs,
    ) -> Searched {
        self.follow_definitions(now);
        let Some(position) = self.data.search.position(request.revision) else {
            return Searched::Reply(Reply::NotReady(Status::unstarted()));
        };

        let maintained = &self.data.search.all()[position];
        if !maintained.is_behind && self.has_index_work(maintained) {
            self.advance_index(position);
        }

        let includes = among.map(|among| {
            let shard = self.shard;
            let shards = self.shards;
            move |table: usize| among(Partition(shard + table as u16 * shards))
        });
        let includes = includes.as_ref().map(|includes| includes as &dyn Fn(usize) -> bool);
        self.answer(&self.data.search.all()[position], &request.task, includes, now, pause_at)
            .unwrap_or_else(|error| Searched::Reply(Reply::Failed(error.0)))
    }

    fn index_status(&self, maintained: &Maintained, includes: Option<&dyn Fn(usize) -> bool>) -> Status {
        let mut status = maintained.index.status(includes.unwrap_or(&|_| true));
        if maintained.is_building() || !maintained.unread.is_empty() {
            let done = maintained.walk.map_or(PARTITIONS - 1, |(partition, _)| partition.0);
            status.progress = Some(f64::from(done) / f64::from(PARTITIONS));
            status.lacks_memory = !self.has_room_to_index();
        }
        status
    }

    fn answer(
        &self,
        maintained: &Maintained,
        task: &Task,
        includes: Option<&dyn Fn(usize) -> bool>,
        now: UnixMs,
        pause_at: UnixMs,
    ) -> Result<Searched, ErrorText> {
        let index = &maintained.index;
        let (Task::Count(verb, args) | Task::Run(verb, args, _)) = task else {
            return Ok(Searched::Reply(Reply::Status(self.index_status(maintained, includes))));
        };

        let plan = Plan::parse(&index.definition, *verb, args)?;
        if !maintained.can_answer(plan.fields_needed, now) {
            return Ok(Searched::Reply(Reply::NotReady(self.index_status(maintained, includes))));
        }

        let clock = || self.scripts.clock.as_ref().map_or(0, |clock| clock() / 1_000);
        let deadline = clock() + plan.timeout_ms;
        let is_late = || clock() >= deadline.min(pause_at);
        let bytes_max = result_bytes_max(self.memory.spare_bytes());
        let budget = Budget::new(&is_late, bytes_max);

        // The query treats offloaded values as missing. If it meets any, its reply is discarded.
        let cold_keys = RefCell::new(Vec::new());
        let value = |table: usize, key: &[u8]| {
            let entry = self.data.tables[table].peek(self.hash.of(key))?;
            if entry.is_cold() {
                cold_keys.borrow_mut().push(Bytes::copy_from_slice(key));
            }
            collection_of(entry)
        };

        let includes = includes.filter(|includes| !index.is_covered_by(includes));
        let context = Context { index, includes, value: &value, now, budget: &budget };
        let reply = if let Task::Run(.., spread) = task { context.run(&plan, spread) } else { context.count(&plan) };
        if budget.has_timed_out() && pause_at < deadline {
            return Ok(Searched::Interrupted);
        }

        let cold_keys = cold_keys.take();
        let cold_bytes: usize = cold_keys.iter().map(|key| self.value_bytes(key)).sum();
        if cold_bytes > bytes_max {
            return Err(TOO_MUCH_ON_DISK.into());
        }
        if !cold_keys.is_empty() && !budget.has_timed_out() {
            return Ok(Searched::NeedsValues(cold_keys));
        }
        reply.map(Searched::Reply)
    }
}
