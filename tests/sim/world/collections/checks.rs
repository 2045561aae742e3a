//! Checks the elements that clients received against those that they added and popped.

use std::collections::{BTreeMap, BTreeSet};

use super::super::history::Response;
use super::Operation;
use super::commands::Role;

/// The first violation in the history of one key.
pub(super) fn violation(operations: &[&Operation], evicts: bool) -> Option<String> {
    let applied = operations.iter().filter(|op| !matches!(op.response, Response::Refused(_)));
    let adds = applied.flat_map(|op| op.request.added.iter().map(|element| (*element, *op))).collect();
    let checker = Checker { operations, adds, evicts };
    let violation = operations.iter().find_map(|op| {
        let problem = checker.wrong_error(op).or_else(|| checker.wrong_element(op)).or_else(|| checker.lost(op))?;
        Some(format!("{problem}: {}", op.line()))
    });
    let failed_read = operations.last().filter(|op| !op.is_done());
    violation.or_else(|| Some(format!("read failed on a healthy cluster: {}", failed_read?.line())))
}

/// Reports a kind of request that never returned an element.
pub(super) fn unexercised(operations: &[Operation]) -> Option<String> {
    let succeeded = |names: &[&str]| {
        operations.iter().any(|op| names.contains(&op.request.args[0].as_str()) && !op.returned.is_empty())
    };
    let missing = [&["EVAL"][..], &["BLPOP", "BZPOPMIN", "XREADGROUP"]].into_iter().find(|names| !succeeded(names))?;
    Some(format!("coverage: no {} returned an element", missing.join(" or ")))
}

struct Checker<'a> {
    operations: &'a [&'a Operation],
    /// The request that added each element, or may have.
    adds: BTreeMap<u64, &'a Operation>,
    evicts: bool,
}

impl Checker<'_> {
    /// Faults must not make a valid request look invalid.
    fn wrong_error(&self, op: &Operation) -> Option<String> {
        let Response::Refused(text) = &op.response else { return None };
        let code = text.split(' ').next()?;
        let is_wrong = matches!(code, "ERR" | "WRONGTYPE" | "CROSSSLOT") || code == "NOGROUP" && !self.evicts;
        is_wrong.then(|| "unexpected error".to_owned())
    }

    fn wrong_element(&self, op: &Operation) -> Option<String> {
        let mut seen = BTreeSet::new();
        op.returned.iter().find_map(|element| {
            let returned_by = |role| {
                self.operations.iter().filter(move |op| op.request.role == role && op.returned.contains(element))
            };
            let problem = if !self.adds.contains_key(element) {
                "was never added"
            } else if !seen.insert(element) {
                "was added twice"
            } else if op.request.role != Role::Read && returned_by(op.request.role).count() > 1 {
                "was popped or delivered twice"
            } else if returned_by(Role::Pop).any(|pop| pop.end_us < op.start_us) {
                "returned after it was popped"
            } else {
                return None;
            };
            Some(format!("element {element} {problem}"))
        })
    }

    /// A read has every element that was acknowledged or read before, unless it was popped. Each pop with an unknown
    /// outcome explains one missing element. Eviction removes whole keys, so it explains only missing elements that may
    /// be older than all those present.
    fn lost(&self, read: &Operation) -> Option<String> {
        if read.request.role != Role::Read || !read.is_done() {
            return None;
        }
        let present = read.returned.iter().filter_map(|element| self.adds.get(element)).filter(|add| add.is_done());
        let since_us = if self.evicts { present.map(|add| add.end_us).min()? } else { 0 };
        let earlier = self.operations.iter().filter(|op| op.is_done() && op.end_us < read.start_us);
        let pops = || self.operations.iter().filter(|op| op.request.role == Role::Pop && op.start_us <= read.end_us);
        let mut missing: BTreeSet<_> = earlier.flat_map(|op| op.request.added.iter().chain(&op.returned)).collect();
        for element in pops().flat_map(|pop| &pop.returned).chain(&read.returned) {
            missing.remove(element);
        }
        missing.retain(|element| self.adds.get(element).is_some_and(|add| add.start_us > since_us));
        let unknown = pops().filter(|pop| matches!(pop.response, Response::Unknown(_))).count();
        (missing.len() > unknown).then(|| format!("lost elements: {missing:?} after {unknown} pops of unknown outcome"))
    }
}
