//! The stores' operations for converting a range. The rules are in `storage::keyspaces::conversion`.
//!
//! A conversion copies leaderless keys to a strong keyspace in *rounds*: first all keys, then those that have changed
//! since. `rule` is the ID of the keyspace's rule. See ADR 0038.

use actix::Addr;

use super::StoreActor;
use super::shards::{Gone, Local};
use crate::actors::runtime::visit::{Visited, visit};
use crate::protocol::key_range::KeyRange;
use crate::storage::KeysToCopy;

/// Returns `None` if changes were missed.
pub(crate) fn keys_to_copy(store: &Addr<StoreActor>, rule: u64, page: u64) -> Visited<StoreActor, Option<KeysToCopy>> {
    visit(store, move |store| store.core.keys_to_copy(rule, page))
}

impl Local {
    /// Returns false if changes were missed.
    pub(crate) async fn begin_round(&self, rule: u64, range: KeyRange, round: u32) -> Result<bool, Gone> {
        let begin = move |store: &mut StoreActor| {
            // The last round relies on the pending rule to refuse writes, and its `ViewChanged` may still be queued.
            store.apply_view(&store.view.load_full());
            store.core.begin_round(rule, range, round)
        };
        Ok(!self.visit_all(begin).await?.contains(&false))
    }
}
