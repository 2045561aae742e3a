//! The subscriptions of this node's clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::base::channel::Kind;
use crate::base::glob;
use crate::base::notify::{ANY_KEYEVENT, ANY_KEYSPACE, Classes};

/// Subscribers of one name, sorted by ID. Most names have one.
type Subscribers<S> = SmallVec<[(u64, S); 1]>;

/// Subscribers by channel or pattern. `S` is a handle to a subscriber.
#[derive(Debug)]
pub struct SubscriptionTable<S> {
    names: [BTreeMap<Bytes, Subscribers<S>>; 3],
    subscriptions: usize,
    /// Total length of all names.
    bytes: usize,
    /// Numbers of names that can match keyspace and keyevent channels.
    keyspace_names: usize,
    keyevent_names: usize,
}

impl<S> Default for SubscriptionTable<S> {
    fn default() -> Self {
        Self { names: [const { BTreeMap::new() }; 3], subscriptions: 0, bytes: 0, keyspace_names: 0, keyevent_names: 0 }
    }
}

impl<S> SubscriptionTable<S> {
    /// Adds a subscription if absent. Returns true if it is the name's first.
    pub fn add(&mut self, (kind, name): (Kind, &Bytes), id: u64, subscriber: S) -> bool {
        let subscribers = match self.names[kind as usize].get_mut(name) {
            Some(subscribers) => subscribers,
            None => self.names[kind as usize].entry(name.clone()).or_default(),
        };
        let is_first = subscribers.is_empty();
        if let Err(at) = subscribers.binary_search_by_key(&id, |(id, _)| *id) {
            subscribers.insert(at, (id, subscriber));
            self.subscriptions += 1;
        }
        if is_first {
            self.bytes += name.len();
            self.keyspace_names += usize::from(may_name(kind, name, ANY_KEYSPACE));
            self.keyevent_names += usize::from(may_name(kind, name, ANY_KEYEVENT));
        }
        is_first
    }

    /// Removes a subscription. Returns true if it was the name's last.
    pub fn remove(&mut self, (kind, name): (Kind, &Bytes), id: u64) -> bool {
        let Some(subscribers) = self.names[kind as usize].get_mut(name) else { return false };
        let Ok(at) = subscribers.binary_search_by_key(&id, |(id, _)| *id) else { return false };
        subscribers.remove(at);
        self.subscriptions -= 1;
        let is_last = subscribers.is_empty();
        if is_last {
            self.names[kind as usize].remove(name);
            self.bytes -= name.len();
            self.keyspace_names -= usize::from(may_name(kind, name, ANY_KEYSPACE));
            self.keyevent_names -= usize::from(may_name(kind, name, ANY_KEYEVENT));
        }
        is_last
    }

    /// A message's recipients with the matching pattern, if any. As in Redis, channel subscribers come first and a
    /// client appears once per match.
    pub fn matching<'a>(&'a self, kind: Kind, channel: &'a [u8]) -> impl Iterator<Item = (Option<&'a Bytes>, &'a S)> {
        let direct = self.names[kind as usize].get(channel).into_iter().flatten().map(|(_, to)| (None, to));
        let patterns = (kind == Kind::Channel).then_some(&self.names[Kind::Pattern as usize]);
        let fitting = patterns.into_iter().flatten().filter(move |(pattern, _)| glob::matches(pattern, channel));
        direct.chain(fitting.flat_map(|(pattern, to)| to.iter().map(move |(_, to)| (Some(pattern), to))))
    }

    /// The number of subscribers to exactly this name.
    pub fn count(&self, kind: Kind, name: &[u8]) -> usize {
        self.names[kind as usize].get(name).map_or(0, SmallVec::len)
    }

    /// The names of one kind, in order.
    pub fn names(&self, kind: Kind) -> impl Iterator<Item = &Bytes> {
        self.names[kind as usize].keys()
    }

    /// How many different names there are.
    pub fn names_len(&self) -> usize {
        self.names.iter().map(BTreeMap::len).sum()
    }

    /// The total length of all names.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The total number of subscriptions.
    pub fn subscriptions(&self) -> usize {
        self.subscriptions
    }

    /// The subset of `classes` that a subscriber could receive.
    pub fn heard(&self, classes: Classes) -> Classes {
        let mut heard = classes;
        if self.keyspace_names == 0 {
            heard = heard.without(Classes::BY_KEY);
        }
        if self.keyevent_names == 0 {
            heard = heard.without(Classes::BY_EVENT);
        }
        heard.effective()
    }
}

/// Returns true if `name` can match a channel with this prefix. Patterns are compared up to the first wildcard.
fn may_name(kind: Kind, name: &[u8], prefix: &[u8]) -> bool {
    match kind {
        Kind::Channel => name.starts_with(prefix),
        Kind::Shard => false,
        Kind::Pattern => {
            let wild = name.iter().position(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\')).unwrap_or(name.len());
            let literal = &name[..wild];
            literal.starts_with(prefix) || (wild < name.len() && prefix.starts_with(literal))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(names: &[(Kind, &'static str, u64)]) -> SubscriptionTable<u64> {
        let mut table = SubscriptionTable::default();
        for (kind, name, id) in names {
            table.add((*kind, &Bytes::from(*name)), *id, *id);
        }
        table
    }

    fn matching(table: &SubscriptionTable<u64>, kind: Kind, channel: &str) -> Vec<(String, u64)> {
        let shown = |pattern: Option<&Bytes>| String::from_utf8(pattern.map_or(vec![], |p| p.to_vec())).unwrap();
        table.matching(kind, channel.as_bytes()).map(|(pattern, id)| (shown(pattern), *id)).collect()
    }

    #[test]
    fn channels_match_before_patterns() {
        let names = [
            (Kind::Channel, "news", 2),
            (Kind::Channel, "news", 1),
            (Kind::Pattern, "n*", 1),
            (Kind::Pattern, "*s", 3),
            (Kind::Shard, "news", 4),
        ];
        let table = table(&names);
        let own = |pattern: &str, id| (pattern.to_owned(), id);
        assert_eq!(matching(&table, Kind::Channel, "news"), [own("", 1), own("", 2), own("*s", 3), own("n*", 1)]);
        assert_eq!(matching(&table, Kind::Shard, "news"), [own("", 4)]);
        assert_eq!(matching(&table, Kind::Shard, "new"), []);
        assert_eq!((table.subscriptions(), table.names_len(), table.bytes()), (5, 4, 12));
    }

    #[test]
    fn add_and_remove_are_idempotent() {
        let mut table = table(&[(Kind::Channel, "a", 1)]);
        let name = Bytes::from("a");
        assert!(!table.add((Kind::Channel, &name), 1, 1) && !table.add((Kind::Channel, &name), 2, 2));
        assert_eq!(table.count(Kind::Channel, b"a"), 2);
        assert!(!table.remove((Kind::Channel, &name), 1) && !table.remove((Kind::Channel, &name), 1));
        assert!(table.remove((Kind::Channel, &name), 2) && !table.remove((Kind::Channel, &name), 2));
        assert_eq!((table.subscriptions(), table.names_len(), table.bytes()), (0, 0, 0));
    }

    #[test]
    fn event_classes_follow_subscriptions() {
        let classes = Classes::parse(b"KEA").unwrap();
        let heard = |kind, name| table(&[(kind, name, 1)]).heard(classes).to_string();
        for (kind, name, expected) in [
            (Kind::Channel, "__keyspace@0__:k", "AK"),
            (Kind::Channel, "__keyevent@0__:del", "AE"),
            (Kind::Channel, "__key", ""),
            (Kind::Pattern, "*", "AKE"),
            (Kind::Pattern, "__key*", "AKE"),
            (Kind::Pattern, "__keyevent@*__:*", "AE"),
            (Kind::Pattern, "__key", ""),
            (Kind::Pattern, "news.*", ""),
            (Kind::Shard, "__keyspace@0__:k", ""),
        ] {
            assert_eq!(heard(kind, name), expected, "{kind:?} {name}");
        }
        assert_eq!(table(&[(Kind::Pattern, "*", 1)]).heard(Classes::parse(b"KE").unwrap()), Classes::NONE);
    }
}
