//! The index of one partition's jobs and routes. It is derived from the records, and neither logged nor replicated.
//!
//! Jobs are grouped into queues by collection, lane and route, and each queue is ordered by time. Separate queues keep
//! the backlog of one route from hiding the due jobs of another.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::{Cause, Index, Keys};
use crate::base::hlc::UnixMs;
use crate::base::size;
use crate::base::system_key::{self, Kind};
use crate::base::wall::WallOffset;
use crate::jobs::job::{self, Header, State};
use crate::jobs::list::{Filter, Position, Query, Subject};
use crate::protocol::record::decode;
use crate::storage::table::PackedRef;

/// Estimated memory of a queue entry without its ID, in a half-full B-tree node.
const ENTRY_BYTES: usize = 48;
/// Estimated memory of an empty queue without its name.
const QUEUE_BYTES: usize = 512;

/// What a queue is used for. A job that waits for its first attempt needs only one entry for both uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    /// The entries are listed with this state, and their times are trigger times.
    listed: Option<State>,
    /// The times are due times.
    fires: bool,
}

impl Lane {
    /// Trigger times are wall times. Returns the offset that converts this lane's times.
    fn offset(self, wall: WallOffset) -> WallOffset {
        if self.listed.is_some() { wall } else { WallOffset::default() }
    }
}

#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::storage) struct QueueName {
    pub(crate) collection: String,
    lane: Lane,
    pub(crate) route: String,
}

/// Times and job IDs.
pub(in crate::storage) type Queue = BTreeSet<(UnixMs, Box<str>)>;

/// The times at which jobs ended, and their keys.
pub(in crate::storage) type Finished = BTreeSet<(UnixMs, Box<[u8]>)>;

#[derive(Default)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(in crate::storage) struct JobIndex {
    queues: BTreeMap<Arc<QueueName>, Queue>,
    /// The first time of each queue that fires: those in cluster time, and those in wall time.
    heads: [BTreeSet<(UnixMs, Arc<QueueName>)>; 2],
    /// The first times in `heads`, cached because every poll reads them.
    next_due: [Option<UnixMs>; 2],
    /// The finished jobs of each state and route.
    finished: BTreeMap<(State, String), Finished>,
    routes: BTreeSet<String>,
    blobs: BTreeSet<String>,
    /// Jobs by [`State`].
    pub(crate) counts: [u64; 4],
    bytes: usize,
}

/// The index of each table that has had a system key.
#[derive(Default)]
pub(in crate::storage) struct JobIndexes(Vec<Option<Box<JobIndex>>>);

impl JobIndexes {
    pub(crate) fn new(tables: usize) -> Self {
        Self((0..tables).map(|_| None).collect())
    }

    pub(crate) fn get(&self, table: usize) -> Option<&JobIndex> {
        self.0[table].as_deref()
    }

    pub(crate) fn bytes(&self, table: usize) -> usize {
        self.get(table).map_or(0, |index| index.bytes)
    }
}

impl Index for JobIndexes {
    fn remove(&mut self, _: Cause, table: usize, old: PackedRef<'_>) {
        self.0[table].get_or_insert_default().remove(old.key(), old.value());
    }

    fn insert(&mut self, _: Cause, table: usize, new: PackedRef<'_>) {
        self.0[table].get_or_insert_default().insert(new.key(), new.value());
    }

    fn clear(&mut self, table: usize, keys: Keys) {
        if keys == Keys::System {
            self.0[table] = None;
        }
    }
}

fn lanes(job: Header<'_>) -> impl Iterator<Item = (Lane, UnixMs)> {
    let fires = matches!(job.state, State::Scheduled | State::Running);
    let is_combined = fires && job.due_ms == job.trigger_ms;
    let timer = (fires && !is_combined).then_some((Lane { listed: None, fires }, job.due_ms));
    [(Lane { listed: Some(job.state), fires: is_combined }, job.trigger_ms)].into_iter().chain(timer)
}

impl JobIndex {
    fn insert(&mut self, key: &[u8], record: &[u8]) {
        if let Some(id) = system_key::name(Kind::Route, key) {
            self.routes.insert(String::from_utf8_lossy(id).into_owned());
        } else if let Some(name) = system_key::name(Kind::Blob, key) {
            self.bytes += ENTRY_BYTES + size::allocation(name.len());
            self.blobs.insert(String::from_utf8_lossy(name).into_owned());
        } else if let Some(((collection, id), job)) = job::split_key(key).zip(decode::<Header<'_>>(record)) {
            self.counts[job.state as usize] += 1;
            if let Some(ended_ms) = job.ended_ms(record) {
                self.bytes += ENTRY_BYTES + size::allocation(key.len());
                self.finished.entry((job.state, job.route.into())).or_default().insert((ended_ms, key.into()));
            }
            for (lane, time) in lanes(job) {
                self.bytes += ENTRY_BYTES + size::allocation(id.len());
                self.change(collection, lane, job.route, |queue| queue.insert((time, id.into())));
            }
        }
    }

    fn remove(&mut self, key: &[u8], record: &[u8]) {
        if let Some(id) = system_key::name(Kind::Route, key) {
            self.routes.remove(&*String::from_utf8_lossy(id));
        } else if let Some(name) = system_key::name(Kind::Blob, key) {
            self.bytes -= ENTRY_BYTES + size::allocation(name.len());
            self.blobs.remove(&*String::from_utf8_lossy(name));
        } else if let Some(((collection, id), job)) = job::split_key(key).zip(decode::<Header<'_>>(record)) {
            self.counts[job.state as usize] -= 1;
            if let Some(ended_ms) = job.ended_ms(record)
                && let Entry::Occupied(mut jobs) = self.finished.entry((job.state, job.route.into()))
            {
                self.bytes -= ENTRY_BYTES + size::allocation(key.len());
                jobs.get_mut().remove(&(ended_ms, key.into()));
                if jobs.get().is_empty() {
                    jobs.remove();
                }
            }
            for (lane, time) in lanes(job) {
                self.bytes -= ENTRY_BYTES + size::allocation(id.len());
                self.change(collection, lane, job.route, |queue| queue.remove(&(time, id.into())));
            }
        }
    }

    fn change(&mut self, collection: &str, lane: Lane, route: &str, change: impl FnOnce(&mut Queue) -> bool) {
        let entry = self.queues.entry(Arc::new(QueueName { collection: collection.into(), lane, route: route.into() }));
        let name = entry.key().clone();
        let queue = entry.or_default();
        let old = queue.first().map(|(time, _)| *time);
        change(queue);
        let new = queue.first().map(|(time, _)| *time);
        let queue_bytes = QUEUE_BYTES + collection.len() + route.len();
        if old.is_none() {
            self.bytes += queue_bytes;
        }
        if new.is_none() {
            self.bytes -= queue_bytes;
            self.queues.remove(&name);
        }
        if lane.fires && old != new {
            let heads = &mut self.heads[usize::from(lane.listed.is_some())];
            if let Some(old) = old {
                heads.remove(&(old, name.clone()));
            }
            heads.extend(new.map(|new| (new, name)));
            self.next_due[usize::from(lane.listed.is_some())] = heads.first().map(|(time, _)| *time);
        }
    }

    pub(crate) fn finished(&self) -> impl Iterator<Item = (State, &str, &Finished)> {
        self.finished.iter().map(|((state, route), jobs)| (*state, route.as_str(), jobs))
    }

    /// Like the next two, this gives cluster times.
    pub(crate) fn next_due(&self, wall: WallOffset) -> Option<UnixMs> {
        let [timer, trigger] = self.next_due;
        timer.into_iter().chain(trigger.map(|time| wall.to_cluster(time))).min()
    }

    /// The queues that have a job due by `time`, each with its first due time.
    pub(crate) fn due_queues(&self, time: UnixMs, wall: WallOffset) -> impl Iterator<Item = (UnixMs, &QueueName)> {
        self.heads.iter().flat_map(move |heads| {
            let heads = heads.iter().map(move |(due, name)| (name.lane.offset(wall).to_cluster(*due), &**name));
            heads.take_while(move |(due, _)| *due <= time)
        })
    }

    /// The jobs of a queue from [`Self::due_queues`] that are due by `time`.
    pub(crate) fn due_jobs(
        &self,
        name: &QueueName,
        time: UnixMs,
        wall: WallOffset,
    ) -> impl Iterator<Item = (UnixMs, &str)> + use<'_> {
        let offset = name.lane.offset(wall);
        self.queues[name]
            .iter()
            .map(move |(due, id)| (offset.to_cluster(*due), &**id))
            .take_while(move |(due, _)| *due <= time)
    }

    /// Merges this partition's matches into `page`, which keeps the lowest `query.limit` positions.
    pub(crate) fn list(&self, query: &Query, page: &mut BTreeSet<Position>) {
        let filter = match &query.subject {
            Subject::Jobs(filter) => filter,
            Subject::AllJobs => &Filter::default(),
            Subject::Routes | Subject::Blobs => {
                let ids = if matches!(query.subject, Subject::Blobs) { &self.blobs } else { &self.routes };
                let ids = ids.range(query.after.id.clone()..);
                return merge(ids.map(|id| Position { id: id.clone(), ..Position::default() }), query, page);
            }
        };
        let start = (query.after.trigger_ms, Box::from(query.after.id.as_str())).max((filter.from, Box::default()));
        for (name, queue) in self.listed_queues(filter) {
            let jobs = queue.range(&start..).take_while(|(time, _)| filter.to.is_none_or(|to| *time <= to));
            let jobs = jobs.map(|(time, id)| Position {
                trigger_ms: *time,
                id: id.to_string(),
                collection: name.collection.clone(),
            });
            merge(jobs, query, page);
        }
    }

    /// The state and length of each queue that `filter` lists, whatever its times.
    pub(crate) fn lengths<'a>(&'a self, filter: &'a Filter) -> impl Iterator<Item = (State, usize)> {
        self.listed_queues(filter).filter_map(|(name, queue)| Some((name.lane.listed?, queue.len())))
    }

    fn listed_queues<'a>(&'a self, filter: &'a Filter) -> impl Iterator<Item = (&'a Arc<QueueName>, &'a Queue)> {
        let first = QueueName { collection: filter.collection.clone().unwrap_or_default(), ..QueueName::default() };
        self.queues
            .range::<QueueName, _>((Bound::Included(first), Bound::Unbounded))
            .take_while(|(name, _)| filter.collection.as_ref().is_none_or(|wanted| *wanted == name.collection))
            .filter(|(name, _)| name.lane.listed.is_some_and(|state| filter.state.is_none_or(|wanted| wanted == state)))
    }
}

fn merge(sorted: impl Iterator<Item = Position>, query: &Query, page: &mut BTreeSet<Position>) {
    for position in sorted.filter(|position| *position > query.after) {
        if page.len() >= query.limit {
            if page.last().is_none_or(|last| *last <= position) {
                return;
            }
            page.pop_last();
        }
        page.insert(position);
    }
}
