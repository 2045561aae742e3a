//! Reports this shard's version of a key.

use actix::prelude::*;
use bytes::Bytes;

use super::StoreActor;
use crate::storage::repair::key_state::KeyState;

#[derive(Message)]
#[rtype(result = "KeyState")]
pub(crate) struct GetKeyState(pub(crate) Bytes);

impl Handler<GetKeyState> for StoreActor {
    type Result = MessageResult<GetKeyState>;

    fn handle(&mut self, GetKeyState(key): GetKeyState, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.core.inspect(&key, self.clock.unix_ms()))
    }
}
