//! Clients that race to write, read and delete immutable keys.

use std::collections::BTreeMap;

use tokio::time::timeout;
use trellis::base::level::Level;
use trellis::protocol::resp::value::Value;

use super::Client;
use crate::world::client::{Connection, REQUEST_TIMEOUT, now_us};

pub(super) const PREFIX: &str = "i:";
/// All clients move to a new key at this interval.
const KEY_PERIOD_US: u64 = 300_000;
const PAUSE_MS_MAX: u64 = 150;

/// The first value of each key that was acknowledged or read.
pub(super) type History = BTreeMap<String, String>;

pub(super) async fn work(mut client: Client) {
    while client.pause(PAUSE_MS_MAX).await {
        let age = if client.rng.chance(70) { 0 } else { client.rng.range(1..10) };
        let key = format!("{PREFIX}{}", (now_us() / KEY_PERIOD_US).saturating_sub(age));
        let (value, level) = (client.load.history.next_id().to_string(), client.rng.pick(&[Level::One, Level::Quorum]));
        let command: &[&str] = match client.rng.range(0..10) {
            0 => &["DEL", &key],
            1..=3 => &["GET", &key],
            _ => &["SET", &key, &value],
        };
        execute(&mut client, level, command).await;
    }
}

pub(super) async fn read_all(mut client: Client) {
    let history = client.load.objects.immutable.borrow().clone();
    if history.is_empty() {
        client.fail("coverage: no immutable key was written".to_owned());
    }
    for key in history.keys() {
        let reply = execute(&mut client, Level::Quorum, &["GET", key]).await;
        if matches!(reply, None | Some(Value::Error(_))) {
            client.fail(format!("{key}: a read failed on a healthy cluster: {reply:?}"));
        }
    }
}

/// Sends a command to a random node and checks the reply.
async fn execute(client: &mut Client, level: Level, command: &[&str]) -> Option<Value> {
    let (key, to) = (command[1], client.choose_node()?);
    let must_exist = level == Level::Quorum && client.load.objects.immutable.borrow().contains_key(key);
    let send = async { Connection::open(to, level).await?.call(command).await };
    let reply = timeout(REQUEST_TIMEOUT, send).await.ok().and_then(Result::ok);
    let is_acknowledged = matches!(reply, Some(Value::Simple(_)));
    client.record(&format!("{level} {} -> {reply:?}", command.join(" ")), is_acknowledged);
    match reply.as_ref()? {
        Value::Simple(_) => observe(client, key, command[2]),
        Value::Bulk(value) => observe(client, key, &String::from_utf8_lossy(value)),
        Value::Null if must_exist => client.fail(format!("{key}: the value is lost")),
        Value::Int(1) => client.fail(format!("{key}: a delete succeeded")),
        _ => {}
    }
    reply
}

fn observe(client: &Client, key: &str, value: &str) {
    let mut history = client.load.objects.immutable.borrow_mut();
    let first = history.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    if first != value {
        client.fail(format!("{key}: two values, {first} and {value}"));
    }
}
