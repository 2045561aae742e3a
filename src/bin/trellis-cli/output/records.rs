//! Formats jobs, routes, hooks and keyspaces. Every value is escaped, so that it stays in its cell.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use serde_json::value::RawValue;

use super::show;
use super::terminal::escape;

/// A JSON object whose values keep their exact text.
pub(crate) type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// Formats a list of `jobs`, `all jobs`, `routes`, `hooks`, `keyspaces`, `groups` or `attempts`.
pub(crate) fn table(kind: &str, rows: &[Box<RawValue>]) -> String {
    let columns: &[&str] = match kind {
        "jobs" => &["id", "state", "route", "trigger_ms", "cron"],
        "all jobs" => &["collection", "id", "state", "route", "trigger_ms", "cron"],
        "routes" => &["id", "type", "target", "signed"],
        "hooks" => &["id", "prefix", "events", "route", "transient"],
        "keyspaces" => {
            &["name", "state", "db", "prefix", "mode", "shards", "consistency", "evict", "history", "immutable"]
        }
        "groups" => &["shard", "leader", "term", "commit_index", "members"],
        _ => &["started_ms", "duration_ms", "status", "error"],
    };
    let header: Vec<_> = columns.iter().map(|name| label(name).to_uppercase()).collect();
    let mut table = show::table(&header.iter().map(String::as_str).collect::<Vec<_>>(), columns.len());

    for row in rows {
        let row = fields(row);
        let value = |name: &str| match name {
            "target" => ["url", "channel", "command"].iter().find_map(|name| row.get(*name)),
            name => row.get(name),
        };
        table.add_row(columns.iter().map(|name| value(name).map_or_else(|| "-".into(), |value| cell(name, value))));
    }
    show::lines(&table)
}

/// Formats one record with a line for each field, followed by a job's attempts or a keyspace's groups.
pub(crate) fn record(record: &RawValue) -> String {
    let mut fields = fields(record);
    let kind = if fields.contains_key("groups") { "groups" } else { "attempts" };
    let rows = fields.remove(kind).and_then(|list| serde_json::from_str::<Vec<_>>(list.get()).ok());

    let ordered = fields.remove_entry("id").or_else(|| fields.remove_entry("name")).into_iter().chain(fields);
    let mut lines: Vec<_> =
        ordered.map(|(name, value)| format!("{:<14}{}", label(&name), cell(&name, value))).collect();
    if let Some(rows) = rows.filter(|rows| !rows.is_empty()) {
        lines.push(format!("\n{}", table(kind, &rows)));
    }
    lines.join("\n")
}

/// Puts JSON on one line without reordering fields or rounding numbers.
pub(crate) fn json(text: &str) -> String {
    text.replace(['\r', '\n', '\t'], " ")
}

/// The fields that are not null.
fn fields(record: &RawValue) -> Fields<'_> {
    let mut fields: Fields<'_> = serde_json::from_str(record.get()).unwrap_or_default();
    fields.retain(|_, value| value.get() != "null");
    fields
}

fn label(name: &str) -> String {
    name.trim_end_matches("_ms").replace('_', " ")
}

fn cell(name: &str, raw: &RawValue) -> String {
    let value: Json = serde_json::from_str(raw.get()).unwrap_or_default();
    let time = value.as_i64().filter(|_| name.ends_with("_ms")).map(jiff::Timestamp::from_millisecond);

    let text = match (name, value, time) {
        ("meta", ..) => json(raw.get()),
        ("duration_ms", ..) => format!("{raw}ms"),
        (_, _, Some(Ok(time))) => time.to_string(),
        ("members", Json::Array(members), _) => members.iter().map(show::group_member).collect::<Vec<_>>().join(", "),
        (_, Json::Array(items), _) => items.iter().map(show::text).collect::<Vec<_>>().join(","),
        (_, Json::Object(fields), _) => {
            fields.iter().map(|(name, value)| format!("{name} {}", show::text(value))).collect::<Vec<_>>().join(", ")
        }
        (_, value, _) => show::text(&value),
    };
    escape(text.as_bytes())
}
