//! Replies that cannot be sent yet. `persistence` defers them until a commit batch is on disk, and `cold` until
//! offloaded values are in memory.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::rc::Rc;

use actix::dev::{MessageResponse, OneshotSender};
use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::StoreActor;
use crate::actors::runtime::task::spawn;
use crate::base::encoding::CollectionType;
use crate::base::hlc::Version;
use crate::base::level::Level;
use crate::disk::{ColdStore, PersistError};
use crate::storage::LoadedValue;

/// A reply that may have to wait for persistence or for offloaded values.
pub struct DeferredReply<M: Message>(pub(super) ReplyState<M>);

/// The state of a deferred reply.
pub(super) enum ReplyState<M: Message> {
    /// The reply is computed, and may be waiting for a commit batch.
    Answer(M::Result, Option<Gate>),
    /// Values must be fetched first. Boxed to keep the common case cheap to move.
    Cold(Box<Fetch<M>>),
    /// The message waits for values from other replicas.
    Later(oneshot::Receiver<M::Result>),
    /// The message must wait behind one that is fetching values.
    Queued(Box<M>, Queue<M>),
}

impl<M: Message> DeferredReply<M> {
    /// Creates a reply that is sent immediately.
    pub(super) fn now(answer: M::Result) -> Self {
        Self(ReplyState::Answer(answer, None))
    }

    pub(super) fn on_stall(mut self, action: OnStall) -> Self {
        if let ReplyState::Answer(_, Some(gate)) = &mut self.0 {
            gate.on_stall = action;
        }
        self
    }
}

impl<M: NeedsValues> DeferredReply<M> {
    /// Marks a read-only reply, which is sent unchanged if the disk fails.
    pub(super) fn ignore_disk_failure(mut self) -> Self {
        if let ReplyState::Answer(_, Some(gate)) = &mut self.0 {
            gate.ignore_disk_failure = true;
        }
        self
    }

    /// Calls `respond` with the reply once it is ready.
    pub(super) fn deliver(self, respond: impl FnOnce(M::Result) + Send + 'static) {
        match self.0 {
            ReplyState::Answer(answer, None) => respond(answer),
            ReplyState::Answer(answer, Some(gate)) => gate.pass(answer, respond),
            ReplyState::Cold(fetch) => fetch.begin(Box::new(respond)),
            ReplyState::Later(answer) => Self::deliver_later(answer, Box::new(respond)),
            ReplyState::Queued(message, queue) => queue.borrow_mut().push_back((*message, Box::new(respond))),
        }
    }

    fn deliver_later(answer: oneshot::Receiver<M::Result>, respond: Box<dyn FnOnce(M::Result)>) {
        spawn(async {
            if let Ok(answer) = answer.await {
                respond(answer);
            }
        });
    }
}

impl<M: NeedsValues> MessageResponse<StoreActor, M> for DeferredReply<M> {
    fn handle(self, _: &mut Context<StoreActor>, to: Option<OneshotSender<M::Result>>) {
        self.deliver(move |answer| {
            if let Some(to) = to {
                // The caller may have disconnected.
                let _ = to.send(answer);
            }
        });
    }
}

/// A reply that can report a persistence failure.
pub trait FallibleReply: Send + 'static {
    /// Returns the reply to send when the changes may not have been persisted.
    fn in_doubt(self) -> Self;
}

/// Deferred replies by commit batch.
pub(super) type Waiting = Rc<RefCell<BTreeMap<u64, Vec<(OnStall, ReleaseReply)>>>>;
type ReleaseReply = Box<dyn FnOnce(Result<(), PersistError>)>;

/// What happens to a waiting reply when the disk stalls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnStall {
    Wait,
    /// Reply as if the disk had failed. For requests that the sender retries.
    Decline,
    /// Reply normally once other replicas have persisted this store's writes at this level.
    UseReplicas(Level),
}

/// Delays a reply until a commit batch is persisted.
pub(super) struct Gate {
    waiting: Waiting,
    batch: u64,
    /// The answer stays the same if the disk fails.
    ignore_disk_failure: bool,
    on_stall: OnStall,
}

impl Gate {
    pub(super) fn new(waiting: Waiting, batch: u64) -> Self {
        Self { waiting, batch, ignore_disk_failure: false, on_stall: OnStall::Wait }
    }

    /// Queues `answer`. If the disk fails, an unknown outcome is reported instead, unless `ignore_disk_failure` is set.
    fn pass<T: FallibleReply>(self, answer: T, respond: impl FnOnce(T) + 'static) {
        let ignore_disk_failure = self.ignore_disk_failure;
        let then = move |result: Result<(), PersistError>| {
            respond(if ignore_disk_failure || result.is_ok() { answer } else { answer.in_doubt() });
        };
        self.waiting.borrow_mut().entry(self.batch).or_default().push((self.on_stall, Box::new(then)));
    }
}

/// Lets generic code call a message's handler without repeating the bound on [`StoreActor`].
pub trait Dispatch: Message + Sized {
    /// Passes the message to its handler.
    fn dispatch(self, store: &mut StoreActor, ctx: &mut Context<StoreActor>) -> DeferredReply<Self>;
}

impl<M: Message> Dispatch for M
where
    StoreActor: Handler<M, Result = DeferredReply<M>, Context = Context<StoreActor>>,
{
    fn dispatch(self, store: &mut StoreActor, ctx: &mut Context<StoreActor>) -> DeferredReply<Self> {
        store.handle(self, ctx)
    }
}

/// A message that may need offloaded values.
pub trait NeedsValues: Dispatch + Message<Result: FallibleReply> + Send + 'static {
    /// Messages of this type wait in the merge queue while one of them fetches values.
    const IS_MERGE: bool = false;

    /// The keys whose values must be in memory.
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::empty()
    }

    /// Further such keys, which the message does not hold in stored form.
    fn other_keys(&self) -> impl Iterator<Item = Bytes> {
        std::iter::empty()
    }

    /// The keys of blind writes, whose values are needed only if they are immutable.
    fn overwritten_keys(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::empty()
    }

    /// Builds the reply for when the values are unavailable.
    fn refused(&self, why: &'static str) -> Self::Result;
}

type Respond<M> = Box<dyn FnOnce(<M as Message>::Result) + Send>;
pub(super) type Queue<M> = Rc<RefCell<VecDeque<(M, Respond<M>)>>>;

/// A message that waits for values.
pub(super) struct Fetch<M> {
    pub(super) message: M,
    pub(super) wanted: Vec<(Bytes, Version)>,
    pub(super) bytes: usize,
    /// The type of each wanted value, so that the reader thread can decode it.
    pub(super) kinds: Vec<Option<CollectionType>>,
    pub(super) from: ColdStore,
    pub(super) me: Addr<StoreActor>,
}

impl<M: NeedsValues> Fetch<M> {
    /// Fetches the values, then dispatches the message.
    fn begin(self, respond: Respond<M>) {
        let Self { message, wanted, bytes, kinds, from, me } = self;
        let requested = wanted.clone();
        let then = move |values: Vec<io::Result<Option<Bytes>>>| {
            let values = values.into_iter().zip(kinds);
            let values = values.map(|(value, kind)| Ok(value?.map(|bytes| LoadedValue::decode(kind, bytes)))).collect();
            me.do_send(Fetched { message, wanted: requested, bytes, values, respond });
        };
        from.fetch(wanted, Box::new(then));
    }
}

/// The result of a fetch, with the message that needs it.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Fetched<M: NeedsValues> {
    pub(super) message: M,
    pub(super) wanted: Vec<(Bytes, Version)>,
    pub(super) bytes: usize,
    pub(super) values: Vec<io::Result<Option<LoadedValue>>>,
    pub(super) respond: Respond<M>,
}
