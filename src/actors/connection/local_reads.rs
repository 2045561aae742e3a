//! A connection's choice between coordinator reads and local reads, and the answer to `Ask::Delivered`.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use actix::MailboxError;
use bytes::Bytes;
use futures_util::future::Either;

use super::handles::Handles;
use super::{ConnectionContext, ConnectionState};
use crate::actors::replication::AwaitDelivery;
use crate::actors::router::{Batch, ClientOptions};
use crate::actors::runtime::task::join_all;
use crate::cluster::own_writes::OwnWrites;
use crate::cluster::partition_set::PartitionSet;
use crate::commands::ErrorText;
use crate::config::ReadFrom;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

/// How long `Ask::Delivered` waits for its sender to acknowledge the queued writes.
const DELIVERY_MAX: Duration = Duration::from_millis(500);

/// The recent writes of a connection that reads locally. Other connections do not track theirs.
pub(super) struct LocalReads(RefCell<Option<Rc<RefCell<OwnWrites>>>>);

impl LocalReads {
    pub(super) fn new(from: ReadFrom) -> Self {
        Self(RefCell::new((from == ReadFrom::Local).then(Rc::default)))
    }

    fn get(&self) -> ReadFrom {
        if self.0.borrow().is_some() { ReadFrom::Local } else { ReadFrom::Coordinator }
    }

    pub(super) fn set(&self, from: ReadFrom) {
        if from != self.get() {
            self.0.swap(&Self::new(from).0);
            // The connection may have written any key.
            self.suspend();
        }
    }

    /// Sends the next batch to the coordinators, and later reads too until the replica has all that the batch saw.
    pub(super) fn suspend(&self) {
        if let Some(own) = &*self.0.borrow() {
            own.borrow_mut().in_flight = PartitionSet::FULL;
        }
    }
}

/// `TRELLIS READFROM [COORDINATOR|LOCAL]`
pub(super) fn read_from(entry: &ConnectionState, args: &[Bytes]) -> Result<Value, ErrorText> {
    match args {
        _ if !entry.is_stock_client() => Err("ERR TRELLIS READFROM needs a RESP connection".into()),
        [] => Ok(Value::bulk(entry.local_reads.get().name())),
        [name] => {
            entry.local_reads.set(ReadFrom::parse(name).ok_or("ERR READFROM must be coordinator or local")?);
            Ok(Value::OK)
        }
        _ => Err("ERR wrong number of arguments for 'trellis|readfrom' command".into()),
    }
}

/// Executes a batch of a connection, with local reads if it uses them.
#[inline]
pub(super) fn answer(
    context: &ConnectionContext,
    entry: &ConnectionState,
    batch: Batch,
    client: ClientOptions,
) -> impl Future<Output = Result<ReplyBuf, MailboxError>> {
    let router = &context.router;
    // A native connection has several batches in flight, and its writes may use other connections.
    let Some(own) = entry.local_reads.0.borrow().clone().filter(|_| entry.is_stock_client()) else {
        return Either::Left(router.answer_client(batch, client));
    };

    Either::Right(Box::pin(async move {
        // An invalidation can arrive before its write, so a tracking client would cache the old value for ever.
        // Local reads also overtake the rest of their batch, and ignore locks on other nodes.
        if entry.tracking.borrow().is_some() || client.is_strict || client.holder.is_some() {
            entry.local_reads.suspend();
        }

        let readable = router.begin_batch(&batch, &mut own.borrow_mut());
        let replies = match &readable {
            Some(readable) => router.read_locally(batch, client.names_level, readable).await,
            None => router.answer_client(batch, client).await,
        };
        router.finish_batch(&mut own.borrow_mut());
        replies
    }))
}

/// Returns the partitions that a member holds once it has all writes of this node so far, or `None` if it lacks any.
pub(super) async fn delivered(handles: &Handles, node: &str) -> Option<PartitionSet> {
    let view = handles.view.load_full();
    let (peer, _) = view.find(&node.parse().ok()?)?;
    let partitions = view.held_by(peer);
    let wait = || AwaitDelivery { peers: vec![peer], partitions, timeout: handles.clock.allow(DELIVERY_MAX, 1) };
    let shards = join_all(handles.local.replications.iter().map(|sender| sender.send(wait()))).await;
    shards.into_iter().all(|peers| peers.is_ok_and(|peers| peers.contains(&peer))).then_some(partitions)
}
