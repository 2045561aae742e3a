//! Keeps operations from seeing a value of an immutable key that a quorum has not decided.

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::{DeferredReply, Execute, Executed, StoreActor};
use crate::base::hlc::Version;

/// Executes a batch, unless an immutable key has a value with another version than the decided one. The reply is then
/// [`Executed::not_started`].
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct ExecuteDecided {
    pub(crate) batch: Execute,
    pub(crate) decided: Vec<(Bytes, Version)>,
    pub(crate) to: oneshot::Sender<Executed>,
}

handlers!(
    fn handle(self: &mut StoreActor, ExecuteDecided { batch, decided, to }: ExecuteDecided, ctx: &mut Context<Self>) {
        let now = self.clock.unix_ms();
        let has_changed = decided
            .iter()
            .any(|(key, version)| self.core.has_immutable_value(key, now) && self.core.version(key) != *version);

        let executed: DeferredReply<Execute> =
            if has_changed { DeferredReply::now(Executed::not_started()) } else { self.handle(batch, ctx) };
        executed.deliver(move |executed| drop(to.send(executed)));
    }
);
