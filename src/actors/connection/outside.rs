//! Key requests from the HTTP API. They use the same admission control, errors and router as other client requests.

use std::rc::Rc;

use actix::prelude::*;

use super::handles::Handles;
use crate::actors::router::Batch;
use crate::actors::store::shards::Gone;
use crate::base::counters::Counter;
use crate::base::level::Level;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::op::Op;
use crate::base::reply::{BUSY, ReplyRef, ReplySink, STOPPING, Wire};
use crate::base::slot::Partition;
use crate::protocol::request::{ClusterOp, Request};
use crate::protocol::resp::encode::ReplyBuf;

use super::{Connections, Door, pause};

/// An HTTP API request that produces one reply.
#[derive(Message, Debug)]
#[rtype(result = "ReplyBuf")]
pub struct Outside {
    /// The operation to execute.
    pub wanted: Wanted,
    /// The command name under which latency is recorded.
    pub name: &'static str,
    /// How to encode the reply.
    pub wire: Wire,
    /// The consistency level.
    pub level: Level,
}

/// An operation available through the HTTP API.
#[derive(Debug)]
pub enum Wanted {
    /// One operation on one key.
    Key(Op),
    /// One page of a cluster-wide key scan.
    Scan(ClusterOp),
}

/// Increments a counter for a request that the HTTP layer rejected.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Note(pub Counter);

async fn answer(door: Rc<Door>, Outside { wanted, name, wire, level }: Outside) -> ReplyBuf {
    let (writes, bytes, request) = match wanted {
        Wanted::Key(op) => (op.act.writes(), op.key.len() + op.value.len(), Request::One(op)),
        Wanted::Scan(scan) => (false, 0, Request::Cluster(scan)),
    };
    door.count(Counter::Commands);
    let deadline = door.handles.clock.monotonic() + REQUEST_TIMEOUT;
    if let Err(text) = pause::wait_out_until(&door, writes, deadline).await {
        return error(text, wire);
    }
    if door.is_stopping() {
        return refusal(&door, Counter::Shutdown, STOPPING, wire);
    }
    let room = if door.budget.is_overdrawn() { None } else { door.admission.admit(request.ops(), bytes) };
    let Some(_permit) = room else { return refusal(&door, Counter::Busy, BUSY, wire) };
    let started = door.handles.clock.monotonic();
    let batch = Batch { requests: vec![request], together: false, wire, level, now: started, deadline };
    let answered = door.front.answer(batch).await;
    door.latencies.borrow_mut().entry(name).or_default().record(started.elapsed(), 1);
    answered.unwrap_or_else(|_| refusal(&door, Counter::Shutdown, STOPPING, wire))
}

fn refusal(door: &Door, counter: Counter, text: &'static str, wire: Wire) -> ReplyBuf {
    door.count(counter);
    error(text, wire)
}

fn error(text: &'static str, wire: Wire) -> ReplyBuf {
    let mut replies = ReplyBuf::new(wire);
    replies.reply(ReplyRef::Error(text.into()));
    replies
}

impl Handler<Outside> for Connections {
    type Result = ResponseFuture<ReplyBuf>;

    fn handle(&mut self, outside: Outside, _: &mut Self::Context) -> Self::Result {
        Box::pin(answer(self.door.clone(), outside))
    }
}

impl Handler<Note> for Connections {
    type Result = ();

    fn handle(&mut self, Note(counter): Note, _: &mut Self::Context) {
        self.door.count(counter);
    }
}

impl Handles {
    /// Runs an HTTP key request on the data arbiter for `key` and returns its single reply.
    ///
    /// # Errors
    /// Returns [`Gone`] if the arbiter has stopped. The outcome is then unknown.
    pub async fn ask(&self, key: &[u8], request: Outside) -> Result<ReplyBuf, Gone> {
        let door = self.connections.get().and_then(|doors| doors.get(self.local.shard_of(Partition::of(key))));
        Ok(door.ok_or(Gone)?.send(request).await?)
    }

    /// Increments a counter from outside the actors.
    pub fn note(&self, counter: Counter) {
        if let Some(door) = self.connections.get().and_then(|doors| doors.first()) {
            door.do_send(Note(counter));
        }
    }
}
