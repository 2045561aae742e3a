//! Finds lost updates and dependency cycles in a history whose keys have numbered versions (Adya 1999).

use std::collections::{BTreeMap, BTreeSet};

/// A committed transaction read or created a version of a key. Each write increments the version.
#[derive(Clone, Copy, Debug)]
pub(super) struct Access<K> {
    pub(super) transaction: u64,
    pub(super) key: K,
    pub(super) version: i64,
    pub(super) kind: AccessKind,
}

/// The write of a version precedes its reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AccessKind {
    Write,
    Read,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Anomaly {
    /// These transactions created the same version of a key.
    LostUpdate(Vec<u64>),
    /// Each transaction must precede the next, and the last must precede the first.
    Cycle(Vec<u64>),
}

/// Returns an anomaly if no serial order explains the accesses. The writer of a version may be missing from them.
pub(super) fn anomaly<K: Copy + Ord>(accesses: &[Access<K>]) -> Option<Anomaly> {
    let mut groups: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for access in accesses {
        groups.entry((access.key, access.version, access.kind)).or_default().push(access.transaction);
    }
    if let Some((_, writers)) = groups.iter().find(|((.., kind), group)| *kind == AccessKind::Write && group.len() > 1)
    {
        return Some(Anomaly::LostUpdate(writers.clone()));
    }
    // The edges between consecutive groups of a key imply all its write-write, write-read and read-write dependencies.
    let mut edges = BTreeSet::new();
    for (((key, ..), earlier), ((next_key, ..), later)) in groups.iter().zip(groups.iter().skip(1)) {
        if key == next_key {
            edges.extend(earlier.iter().flat_map(|from| later.iter().map(move |to| (*from, *to))));
        }
    }
    edges.retain(|(from, to)| from != to);
    cycle(&edges).map(Anomaly::Cycle)
}

/// Removes transactions in topological order. Each one that remains has a predecessor that also remains.
fn cycle(edges: &BTreeSet<(u64, u64)>) -> Option<Vec<u64>> {
    let mut predecessors: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for (from, to) in edges {
        predecessors.entry(*from).or_default();
        predecessors.entry(*to).or_default().insert(*from);
    }
    let mut ready: Vec<u64> = predecessors.iter().filter(|(_, set)| set.is_empty()).map(|(id, _)| *id).collect();
    while let Some(id) = ready.pop() {
        predecessors.remove(&id);
        for (_, to) in edges.range((id, 0)..=(id, u64::MAX)) {
            if predecessors.get_mut(to).is_some_and(|set| set.remove(&id) && set.is_empty()) {
                ready.push(*to);
            }
        }
    }
    let (mut id, mut path) = (*predecessors.keys().next()?, Vec::new());
    while !path.contains(&id) {
        path.push(id);
        id = *predecessors[&id].first().expect("a transaction without predecessors was removed");
    }
    Some(path.into_iter().skip_while(|other| *other != id).collect::<Vec<_>>().into_iter().rev().collect())
}

#[cfg(test)]
mod tests {
    use super::Anomaly::{Cycle, LostUpdate};
    use super::*;

    /// Transactions are numbered from 0. `rx1` reads version 1 of key `x`, and `wx1` creates it.
    fn accesses(history: &[&str]) -> Vec<Access<u8>> {
        let access = |transaction, text: &str| Access {
            transaction,
            key: text.as_bytes()[1],
            version: text[2..].parse().expect("the version is a number"),
            kind: if text.starts_with('w') { AccessKind::Write } else { AccessKind::Read },
        };
        (0..).zip(history).flat_map(|(id, texts)| texts.split(' ').map(move |text| access(id, text))).collect()
    }

    #[test]
    fn only_serializable_histories_pass() {
        let cases: [(&str, &[&str], Option<Anomaly>); 9] = [
            ("valid", &["rx0 wx1 wy1", "rx1 ry1", "rx1 wx2", "rx0 ry0", "rx2 wy2"], None),
            ("missing writer", &["wx1 wy1", "rx2 ry1", "wx3 wy2"], None),
            ("lost update", &["rx0 wx1", "rx0 wx1"], Some(LostUpdate(vec![0, 1]))),
            ("write after a stale read", &["wx1", "rx0 wx2"], Some(Cycle(vec![1, 0]))),
            ("torn read", &["wx1 wy1", "rx1 ry0"], Some(Cycle(vec![1, 0]))),
            ("write skew", &["rx0 ry0 wx1", "rx0 ry0 wy1"], Some(Cycle(vec![1, 0]))),
            ("interleaved writes", &["wx1 wy2", "wx2 wy1"], Some(Cycle(vec![1, 0]))),
            ("long fork with missing writers", &["rx1 ry0", "rx0 ry1"], Some(Cycle(vec![1, 0]))),
            ("reader after a cycle", &["rx2", "wx1 wz2", "wx2 wy1", "wy2 wz1"], Some(Cycle(vec![3, 1, 2]))),
        ];
        for (name, history, expected) in cases {
            assert_eq!(anomaly(&accesses(history)), expected, "{name}");
        }
    }
}
