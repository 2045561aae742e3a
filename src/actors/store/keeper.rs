//! Persistence for one shard. Sends changes to the log writer, delays replies until those changes are persisted, and
//! supplies snapshot pages.
//!
//! A reply waits for all earlier changes, including those of other clients, so that reads do not expose unpersisted
//! values.

pub(super) mod stall;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use actix::dev::{MessageResponse, OneshotSender};
use actix::prelude::*;
use tokio::sync::oneshot;

use self::stall::OnStall;
use super::cold::{Fetch, Needs};
use super::{Executed, Held, Merged, StoreActor, Surveyed, Unread};
use crate::base::hlc::UnixMs;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::base::slot::Partition;
use crate::disk::{ColdStore, Disk, Then, Unkept};
use crate::protocol::native::Refusal;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::Store;

/// The reply to writes while the disk has failed. The write was not applied.
pub(super) const READ_ONLY: &str = "MISCONF the disk of this node has failed: writes are refused until it recovers";
pub(super) const IN_DOUBT: &str =
    "NOQUORUM the disk of this node failed before the write was persisted, applied: unknown";
/// Pause between snapshot pages, which limits their CPU usage.
const PAGE_PAUSE_MS: u64 = 2;

/// The persistence state of one store. Changes from all queued messages form one commit batch, because waking the log
/// writer costs more than a write.
pub(super) struct Keeper {
    disk: Disk,
    /// The store for offloaded values, if any.
    pub(super) cold: Option<ColdStore>,
    me: Addr<StoreActor>,
    /// Changes of the next commit batch.
    gathered: Vec<u8>,
    /// The number of commit batches with waiting replies that were submitted, and that have completed.
    posted: u64,
    kept: u64,
    waiting: Waiting,
    picture: u64,
    /// The position of the next snapshot page.
    next: Option<(Partition, u64)>,
    /// Set when the log writer has consumed the previous page.
    taken: Arc<AtomicBool>,
}

/// Deferred replies by commit batch.
type Waiting = Rc<RefCell<BTreeMap<u64, Vec<(OnStall, Go)>>>>;
type Go = Box<dyn FnOnce(Result<(), Unkept>)>;

/// Submits the commit batch after the messages queued ahead of this one.
#[derive(Message)]
#[rtype(result = "()")]
struct Post;

/// The result of persisting a commit batch.
#[derive(Message)]
#[rtype(result = "()")]
struct IsKept(u64, Result<(), Unkept>);

impl Keeper {
    fn new(disk: Disk, me: Addr<StoreActor>) -> Self {
        Self {
            cold: disk.cold.clone(),
            disk,
            me,
            gathered: Vec::new(),
            posted: 0,
            kept: 0,
            waiting: Waiting::default(),
            picture: 0,
            next: None,
            taken: Arc::new(AtomicBool::new(true)),
        }
    }

    /// Returns true if the disk rejects writes.
    pub(super) fn is_failed(&self) -> bool {
        self.disk.is_failed()
    }

    fn gather(&mut self, core: &mut Store) {
        let bytes = core.take_journal();
        if self.gathered.is_empty() {
            self.gathered = bytes;
        } else {
            self.gathered.extend_from_slice(&bytes);
        }
    }

    /// Returns the commit batch that a reply produced now must wait for, if any.
    fn gate(&mut self, core: &mut Store) -> Option<Gate> {
        let is_first = self.gathered.is_empty();
        self.gather(core);
        if self.gathered.is_empty() {
            let waits = self.kept < self.posted && !self.disk.is_failed();
            return waits.then(|| self.gate_of(self.posted));
        }
        if is_first {
            self.me.do_send(Post);
        }
        Some(self.gate_of(self.posted + 1))
    }

    fn gate_of(&self, portion: u64) -> Gate {
        Gate { waiting: self.waiting.clone(), portion, in_any_case: false, on_stall: OnStall::Wait }
    }

    /// Sends the pending changes to the log writer.
    pub(super) fn post(&mut self, core: &mut Store) {
        self.gather(core);
        if self.gathered.is_empty() {
            return;
        }
        let changes = std::mem::take(&mut self.gathered);
        if !self.waiting.borrow().contains_key(&(self.posted + 1)) {
            return self.disk.post(changes, None);
        }
        self.posted += 1;
        let (portion, me, cold) = (self.posted, self.me.clone(), self.cold.clone());
        let then: Then = Box::new(move |result| {
            let tell = move || me.do_send(IsKept(portion, result));
            match cold {
                Some(cold) => cold.when_caught_up(Box::new(tell)),
                None => tell(),
            }
        });
        self.disk.post(changes, Some(then));
    }

    /// Calls `then` when all submitted changes are on disk.
    pub(super) fn sync(&self, then: Then) {
        self.disk.sync(then);
    }

    /// Submits pending changes and, during a snapshot, one page. Returns when the next page is due.
    pub(super) fn turn(&mut self, core: &mut Store, now: UnixMs) -> Option<UnixMs> {
        self.post(core);
        self.disk.report_memory(core.shard(), core.memory_bytes());
        let wanted = self.disk.picture();
        if wanted != self.picture {
            self.picture = wanted;
            self.next = Some(core.first_place());
        }
        let from = self.next?;
        if self.taken.load(Ordering::Acquire) {
            let mut page = Vec::new();
            self.next = core.portray(from, &mut page);
            self.taken.store(false, Ordering::Release);
            self.disk.portray(self.picture, page, self.next.is_none(), self.taken.clone());
        }
        self.next.map(|_| now + PAGE_PAUSE_MS)
    }
}

/// Delays a reply until a commit batch is persisted.
pub(super) struct Gate {
    waiting: Waiting,
    portion: u64,
    /// The answer stays the same if the disk fails.
    in_any_case: bool,
    on_stall: OnStall,
}

impl Gate {
    /// Queues `answer`. If the disk fails, an unknown outcome is reported instead, unless `in_any_case` is set.
    pub(super) fn pass<T: Doubtful>(self, answer: T, go: impl FnOnce(T) + 'static) {
        let in_any_case = self.in_any_case;
        let then = move |result: Result<(), Unkept>| {
            go(if in_any_case || result.is_ok() { answer } else { answer.in_doubt() });
        };
        self.waiting.borrow_mut().entry(self.portion).or_default().push((self.on_stall, Box::new(then)));
    }
}

impl Handler<Post> for StoreActor {
    type Result = ();

    fn handle(&mut self, _: Post, _: &mut Self::Context) {
        if let Some(keeper) = &mut self.keeper {
            keeper.post(&mut self.core);
        }
    }
}

impl Handler<IsKept> for StoreActor {
    type Result = ();

    fn handle(&mut self, IsKept(portion, result): IsKept, _: &mut Self::Context) {
        let Some(keeper) = &mut self.keeper else { return };
        keeper.kept = keeper.kept.max(portion);
        let answers = keeper.waiting.borrow_mut().remove(&portion);
        answers.into_iter().flatten().for_each(|(_, go)| go(result));
    }
}

/// A reply that can report a persistence failure.
pub trait Doubtful: Send + 'static {
    /// Returns the reply to send when the changes may not have been persisted.
    fn in_doubt(self) -> Self;
}

impl Doubtful for Executed {
    fn in_doubt(self) -> Self {
        let mut replies = ReplyBuf::new(self.replies.wire());
        (0..self.replies.replies()).for_each(|_| replies.reply(ReplyRef::Error(IN_DOUBT.into())));
        // The dropped sender signals a missed consistency level to callers that ignore the replies.
        let (_, commit) = oneshot::channel();
        Self { replies, commit: Some(commit), late: self.late, ..Self::default() }
    }
}

impl Doubtful for Merged {
    fn in_doubt(self) -> Self {
        Self { newer: Vec::new(), refused: self.numbers.iter().map(|n| (*n, Refusal::Disk)).collect(), ..self }
    }
}

/// These replies promise no durability to a client, so they stay unchanged.
impl<T: Send + 'static> Doubtful for Result<T, Unread> {
    fn in_doubt(self) -> Self {
        self
    }
}

impl Doubtful for Surveyed {
    fn in_doubt(self) -> Self {
        // `OtherRoute` makes the coordinator discount this replica.
        let held = self.held.iter().map(|_| Held::OtherRoute).collect();
        Self { held, answered: Vec::new(), ..self }
    }
}

/// A reply that may have to wait for persistence or for offloaded values.
pub struct Kept<M: Message>(pub(super) Given<M>);

/// The state of a deferred reply.
pub(super) enum Given<M: Message> {
    /// The reply is computed, and may be waiting for a commit batch.
    Answer(M::Result, Option<Gate>),
    /// Values must be fetched first. Boxed to keep the common case cheap to move.
    Cold(Box<Fetch<M>>),
}

impl<M: Message> Kept<M> {
    /// Creates a reply that is sent immediately.
    pub(super) fn now(answer: M::Result) -> Self {
        Self(Given::Answer(answer, None))
    }
}

impl<M: Needs> Kept<M> {
    /// Marks a read-only reply, which is sent unchanged if the disk fails.
    pub(super) fn in_any_case(mut self) -> Self {
        if let Given::Answer(_, Some(gate)) = &mut self.0 {
            gate.in_any_case = true;
        }
        self
    }

    /// Calls `go` with the reply once it is ready.
    pub(super) fn give(self, go: impl FnOnce(M::Result) + Send + 'static) {
        match self.0 {
            Given::Answer(answer, None) => go(answer),
            Given::Answer(answer, Some(gate)) => gate.pass(answer, go),
            Given::Cold(fetch) => fetch.begin(go),
        }
    }
}

impl<M: Needs> MessageResponse<StoreActor, M> for Kept<M> {
    fn handle(self, _: &mut Context<StoreActor>, to: Option<OneshotSender<M::Result>>) {
        // The caller may have disconnected.
        self.give(move |answer| drop(to.map(|to| to.send(answer))));
    }
}

impl StoreActor {
    /// Enables persistence if `disk` is set. `me` is the actor's own address.
    #[must_use]
    pub fn keeping(self, disk: Option<Disk>, me: Addr<Self>) -> Self {
        Self { keeper: disk.map(|disk| Keeper::new(disk, me)), ..self }
    }

    /// Defers `answer` until all changes so far are persisted.
    pub(super) fn kept<M: Needs>(&mut self, answer: M::Result) -> Kept<M> {
        let gate = self.keeper.as_mut().and_then(|keeper| keeper.gate(&mut self.core));
        self.cool();
        Kept(Given::Answer(answer, gate))
    }
}
