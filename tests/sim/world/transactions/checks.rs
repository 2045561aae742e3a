//! Checks a history against its final read: errors, durability, atomicity, conservation and serializability.
//!
//! Accounts and logs have numbered versions, so they form the dependency graph. Registers and tokens are written by
//! plain commands that reveal no version, so they are checked by invariants.

use std::collections::BTreeMap;

use super::super::history::Response;
use super::requests::{BALANCE_UNIT, ENTRY_BYTES, Key, Kind, Step};
use super::serializability::{self, Access, AccessKind, Anomaly};
use super::{ABORTED, MALFORMED, Mode, Operation};

/// Faults must not make a valid request look invalid.
const INVALID_CODES: [&str; 6] = ["ERR", "WRONGTYPE", "CROSSSLOT", "EXECABORT", "NOSCRIPT", MALFORMED];

/// A description, and the IDs of the requests that it involves.
pub(super) type Violation = (String, Vec<u64>);

/// The first violation of each check. The last operation must be the final read of every key.
pub(super) fn violations(operations: &[Operation], mode: Mode) -> Vec<Violation> {
    let mut violations = Vec::from_iter(operations.iter().find_map(|op| wrong_error(op, mode)));
    // The client has reported a failed final read. A crash at level `one` may lose or repeat writes.
    let Some(last) = operations.last().filter(|op| op.is_done() && mode != Mode::Failover) else { return violations };
    let by_id = operations.iter().map(|op| (op.request.id, op)).collect();
    let checker = Checker { operations, by_id, last: last.reads().collect(), is_isolated: mode.is_serializable() };
    if checker.is_isolated {
        violations.extend(checker.anomaly());
        violations.extend(operations.iter().find_map(broken_invariant));
        violations.extend(checker.diverged_account());
        violations.extend(operations.iter().find_map(|op| checker.diverged_log(op)));
    }
    violations.extend(operations.iter().find_map(|op| checker.phantom(op)));
    violations.extend(operations.iter().find_map(|op| checker.wrong_entries(op)));
    violations.extend(Kind::Register.keys().find_map(|key| checker.lost_register(key)));
    violations.extend(Key::all().find_map(|key| checker.wrong_count(key)));
    violations
}

fn wrong_error(op: &Operation, mode: Mode) -> Option<Violation> {
    let (Response::Refused(text) | Response::Unknown(text)) = &op.response else { return None };
    let is_invalid = INVALID_CODES.iter().any(|code| text.starts_with(code));
    (is_invalid || mode.is_calm() && text != ABORTED).then(|| op.violation(&format!("unexpected error: {text}")))
}

/// Checks each kind of which a request has read every key.
fn broken_invariant(op: &Operation) -> Option<Violation> {
    Kind::ALL.into_iter().find_map(|kind| {
        let values: Vec<&[i64]> = op.reads().filter(|(key, _)| key.kind == kind).map(|(_, value)| value).collect();
        if values.len() < kind.keys().count() {
            return None;
        }
        let sorted = |mut tokens: Vec<i64>| {
            tokens.sort_unstable();
            tokens
        };
        let holds = match kind {
            Kind::Account => values.iter().map(|value| number(value).div_euclid(BALANCE_UNIT)).sum::<i64>() == 0,
            Kind::Log => true,
            Kind::Register => values.iter().all(|value| *value == values[0]),
            Kind::Holder | Kind::List | Kind::Set => {
                sorted(values.concat()) == sorted(kind.keys().flat_map(Key::initial_tokens).collect())
            }
        };
        (!holds).then(|| op.violation(&format!("conservation: the {kind:?} keys hold {values:?}")))
    })
}

/// A missing key counts as 0.
fn number(reply: &[i64]) -> i64 {
    reply.first().copied().unwrap_or(0)
}

fn account_version(value: i64) -> i64 {
    value.rem_euclid(BALANCE_UNIT)
}

struct Checker<'a> {
    operations: &'a [Operation],
    by_id: BTreeMap<u64, &'a Operation>,
    /// The final value of each key.
    last: BTreeMap<Key, &'a [i64]>,
    is_isolated: bool,
}

impl Checker<'_> {
    /// How often each log that the request appends to has its ID at the end.
    fn entries(&self, op: &Operation) -> Vec<usize> {
        let count = |key| self.last[key].iter().filter(|id| **id == op.request.id as i64).count();
        op.request
            .steps
            .iter()
            .filter_map(|step| if let Step::Append(key) = step { Some(count(key)) } else { None })
            .collect()
    }

    /// Whether a request was applied, if that is known. With isolation, its logs decide an unknown outcome.
    fn is_applied(&self, op: &Operation) -> Option<bool> {
        match op.response {
            Response::Done(_) => Some(true),
            Response::Refused(_) => Some(false),
            Response::Unknown(_) => self.entries(op).first().filter(|_| self.is_isolated).map(|count| *count > 0),
        }
    }

    fn wrong_entries(&self, op: &Operation) -> Option<Violation> {
        let counts = self.entries(op);
        let problem = match self.is_applied(op) {
            _ if counts.iter().any(|count| *count > 1) => "applied twice",
            Some(true) if op.is_done() && counts.contains(&0) => "acknowledged but lost",
            Some(is_applied) if counts.iter().any(|count| (*count > 0) != is_applied) => match op.response {
                Response::Refused(_) => "applied although refused",
                _ => "applied in part",
            },
            _ => return None,
        };
        Some(op.violation(&format!("{problem}: its logs have {counts:?} entries")))
    }

    /// Every ID that is read from a log or register belongs to a request that may have written it.
    fn phantom(&self, read: &Operation) -> Option<Violation> {
        read.reads().filter(|(key, _)| matches!(key.kind, Kind::Log | Kind::Register)).find_map(|(key, ids)| {
            let writes = |step: &Step| match step {
                Step::Append(log) => *log == key,
                Step::SetRegisters => key.kind == Kind::Register,
                _ => false,
            };
            let may_write =
                |op: &&Operation| !matches!(op.response, Response::Refused(_)) && op.request.steps.iter().any(writes);
            let id = ids.iter().map(|id| *id as u64).find(|id| !self.by_id.get(id).is_some_and(may_write))?;
            Some((format!("phantom: {key:?} has #{id}, which was refused or never sent"), vec![id, read.request.id]))
        })
    }

    /// No acknowledged `MSET` started after the one that a register ends with was acknowledged.
    fn lost_register(&self, key: Key) -> Option<Violation> {
        let id = number(self.last[&key]) as u64;
        let end_us = self.by_id.get(&id).map_or(0, |op| if op.is_done() { op.end_us } else { u64::MAX });
        let mut later = self.operations.iter().filter(|op| op.is_done() && op.start_us > end_us);
        let lost = later.find(|op| matches!(op.request.steps[..], [Step::SetRegisters]))?.request.id;
        Some((format!("acknowledged but lost: {key:?} ends with #{id}, which precedes #{lost}"), vec![id, lost]))
    }

    /// The final version of an account, or the final number of tokens in a key, agrees with the requests.
    fn wrong_count(&self, key: Key) -> Option<Violation> {
        let actual = match key.kind {
            Kind::Account => account_version(number(self.last[&key])),
            Kind::Holder | Kind::List | Kind::Set => self.last[&key].len() as i64,
            Kind::Log | Kind::Register => return None,
        };
        let initial = key.initial_tokens().len() as i64;
        let (mut least, mut most) = (initial, initial);
        for op in self.operations {
            let is_applied = self.is_applied(op);
            for (n, step) in op.request.steps.iter().enumerate().filter(|_| is_applied != Some(false)) {
                let (change, is_certain) = match *step {
                    Step::Add(account, _) | Step::Set(account, _) if account == key => (1, is_applied.is_some()),
                    Step::Move(from, ..) if op.is_done() && !has_moved(from.kind, &op.replies[n]) => continue,
                    Step::Move(from, ..) if from == key => (-1, op.is_done()),
                    // After a partial move, the destination may already have a copy of the token.
                    Step::Move(_, to, _) if to == key => {
                        (1, op.is_done() && (self.is_isolated || key.kind == Kind::List))
                    }
                    _ => continue,
                };
                least += if is_certain { change } else { change.min(0) };
                most += if is_certain { change } else { change.max(0) };
            }
        }
        let problem = format!("count: {key:?} ends with {actual} writes or tokens, expected {least} to {most}");
        (actual < least || actual > most).then_some((problem, Vec::new()))
    }

    /// All requests agree on the value that each version of an account has.
    fn diverged_account(&self) -> Option<Violation> {
        let mut seen = BTreeMap::new();
        for op in self.operations {
            for (step, reply) in op.results() {
                let (key, values) = match step {
                    Step::Read(key) if key.kind == Kind::Account => (key, vec![number(reply)]),
                    Step::Add(key, amount) => (key, vec![number(reply) - amount, number(reply)]),
                    Step::Set(key, value) => (key, vec![value]),
                    _ => continue,
                };
                for value in values {
                    let id = op.request.id;
                    let (other, other_id) = *seen.entry((key, account_version(value))).or_insert((value, id));
                    if other != value {
                        let problem = format!("diverged: {key:?} is {other} for #{other_id} and {value} for #{id}");
                        return Some((problem, vec![other_id, id]));
                    }
                }
            }
        }
        None
    }

    /// Each read of a log is a prefix of its final value, and each entry stays where `APPEND` put it.
    fn diverged_log(&self, op: &Operation) -> Option<Violation> {
        op.results().find_map(|(step, reply)| {
            let agrees = match step {
                Step::Read(key) if key.kind == Kind::Log => self.last[&key].starts_with(reply),
                Step::Append(key) => {
                    let entries = self.last[&key].get(..number(reply) as usize / ENTRY_BYTES);
                    entries.and_then(<[i64]>::last) == Some(&(op.request.id as i64))
                }
                _ => true,
            };
            (!agrees).then(|| op.violation(&format!("diverged: {step:?} disagrees with the final log")))
        })
    }

    fn anomaly(&self) -> Option<Violation> {
        let mut accesses = Vec::new();
        for op in self.operations {
            for (step, reply) in op.results() {
                let (key, version, kind) = match step {
                    Step::Read(key) if key.kind == Kind::Account => {
                        (key, account_version(number(reply)), AccessKind::Read)
                    }
                    Step::Read(key) if key.kind == Kind::Log => (key, reply.len() as i64, AccessKind::Read),
                    Step::Add(key, _) => (key, account_version(number(reply)), AccessKind::Write),
                    Step::Set(key, value) => (key, account_version(value), AccessKind::Write),
                    _ => continue,
                };
                accesses.push(Access { transaction: op.request.id, key, version, kind });
            }
        }
        // The final logs also order the requests whose outcome is unknown.
        for key in Kind::Log.keys() {
            let write =
                |(version, id): (i64, &i64)| Access { transaction: *id as u64, key, version, kind: AccessKind::Write };
            accesses.extend((1..).zip(self.last[&key]).map(write));
        }
        Some(match serializability::anomaly(&accesses)? {
            Anomaly::LostUpdate(ids) => (format!("serializability: {ids:?} wrote the same version of a key"), ids),
            Anomaly::Cycle(ids) => (format!("serializability: {ids:?} form a dependency cycle"), ids),
        })
    }
}

/// Whether an acknowledged move found its token. `RENAME` fails if it does not.
fn has_moved(kind: Kind, reply: &[i64]) -> bool {
    match kind {
        Kind::List => !reply.is_empty(),
        Kind::Set => reply == [1],
        _ => true,
    }
}
