//! Searches a store for any key of a range, in bounded steps.

use crate::base::database;
use crate::base::hlc::UnixMs;
use crate::protocol::key_query::{Action, KeyQuery};
use crate::protocol::key_range::{KeyRange, Search, SearchCursor};
use crate::storage::Store;

const KEYS_PER_STEP: usize = 16 * 1024;

impl Store {
    pub(crate) fn search(&self, range: &KeyRange, (first, mut position): SearchCursor, now: UnixMs) -> Search {
        let glob: Vec<u8> = range.prefix.iter().flat_map(|byte| [b'\\', *byte]).chain([b'*']).collect();
        let pattern = KeyQuery { database: range.database, action: Action::List, glob: &glob }.encode();
        let is_nested = |key: &[u8]| range.except.iter().any(|prefix| database::split(key).1.starts_with(prefix));
        let mut looked = 0;
        for partition in self.partitions().filter(|partition| partition.0 >= first) {
            if looked >= KEYS_PER_STEP {
                return Search::Continue((partition.0, 0));
            }
            let page = self.scan(partition, std::mem::take(&mut position), KEYS_PER_STEP, Some(&pattern), now);
            if !page.keys.iter().all(|key| is_nested(key)) {
                return Search::Found;
            } else if let Some(next) = page.next {
                return Search::Continue((partition.0, next));
            }
            looked += page.looked;
        }
        Search::NotFound
    }
}
