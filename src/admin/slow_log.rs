//! `GET /v1/slowlog`: the node's slow Redis commands, as `SLOWLOG GET` reports them.

use actix_web::{HttpResponse, web};
use serde_json::{Value as Json, json};

use super::inspect::bytes_json;
use crate::actors::connection::handles::Handles;
use crate::commands::session::slowlog::SlowEntry;

pub(super) const PATH: &str = "/v1/slowlog";
/// The most entries in a response, which then has a few megabytes at most.
const ENTRIES_MAX: usize = 1_000;

pub(super) async fn list(handles: web::Data<Handles>) -> HttpResponse {
    let entry = |entry: &SlowEntry| {
        json!({
            "id": entry.id,
            "time_ms": entry.unix_s * 1000,
            "duration_us": entry.took_us,
            "command": entry.args.iter().map(|arg| bytes_json(arg)).collect::<Json>(),
            "client": entry.addr,
            "client_name": String::from_utf8_lossy(&entry.name),
        })
    };
    let entries: Json = handles.slow_log().await.iter().take(ENTRIES_MAX).map(entry).collect();
    let threshold_us = handles.live.slower_than().map(|threshold| threshold.as_micros() as u64);
    super::json(200, json!({ "threshold_us": threshold_us, "entries": entries }).to_string())
}
