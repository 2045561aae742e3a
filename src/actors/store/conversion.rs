//! The store's messages for converting a range. The rules are in `storage::keyspaces::conversion`.

use actix::prelude::*;

use super::StoreActor;
use crate::protocol::key_range::KeyRange;
use crate::storage::KeysToCopy;

/// Returns false if changes were missed.
#[derive(Message)]
#[rtype(result = "bool")]
pub(crate) struct BeginRound {
    pub(crate) rule: u64,
    pub(crate) range: KeyRange,
    pub(crate) round: u32,
}

/// Returns `None` if changes were missed.
#[derive(Message)]
#[rtype(result = "Option<KeysToCopy>")]
pub(crate) struct NextKeys {
    pub(crate) rule: u64,
    pub(crate) page: u64,
}

/// Returns true if more may remain.
#[derive(Message)]
#[rtype(result = "bool")]
pub(super) struct DropStaleCopies;

handlers!(
    fn handle(self: &mut StoreActor, BeginRound { rule, range, round }: BeginRound) -> bool {
        // The last round relies on the pending rule to refuse writes, and its `ViewChanged` may still be queued.
        self.apply_view(&self.view.load_full());
        self.core.begin_round(rule, range, round)
    }

    fn handle(self: &mut StoreActor, NextKeys { rule, page }: NextKeys) -> Option<KeysToCopy> {
        self.core.keys_to_copy(rule, page)
    }

    fn handle(self: &mut StoreActor, _: DropStaleCopies) -> bool {
        self.core.set_keyspaces(self.view.load().keyspaces.clone(), self.clock.unix_ms());
        self.core.drop_stale_copies()
    }
);
