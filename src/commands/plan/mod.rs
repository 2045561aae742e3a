//! Decides how a batch runs: at which level, in which order, and whether it needs locks. The router runs the plan.

mod need;
mod phases;
#[cfg(test)]
mod tests;
mod units;

use std::vec::IntoIter;

use bytes::Bytes;

pub(crate) use self::need::shared_scope;
use self::need::{Need, need};
pub(crate) use self::phases::may_need_phases;
pub(crate) use self::units::{Units, as_condition, is_independent, slots_of, writes};
use crate::base::level::Level;
use crate::base::limits::BATCH_OPS_MAX;
use crate::commands::request::{ClusterOp, Gather, Request};
use crate::commands::{database_op, generic};
use crate::protocol::keyspace::{Keyspaces, Scope};

/// A pipeline with more phases runs as one transaction, which takes fewer round trips.
const PHASES_MAX: usize = 4;

/// Requests for one executor. A step starts when the previous one has finished.
pub(crate) enum Step {
    /// Each operation goes to its store or Raft group, which executes its share in order.
    Direct(Vec<Request>),
    /// One store or Raft group executes all operations as an atomic batch.
    Atomic(Vec<Request>),
    /// A transaction locks the keys.
    Locked(Units),
    /// A command that spans stores and cannot be isolated: it uses a Raft group, or a member has no transactions.
    Spanning(Request),
    ClusterWide(ClusterOp),
    /// Requests that take effect in another order. Each phase has its steps, and the indexes of their requests.
    Phases(Vec<(Vec<Step>, Vec<usize>)>),
}

impl Step {
    pub(crate) fn requests(&self) -> usize {
        match self {
            Self::Direct(requests) | Self::Atomic(requests) => requests.len(),
            Self::Locked(units) => units.requests.len(),
            Self::Spanning(_) | Self::ClusterWide(_) => 1,
            Self::Phases(phases) => phases.iter().map(|(_, indexes)| indexes.len()).sum(),
        }
    }
}

/// Everything but the requests that a plan depends on.
#[derive(Clone, Copy)]
pub(crate) struct Planner<'a> {
    pub(crate) keyspaces: &'a Keyspaces,
    /// One store has every key outside strong keyspaces.
    pub(crate) has_one_store: bool,
    /// All members support transactions.
    pub(crate) has_transactions: bool,
    pub(crate) level: Level,
    /// The levels of keyspaces override `level`.
    pub(crate) applies_levels: bool,
    /// Every request must take effect after the previous one.
    pub(crate) is_strict: bool,
    /// The requests are those of a transaction that has its locks.
    pub(crate) has_locks: bool,
}

impl Planner<'_> {
    /// Plans the leading requests that share a level, and removes them. A cluster-wide command has a plan of its own,
    /// because it must see all earlier requests and no later ones.
    pub(crate) fn plan(self, rest: &mut IntoIter<Request>, is_multi: bool) -> (Level, Vec<Step>) {
        if is_multi {
            let level = strictest(rest.as_slice().iter().map(|request| self.level_of(request)));
            return (level.unwrap_or(self.level), vec![self.multi(rest.collect())]);
        }
        let level = rest.as_slice().first().map_or(self.level, |first| self.level_of(first));
        let mut count = 0;
        for request in rest.as_mut_slice().iter_mut().take_while(|request| self.level_of(request) == level) {
            database_op::send_to_shard(request, self.keyspaces);
            if let Request::Cluster(_) = request {
                break;
            }
            count += 1;
        }
        if count > 0 {
            return (level, self.pipeline(rest.take(count).collect()));
        }
        let step = |request| match request {
            Request::Cluster(op) if !op.is_flush() || self.has_locks || !self.has_transactions => Step::ClusterWide(op),
            flush => Step::Locked(Units::pipeline(vec![flush])),
        };
        (level, rest.take(1).map(step).collect())
    }

    fn level_of(self, request: &Request) -> Level {
        let of_key = |key: &Bytes| self.keyspaces.level_of(key).unwrap_or(self.level);
        let level = match request {
            _ if !self.applies_levels => None,
            Request::One(op) => strictest(generic::stored_keys(op).map(|key| of_key(&key))),
            Request::Many(_, ops) => strictest(ops.iter().map(|op| of_key(&op.key))),
            Request::Several(command) => strictest(command.keys().into_iter().map(of_key)),
            Request::Cluster(_) => None,
        };
        level.unwrap_or(self.level)
    }

    fn need(self, request: &Request) -> Need {
        need(self.keyspaces, self.has_one_store, request)
    }

    fn multi(self, requests: Vec<Request>) -> Step {
        let is_plain = || requests.iter().all(|request| self.need(request) == Need::Store);
        let is_atomic = match shared_scope(self.keyspaces, &requests) {
            Some(Scope::Group(_)) => true,
            // Without transactions, the connection refuses a `MULTI` that has no scope.
            Some(Scope::Partition(_)) => !self.has_transactions || is_plain(),
            None => self.has_one_store && is_plain(),
        };
        if is_atomic { Step::Atomic(requests) } else { Step::Locked(Units::multi(requests)) }
    }

    fn pipeline(self, requests: Vec<Request>) -> Vec<Step> {
        if self.has_locks || self.keyspaces.has_only_main_shard() {
            return Self { has_one_store: false, ..self }.without_locks(requests);
        } else if !self.has_transactions {
            return self.in_phases(requests, false);
        }

        let needs: Vec<Need> = requests.iter().map(|request| self.need(request)).collect();
        let is_on_one_store = |requests: &[Request], needs: &[Need]| {
            needs.iter().all(|need| matches!(need, Need::Store | Need::Script))
                && (self.has_one_store || shared_scope(self.keyspaces, requests).is_some())
        };
        if is_on_one_store(&requests, &needs) {
            return self.without_locks(requests);
        }

        // One transaction takes everything from the first request that may need locks to the last.
        let may_need_locks = |need: &Need| matches!(need, Need::Script | Need::Locks);
        let mut steps = Vec::new();
        let mut requests = requests.into_iter();
        let mut rest = &needs[..];
        while let Some(first) = rest.first() {
            let count = if may_need_locks(first) {
                let lockable = rest.iter().position(|need| *need == Need::Group).unwrap_or(rest.len());
                rest[..lockable].iter().rposition(may_need_locks).unwrap_or(0) + 1
            } else {
                rest.iter().position(may_need_locks).unwrap_or(rest.len())
            };
            let part = Vec::from_iter(requests.by_ref().take(count));
            let needs = &rest[..count];
            rest = &rest[count..];

            if is_on_one_store(&part, needs) {
                steps.extend(self.without_locks(part));
            } else if may_need_locks(first) {
                steps.push(Step::Locked(Units::pipeline(part)));
            } else {
                steps.extend(self.in_phases(part, !needs.contains(&Need::Group)));
            }
        }
        steps
    }

    fn in_phases(self, requests: Vec<Request>, may_lock: bool) -> Vec<Step> {
        if !self.is_strict && !may_need_phases(&requests) {
            return self.without_locks(requests);
        }
        let phase_of = phases::assign(self.keyspaces, &requests, self.is_strict);
        let count = phase_of.iter().max().map_or(0, |last| last + 1);
        if count > PHASES_MAX && may_lock {
            return vec![Step::Locked(Units::pipeline(requests))];
        }
        let mut phases: Vec<(Vec<Request>, Vec<usize>)> = vec![Default::default(); count];
        for (n, request) in requests.into_iter().enumerate() {
            phases[phase_of[n]].0.push(request);
            phases[phase_of[n]].1.push(n);
        }
        vec![Step::Phases(phases.into_iter().map(|(part, indexes)| (self.without_locks(part), indexes)).collect())]
    }

    /// Gives a step of its own to each request whose operations depend on each other.
    fn without_locks(self, requests: Vec<Request>) -> Vec<Step> {
        let has_scope = |request: &Request| {
            self.has_one_store && (self.keyspaces.is_empty() || self.need(request) != Need::Group)
                || self.keyspaces.request_scope(request).is_some()
        };

        let mut steps = Vec::new();
        let mut count = 0;
        for request in requests {
            let runs_alone = match &request {
                Request::One(op) => self.keyspaces.spans_scopes(op) && !has_scope(&request),
                Request::Many(Gather::SetAllIfAbsent, _) | Request::Several(_) | Request::Cluster(_) => true,
                Request::Many(gather, ops) => {
                    let may_fail_halfway = *gather == Gather::AllOk && !self.has_locks;
                    let is_strong = || self.keyspaces.group_of(&ops[0].key).is_some();
                    ops.len() > 1 && (may_fail_halfway || is_strong()) && has_scope(&request)
                }
            };

            // The operations of one request must not fall into different chunks.
            count += request.ops();
            let overflows = request.ops() > 1 && count > BATCH_OPS_MAX && !self.has_locks;
            match steps.last_mut() {
                _ if runs_alone && has_scope(&request) => steps.push(Step::Atomic(vec![request])),
                _ if runs_alone => steps.push(Step::Spanning(request)),
                Some(Step::Direct(run)) if !overflows => run.push(request),
                _ => {
                    count = request.ops();
                    steps.push(Step::Direct(vec![request]));
                }
            }
        }
        steps
    }
}

fn strictest(levels: impl Iterator<Item = Level>) -> Option<Level> {
    levels.max_by_key(|level| *level as u8)
}
