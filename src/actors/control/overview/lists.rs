//! This node's newest clients and slow commands: its parts of `/v1/cluster/clients` and `/v1/cluster/slowlog`.

use serde_json::{Value, json};

use crate::actors::connection::handles::Handles;
use crate::actors::control::response::bytes_json;
use crate::commands::session::slowlog::SlowEntry;

/// The most entries in a page, which then has a few megabytes at most. Each member gets an equal share.
pub(crate) const ENTRIES_MAX: usize = 1_000;

/// The text fields of a client in JSON, and how each starts in `CLIENT LIST`.
const CLIENT_TEXTS: [(&str, &str); 7] = [
    ("address", "addr="),
    ("name", "name="),
    ("user", "user="),
    ("flags", "flags="),
    ("last_command", "cmd="),
    ("library", "lib-name="),
    ("library_version", "lib-ver="),
];
const CLIENT_NUMBERS: [(&str, &str); 4] = [("id", "id="), ("db", "db="), ("age_s", "age="), ("idle_s", "idle=")];

/// This node's newest `count` slow commands.
pub(crate) async fn own_slow_log(handles: &Handles, count: usize) -> Value {
    let entry = |entry: &SlowEntry| {
        json!({
            "id": entry.id,
            "time_ms": entry.unix_s * 1000,
            "duration_us": entry.took_us,
            "command": entry.args.iter().map(|arg| bytes_json(arg)).collect::<Value>(),
            "client": entry.addr,
            "client_name": String::from_utf8_lossy(&entry.name),
        })
    };
    let log = handles.slow_log().await;
    let entries: Value = log.iter().take(count).map(entry).collect();
    let threshold_us = handles.live.slower_than().map(|threshold| threshold.as_micros() as u64);
    json!({ "threshold_us": threshold_us, "total": log.len(), "entries": entries })
}

/// This node's newest `count` clients whose line in `CLIENT LIST` contains `filter`.
pub(super) async fn own_clients(handles: &Handles, count: usize, filter: &str) -> Value {
    let mut total = 0_usize;
    let mut entries = Vec::new();
    for (_, line) in handles.clients(None).await.iter().rev() {
        if line.contains(filter) {
            total += 1;
            if entries.len() < count {
                entries.push(client(line));
            }
        }
    }
    json!({ "total": total, "entries": entries })
}

/// Converts a line of `CLIENT LIST`. Clients cannot put spaces in its values.
fn client(line: &str) -> Value {
    let field = |start: &str| line.split_ascii_whitespace().find_map(|word| word.strip_prefix(start)).unwrap_or("");
    let mut client = json!({});
    for (name, start) in CLIENT_TEXTS {
        client[name] = field(start).into();
    }
    for (name, start) in CLIENT_NUMBERS {
        client[name] = field(start).parse::<u64>().unwrap_or(0).into();
    }
    client
}
