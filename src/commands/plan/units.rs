//! The requests of a transaction, and what they need to lock.

use std::ops::Range;

use crate::base::lock::{LockMode, SlotSet};
use crate::base::op::{Op, OpKind};
use crate::base::slot::Slot;
use crate::commands::eval::is_script;
use crate::commands::request::{ClusterOp, Gather, MultiKeyCommand, Request};
use crate::protocol::keyspace::Keyspaces;

/// Requests that run under one set of locks. A *unit* is a part of them that its client expects to be atomic: a
/// `MULTI`, or one command of a pipeline.
#[derive(Default)]
pub(crate) struct Units {
    /// The conditions of `WATCH` come first. They occur only if there is a single unit.
    pub(crate) requests: Vec<Request>,
    /// The end of each unit in `requests`, and whether it is a `MULTI`.
    ends: Vec<(usize, bool)>,
}

impl Units {
    pub(crate) fn multi(requests: Vec<Request>) -> Self {
        Self { ends: vec![(requests.len(), true)], requests }
    }

    pub(crate) fn pipeline(requests: Vec<Request>) -> Self {
        Self { ends: (1..=requests.len()).map(|end| (end, false)).collect(), requests }
    }

    pub(crate) fn count(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.ends.extend(other.ends.iter().map(|(end, is_multi)| (self.requests.len() + end, *is_multi)));
        self.requests.extend(other.requests);
    }

    /// The indexes of each unit's requests.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = Range<usize>> {
        self.ends.iter().scan(0, |start, (end, _)| Some(std::mem::replace(start, *end)..*end))
    }

    pub(crate) fn is_multi(&self, unit: usize) -> bool {
        self.ends[unit].1
    }

    /// Removes the first `count` requests, which must be whole units.
    pub(crate) fn skip(&mut self, count: usize) {
        self.requests.drain(..count);
        self.ends.retain(|(end, _)| *end > count);
        for (end, _) in &mut self.ends {
            *end -= count;
        }
    }

    pub(crate) fn split(mut self) -> Vec<Self> {
        let mut requests = std::mem::take(&mut self.requests).into_iter();
        let unit = |(range, (_, is_multi)): (Range<usize>, &(usize, bool))| Self {
            requests: requests.by_ref().take(range.len()).collect(),
            ends: vec![(range.len(), *is_multi)],
        };
        self.ranges().zip(&self.ends).map(unit).collect()
    }

    pub(crate) fn mode(&self) -> LockMode {
        match &self.requests[..] {
            [Request::Cluster(op)] if op.is_flush() => LockMode::Flush,
            requests if requests.iter().any(writes) => LockMode::Write,
            _ => LockMode::Read,
        }
    }
}

/// The slots to lock at the start. The keys of strong keyspaces are never locked.
pub(crate) fn slots_of(keyspaces: &Keyspaces, requests: &[Request]) -> SlotSet {
    let mut slots = Vec::with_capacity(requests.len());
    for request in requests {
        if matches!(request, Request::Cluster(op) if !matches!(op, ClusterOp::Wait { .. })) {
            return SlotSet::all();
        }
        request.for_each_key(|key| {
            if keyspaces.group_of(key).is_none() {
                slots.push(Slot::of(key));
            }
        });
    }
    slots.into()
}

/// Returns the operation if it checks a watched key.
pub(crate) fn as_condition(request: &Request) -> Option<&Op> {
    if let Request::One(op @ Op { act: OpKind::Unchanged { .. }, .. }) = request { Some(op) } else { None }
}

/// Returns true if the request may change a key.
pub(crate) fn writes(request: &Request) -> bool {
    match request {
        Request::One(op) => op.act.writes(),
        Request::Many(_, ops) => ops.iter().any(|op| op.act.writes()),
        Request::Several(command) => !matches!(**command, MultiKeyCommand::Lcs { .. }),
        Request::Cluster(op) => op.is_flush(),
    }
}

/// Returns true if each store can execute its part of the request without the others.
pub(crate) fn is_independent(keyspaces: &Keyspaces, request: &Request) -> bool {
    match request {
        Request::One(op) => !is_script(op) && !keyspaces.spans_scopes(op),
        Request::Many(Gather::SetAllIfAbsent, _) | Request::Several(_) => keyspaces.request_scope(request).is_some(),
        Request::Many(..) | Request::Cluster(_) => true,
    }
}
