//! The final phase of a run: waits for convergence, reads every key and checks the history.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::cache;
use trellis::base::level::Level;
use trellis::base::slot::Partition;
use trellis::cluster::membership::MemberState;
use trellis::cluster::view::View;

use super::checks;
use super::client::Worker;
use super::cluster::{self, Host, Inspection};
use super::history::Event;
use super::run::{READER, Run};

/// Time limit for convergence after the last fault.
pub(super) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum lines of key history in a failure report.
const HISTORY_LINES_MAX: usize = 60;

impl Run {
    /// Waits until clients have ended and all nodes agree.
    pub(super) fn converge(&mut self) {
        let begun = self.sim.elapsed();
        for _ in 0..300 {
            if self.load.running.get() == 0 || !self.steps(Duration::from_millis(500)) {
                break;
            }
        }
        if self.load.running.get() > 0 {
            self.failures.push("clients did not stop".to_owned());
        }
        let keys: BTreeSet<String> = self.load.history.events().into_iter().map(|event| event.key).collect();
        let keys: Vec<String> = keys.into_iter().collect();
        let all_keys = [keys.clone(), self.collection_keys(), self.transaction_keys(), self.search_keys()].concat();
        if !self.await_convergence(CONVERGENCE_TIMEOUT, &all_keys) {
            return;
        }
        self.converged = self.sim.elapsed() - begun;
        for host in self.up() {
            self.record(&host.view().map_or_else(String::new, |view| cluster::format_view(&view)));
            self.record(&format!("{:?}", host.inspection()));
        }
        // A node that is about to finish leaving would close the reader's connection.
        let stays = |n: &usize| self.hosts[*n].view().is_some_and(|view| view.my_state() == Some(MemberState::Joined));
        *self.load.targets.borrow_mut() =
            (0..self.hosts.len()).filter(stays).map(|n| cluster::address(&self.sim, n)).collect();
        let reader = Worker::new(self.load.clone(), READER, Level::Quorum);
        self.sim.client("client-last", async move {
            reader.read_all(keys).await;
            Ok(())
        });
        while self.load.running.get() > 0 && self.step() {}
        let last = self.load.history.events();
        if let Some(event) = last.iter().rev().find(|e| e.worker == READER && !e.is_done()) {
            self.failures.push(format!("read failed on a healthy cluster: {event:?}"));
        }
    }

    /// Waits until [`Self::difference`] finds none.
    pub(super) fn await_convergence(&mut self, at_most: Duration, keys: &[String]) -> bool {
        let begun = self.sim.elapsed();
        loop {
            if !self.steps(Duration::from_millis(500)) {
                return false;
            }
            for host in self.up() {
                host.request_inspection(keys);
            }
            if !self.steps(Duration::from_millis(300)) {
                return false;
            }
            if let Some(excess) = self.excess() {
                self.failures.push(excess);
                return false;
            }
            let Some(difference) = self.health_problem().or_else(|| self.difference(keys)) else {
                self.record("converged");
                return true;
            };
            self.load.history.remark(&difference);
            if self.sim.elapsed() > begun + at_most {
                self.failures.push(format!("convergence: timed out after {at_most:?}: {difference}"));
                return false;
            }
            self.forget_replaced();
        }
    }

    /// Reports a node whose hints exceed their memory limit.
    fn excess(&self) -> Option<String> {
        let bytes = |host: &Rc<Host>| host.inspection().map_or(0, |held| held.hints_bytes);
        let over = self.up().find(|host| bytes(host) as u64 > self.plan.hints_bytes_max);
        over.map(|host| format!("bounds: hints of {} take {} bytes", host.name, bytes(host)))
    }

    /// Describes why the cluster is unhealthy. Returns `None` if all views agree and replication is complete.
    pub(super) fn health_problem(&self) -> Option<String> {
        let up = self.up().count();
        let views: Vec<_> = self.up().filter_map(|host| host.view()).collect();
        let all = || views.iter().map(|v| cluster::summary(v)).collect::<Vec<_>>().join("\n    ");
        if views.len() < up {
            return Some("some nodes are not up".to_owned());
        }
        let healthy =
            |v: &View| v.under_replicated() == 0 && v.peers().count() == up && v.peers().all(|(ix, _)| v.is_alive(ix));
        if !views.iter().all(|view| healthy(view)) {
            return Some(format!("members or replicas are missing\n    {}", all()));
        }
        let first = cluster::format_view(&views[0]);
        if views.iter().any(|view| cluster::format_view(view) != first) {
            return Some(format!("cluster views differ\n    {}", all()));
        }
        None
    }

    /// Describes the first data mismatch. Each key must be identical on its owners and absent elsewhere, and no hints
    /// or unknown keys may remain.
    fn difference(&self, keys: &[String]) -> Option<String> {
        if let Some(violations) = self.wrong_copies() {
            return Some(violations);
        }
        let inspections: Option<Vec<_>> = self.up().map(|host| Some((host.view()?, host.inspection()?))).collect();
        let Some(inspections) = inspections else { return Some("a node did not answer the inspection".to_owned()) };
        for (k, key) in keys.iter().enumerate() {
            let partition = Partition::of(&cluster::stored_key(key));
            let (owners, others): (Vec<_>, Vec<_>) =
                inspections.iter().partition(|(view, _)| view.route(partition).owners.contains(&view.me));
            let line =
                |held: &[&(_, Inspection)]| held.iter().map(|h| format!("{:?}", h.1.entries[k])).collect::<Vec<_>>();
            // Replicas with a memory limit evict independently.
            let all: Vec<_> = owners.iter().map(|(_, held)| &held.entries[k]).collect();
            let may_evict = self.plan.memory.is_some() && (self.plan.volatile.is_none() || key.starts_with('e'));
            let copies: Vec<_> = all.iter().filter(|copy| !may_evict || !cache::is_evicted(copy, &all)).collect();
            if copies.iter().any(|copy| *copy != copies[0]) {
                return Some(format!("replicas of {key} differ: {:?}", line(&owners)));
            }
            if others.iter().any(|(_, held)| held.entries[k].is_some()) {
                return Some(format!("placement: {key} is held by non-owners: {:?}", line(&others)));
            }
        }
        if let Some((view, held)) = inspections.iter().find(|(_, held)| held.hints > 0) {
            return Some(format!("hints: a node at epoch {} has {} pending for live members", view.epoch, held.hints));
        }
        // Blobs are described by system keys, which the history does not list.
        let more = |held: &Inspection| !self.plan.has_objects && held.count > held.entries.iter().flatten().count();
        let more = inspections.iter().find(|(_, held)| !keys.is_empty() && self.plan.memory.is_none() && more(held));
        more.map(|(view, held)| {
            let known = held.entries.iter().flatten().count();
            format!("placement: a node at epoch {} holds {} entries, {known} of them known", view.epoch, held.count)
        })
    }

    /// Runs the consistency checkers on the history.
    pub(super) fn check(&mut self) {
        if self.plan.has_pauses {
            self.check_pauses();
        }
        if self.plan.has_jobs {
            self.check_jobs();
        }
        if self.plan.has_objects {
            self.check_objects();
        }
        if self.plan.is_strong {
            self.check_strong();
        }
        if self.plan.has_search {
            self.check_search();
        }
        if self.plan.runs_procedures {
            self.check_operations();
        }
        if self.plan.has_transactions {
            self.check_transactions();
        }
        if self.plan.has_collections {
            self.check_collections();
        }
        let events = self.load.history.events();
        self.failures.extend(checks::reads_match_writes(&events));
        self.check_calm_periods(&events);
        type Checker<'a> = (&'a str, &'a dyn Fn(&str, &[&Event]) -> Vec<String>);
        let mut checkers: Vec<Checker<'_>> = vec![
            ("cq", &checks::counter),
            ("rq", &checks::linearizable),
            ("dq", &checks::deletes),
            ("sq", &checks::deletes),
            ("pq", &cache::never_stale),
            ("pq", &checks::deletes),
        ];
        // Expiry times come from the coordinator's clock, so they can be checked only if clocks agree (ADR 0004).
        if self.plan.volatile.is_some() {
            checkers.push(("eq", &cache::never_stale));
        } else if self.plan.clocks_agree {
            checkers.push(("eq", &checks::expiry));
        }
        if self.plan.memory.is_some() && self.plan.volatile.is_none() {
            // Any key may have been evicted, which resets counters too.
            checkers = ["rq", "dq", "eq", "pq"].map(|prefix| (prefix, &cache::never_stale as _)).into();
            self.failures.extend(self.plan.steady_node.and_then(|_| cache::hot_keys_stay(&events)));
        }
        let mut failures = Vec::new();
        for (prefix, checker) in checkers {
            for (key, events) in checks::keys(&events, prefix) {
                let violations = checker(key, &events);
                if !violations.is_empty() && self.key_history.is_empty() {
                    self.key_history = events.iter().take(HISTORY_LINES_MAX).map(|event| event.line()).collect();
                }
                failures.extend(violations);
            }
        }
        self.failures.extend(failures);
    }
}
