//! The `watch` command: subscribes to keyspace notifications and prints them. It exits when the connection is lost,
//! because reconnecting would silently miss events.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, json};
use tokio::time::timeout;

use trellis::base::notify::{Classes, KEYSPACE};
use trellis::protocol::resp::value::Value;

use crate::connection::cluster::Cluster;
use crate::connection::resp::Connection;
use crate::failure::Failure;
use crate::formats::lines::json_of;
use crate::output::replies::quoted;
use crate::output::terminal::line;

/// Idle time before the node is probed, and the timeout of that probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Queries the enabled event classes. Also serves as the liveness probe.
const GET_EVENT_CLASSES: [&[u8]; 3] = [b"CONFIG", b"GET", b"notify-keyspace-events"];
/// Width of the event name column.
const WORD_WIDTH: usize = 8;

/// Prints events for keys that match `pattern` until the connection or standard output closes.
pub(crate) async fn run(cluster: &Cluster, pattern: &[u8]) -> Result<(), Failure> {
    let mut node = Subscriber { server: cluster.server.clone(), connection: cluster.endpoint.connect().await? };
    // RESP3 allows other commands while subscribed.
    let hello_reply = node.call(&[b"HELLO", b"3"]).await?;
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
    connection: Connection,
}

impl Subscriber {
    /// Sends a command and reads its reply.
    async fn call(&mut self, command: &[&[u8]]) -> Result<Value, Failure> {
        self.send(command).await?;
        self.next().await
    }

    async fn send(&mut self, command: &[&[u8]]) -> Result<(), Failure> {
        self.connection.send([command.iter().map(|word| Bytes::copy_from_slice(word)).collect()]).await
    }

    /// Waits for the next message, probing the node while the connection is idle.
    async fn next(&mut self) -> Result<Value, Failure> {
        let mut message = timeout(PROBE_INTERVAL, self.connection.next()).await;
        if message.is_err() {
            self.send(&GET_EVENT_CLASSES).await?;
            message = timeout(PROBE_INTERVAL, self.connection.next()).await;
        }
        match message {
            Ok(Err(Failure::Unreachable(reason))) => Err(Failure::Unreachable(format!("{reason}; stopped watching"))),
            Ok(message) => message,
            Err(_) => Err(self.lost("the node does not answer, or has paused clients (CLIENT PAUSE)")),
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
