//! `put`, `get`, `delete` and `keys`.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use serde_json::{Value as Json, json};

use trellis::base::database::stored_key;
use trellis::client::Error;

use crate::connection::cluster::Cluster;
use crate::connection::resp;
use crate::failure::Failure;
use crate::formats::lines;
use crate::output::terminal::{self, line};

pub(crate) async fn put(
    cluster: &Cluster,
    key: &[u8],
    value: Vec<u8>,
    ttl: Option<Duration>,
    if_absent: bool,
) -> Result<(), Failure> {
    let mut set = cluster.client.set(stored_key(cluster.database, key), value);
    if let Some(level) = cluster.level {
        set = set.consistency(level);
    }
    if let Some(ttl) = ttl {
        set = set.ttl(ttl);
    }
    if if_absent {
        set = set.if_absent();
    }

    match set.await.map_err(|error| cluster.failure(&error))? {
        stored if cluster.json => answer(&json!({ "stored": stored }), stored),
        true => line("OK"),
        false => Err(Failure::Request("key exists, nothing was stored".into())),
    }
}

pub(crate) async fn get(cluster: &Cluster, key: &[u8], newline: bool) -> Result<(), Failure> {
    if cluster.json {
        let item =
            cluster.send(cluster.client.get_item(stored_key(cluster.database, key))).await?.ok_or_else(not_found)?;
        return line(&lines::of_item(key, &item));
    }
    let value = cluster.send(cluster.client.get(stored_key(cluster.database, key))).await?.ok_or_else(not_found)?;
    Ok(terminal::print(&value, newline)?)
}

pub(crate) async fn delete(cluster: &Cluster, key: &[u8]) -> Result<(), Failure> {
    match cluster.send(cluster.client.delete(stored_key(cluster.database, key))).await? {
        deleted if cluster.json => answer(&json!({ "deleted": deleted }), deleted),
        true => line("deleted"),
        false => Err(not_found()),
    }
}

pub(crate) async fn keys(cluster: &Cluster, pattern: &[u8]) -> Result<(), Failure> {
    let keys: Result<Vec<Bytes>, Error> = match cluster.database {
        0 => cluster.client.scan(pattern).try_collect().await,
        database => cluster.client.command([&stored_key(database, b"KEYS"), pattern]).await.map(resp::strings),
    };
    let mut keys = keys.map_err(|error| cluster.failure(&error))?;
    keys.sort_unstable();
    keys.dedup();

    if cluster.json {
        return line(&Json::from_iter(keys.iter().map(|key| lines::json_of(key))).to_string());
    }

    let mut out = io::BufWriter::new(io::stdout().lock());
    let is_terminal = io::stdout().is_terminal();
    for key in keys {
        let key = if is_terminal { terminal::escape(&key).into() } else { key };
        out.write_all(&key)?;
        out.write_all(b"\n")?;
    }
    Ok(out.flush()?)
}

/// Prints a JSON result. A negative result also sets the exit code.
fn answer(answer: &Json, succeeded: bool) -> Result<(), Failure> {
    line(&answer.to_string())?;
    if succeeded { Ok(()) } else { Err(Failure::Reported) }
}

fn not_found() -> Failure {
    Failure::Request("key not found".into())
}
