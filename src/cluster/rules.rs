//! The keyspace rules of a cluster: a CRDT that is exchanged and persisted with the membership.
//!
//! A rule only advances, from copying (if it is converted) through pending, prepared and active to dropped. It is
//! activated once every member has stored it as prepared, so a member that still has it as pending knows that it has
//! never been used.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::protocol::keyspace::{Keyspace, Keyspaces, Roles};
use crate::protocol::native::encode_payload;

/// A multiple of every number of voters.
const ID_STEP: u64 = 840;
/// The rule that makes all requests wait until a new cluster has its main shard. All founders use the same ID.
pub(crate) const FORMING: u64 = u64::MAX;

/// A fact that is never withdrawn. Its hash is stored as the ID of a dropped rule, which every release passes on.
#[derive(Clone, Copy)]
pub(crate) enum Mark {
    /// The cluster with a bootstrap ID has met an older one, and must not serve.
    Stopped = 1,
    /// An operator has formed that cluster or restored a backup into it. This overrides `Stopped`.
    Deliberate = 2,
    /// The rule with an ID was dropped in the belief that it had never been active.
    Aborted = 3,
}

impl Mark {
    fn id(self, subject: u64) -> u64 {
        xxh3_64_with_seed(&subject.to_le_bytes(), self as u64)
    }
}

/// Variants are encoded by position, so only append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// Requests for the rule's keys wait.
    Pending,
    /// The groups run and have all keys of the range. Requests still wait.
    Prepared,
    Active,
    /// Precedes `Pending`. The range is still leaderless, and its keys are being copied into the groups.
    Copying,
}

impl Stage {
    fn later(self, other: Self) -> Self {
        std::cmp::max_by_key(self, other, |stage| (*stage != Self::Copying, *stage as u8))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedRule", into = "EncodedRule")]
struct Rule {
    stage: Stage,
    revision: u64,
    keyspace: Keyspace,
    roles: Option<Roles>,
}

#[derive(Serialize, Deserialize)]
struct EncodedRule(EncodedStage, u64, Keyspace);

/// The first variants are those of [`Stage`]. A release without strong mode cannot decode the last, so it never mistakes
/// a built-in rule for a keyspace.
#[derive(Serialize, Deserialize)]
enum EncodedStage {
    Pending,
    Prepared,
    Active,
    Copying,
    BuiltIn(Stage, Option<Roles>),
}

impl From<Rule> for EncodedRule {
    fn from(Rule { stage, revision, keyspace, roles }: Rule) -> Self {
        let stage = match stage {
            _ if keyspace.is_built_in() => EncodedStage::BuiltIn(stage, roles),
            Stage::Pending => EncodedStage::Pending,
            Stage::Prepared => EncodedStage::Prepared,
            Stage::Active => EncodedStage::Active,
            Stage::Copying => EncodedStage::Copying,
        };
        Self(stage, revision, keyspace)
    }
}

impl From<EncodedRule> for Rule {
    fn from(EncodedRule(stage, revision, keyspace): EncodedRule) -> Self {
        let (stage, roles) = match stage {
            EncodedStage::BuiltIn(stage, roles) => (stage, roles),
            EncodedStage::Pending => (Stage::Pending, None),
            EncodedStage::Prepared => (Stage::Prepared, None),
            EncodedStage::Active => (Stage::Active, None),
            EncodedStage::Copying => (Stage::Copying, None),
        };
        Self { stage, revision, keyspace, roles }
    }
}

impl Rule {
    fn merge(&mut self, other: &Self) {
        let order = |rule: &Self| {
            (rule.revision, encode_payload(&Keyspace { epochs: BTreeMap::new(), ..rule.keyspace.clone() }))
        };
        // A concurrent change of options must not undo a recovery.
        let mut epochs = std::mem::take(&mut self.keyspace.epochs);
        for (&shard, &theirs) in &other.keyspace.epochs {
            epochs.entry(shard).and_modify(|ours| *ours = theirs.max(*ours)).or_insert(theirs);
        }
        self.stage = self.stage.later(other.stage);
        self.roles = self.roles.take().max(other.roles.clone());
        if order(other) > order(self) {
            self.revision = other.revision;
            self.keyspace = other.keyspace.clone();
        }
        self.keyspace.epochs = epochs;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RuleTable {
    rules: BTreeMap<u64, Rule>,
    dropped: BTreeSet<u64>,
}

impl RuleTable {
    /// The number of rules, including dropped ones.
    pub(crate) fn len(&self) -> usize {
        self.rules.len() + self.dropped.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// An empty table has no bytes, so a cluster without keyspaces keeps its formats.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if self.is_empty() { Vec::new() } else { encode_payload(self) }
    }

    pub(crate) fn digest(&self) -> u64 {
        if self.is_empty() { 0 } else { xxh3_64(&self.encode()) }
    }

    pub(crate) fn keyspaces(&self) -> Keyspaces {
        let publish = |rule: &Rule| Keyspace {
            is_active: rule.stage == Stage::Active,
            is_converting: rule.stage == Stage::Copying,
            ..rule.keyspace.clone()
        };
        Keyspaces::new(self.rules.values().map(publish), self.dropped.clone())
    }

    /// `None` if the rule is unknown or dropped.
    pub(crate) fn stage(&self, id: u64) -> Option<Stage> {
        self.rules.get(&id).map(|rule| rule.stage)
    }

    /// Adds a rule at its first stage and returns its ID, which continues the rotation of leaders. `origin` must be
    /// unique to the node's incarnation.
    pub(crate) fn add(&mut self, keyspace: Keyspace, origin: &[u8]) -> u64 {
        let groups: u64 = self.rules.values().map(|rule| u64::from(rule.keyspace.shards)).sum();
        let id = (xxh3_64(&encode_payload(&(origin, self.len()))) >> 10) * ID_STEP + groups;
        let stage = if keyspace.is_converting { Stage::Copying } else { Stage::Pending };
        self.insert(Keyspace { id, is_converting: false, ..keyspace }, stage);
        id
    }

    fn insert(&mut self, keyspace: Keyspace, stage: Stage) {
        self.rules.insert(keyspace.id, Rule { stage, revision: 0, keyspace, roles: None });
    }

    /// Adds the rule [`FORMING`].
    pub(crate) fn begin_forming(&mut self) {
        self.insert(
            Keyspace { id: FORMING, name: "@forming".into(), shards: 0, ..Keyspace::built_in() },
            Stage::Pending,
        );
    }

    pub(crate) fn is_forming(&self) -> bool {
        self.rules.contains_key(&FORMING)
    }

    /// Returns true if the cluster is in strong mode, or on its way there.
    pub(crate) fn has_built_in(&self) -> bool {
        self.rules.values().any(|rule| rule.keyspace.is_built_in())
    }

    /// The ID of the built-in rule, once it can no longer be aborted.
    pub(crate) fn final_built_in(&self) -> Option<u64> {
        let is_final =
            |rule: &&Rule| rule.keyspace.is_built_in() && matches!(rule.stage, Stage::Prepared | Stage::Active);
        self.rules.values().find(is_final).map(|rule| rule.keyspace.id)
    }

    pub(crate) fn roles(&self, id: u64) -> Option<&Roles> {
        self.rules.get(&id)?.roles.as_ref()
    }

    /// Records roles, unless later ones are known.
    pub(crate) fn announce(&mut self, id: u64, roles: Roles) {
        self.rules.entry(id).and_modify(|rule| rule.roles = rule.roles.take().max(Some(roles)));
    }

    /// Returns false if the rule was dropped. It drops a built-in rule if another has come first.
    pub(crate) fn advance(&mut self, id: u64, stage: Stage) -> bool {
        let is_built_in = self.rules.get(&id).is_some_and(|rule| rule.keyspace.is_built_in());
        if is_built_in && self.final_built_in().is_some_and(|first| first != id) {
            self.remove(id);
        }
        self.rules.get_mut(&id).map(|rule| rule.stage = rule.stage.later(stage)).is_some()
    }

    /// Changes a rule's options. Of two concurrent changes, one wins. Returns false if the rule was dropped.
    pub(crate) fn update(&mut self, id: u64, change: impl FnOnce(&mut Keyspace)) -> bool {
        let Some(rule) = self.rules.get_mut(&id) else { return false };
        rule.revision += 1;
        change(&mut rule.keyspace);
        true
    }

    pub(crate) fn remove(&mut self, id: u64) {
        self.rules.remove(&id);
        self.dropped.insert(id);
    }

    /// Drops a rule unless it may have been activated.
    pub(crate) fn abort(&mut self, id: u64) {
        if matches!(self.stage(id), Some(Stage::Copying | Stage::Pending)) {
            self.remove(id);
            self.mark(Mark::Aborted, id);
        }
    }

    pub(crate) fn mark(&mut self, mark: Mark, subject: u64) {
        self.dropped.insert(mark.id(subject));
    }

    pub(crate) fn has_mark(&self, mark: Mark, subject: u64) -> bool {
        self.dropped.contains(&mark.id(subject))
    }

    pub(crate) fn has_strong_keyspace(&self) -> bool {
        self.rules.values().any(|rule| rule.keyspace.shards > 0 && !rule.keyspace.is_built_in())
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (id, theirs) in &other.rules {
            self.rules.entry(*id).and_modify(|ours| ours.merge(theirs)).or_insert_with(|| theirs.clone());
        }
        self.dropped.extend(&other.dropped);
        self.rules.retain(|id, _| !self.dropped.contains(id));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn merged(a: &RuleTable, b: &RuleTable) -> RuleTable {
        let mut merged = a.clone();
        merged.merge(b);
        merged
    }

    proptest! {
        #[test]
        fn tables_converge(steps in prop::collection::vec((0..3usize, 0..9u8, 0..6usize), 0..80)) {
            let mut tables = <[RuleTable; 3]>::default();
            for (node, action, choice) in steps {
                let before = tables[node].clone();
                let other = tables[choice % 3].clone();
                let table = &mut tables[node];
                let id = before.rules.keys().nth(choice % 2).copied().unwrap_or(0);
                match action {
                    0 => _ = table.add(Keyspace { is_converting: choice < 3, ..Keyspace::default() }, &[node as u8]),
                    1 => _ = table.advance(id, Stage::Prepared),
                    2 => _ = table.advance(id, Stage::Active),
                    3 | 4 => _ = table.update(id, |rule| rule.history = choice as u64),
                    5 => table.abort(id),
                    6 => table.remove(id),
                    _ => table.merge(&other),
                }
                prop_assert_eq!(&merged(table, &before), &*table, "an older table undid a change");
                let is_unused = matches!(before.stage(id), Some(Stage::Copying | Stage::Pending));
                prop_assert!(action != 5 || is_unused || *table == before);
            }
            let [a, b, c] = &tables;
            prop_assert_eq!(merged(a, b), merged(b, a));
            prop_assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)));
            prop_assert_eq!(a.digest() == b.digest(), a == b);
        }
    }

    #[test]
    fn leaders_rotate_across_keyspaces() {
        let mut table = RuleTable::default();
        let mut groups = Vec::new();
        for shards in [1, 0, 1, 4, 1] {
            let id = table.add(Keyspace { shards, ..Keyspace::default() }, b"node");
            groups.extend(table.rules[&id].keyspace.groups());
        }
        for voters in 1..=7 {
            assert!(groups.iter().enumerate().all(|(n, group)| group.spread(voters) == n % voters));
        }
    }
}
