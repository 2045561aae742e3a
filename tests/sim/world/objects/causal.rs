//! Clients that read causal keys, and add, replace and delete their siblings.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use trellis::base::level::Level;
use trellis::base::op::{Op, OpRef};
use trellis::base::reply::Wire;
use trellis::protocol::causal::{Reply, Request};
use trellis::protocol::native::{Forward, Hello, Message, PREFACE, frame};
use trellis::protocol::resp::read::ReplyReader;
use trellis::protocol::resp::value::Value;
use turmoil::net::TcpStream;

use super::Client;
use crate::world::client::{REQUEST_TIMEOUT, error_response, now_us};
use crate::world::cluster::EPOCH_MS;
use crate::world::history::Response;

pub(super) const PREFIX: &str = "c:";
const KEYS: u64 = 6;
const PAUSE_MS_MAX: u64 = 120;
const REPLY_BYTES_MAX: usize = 1 << 20;

/// The writes that may have been applied, by ID. A put stores its ID as the value.
pub(super) type History = BTreeMap<u64, Write>;

pub(super) struct Write {
    key: String,
    is_put: bool,
    /// The writes that its context covers.
    replaces: Vec<u64>,
    acknowledged: Option<Level>,
}

/// A context and the writes that it covers.
#[derive(Clone, Default)]
struct Seen {
    context: Option<String>,
    writes: Vec<u64>,
}

pub(super) fn keys() -> Vec<String> {
    (0..KEYS).map(|n| format!("{PREFIX}{n}")).collect()
}

pub(super) async fn work(mut client: Client, level: Level) {
    let mut sessions: Vec<_> = keys().into_iter().map(|key| (key, Seen::default())).collect();
    while client.pause(PAUSE_MS_MAX).await {
        let (key, seen) = &mut sessions[client.rng.range(0..KEYS) as usize];
        let next = match client.rng.range(0..10) {
            0 => write(&mut client, key, level, Seen::default(), true).await,
            1 if seen.context.is_some() => write(&mut client, key, level, seen.clone(), false).await,
            1..=5 => write(&mut client, key, level, seen.clone(), true).await,
            _ => {
                let mut seen = seen.clone();
                if level == Level::Quorum {
                    seen.writes.extend(acknowledged(&client, key, &[Level::Quorum]));
                }
                read(&mut client, key, level, seen).await
            }
        };
        if let Ok(next) = next {
            *seen = next;
        }
    }
}

pub(super) async fn read_all(mut client: Client) {
    if !client.load.objects.causal.borrow().values().any(|write| write.acknowledged.is_some()) {
        client.fail("coverage: no causal key was written".to_owned());
    }
    for key in keys() {
        let seen = Seen { context: None, writes: acknowledged(&client, &key, &[Level::One, Level::Quorum]) };
        if let Err(error) = read(&mut client, &key, Level::Quorum, seen).await {
            client.fail(format!("{key}: a read failed on a healthy cluster: {error:?}"));
        }
    }
}

fn acknowledged(client: &Client, key: &str, levels: &[Level]) -> Vec<u64> {
    let matches = |write: &Write| write.key == key && write.acknowledged.is_some_and(|level| levels.contains(&level));
    client.load.objects.causal.borrow().iter().filter(|(_, write)| matches(write)).map(|(id, _)| *id).collect()
}

async fn write(client: &mut Client, key: &str, level: Level, seen: Seen, is_put: bool) -> Result<Seen, Response> {
    let (id, Seen { context, writes }) = (client.load.history.next_id(), seen);
    let (name, request) = match is_put {
        true => ("put", Request::Put { context, value: id.to_string().into(), ttl_ms: None, flags: 0 }),
        false => ("delete", Request::Delete { context }),
    };
    let write = Write { key: key.to_owned(), is_put, replaces: writes.clone(), acknowledged: None };
    client.load.objects.causal.borrow_mut().insert(id, write);
    let reply = send(client, key, level, request).await;
    let count = reply.as_ref().map(|reply| reply.count);
    client.record(&format!("{level} {key} {name} {id} replacing {writes:?} -> {count:?}"), reply.is_ok());
    let mut history = client.load.objects.causal.borrow_mut();
    match &reply {
        Ok(_) => history.get_mut(&id).expect("the write is recorded").acknowledged = Some(level),
        Err(Response::Refused(_)) => drop(history.remove(&id)),
        Err(_) => {}
    }
    Ok(Seen { context: Some(reply?.context), writes: vec![id] })
}

/// Reads a key, and checks that the result reflects every write in `seen`.
async fn read(client: &mut Client, key: &str, level: Level, seen: Seen) -> Result<Seen, Response> {
    let reply = send(client, key, level, Request::Get { context: seen.context }).await;
    let siblings = reply.iter().flat_map(|reply| &reply.siblings);
    let found: Vec<u64> =
        siblings.map(|sibling| String::from_utf8_lossy(&sibling.value).parse().expect("values are IDs")).collect();
    client.record(&format!("{level} {key} get -> {:?}", reply.as_ref().map(|_| &found)), false);
    let (context, history) = (Some(reply?.context), client.load.objects.causal.borrow());
    for id in seen.writes.iter().chain(&found) {
        let Some(write) = history.get(id) else {
            client.fail(format!("{key}: write {id} was read although it was refused"));
            continue;
        };
        if write.is_put && !found.contains(id) && !history.values().any(|later| later.replaces.contains(id)) {
            client.fail(format!("{key}: write {id} is missing from {found:?}"));
        }
        if let Some(old) = write.replaces.iter().find(|old| found.contains(old)) {
            client.fail(format!("{key}: sibling {old} was read after write {id} replaced it"));
        }
    }
    Ok(Seen { context, writes: found })
}

async fn send(client: &mut Client, key: &str, level: Level, request: Request) -> Result<Reply, Response> {
    let to = client.choose_node().ok_or_else(|| Response::Refused("no connection".to_owned()))?;
    let reply = relay(to, level, client.rng.range(0..u64::MAX), request.op(0, key.as_bytes()));
    match timeout(REQUEST_TIMEOUT, reply).await.ok().flatten() {
        Some(Value::Bulk(bytes)) => Ok(Reply::decode(&bytes).expect("the reply is valid")),
        Some(Value::Error(text)) => {
            if ["ERR", "NOTCAUSAL", "BADCONTEXT"].iter().any(|code| text.starts_with(code.as_bytes())) {
                client.fail(format!("{key}: a valid request was rejected: {text:?}"));
            }
            Err(error_response(&text))
        }
        _ => Err(Response::Unknown("no answer".to_owned())),
    }
}

/// Executes an operation over a new native connection.
async fn relay(to: SocketAddr, level: Level, router: u64, op: Op) -> Option<Value> {
    let forward = Forward {
        epoch: 0,
        timeout_ms: REQUEST_TIMEOUT.as_millis() as u32,
        level,
        wire: Wire::Resp2,
        router,
        together: false,
        retry: false,
        begun_ms: EPOCH_MS + now_us() / 1_000,
        ops: vec![(1, OpRef { key: &op.key, act: op.act, value: &op.value })],
    };
    let mut request = PREFACE.to_vec();
    frame::encode(&Message::Hello(Hello { cluster: "trellis", peer: None }), &mut request);
    frame::encode(&Message::Relay { id: 1, start_by: u64::MAX / 2, forward }, &mut request);
    let (mut stream, mut buf) = (TcpStream::connect(to).await.ok()?, BytesMut::new());
    stream.write_all(&request).await.ok()?;
    while stream.read_buf(&mut buf).await.ok()? > 0 {
        while let Some(payload) = frame::cut(&mut buf, REPLY_BYTES_MAX).ok()? {
            if let Message::Forwarded { result, .. } = frame::decode(&payload).ok()? {
                return ReplyReader::new(REPLY_BYTES_MAX).next(&mut BytesMut::from(result.ok()?.bytes)).ok()?;
            }
        }
    }
    None
}
