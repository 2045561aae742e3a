//! Key requests from the HTTP API. They use the same admission control, errors and router as other client requests.

use std::rc::Rc;

use actix::prelude::*;
use tokio::time::Instant;

use super::flow::pause;
use super::handles::Handles;
use super::{ConnectionContext, Connections};
use crate::actors::router::Batch;
use crate::actors::store::shards::Gone;
use crate::base::counters::Counter;
use crate::base::level::Level;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::op::Op;
use crate::base::reply::{BUSY, STOPPING, Wire};
use crate::base::slot::Partition;
use crate::commands::request::{ClusterOp, Request};
use crate::protocol::resp::encode::ReplyBuf;

/// An HTTP API request that produces one reply.
#[derive(Message, Debug)]
#[rtype(result = "ReplyBuf")]
pub struct HttpKeyRequest {
    /// The operation to execute.
    pub wanted: HttpOperation,
    /// The command name under which latency is recorded.
    pub name: &'static str,
    /// How to encode the reply.
    pub wire: Wire,
    /// The consistency level.
    pub level: Level,
}

/// An operation available through the HTTP API.
#[derive(Debug)]
pub enum HttpOperation {
    /// One operation on one key.
    Key(Op),
    /// One page of a cluster-wide key scan.
    Scan(ClusterOp),
}

/// An [`HttpKeyRequest`] and the time from which its timeout counts.
#[derive(Message)]
#[rtype(result = "ReplyBuf")]
struct TimedRequest(HttpKeyRequest, Instant);

/// Independent reads that count as one command with this name.
#[derive(Message)]
#[rtype(result = "ReplyBuf")]
struct HttpReads(&'static str, Vec<Op>);

/// Increments a counter for a request that the HTTP layer rejected.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct IncrementCounter(pub Counter);

/// The requests of one HTTP call.
struct Call {
    requests: Vec<Request>,
    writes: bool,
    bytes: usize,
    name: &'static str,
    wire: Wire,
    level: Level,
}

/// Returns a reply for each request, or a single error if the node refuses them all.
async fn execute(context: Rc<ConnectionContext>, call: Call, started: Instant) -> ReplyBuf {
    let Call { requests, writes, bytes, name, wire, level } = call;
    context.count(Counter::Commands);
    let deadline = started + REQUEST_TIMEOUT;
    if let Err(text) = pause::wait_out_until(&context, writes, deadline).await {
        return ReplyBuf::errors(wire, 1, text);
    }
    if context.is_stopping() {
        return context.refusals(Counter::Shutdown, STOPPING, 1, wire);
    }
    let ops = requests.iter().map(Request::ops).sum();
    let room = if context.budget.is_overdrawn() { None } else { context.admission.admit(ops, bytes) };
    let Some(_permit) = room else { return context.refusals(Counter::Busy, BUSY, 1, wire) };
    let started = context.handles.clock.monotonic();
    let batch = Batch { requests, together: false, wire, level, now: started, deadline };
    let answered = context.router.answer(batch).await;
    context.latencies.borrow_mut().entry(name).or_default().record(started.elapsed(), 1);
    answered.unwrap_or_else(|_| context.refusals(Counter::Shutdown, STOPPING, 1, wire))
}

handlers!(
    fn handle(self: &mut Connections, request: HttpKeyRequest, ctx: &mut Context<Self>) -> ResponseFuture<ReplyBuf> {
        self.handle(TimedRequest(request, self.context.handles.clock.monotonic()), ctx)
    }

    fn handle(self: &mut Connections, TimedRequest(request, started): TimedRequest) -> ResponseFuture<ReplyBuf> {
        let HttpKeyRequest { wanted, name, wire, level } = request;
        let (writes, bytes, request) = match wanted {
            HttpOperation::Key(op) => (op.act.writes(), op.key.len() + op.value.len(), Request::One(op)),
            HttpOperation::Scan(scan) => (false, 0, Request::Cluster(scan)),
        };
        let call = Call { requests: vec![request], writes, bytes, name, wire, level };
        Box::pin(execute(self.context.clone(), call, started))
    }

    fn handle(self: &mut Connections, HttpReads(name, ops): HttpReads) -> ResponseFuture<ReplyBuf> {
        let bytes = ops.iter().map(|op| op.key.len()).sum();
        let requests = ops.into_iter().map(Request::One).collect();
        let call = Call { requests, writes: false, bytes, name, wire: Wire::Resp2, level: Level::One };
        Box::pin(execute(self.context.clone(), call, self.context.handles.clock.monotonic()))
    }

    fn handle(self: &mut Connections, IncrementCounter(counter): IncrementCounter) {
        self.context.count(counter);
    }
);

impl Handles {
    /// Runs an HTTP key request on the data arbiter for `key` and returns its single reply.
    ///
    /// # Errors
    /// Returns [`Gone`] if the arbiter has stopped. The outcome is then unknown.
    pub async fn ask(&self, key: &[u8], request: HttpKeyRequest) -> Result<ReplyBuf, Gone> {
        let context = self.connection_actors().get(self.local.shard_of(Partition::of(key)));
        Ok(context.ok_or(Gone)?.send(TimedRequest(request, self.clock.monotonic())).await?)
    }

    /// Runs reads as one batch at level `one`. Returns a RESP2 reply for each, or a single error if all are refused.
    pub(crate) async fn read_all(&self, name: &'static str, ops: Vec<Op>) -> Result<ReplyBuf, Gone> {
        let context = self.connection_actors().first();
        Ok(context.ok_or(Gone)?.send(HttpReads(name, ops)).await?)
    }

    /// Increments a counter from outside the actors.
    pub fn note(&self, counter: Counter) {
        if let Some(context) = self.connection_actors().first() {
            context.do_send(IncrementCounter(counter));
        }
    }
}
