//! Clients that upload, abandon, read and delete blobs that share chunks, while garbage collection runs.

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use trellis::access::handshake::AuthMethod;
use trellis::net::{Net, client};
use trellis::protocol::blob_request::{Blob, Request};
use trellis::protocol::history::Hash;
use trellis::protocol::native::{Answer, Ask, decode_payload};

use super::Client;
use crate::world::client::{CONNECT_TIMEOUT, REQUEST_TIMEOUT};
use crate::world::rng::SimRng;

/// A blob starts with one of these parts, and ends with a part of its own.
const SHARED_PARTS: u64 = 8;
const PART_BYTES: usize = 4_096;
const PAUSE_MS_MAX: u64 = 600;
/// Some uploads pause for long enough to overlap a garbage collection.
const LONG_PAUSE_MS_MAX: u64 = 8_000;

/// The content of each acknowledged blob that no client has tried to delete.
pub(super) type History = Vec<Bytes>;

fn part(seed: u64, name: &str) -> Vec<u8> {
    let mut rng = SimRng::new(seed, name);
    (0..PART_BYTES / 8).flat_map(|_| rng.range(0..u64::MAX).to_le_bytes()).collect()
}

fn hash(content: &[u8]) -> Hash {
    hex::encode(digest(&SHA256, content)).parse().expect("a digest is a valid hash")
}

pub(super) async fn work(mut client: Client) {
    let mut deleted = None;
    while client.pause(PAUSE_MS_MAX).await {
        let content = deleted.take().unwrap_or_else(|| new_content(&mut client));
        if upload(&mut client, &content, true).await.is_err() {
            continue;
        }
        // A read may fail during faults, but must not return other content.
        let _ = read(&mut client, &content).await;
        if client.rng.chance(40) {
            client.load.objects.blobs.borrow_mut().push(content);
        } else if send::<bool>(&client, "delete", Request::Delete(hash(&content))).await.is_ok() {
            deleted = client.rng.chance(50).then_some(content);
        }
    }
}

/// Stores blobs on a healthy cluster.
pub(super) async fn store(mut client: Client, count: usize) {
    for _ in 0..count {
        store_one(&mut client).await;
    }
}

async fn store_one(client: &mut Client) {
    let content = new_content(client);
    match upload(client, &content, false).await {
        Ok(()) => client.load.objects.blobs.borrow_mut().push(content),
        Err(error) => client.fail(format!("an upload failed on a healthy cluster: {error}")),
    }
}

/// Stores one more blob, and reads all of them. Nothing may fail.
pub(super) async fn read_all(mut client: Client) {
    store_one(&mut client).await;
    for content in client.load.objects.blobs.take() {
        if let Err(error) = read(&mut client, &content).await {
            client.fail(format!("blob {}: a read failed on a healthy cluster: {error}", hash(&content)));
        }
    }
}

fn new_content(client: &mut Client) -> Bytes {
    [part(client.rng.range(0..SHARED_PARTS), "shared"), part(client.load.history.next_id(), "own")].concat().into()
}

async fn upload(client: &mut Client, content: &Bytes, may_pause: bool) -> Result<(), String> {
    client.choose_node();
    let upload = send(client, "begin", Request::Begin { size: None }).await?;
    send::<u64>(client, "append", Request::Append { upload, offset: 0, data: content.clone() }).await?;
    if may_pause && !client.load.stopped.get() {
        if client.rng.chance(10) {
            return Err("abandoned".to_owned());
        }
        let pause_ms_max = if client.rng.chance(15) { LONG_PAUSE_MS_MAX } else { PAUSE_MS_MAX };
        client.pause(pause_ms_max).await;
    }
    let hash = hash(content);
    send::<Blob>(client, &format!("finish {hash}"), Request::Finish { upload, hash }).await.map(drop)
}

async fn read(client: &mut Client, content: &Bytes) -> Result<(), String> {
    client.choose_node();
    let (hash, length) = (hash(content), content.len() as u64);
    if send::<Bytes>(client, &format!("read {hash}"), Request::Read { hash, offset: 0, length }).await? != content {
        client.fail(format!("blob {hash}: a read returned other content"));
    }
    Ok(())
}

/// Sends a request to the client's current node.
async fn send<T: DeserializeOwned>(client: &Client, name: &str, request: Request) -> Result<T, String> {
    let to = client.node.ok_or("no connection")?;
    let ask = async {
        let mut connection =
            client::Client::connect(Net::Sim, to, (AuthMethod::None, "trellis"), CONNECT_TIMEOUT).await?;
        let decode =
            |answer: Answer<'_>| if let Answer::Reply(bytes) = answer { decode_payload(bytes).ok() } else { None };
        connection.ask(Ask::Admin(&request.encode()), decode).await
    };
    let reply =
        timeout(REQUEST_TIMEOUT, ask).await.unwrap_or_else(|late| Err(late.into())).map_err(|error| error.to_string());
    let is_stored = reply.is_ok() && matches!(request, Request::Finish { .. });
    client.record(&format!("blob {name} -> {:?}", reply.as_ref().map(|_| ())), is_stored);
    reply
}
