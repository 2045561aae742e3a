//! Queries a group of actors with a timeout.

use super::task::join_all;
use std::time::Duration;

use actix::dev::ToEnvelope;
use actix::{Actor, Addr, Handler, Message};

/// Timeout for each actor's reply, equal to that of a Kubernetes probe. An arbiter blocked this long is not serving
/// clients.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a message to each actor and returns the replies that arrive in time.
pub(crate) async fn ask<A, M>(actors: &[Addr<A>], message: impl Fn() -> M) -> Vec<M::Result>
where
    A: Actor + Handler<M>,
    A::Context: ToEnvelope<A, M>,
    M: Message + Send + 'static,
    M::Result: Send,
{
    let replies = actors.iter().map(|actor| tokio::time::timeout(REPLY_TIMEOUT, actor.send(message())));
    join_all(replies).await.into_iter().flatten().flatten().collect()
}
