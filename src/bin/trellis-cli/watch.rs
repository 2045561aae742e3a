//! The `watch` command: subscribes to keyspace notifications and prints them. It exits when the connection is lost,
//! because reconnecting would silently miss events.

use std::io::Write;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde_json::{Map, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use trellis::base::limits::KEY_BYTES_MAX;
use trellis::base::notify::{Classes, KEYSPACE};
use trellis::base::reply::Wire;
use trellis::net::{Connector, Stream};
use trellis::protocol::resp::read::ReplyReader;
use trellis::protocol::resp::value::Value;

use super::Failure;
use super::cluster::Cluster;
use super::lines::json_of;
use super::replies::quoted;
use super::terminal::line;

/// Connection timeout.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Idle time before the node is probed, and the timeout of that probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A reply is a key, a pattern and a few words.
const REPLY_BYTES_MAX: usize = 2 * KEY_BYTES_MAX + 1024;
/// Queries the enabled event classes. Also serves as the liveness probe.
const GET_EVENT_CLASSES: [&[u8]; 3] = [b"CONFIG", b"GET", b"notify-keyspace-events"];
/// Width of the event name column.
const WORD_WIDTH: usize = 8;

/// Prints events for keys that match `pattern` until the connection or standard output closes.
pub(crate) async fn run(cluster: &Cluster, pattern: &[u8]) -> Result<(), Failure> {
    let mut node = Subscriber::connect(&cluster.server, &cluster.connector).await?;
    // RESP3 allows other commands while subscribed.
    let mut hello: Vec<&[u8]> = vec![b"HELLO", b"3"];
    if let Some((user, password)) = &cluster.login {
        hello.extend([b"AUTH", user.as_bytes(), password.as_bytes()]);
    }
    let hello_reply = node.call(&hello).await?;
    if !matches!(hello_reply, Value::Map(_)) {
        return Err(node.reply_failure(&hello_reply));
    }
    let set = node.call(&GET_EVENT_CLASSES).await?;
    let event_classes = node.event_classes(&set)?;
    let channels = [KEYSPACE, pattern].concat();
    let confirmed = node.call(&[b"PSUBSCRIBE", &channels]).await?;
    if !matches!(&confirmed, Value::Push(parts) if parts.len() == 3) {
        return Err(node.reply_failure(&confirmed));
    }
    // The subscription is now active, so a script that waits for this line misses no events.
    writeln!(std::io::stderr(), "watching {} through {}: {event_classes}", quoted(pattern), cluster.server)?;
    loop {
        match node.next().await? {
            Value::Push(parts) => {
                if let Some((key, event)) = parse_event(&parts) {
                    show(&key, &event, cluster.json)?;
                }
            }
            // The reply to a liveness probe.
            reply => _ = node.event_classes(&reply)?,
        }
    }
}

/// Extracts the key and event from a `pmessage`.
fn parse_event(parts: &[Value]) -> Option<(Bytes, Bytes)> {
    match parts {
        [Value::Bulk(kind), _, Value::Bulk(channel), Value::Bulk(event)] if kind == "pmessage" => {
            Some((channel.slice_ref(channel.strip_prefix(KEYSPACE)?), event.clone()))
        }
        _ => None,
    }
}

fn show(key: &Bytes, event: &Bytes, as_json: bool) -> Result<(), Failure> {
    let event = String::from_utf8_lossy(event);
    if as_json {
        let event_json = Map::from_iter([("event".to_owned(), json!(event)), ("key".to_owned(), json_of(key))]);
        return line(&serde_json::Value::from(event_json).to_string());
    }
    line(&format!("{event:WORD_WIDTH$} {}", quoted(key)))
}

/// A RESP connection.
struct Subscriber {
    server: String,
    stream: Stream,
    buf: BytesMut,
    replies: ReplyReader,
}

impl Subscriber {
    async fn connect(server: &str, connector: &Connector) -> Result<Self, Failure> {
        let stream = connector.connect_by_name(server, CONNECT_MAX).await;
        let stream = stream.map_err(|error| Failure::Unreachable(format!("{server} cannot be reached: {error}")))?;
        Ok(Self { server: server.to_owned(), stream, buf: BytesMut::new(), replies: ReplyReader::new(REPLY_BYTES_MAX) })
    }

    /// Sends a command and reads its reply.
    async fn call(&mut self, command: &[&[u8]]) -> Result<Value, Failure> {
        self.send(command).await?;
        self.next().await
    }

    async fn send(&mut self, command: &[&[u8]]) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        let words = command.iter().map(|word| Value::Bulk(Bytes::copy_from_slice(word)));
        Value::Array(words.collect()).encode(Wire::Resp2, &mut bytes);
        self.stream.write_all(&bytes).await.map_err(|error| self.lost(&error.to_string()))
    }

    /// Waits for the next message, probing the node while the connection is idle.
    async fn next(&mut self) -> Result<Value, Failure> {
        let mut probe_sent = false;
        loop {
            match self.replies.next(&mut self.buf) {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => {}
                Err(error) => return Err(self.lost(&error.to_string())),
            }
            match tokio::time::timeout(PROBE_INTERVAL, self.stream.read_buf(&mut self.buf)).await {
                Ok(Ok(0)) => return Err(self.lost("the node closed the connection")),
                Ok(Ok(_)) => probe_sent = false,
                Ok(Err(error)) => return Err(self.lost(&error.to_string())),
                Err(_) if probe_sent => {
                    return Err(self.lost("the node does not answer, or has paused clients (CLIENT PAUSE)"));
                }
                Err(_) => {
                    self.send(&GET_EVENT_CLASSES).await?;
                    probe_sent = true;
                }
            }
        }
    }

    /// Parses the event classes in a `CONFIG GET` reply. Fails if keyspace events are disabled.
    fn event_classes(&self, set: &Value) -> Result<Classes, Failure> {
        let letters = match set {
            Value::Map(pairs) => match &pairs[..] {
                [(_, Value::Bulk(letters))] => Classes::parse(letters),
                _ => None,
            },
            _ => None,
        };
        let event_classes = letters.ok_or_else(|| self.reply_failure(set))?;
        if !event_classes.has(Classes::BY_KEY) || event_classes.effective() == Classes::NONE {
            return Err(Failure::Request(format!(
                "{} has keyspace events disabled: start it with --notify-keyspace-events KA, or send it CONFIG SET notify-keyspace-events KA",
                self.server
            )));
        }
        Ok(event_classes)
    }

    fn lost(&self, why: &str) -> Failure {
        Failure::Unreachable(format!("{}: {why}; stopped watching", self.server))
    }

    fn reply_failure(&self, reply: &Value) -> Failure {
        match reply {
            Value::Error(text) => Failure::Request(String::from_utf8_lossy(text).into_owned()),
            _ => self.lost("unexpected reply for a Trellis node"),
        }
    }
}
