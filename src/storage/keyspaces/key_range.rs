//! Searches a store for any key of a range, in bounded steps.

use crate::base::database::DATABASES;
use crate::base::hlc::UnixMs;
use crate::base::slot::Partition;
use crate::protocol::key_range::{KeyRange, Search, SearchCursor};
use crate::storage::store::Store;

impl Store {
    pub(crate) fn search(&self, range: &KeyRange, (first, position): SearchCursor, now: UnixMs) -> Search {
        let has_keys = |partition| {
            (0..DATABASES).any(|database| range.has_database(database) && self.count_in(database, partition).keys > 0)
        };
        let mut is_found = false;
        let next = self.walk(has_keys, (Partition(first), position), |entry, is_live| {
            let key = entry.key();
            is_found |= is_live && entry.is_visible(now) && range.contains(key) && !self.is_stale_copy(key);
        });
        match next {
            _ if is_found => Search::Found,
            Some((partition, position)) => Search::Continue((partition.0, position)),
            None => Search::NotFound,
        }
    }
}
