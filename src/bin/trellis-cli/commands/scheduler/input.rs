//! Builds request bodies from flags and files.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Deserializer, Value as Json, json};

use trellis::options::text::{self, BINARY, BOM, Text};

use super::arguments::{HookFields, PutJob, RouteFields};
use crate::connection::options::read;
use crate::failure::Failure;
use crate::output::records::Fields;

/// Largest file of jobs. The whole file is parsed before any job is sent.
const FILE_BYTES_MAX: u64 = 256 << 20;

pub(super) fn job(job: &PutJob) -> String {
    let PutJob { route, at, delay, cron, timezone, missed, .. } = job;
    let id = job.id.clone().unwrap_or_else(random_id);
    let trigger_ms = at.as_ref().and_then(|at| at.parse::<u64>().ok());

    let fields = body(json!({
        "id": id, "route": route, "trigger_ms": trigger_ms, "at": at.as_ref().filter(|_| trigger_ms.is_none()),
        "delay": delay, "cron": cron, "timezone": timezone, "missed": missed
    }));
    match &job.meta {
        Some(meta) => format!("{{\"meta\":{meta},{}", &fields[1..]),
        None => fields,
    }
}

pub(super) fn route(route: &RouteFields) -> Result<String, Failure> {
    let RouteFields { url, channel, command, timeout, concurrency, .. } = route;
    let kind = match (url, channel) {
        (Some(_), _) => "http",
        (_, Some(_)) => "publish",
        _ => "exec",
    };

    let secret = route.secret_file.as_deref().map(read).transpose()?;
    Ok(body(json!({
        "type": kind, "url": url, "channel": channel, "command": command,
        "secret": secret.as_deref().map(str::trim), "headers": headers(&route.header)?,
        "timeout": timeout, "concurrency": concurrency,
        "retry": { "attempts": route.attempts, "backoff": route.backoff },
        "retention": { "done": route.keep_done, "dead": route.keep_dead },
    })))
}

pub(super) fn hook(HookFields { prefix, route, events, transient }: &HookFields) -> String {
    body(json!({ "prefix": prefix, "route": route, "events": events, "transient": transient }))
}

/// Serializes the fields that are not null.
fn body(mut fields: Json) -> String {
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    fields.to_string()
}

/// Errors never quote a header, which may be a credential.
fn headers(flags: &[String]) -> Result<Json, Failure> {
    let invalid = |reason| Failure::Usage(format!("--header: {reason}"));
    let mut headers = Json::Null;
    for flag in flags {
        let file = flag.strip_prefix('@').map(|path| read(Path::new(path))).transpose()?;
        let lines = file.as_ref().map_or_else(|| vec![flag.as_str()], |file| file.lines().map(content).collect());
        for line in lines.into_iter().filter(|line| !line.trim().is_empty()) {
            let (name, value) = line.split_once(':').ok_or_else(|| invalid("expected NAME: VALUE"))?;
            if !std::mem::replace(&mut headers[name.trim().to_ascii_lowercase()], value.trim().into()).is_null() {
                return Err(invalid("a name is given twice"));
            }
        }
    }
    Ok(headers)
}

/// Returns a line without its byte order mark, or an empty line in place of a comment.
fn content(line: &str) -> &str {
    let line = line.trim_start_matches(BOM);
    if ["#", "//"].iter().any(|mark| line.trim_start().starts_with(mark)) { "\n" } else { line }
}

fn random_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// Reads a sequence of JSON objects, or of arrays of them. Each job gets an ID, so that a request can be repeated.
pub(super) fn jobs(path: &Path, route: Option<&str>) -> Result<Vec<String>, Failure> {
    let (name, input) = match path.to_str() {
        Some("-") => ("standard input".into(), Text::new(io::stdin())),
        _ => (path.to_string_lossy(), File::open(path).and_then(Text::new)),
    };
    let jobs = input.and_then(read_source).and_then(|source| parse_jobs(&source, route));
    jobs.map_err(|error| Failure::Usage(format!("{name}: {error}; no job was stored")))
}

fn read_source(input: Text) -> io::Result<String> {
    if input.head().contains(&0) {
        return Err(io::Error::other(BINARY));
    }

    let mut bytes = Vec::new();
    if input.into_reader().take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("larger than {} MiB, split the file", FILE_BYTES_MAX >> 20)));
    }

    let source = std::str::from_utf8(&bytes).map_err(|_| io::Error::other(text::hint(&bytes).unwrap_or(BINARY)))?;
    Ok(source.split_inclusive('\n').map(content).collect())
}

fn parse_jobs(source: &str, route: Option<&str>) -> io::Result<Vec<String>> {
    let route = route.map(to_raw_value).transpose()?;
    let mut jobs = Vec::new();
    let mut ids = HashSet::new();

    for value in Deserializer::from_str(source).into_iter::<&RawValue>() {
        let value = value.map_err(|error| {
            let hint = source.lines().nth(error.line().saturating_sub(1)).and_then(|line| text::hint(line.as_bytes()));
            io::Error::other(format!("{error}; {}", hint.unwrap_or("expected JSON or JSON Lines")))
        })?;
        for job in serde_json::from_str(value.get()).unwrap_or_else(|_| vec![value]) {
            let invalid = |reason| io::Error::other(format!("job {} {reason}", jobs.len() + 1));
            let generated = to_raw_value(&random_id())?;
            let mut fields: Fields<'_> = serde_json::from_str(job.get()).map_err(|_| invalid("is not an object"))?;

            match fields.get("id").map(|id| id.get()) {
                None | Some("null") => _ = fields.insert("id".into(), &generated),
                Some(id) if !ids.insert(id.to_owned()) => return Err(invalid("has the ID of an earlier job")),
                Some(_) => {}
            }

            if let Some(route) = &route {
                fields.entry("route".into()).or_insert(route);
            }
            jobs.push(serde_json::to_string(&fields)?);
        }
    }
    Ok(jobs)
}
