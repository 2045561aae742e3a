//! The store actor's message for the removal of expired hash fields.

use actix::prelude::*;

use super::StoreActor;
use super::jobs::role;
use crate::storage::Role;
use crate::storage::values::field_expiry::{Cursor, ExpiredFields};

/// Continues a search of the partitions that this node coordinates.
#[derive(Message)]
#[rtype(result = "ExpiredFields")]
pub(crate) struct FindExpiredFields(pub(crate) Cursor);

handlers!(
    fn handle(self: &mut StoreActor, FindExpiredFields(from): FindExpiredFields) -> MessageResult<FindExpiredFields> {
        let view = self.view.load();
        MessageResult(self.core.expired_fields(from, |p| role(&view, p) == Role::Coordinator, self.clock.unix_ms()))
    }
);
