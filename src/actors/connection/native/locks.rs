//! Serves the lock requests of transactions that other members drive.

use std::rc::Rc;

use super::response_queue::InFlightFrame;
use crate::actors::connection::ConnectionContext;
use crate::actors::runtime::task::spawn;
use crate::base::counters::Counter;
use crate::base::reply::BUSY;
use crate::protocol::locks::LockRequest;
use crate::protocol::native::{Answer, Message, encode_payload, frame};

/// Handles the request with this ID. ID 0 gets no answer.
pub(in crate::actors::connection) fn serve(
    context: &Rc<ConnectionContext>,
    id: u64,
    request: LockRequest,
    work: InFlightFrame,
) {
    let context = context.clone();
    let reply = move |answer: Answer<'_>| {
        if id != 0 {
            work.send(frame::to_bytes(&Message::Answer { id, answer }));
        }
    };

    match request {
        // This is not spawned, so that it precedes the sender's next request.
        LockRequest::Release(holder, slots) => {
            context.handles.local.release_locks(holder, &slots);
            reply(Answer::Done);
        }
        LockRequest::Renew(holder, slots) => drop(spawn(async move {
            reply(Answer::Reply(&encode_payload(&context.handles.local.renew_locks(holder, &slots).await)));
        })),
        LockRequest::Acquire(request) => drop(spawn(async move {
            let Some(_permit) = context.query_admission.admit(1, request.keys.iter().map(|key| key.len()).sum()) else {
                context.count(Counter::Busy);
                return reply(Answer::Failed(BUSY));
            };
            let grant = context.handles.local.lock(&request, false).await.map(|(grant, _)| grant);
            reply(Answer::Reply(&encode_payload(&grant)));
        })),
    }
}
