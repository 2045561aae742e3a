//! Cluster-wide subscription queries. Combines the results from the local broker and all live peers.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::actors::connection::handles::Handles;
use crate::actors::pubsub::{Counts, Names, members};
use crate::actors::replication::call_peer_within;
use crate::actors::runtime::task::join_all;
use crate::base::channel::Kind;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask, Key};

/// A live member did not respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("NOQUORUM some members could not be asked, applied: no")]
pub struct MemberUnreachable;

/// Returns the subscribed names in the cluster that match `pattern`, sorted.
///
/// # Errors
/// Returns [`MemberUnreachable`] if a live member does not respond.
pub async fn names(handles: &Handles, kind: Kind, pattern: Bytes) -> Result<BTreeSet<Bytes>, MemberUnreachable> {
    let ask = Ask::Channels { kind, pattern: &pattern };
    let read = |answer: Answer<'_>| match answer {
        Answer::Names(names) => Some(names.iter().map(|Key(name)| Bytes::copy_from_slice(name)).collect::<Vec<_>>()),
        _ => None,
    };
    let remote = query_peers(handles, &ask, read).await?;
    let local = handles.hub.send(Names(kind, pattern)).await.map_err(|_| MemberUnreachable)?;
    Ok(remote.into_iter().flatten().chain(local).collect())
}

/// Returns the cluster-wide number of subscribers for each name.
///
/// # Errors
/// Returns [`MemberUnreachable`] if a live member does not respond.
pub async fn subscribers(handles: &Handles, kind: Kind, names: &[Bytes]) -> Result<Vec<u64>, MemberUnreachable> {
    let ask = Ask::Subscribers { kind, names: names.iter().map(|name| Key(name)).collect() };
    let read = |answer: Answer<'_>| match answer {
        Answer::Counts(counts) if counts.len() == names.len() => Some(counts),
        _ => None,
    };
    let remote = query_peers(handles, &ask, read).await?;
    let mut sums = handles.hub.send(Counts(kind, names.to_vec())).await.map_err(|_| MemberUnreachable)?;
    for counts in remote {
        for (sum, count) in sums.iter_mut().zip(counts) {
            *sum = sum.saturating_add(count);
        }
    }
    Ok(sums)
}

async fn query_peers<T>(
    handles: &Handles,
    ask: &Ask<'_>,
    read: impl Fn(Answer<'_>) -> Option<T>,
) -> Result<Vec<T>, MemberUnreachable> {
    let view = handles.view.load_full();
    let call = Call::ask(ask);
    let alive = members(&view).filter(|(.., alive)| *alive);
    let asked =
        alive.map(|(peer, ..)| call_peer_within(&handles.local.replications[0], peer, call.clone(), REQUEST_TIMEOUT));
    let answers = join_all(asked).await.into_iter().map(|payload| read(frame::decode_answer(&payload.ok()?)?));
    answers.collect::<Option<_>>().ok_or(MemberUnreachable)
}

#[doc(hidden)]
pub use crate::actors::deprecated::connection_subscriptions::*;
