//! The store's side of a data directory: posts what has changed, lets answers go when what they tell of is kept, and gives pages of the pictures that the disk asks
//! for. Never touches a file. Tested in `tests/durable.rs`.
//!
//! An answer waits for all that was posted before it, whoever wrote it: nobody is told of a value that a crash could still undo.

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

/// Answer to writes while the disk does not take any. Nothing was done.
pub(super) const READ_ONLY: &str =
    "MISCONF the disk of this node has failed: it takes no writes until that works again";
pub(super) const IN_DOUBT: &str = "NOQUORUM the disk of this node failed before this was on it, applied: unknown";
/// Between two pages of a picture: what it takes of a core is bounded by that.
const PAGE_PAUSE_MS: u64 = 2;

/// What a store needs to have a disk. What all messages of a turn have changed is posted as one portion: threads that wake each other for every
/// write cost more than the write.
pub(super) struct Keeper {
    disk: Disk,
    /// Where values are that left memory, if any may.
    pub(super) cold: Option<ColdStore>,
    me: Addr<StoreActor>,
    /// Changes of the next portion.
    gathered: Vec<u8>,
    /// Portions that answers had to wait for so far, and how many of them are through.
    posted: u64,
    kept: u64,
    waiting: Waiting,
    picture: u64,
    /// Where the picture goes on.
    next: Option<(Partition, u64)>,
    /// The disk has taken the last page.
    taken: Arc<AtomicBool>,
}

/// Answers by the portion that they wait for.
type Waiting = Rc<RefCell<BTreeMap<u64, Vec<(OnStall, Go)>>>>;
type Go = Box<dyn FnOnce(Result<(), Unkept>)>;

/// All messages that had come are handled: what they have changed goes to the disk.
#[derive(Message)]
#[rtype(result = "()")]
struct Post;

/// A portion is kept, or nobody knows.
#[derive(Message)]
#[rtype(result = "()")]
struct IsKept(u64, Result<(), Unkept>);

impl Keeper {
    /// For one store.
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

    /// Whether the disk takes nothing.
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

    /// What an answer given now has to wait for.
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

    /// Posts what has changed.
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

    /// Calls `then` when all that was posted is on disk.
    pub(super) fn sync(&self, then: Then) {
        self.disk.sync(then);
    }

    /// Posts what nobody waits for, and a page of a picture if one is wanted. When to be called again for the next.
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

/// What has to be kept before an answer may go.
pub(super) struct Gate {
    waiting: Waiting,
    portion: u64,
    /// The answer stays the same if the disk fails.
    in_any_case: bool,
    on_stall: OnStall,
}

impl Gate {
    /// Has `answer` go, or what is true if the disk fails.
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

/// An answer, and what becomes of it if nobody knows whether what it tells of is kept.
pub trait Doubtful: Send + 'static {
    /// The honest answer then.
    fn in_doubt(self) -> Self;
}

impl Doubtful for Executed {
    fn in_doubt(self) -> Self {
        let mut replies = ReplyBuf::new(self.replies.wire());
        (0..self.replies.replies()).for_each(|_| replies.reply(ReplyRef::Error(IN_DOUBT.into())));
        // Where nobody looks at replies, this one says that the level was missed: it never comes.
        let (_, commit) = oneshot::channel();
        Self { replies, commit: Some(commit), late: self.late, ..Self::default() }
    }
}

impl Doubtful for Merged {
    fn in_doubt(self) -> Self {
        Self { newer: Vec::new(), refused: self.numbers.iter().map(|n| (*n, Refusal::Disk)).collect(), ..self }
    }
}

/// No client is told that anything is kept by these, so that there is no doubt.
impl<T: Send + 'static> Doubtful for Result<T, Unread> {
    fn in_doubt(self) -> Self {
        self
    }
}

impl Doubtful for Surveyed {
    fn in_doubt(self) -> Self {
        // No answer, which is what this says.
        let held = self.held.iter().map(|_| Held::OtherRoute).collect();
        Self { held, answered: Vec::new(), ..self }
    }
}

/// An answer that goes at once, or when what it tells of is kept, or that is given when values were fetched.
pub struct Kept<M: Message>(pub(super) Given<M>);

/// When.
pub(super) enum Given<M: Message> {
    /// There is one.
    Answer(M::Result, Option<Gate>),
    /// There will be. Boxed, because most wait for nothing and are moved often.
    Cold(Box<Fetch<M>>),
}

impl<M: Message> Kept<M> {
    /// An answer that waits for nothing.
    pub(super) fn now(answer: M::Result) -> Self {
        Self(Given::Answer(answer, None))
    }
}

impl<M: Needs> Kept<M> {
    /// The same for an answer to reads alone: while the disk fails they are served without it.
    pub(super) fn in_any_case(mut self) -> Self {
        if let Given::Answer(_, Some(gate)) = &mut self.0 {
            gate.in_any_case = true;
        }
        self
    }

    /// Has the answer go when it may.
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
        // Whoever has gone needs no answer.
        self.give(move |answer| drop(to.map(|to| to.send(answer))));
    }
}

impl StoreActor {
    /// The same store with a disk. `me` is its address.
    #[must_use]
    pub fn keeping(self, disk: Option<Disk>, me: Addr<Self>) -> Self {
        Self { keeper: disk.map(|disk| Keeper::new(disk, me)), ..self }
    }

    /// An answer to be given when what it tells of is kept.
    pub(super) fn kept<M: Needs>(&mut self, answer: M::Result) -> Kept<M> {
        let gate = self.keeper.as_mut().and_then(|keeper| keeper.gate(&mut self.core));
        self.cool();
        Kept(Given::Answer(answer, gate))
    }
}
