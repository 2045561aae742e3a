//! Dispatches native protocol frames to their handlers and queues the responses.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use tokio::task::spawn_local;

use super::repair::{self, NOT_PARTITIONS, UNKNOWN_REQUEST, UNREAD, partitions};
use super::response_queue::{InFlightFrame, ResponseQueue};
use super::{auth, direct, frame_limits, peer_requests};
use crate::actors::connection::login::MEMBERS_ONLY;
use crate::actors::connection::push::pubsub;
use crate::actors::connection::redis::{execute, script_members, waiters};
use crate::actors::connection::{ConnectionContext, ConnectionState, Failed};
use crate::actors::repair::{AskBacklog, CommitWatermark, ProposeWatermark};
use crate::actors::ring::TryExchange;
use crate::actors::router::PeerBatch;
use crate::actors::runtime::admission::Permit;
use crate::actors::store::shards::Gone;
use crate::actors::store::{self, Held, KeyQuery};
use crate::base::counters::Counter;
use crate::base::database::DATABASES;
use crate::base::entry::{Body, Entry as Stored};
use crate::base::hlc::Version;
use crate::base::id::RequestId;
use crate::base::level::Level;
use crate::base::limits::{ENTRY_BYTES_MAX, HUGE_VALUE_BYTES, REQUEST_TIMEOUT};
use crate::base::op::{Op, OpKind, OpRef};
use crate::base::reply::{BUSY, CATCHING_UP, Wire};
use crate::base::slot::Partition;
use crate::cluster::partition_set::PARTITION_SET_BYTES;
use crate::cluster::quorum_read::abbreviate;
use crate::protocol::native::frame::{self, FrameError};
use crate::protocol::native::{
    Answer, Ask, CachedReply, Forward, Holding, Key, Message, Misdirected, Page, PeerRequest, QuorumReadKey, Replies,
    encode_payload,
};
use crate::protocol::record;
use crate::protocol::resp::Args;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::GroupResponse;

/// Decodes a frame and starts handling it.
///
/// # Errors
/// Returns [`FrameError`] if the frame is malformed or not allowed from this sender. Nothing is applied.
pub(super) fn handle_frame(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    payload: Bytes,
    answers: &Rc<ResponseQueue>,
) -> Result<(), FrameError> {
    if let Some(decoded) = frame::decode_lock(&payload) {
        if !entry.is_peer() || !entry.is_member.get() {
            return Err(FrameError::PeersOnly);
        }
        return decoded.map(|(id, request)| super::locks::serve(context, id, request, answers.begin(0)));
    }

    let context = context.clone();
    let message = frame::decode(&payload)?;
    // Requests that wait for other nodes are bounded by permits instead. They must not block reading those nodes'
    // frames.
    let work = answers.begin(if matches!(message, Message::Replicate { .. }) { payload.len() } else { 0 });
    if !entry.is_member.get()
        && let Some(text) = auth::frame_is_denied(&context, entry, &payload, &message)?
    {
        return refuse(&work, &message, &text);
    }

    match message {
        Message::Replicate { .. }
        | Message::Ask { ask: Ask::Raft(_) | Ask::Group(_) | Ask::Rules(_) | Ask::Blob(_), .. }
            if !entry.is_peer() =>
        {
            return Err(FrameError::PeersOnly);
        }
        Message::Forward { ref forward, .. } | Message::Relay { ref forward, .. }
            if !entry.is_peer()
                && (forward.together || forward.ops.iter().any(|(_, op)| matches!(op.act, OpKind::System { .. }))) =>
        {
            return Err(FrameError::PeersOnly);
        }
        Message::Forward { id, start_by, ref forward } | Message::Relay { id, start_by, ref forward } => {
            if forward.ops.len() > frame_limits::FORWARD_OPS_MAX {
                return Err(FrameError::Malformed("too many operations".into()));
            }

            let writes: Vec<bool> = forward.ops.iter().map(|(_, op)| op.act.writes()).collect();
            let (ops, holder) = forward.split_holder();
            let bytes = payload.len();
            let mut batch = peer_batch(&context, entry, &payload, forward, ops);
            let left = Duration::from_millis(start_by.saturating_sub(context.now()));
            batch.anywhere = matches!(message, Message::Relay { .. });
            batch.start_by = Some(context.handles.clock.monotonic() + left);

            let is_peer = entry.is_peer();
            spawn_local(async move {
                let result = coordinate(&context, is_peer, batch, holder, bytes).await;
                let limit = |all| frame_limits::replies(all, &writes, frame_limits::REPLIES_BYTES_MAX);
                send_forwarded(&work, id, result.map(limit));
            });
        }
        Message::Replicate { sequence, records } => super::replica::merge(context, &payload, sequence, &records, work)?,
        Message::Ask { ask: Ask::Raft(message), id } => {
            super::groups::deliver(&context.handles, &payload, message)?;
            if id != 0 {
                send(&work, &Message::Answer { id, answer: Answer::Done });
            }
        }
        Message::Ask { ask: Ask::Ping, id } => send(&work, &Message::Answer { id, answer: Answer::Pong }),
        Message::Ask { id, ask } => {
            let Ok(permit) = admit(&context, entry, &ask, payload.len()) else {
                context.count(Counter::Busy);
                send(&work, &Message::Answer { id, answer: Answer::Failed(BUSY) });
                return Ok(());
            };

            let entry = entry.clone();
            spawn_local(async move {
                let _permit = permit;
                let Ok(Message::Ask { ask, .. }) = frame::decode(&payload) else { unreachable!("decoded above") };
                if let Err(Failed(line)) = answer(&context, &entry, id, ask, &payload, &work).await {
                    send(&work, &Message::Answer { id, answer: Answer::Failed(line) });
                }
            });
        }
        _ => return Err(FrameError::Malformed("unexpected frame type".into())),
    }
    Ok(())
}

/// Rejects a request with the error `text`.
fn refuse(work: &InFlightFrame, message: &Message<'_>, text: &str) -> Result<(), FrameError> {
    match message {
        Message::Forward { id, forward, .. } | Message::Relay { id, forward, .. } => {
            send_forwarded(work, *id, Ok(ReplyBuf::errors(forward.wire, forward.ops.len(), text)));
        }
        Message::Ask { id, .. } => send(work, &Message::Answer { id: *id, answer: Answer::Failed(text) }),
        _ => return Err(FrameError::PeersOnly),
    }
    Ok(())
}

/// Acquires an admission permit if the query needs one.
fn admit(
    context: &ConnectionContext,
    entry: &ConnectionState,
    ask: &Ask<'_>,
    bytes: usize,
) -> Result<Option<Permit>, Failed> {
    let keys = match ask {
        Ask::Admin(request) if matches!(PeerRequest::in_admin(request, entry.is_peer()), PeerRequest::Blob(_)) => 1,
        // Liveness, membership and admin queries must work under any load. A command acquires its own permit.
        Ask::Ping | Ask::Membership(_) | Ask::Routes(_) | Ask::Interest(_) | Ask::Admin(_) | Ask::Command { .. } => {
            return Ok(None);
        }
        // A refusal would leave two nodes with a write token. Each store has few of these requests in flight.
        Ask::Release(_) if entry.is_peer() => return Ok(None),
        Ask::Entries(keys) => keys.len(),
        Ask::Survey { keys, .. } => keys.len(),
        _ => 1,
    };
    let room = if entry.is_peer() { &context.query_admission } else { &context.admission };
    room.admit(keys, bytes).map(Some).ok_or(Failed(BUSY))
}

fn send(work: &InFlightFrame, message: &Message<'_>) {
    match (frame::try_to_bytes(message), message) {
        (Ok(frame), _) => work.send(frame),
        (Err(_), Message::Answer { id, .. }) => {
            work.send(frame::to_bytes(&Message::Answer { id: *id, answer: TOO_LARGE }));
        }
        // Forwarded replies are already limited to one frame. An oversized acknowledgement is dropped as if lost.
        (Err(_), _) => {}
    }
}

/// Caps the sender's timeout at the client request timeout, which bounds how long the permit is held.
fn capped_timeout(timeout_ms: u32) -> Duration {
    Duration::from_millis(u64::from(timeout_ms)).min(REQUEST_TIMEOUT)
}

fn peer_batch(
    context: &ConnectionContext,
    entry: &ConnectionState,
    payload: &Bytes,
    forward: &Forward<'_>,
    sent: &[(u64, OpRef<'_>)],
) -> PeerBatch {
    let mut ops = Vec::with_capacity(sent.len());
    let mut requests = Vec::with_capacity(sent.len());
    let router = auth::router_of(entry, forward.router);
    for (sequence, op) in sent {
        let key = frame::lend(payload, op.key);
        let value = frame::lend(payload, op.value);
        ops.push(Op { key, act: op.act, value });
        requests.push((*sequence != 0).then_some(RequestId { router, sequence: *sequence }));
    }

    let deadline = context.handles.clock.deadline_after(capped_timeout(forward.timeout_ms));
    PeerBatch {
        ops,
        requests,
        together: forward.together,
        retry: forward.retry,
        begun_ms: forward.begun_ms,
        wire: forward.wire,
        level: forward.level,
        deadline,
        start_by: None,
        anywhere: false,
    }
}

async fn coordinate(
    context: &Rc<ConnectionContext>,
    is_peer: bool,
    batch: PeerBatch,
    holder: Option<RequestId>,
    bytes: usize,
) -> Result<ReplyBuf, Misdirected> {
    let count = batch.ops.len();
    let wire = batch.wire;
    let refused = |text: &str| Ok(ReplyBuf::errors(wire, count, text));
    if count == 0 {
        return Ok(ReplyBuf::new(wire));
    }

    // Wait for a pause to end before acquiring a permit, so that paused clients do not block others.
    if !is_peer && let Err(text) = direct::admit(context, &batch.ops, batch.deadline).await {
        return refused(&text);
    }
    if context.is_stopping() {
        // Make the sender try another replica instead of waiting for this node.
        return Err(Misdirected { epoch: 0 });
    } else if is_peer && !context.handles.view.load().keyspaces.are_leaderless(&batch.ops) {
        // A higher epoch makes the sender exchange rules with this node and route again.
        return Err(Misdirected { epoch: u64::MAX });
    }

    let room = if is_peer { &context.peer_admission } else { &context.admission };
    // Refusing a part of a commit would leave its transaction half done. The driver has admitted the whole.
    let is_commit = holder.is_some() && batch.ops.iter().any(|op| op.act.writes());
    let permit = room.admit(count, bytes);
    if permit.is_none() && !is_commit {
        context.count(Counter::Busy);
        return refused(BUSY);
    }

    context.router.coordinate_for(holder, batch).await
}

fn send_forwarded(work: &InFlightFrame, id: u64, result: Result<ReplyBuf, Misdirected>) {
    let (marks, bytes) = match result {
        Ok(replies) if replies.remaining() >= HUGE_VALUE_BYTES => {
            let (marks, bytes) = replies.into_shared();
            let message = Message::Forwarded { id, result: Ok(Replies { marks, bytes: &bytes }) };
            return work.send_parts(frame::to_parts(&message, &bytes));
        }
        Ok(replies) => replies.into_encoded(),
        Err(misdirected) => return send(work, &Message::Forwarded { id, result: Err(misdirected) }),
    };
    send(work, &Message::Forwarded { id, result: Ok(Replies { marks, bytes: &bytes }) });
}

const TOO_LARGE: Answer<'static> = Answer::Failed("ERR the answer is too large for one frame, applied: unknown");

async fn answer(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    id: u64,
    ask: Ask<'_>,
    payload: &Bytes,
    work: &InFlightFrame,
) -> Result<(), Failed> {
    let reply = |answer: Answer<'_>| send(work, &Message::Answer { id, answer });
    let handles = &context.handles;

    match ask {
        Ask::Ping => reply(Answer::Pong),
        Ask::Membership(theirs) => match handles.ring.send(TryExchange(theirs.to_vec())).await? {
            Err(reason) => send(work, &Message::Refused { reason: &reason }),
            Ok(ours) => reply(Answer::Membership(&ours)),
        },
        Ask::Entries(keys) => entries(context, &keys, payload, &reply).await?,
        Ask::Survey { ballot, keys, requests } => {
            let read = serve_quorum_read(context, payload, ballot, &keys, &requests).await?;
            reply(quorum_answer(&keys, &requests, &read));
        }
        Ask::Command { level, args } => {
            let args = args.into_iter().map(|Key(arg)| frame::share(payload, arg)).collect();
            let replies = command(context, entry, level, args).await;
            reply(Answer::Reply(&replies));
        }
        Ask::Script(request) => script_members::answer(context, entry, request, &reply),
        Ask::Group(request) => {
            match &super::groups::answer(handles, payload, request).await.ok_or(Failed("ERR invalid group request"))? {
                response @ GroupResponse::Replies(replies)
                    if (HUGE_VALUE_BYTES..=ENTRY_BYTES_MAX).contains(&replies.bytes.len()) =>
                {
                    work.send_parts(frame::reply_parts(id, response, &replies.bytes));
                }
                response => reply(Answer::Reply(&encode_payload(response))),
            }
        }
        Ask::Rules(request) => peer_requests::answer(context, entry, PeerRequest::in_rules(request), &reply).await,
        Ask::Admin(request) => {
            peer_requests::answer(context, entry, PeerRequest::in_admin(request, entry.is_peer()), &reply).await
        }
        Ask::Blob(request) => reply(Answer::Reply(&handles.blobs().answer_peer(request).await)),
        Ask::Jobs(query) => {
            let query = record::decode(query).ok_or(Failed("ERR invalid job query"))?;
            reply(Answer::Reply(&record::encode(&handles.local.list_jobs(&query).await?)));
        }
        Ask::Waiters(message) if entry.is_peer() => reply(waiters::answer(handles, message)),
        Ask::Waiters(_) => return Err(UNKNOWN_REQUEST),
        Ask::Watch(poll) => {
            let poll = record::decode(poll).ok_or(Failed("ERR invalid watch poll"))?;
            reply(Answer::Reply(&record::encode(&handles.local.poll_watch(&poll).await?)));
        }
        Ask::Backlog(node) => backlog(context, node, &reply).await?,
        Ask::Routes(known) => direct::routes(&handles.view.load(), &handles.settings, known, &reply),
        Ask::Settles { partitions, routes, up_to } => {
            let proposal = ProposeWatermark { partitions: with_fingerprints(partitions, &routes)?, up_to };
            reply(Answer::Partitions(&handles.sync.send(proposal).await?.to_bytes()));
        }
        Ask::Settle { partitions, routes, up_to } => {
            handles.sync.do_send(CommitWatermark { partitions: with_fingerprints(partitions, &routes)?, up_to });
            reply(Answer::Done);
        }
        Ask::Count(partitions)
        | Ask::RandomKey(partitions)
        | Ask::Keys { partitions, .. }
        | Ask::Scan { partitions, .. }
        | Ask::Flush { partitions, .. }
        | Ask::Wait { partitions, .. } => about(context, partitions, ask, payload, &reply).await?,
        _ if !entry.is_peer() => reply(MEMBERS_ONLY),
        Ask::Interest(_) | Ask::Publish(_) | Ask::Channels { .. } | Ask::Subscribers { .. } => {
            pubsub::answer(context, ask, payload, &reply).await?;
        }
        _ => repair::answer(context, ask, payload, &reply).await?,
    }
    Ok(())
}

/// Replies with the entries that differ from the asker's versions.
async fn entries(
    context: &ConnectionContext,
    keys: &[(Key<'_>, Version)],
    payload: &Bytes,
    reply: &impl Fn(Answer<'_>),
) -> Result<(), Failed> {
    let have: Vec<Version> = keys.iter().map(|(_, have)| *have).collect();
    let key = |(Key(key), _): &(Key<'_>, Version)| frame::share(payload, key);
    let held = context.handles.local.peek(keys.iter().map(key).collect()).await?.map_err(|store::Unread| UNREAD)?;
    let mut holdings: Vec<_> = have.iter().zip(&held).map(holding).collect();
    holdings.truncate(frame_limits::page(&holdings, frame_limits::ENTRIES_BYTES_TARGET));
    reply(Answer::Entries(holdings));
    Ok(())
}

/// Tells a member which writes it has missed.
async fn backlog(context: &ConnectionContext, node: &str, reply: &impl Fn(Answer<'_>)) -> Result<(), Failed> {
    let peer = node.parse().ok().and_then(|id| context.handles.view.load().find(&id).map(|(peer, _)| peer));
    let found = context.handles.sync.send(AskBacklog(peer.ok_or(Failed("ERR unknown member"))?)).await?;
    reply(Answer::Backlog { missed: &found.missed.to_bytes(), drained: found.drained, behind: found.behind });
    Ok(())
}

/// Pairs partitions with their route fingerprints. Fails if the set is malformed or the counts differ.
fn with_fingerprints(bits: &[u8], routes: &[u32]) -> Result<Vec<(Partition, u32)>, Failed> {
    let partitions = partitions(bits)?;
    let is_complete = usize::from(partitions.count()) == routes.len();
    if is_complete { Ok(partitions.iter().zip(routes.iter().copied()).collect()) } else { Err(NOT_PARTITIONS) }
}

/// Handles queries over a set of partitions. A database may follow their bitmap in `bits`.
async fn about(
    context: &Rc<ConnectionContext>,
    bits: &[u8],
    ask: Ask<'_>,
    payload: &Bytes,
    reply: &impl Fn(Answer<'_>),
) -> Result<(), Failed> {
    let local = &context.handles.local;
    let (bits, database) = match bits.split_at_checked(PARTITION_SET_BYTES) {
        Some((bits, [database @ 0..DATABASES])) => (bits, Some(*database)),
        _ => (bits, None),
    };
    let partitions = partitions(bits)?;

    let reads = !matches!(ask, Ask::Flush { .. } | Ask::Wait { .. });
    if reads && context.router.yields_any(&partitions) {
        return Err(Failed(CATCHING_UP));
    }

    match ask {
        Ask::Count(_) => reply(Answer::Count(local.count_in(database.unwrap_or(0), partitions).await?)),
        Ask::RandomKey(_) => {
            let draw = xxhash_rust::xxh3::xxh3_64(payload) ^ context.now();
            let key = local.random_key_in(database.unwrap_or(0), partitions, draw).await?;
            reply(Answer::Keys(key.iter().map(|key| Key(key)).collect()));
        }
        Ask::Keys { pattern, .. } => {
            let keys = local.keys(partitions, &frame::share(payload, pattern)).await?;
            reply(Answer::Keys(keys.iter().map(|key| Key(key)).collect()));
        }
        Ask::Scan { from, count, pattern, .. } => {
            let pattern = frame::share(payload, pattern);
            let pages = local.scan(partitions, from, count as usize, &pattern).await?;
            let pages = pages.iter().map(|page| Page {
                partition: page.partition.0,
                keys: page.keys.iter().map(|key| Key(key)).collect(),
                next: page.next,
            });
            reply(Answer::Scanned(pages.collect()));
        }
        Ask::Flush { level, begin_by, .. } => {
            if !local.flush_in(database, partitions, level, begin_by).await? {
                return Err(Failed("NOQUORUM too few replicas took it, applied: unknown"));
            }
            reply(Answer::Done);
        }
        Ask::Wait { replicas, timeout_ms, .. } => {
            let timeout = Duration::from_millis(u64::from(timeout_ms));
            reply(Answer::Count(local.await_replicas(partitions, replicas as usize, timeout).await? as u64));
        }
        _ => return Err(UNKNOWN_REQUEST),
    }
    Ok(())
}

/// Serves the replica side of a quorum read: returns each key's entry or lease conflict, and the known results of
/// `requests`. Each request is paired with the index of its key.
async fn serve_quorum_read(
    context: &ConnectionContext,
    payload: &Bytes,
    ballot: Version,
    keys: &[QuorumReadKey<'_>],
    requests: &[(u32, RequestId)],
) -> Result<store::QuorumReadReply, Gone> {
    let local = &context.handles.local;
    let shard = |key: &[u8]| local.shard_of(Partition::of(key));
    let question = |asked: &QuorumReadKey<'_>| KeyQuery {
        key: frame::lend(payload, asked.key.0),
        route: asked.route,
        lease: asked.lease,
    };

    let first = keys.first().map_or(0, |asked| shard(asked.key.0));
    if local.stores.len() == 1 || keys.iter().all(|asked| shard(asked.key.0) == first) {
        let questions = keys.iter().map(question).collect();
        let requests = requests.iter().map(|(_, id)| *id).collect();
        let read = store::QuorumRead { ballot: store::Ballot::Of(ballot), questions, requests };
        return Ok(local.stores[first].send(read).await?);
    }

    let mut shards: Vec<(Vec<KeyQuery>, Vec<usize>, Vec<RequestId>)> = vec![Default::default(); local.stores.len()];
    for (n, asked) in keys.iter().enumerate() {
        let (questions, indexes, _) = &mut shards[shard(asked.key.0)];
        questions.push(question(asked));
        indexes.push(n);
    }
    for (n, request) in requests {
        if let Some(QuorumReadKey { key: Key(key), .. }) = keys.get(*n as usize) {
            shards[shard(key)].2.push(*request);
        }
    }

    let asked = shards.into_iter().enumerate().filter(|(_, (asked, ..))| !asked.is_empty());
    let found = join_all(asked.map(async |(shard, (questions, indexes, requests))| {
        let serve_quorum_read = store::QuorumRead { ballot: store::Ballot::Of(ballot), questions, requests };
        (local.stores[shard].send(serve_quorum_read).await, indexes)
    }));

    let mut all = store::QuorumReadReply {
        ballot,
        held: vec![Held::OtherRoute; keys.len()],
        answered: Vec::new(),
        known: vec![None; keys.len()],
    };
    for (read_reply, indexes) in found.await {
        let read_reply = read_reply?;
        for ((held, known), index) in read_reply.held.into_iter().zip(read_reply.known).zip(indexes) {
            all.held[index] = held;
            all.known[index] = known;
        }
        all.answered.extend(read_reply.answered);
    }
    Ok(all)
}

fn quorum_answer<'a>(
    keys: &[QuorumReadKey<'_>],
    requests: &[(u32, RequestId)],
    read: &'a store::QuorumReadReply,
) -> Answer<'a> {
    let store::QuorumReadReply { held, answered, known, .. } = read;
    let answered = answered.iter().map(|(request, outcome)| {
        let answered = CachedReply { request: *request, kind: outcome.kind, reply: &outcome.reply };
        (answered, outcome.version)
    });

    let holdings = keys.iter().zip(held).map(|(asked, held)| match held {
        Held::Entry(entry, _) => quorum_holding(asked, entry),
        Held::Leased(above) => Holding::Leased { above: *above },
        Held::OtherRoute => Holding::OtherRoute,
    });
    let mut holdings: Vec<_> = holdings.collect();
    // Decline the keys that do not fit, so that they do not count towards the quorum.
    let fitting = frame_limits::page(&holdings, frame_limits::QUORUM_READ_BYTES_TARGET);
    holdings[fitting..].fill(Holding::OtherRoute);

    // Only retried requests need this history.
    let mut about: Vec<u32> = requests.iter().map(|(n, _)| *n).collect();
    about.sort_unstable();
    let asked = |n: u32| about.binary_search(&n).is_ok();
    let known = (0u32..).zip(known).filter_map(|(n, since)| Some((n, (*since)?))).filter(|(n, _)| asked(*n));
    Answer::Survey { holdings, answered: answered.collect(), known: known.collect() }
}

/// Describes the local entry to a peer that has the live version `have`.
fn holding<'a>((have, held): (&Version, &'a Option<Stored>)) -> Holding<'a> {
    match held {
        Some(entry) if entry.version == *have && entry.body != Body::Tombstone => Holding::Same,
        Some(entry) => Holding::Entry(entry.as_ref()),
        None => Holding::Nothing,
    }
}

/// Like [`holding`], but may leave out the value.
fn quorum_holding<'a>(asked: &QuorumReadKey<'_>, held: &'a Option<Stored>) -> Holding<'a> {
    match holding((&asked.have, held)) {
        Holding::Entry(entry) => Holding::Entry(abbreviate(asked.key.0, entry, asked.have)),
        holding => holding,
    }
}

/// Executes a `trellis-cli` command and returns its RESP3 reply.
async fn command(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    level: Option<Level>,
    args: Args,
) -> Bytes {
    let mut out = ReplyBuf::new(Wire::Resp3);
    entry.session.borrow_mut().set_wire_and_level(Wire::Resp3, level.unwrap_or(context.handles.settings.consistency));
    entry.session.borrow_mut().names_level = level.is_some();
    let value_bytes_max = context.handles.settings.value_bytes_max;
    if args.is_empty() {
        out.push_error(b"ERR an empty command");
    } else if args.iter().any(|arg| arg.len() > value_bytes_max) {
        // Apply the same size limit as the RESP decoder.
        out.push_error(format!("ERR a value may have at most {value_bytes_max} bytes, nothing was done").as_bytes());
    } else {
        execute::batch(context, entry, None, &mut vec![args], &mut out, None).await;
    }
    out.copy_to_bytes(out.remaining())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_keeps_its_permit_no_longer_than_a_client_waits() {
        assert_eq!([0, 20, u32::MAX].map(capped_timeout), [Duration::ZERO, Duration::from_millis(20), REQUEST_TIMEOUT]);
    }
}
