//! Finds the keys, partitions, keyspaces and scopes that a request accesses.

use bytes::Bytes;

use super::eval::is_keyless;
use super::generic;
use super::request::Request;
use super::store::CROSS_SLOT;
use crate::base::database;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::protocol::keyspace::{Keyspaces, Scope};

impl Keyspaces {
    #[inline]
    pub(crate) fn uses_immutable(&self, op: &Op) -> bool {
        self.has_immutable && generic::stored_keys(op).any(|key| self.immutable(&key).is_some())
    }

    /// The error for a write that spans scopes which cannot be isolated together.
    pub(crate) fn cross_slot(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
        match keys.into_iter().find_map(|key| self.of(key.as_ref()).filter(|rule| rule.shards > 0)) {
            Some(rule) if rule.is_built_in() => {
                "CROSSSLOT a request that writes cannot span a keyspace and other keys, nothing was done".into()
            }
            Some(rule) => format!(
                "CROSSSLOT a request that writes cannot span a shard of the strong keyspace `{}` and other keys, \
                nothing was done",
                rule.name
            ),
            None => CROSS_SLOT.into(),
        }
    }

    /// Returns true if the operation may access keys in several scopes.
    #[inline]
    pub(crate) fn spans_scopes(&self, op: &Op) -> bool {
        if self.is_empty() {
            return generic::spans_partitions(op);
        }
        generic::other_stored_keys(op).any(|key| self.scope(&key) != self.scope(&op.key))
            || generic::pattern_prefixes(op).into_iter().any(|prefix| {
                self.group_of_prefix(database::split(&op.key).0, prefix).map(Scope::Group) != Some(self.scope(&op.key))
            })
    }

    /// The scope of a request, if all its keys share one.
    pub(crate) fn request_scope(&self, request: &Request) -> Option<Scope> {
        let scope_of = |keys: &mut dyn Iterator<Item = &Bytes>| {
            let mut scopes = keys.map(|key| self.scope(key));
            scopes.next().filter(|first| scopes.all(|scope| scope == *first))
        };
        match request {
            Request::One(op) => (!self.spans_scopes(op)).then(|| self.scope(&op.key)),
            Request::Many(_, ops) => scope_of(&mut ops.iter().map(|op| &op.key)),
            Request::Several(command) => scope_of(&mut command.keys().into_iter()),
            Request::Cluster(_) => None,
        }
    }
}

impl Request {
    /// Visits the declared keys, in stored form.
    pub(crate) fn for_each_key(&self, mut visit: impl FnMut(&Bytes)) {
        match self {
            Self::One(op) if is_keyless(op) => {}
            Self::One(op) => {
                visit(&op.key);
                for key in generic::other_stored_keys(op) {
                    visit(&key);
                }
            }
            Self::Many(_, ops) => {
                for op in ops {
                    visit(&op.key);
                }
            }
            Self::Several(command) => {
                for key in command.keys() {
                    visit(key);
                }
            }
            Self::Cluster(_) => {}
        }
    }

    /// Returns the partition if all keys share one.
    pub fn partition(&self) -> Option<Partition> {
        match self {
            Self::One(op) => (!generic::spans_partitions(op)).then(|| Partition::of(&op.key)),
            Self::Many(_, ops) => shared_partition(ops.iter().map(|op| &op.key)),
            Self::Several(command) => shared_partition(command.keys()),
            Self::Cluster(_) => None,
        }
    }
}

/// Returns the partition if all keys share one.
fn shared_partition<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Option<Partition> {
    let mut partitions = keys.into_iter().map(|key| Partition::of(key));
    let first = partitions.next()?;
    partitions.all(|partition| partition == first).then_some(first)
}
