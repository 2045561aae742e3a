//! `GET /v1/inspect`: describes a key of any type, with one page of its content.
//!
//! It runs ordinary read commands one after another, so the fields may reflect different moments. The key is a query
//! parameter, because browsers would alter the keys `.` and `..` in a path.

use actix_web::http::header::{CACHE_CONTROL, ContentType};
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;
use serde_json::{Value as Json, json};

use super::body::BodyBudget;
use super::error::{ApiError, unexpected};
use super::keys::{ask_resp, level};
use super::query::Query;
use super::response_body::ResponseBody;
use crate::actors::connection::handles::Handles;
use crate::actors::connection::{HttpKeyRequest, HttpOperation};
use crate::actors::control::response::bytes_json;
use crate::base::database::stored_key;
use crate::base::level::Level;
use crate::base::limits::KEY_BYTES_MAX;
use crate::base::reply::Wire;
use crate::commands::database::scope;
use crate::commands::request::Request;
use crate::commands::{self, Context, Parsed};
use crate::protocol::causal;
use crate::protocol::keyspace::Mode;
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;
use crate::types::array::{INDEX_MAX, parse_index};

pub(super) const PATH: &str = "/v1/inspect";
pub(super) const PARAMETERS: &[&str] = &["key", "db", "cursor", "consistency"];
/// The type of a JSON document, which is paged like a string.
const JSON: &str = "ReJSON-RL";
/// The size of a page of a collection, and of a string.
const PAGE_ELEMENTS: u64 = 100;
const PAGE_BYTES: u64 = 64 * 1024;
/// A longer element of a collection is truncated.
const ELEMENT_BYTES_MAX: usize = 4 * 1024;

/// Removes a character that the end of `bytes` cuts in two, so that text stays text.
fn whole_characters(bytes: &[u8]) -> &[u8] {
    match str::from_utf8(bytes) {
        Err(error) if error.error_len().is_none() && error.valid_up_to() > 0 => &bytes[..error.valid_up_to()],
        _ => bytes,
    }
}

fn element_json(bytes: &[u8]) -> Json {
    if bytes.len() <= ELEMENT_BYTES_MAX {
        return bytes_json(bytes);
    }
    json!({ "start": bytes_json(whole_characters(&bytes[..ELEMENT_BYTES_MAX])), "size": bytes.len() })
}

/// Appends the scalars of a reply to a row.
fn flatten(reply: &Value, row: &mut Vec<Json>) {
    match reply {
        Value::Array(values) => {
            for value in values {
                flatten(value, row);
            }
        }
        Value::Bulk(bytes) | Value::Simple(bytes) => row.push(element_json(bytes)),
        Value::Int(number) => row.push(number.to_string().into()),
        _ => {}
    }
}

/// Makes a row of every `width` values.
fn rows(values: &[Value], width: usize) -> Vec<Json> {
    let row = |values: &[Value]| {
        let mut row = Vec::new();
        for value in values {
            flatten(value, &mut row);
        }
        row.into()
    };
    values.chunks(width).map(row).collect()
}

/// Runs read commands on one key.
struct KeyReader<'a> {
    handles: &'a Handles,
    database: u8,
    key: Bytes,
    level: Level,
}

impl KeyReader<'_> {
    async fn call(&self, name: &str, options: &[&str]) -> Result<Value, ApiError> {
        let owned = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let mut args: Args =
            [owned(name), self.key.clone()].into_iter().chain(options.iter().map(|it| owned(it))).collect();
        let context =
            Context { now: self.handles.clock.unix_ms(), value_bytes_max: self.handles.settings.value_bytes_max };
        let parsed = commands::parse(&mut args, &context);
        let parsed = parsed.map_err(|error| ApiError::malformed(String::from_utf8_lossy(&error.text)))?;
        let (_, Parsed::Request(mut request)) = parsed else { return Err(unexpected()) };
        scope(&mut request, self.database).map_err(|_| unexpected())?;
        let Request::One(op) = request else { return Err(unexpected()) };
        let wanted = HttpOperation::Key(op);
        let request = HttpKeyRequest { wanted, name: "http_inspect", wire: Wire::Resp2, level: self.level };
        ask_resp(self.handles, &self.key, request).await
    }

    async fn integer(&self, name: &str) -> Result<i64, ApiError> {
        if let Value::Int(number) = self.call(name, &[]).await? { Ok(number) } else { Err(unexpected()) }
    }

    async fn bulk(&self, name: &str, options: &[&str]) -> Result<Bytes, ApiError> {
        if let Value::Bulk(bytes) = self.call(name, options).await? { Ok(bytes) } else { Err(unexpected()) }
    }

    async fn array(&self, name: &str, options: &[&str]) -> Result<Vec<Value>, ApiError> {
        if let Value::Array(values) = self.call(name, options).await? { Ok(values) } else { Err(unexpected()) }
    }

    /// The values of a causal key, newest first.
    async fn siblings(&self) -> Result<Json, ApiError> {
        let wanted = HttpOperation::Key(causal::Request::Get { context: None }.op(self.database, &self.key));
        let request = HttpKeyRequest { wanted, name: "http_inspect", wire: Wire::Resp2, level: self.level };
        let Value::Bulk(reply) = ask_resp(self.handles, &self.key, request).await? else { return Err(unexpected()) };
        let describe = |sibling: &causal::Sibling| {
            json!({
                "value": element_json(&sibling.value),
                "size": sibling.value.len(),
                "version": sibling.version.to_text(),
                "ttl_ms": sibling.expires_ms.map(|at| at.saturating_sub(self.handles.clock.wall_ms())),
            })
        };
        Ok(causal::Reply::decode(&reply).ok_or_else(unexpected)?.siblings.iter().map(describe).collect())
    }

    /// Returns the rows from `cursor` onwards, and the next cursor.
    async fn page(&self, kind: &str, length: u64, cursor: &str) -> Result<(Vec<Json>, Option<String>), ApiError> {
        let count = PAGE_ELEMENTS.to_string();
        let bad_cursor = || ApiError::malformed("`cursor` is invalid");
        let is_cursor = |number: &str| number.parse::<u64>().is_ok();

        let range = match kind {
            "stream" if cursor.splitn(2, '-').all(is_cursor) => Some(("XRANGE", "+".to_owned(), "COUNT")),
            "array" if parse_index(cursor.as_bytes()).is_some() => Some(("ARSCAN", INDEX_MAX.to_string(), "LIMIT")),
            _ => None,
        };
        if let Some((name, end, limit)) = range {
            let entries = self.array(name, &[cursor, &end, limit, &(PAGE_ELEMENTS + 1).to_string()]).await?;
            let mut rows = rows(&entries, 1);
            let next = rows.drain(rows.len().min(PAGE_ELEMENTS as usize)..).next();
            return Ok((rows, next.and_then(|row| Some(row[0].as_str()?.to_owned()))));
        }

        if kind == "MBbloom--" {
            return Ok((rows(&self.array("BF.INFO", &[]).await?, 2), None));
        }

        let start = u64::from(cursor.parse::<u32>().map_err(|_| bad_cursor())?);
        let last = |len: u64| (start + len - 1).to_string();
        let (rows, len) = match kind {
            "hash" | "set" => {
                let (name, width) = if kind == "hash" { ("HSCAN", 2) } else { ("SSCAN", 1) };
                let reply = self.array(name, &[cursor, "COUNT", &count]).await?;
                let [Value::Bulk(next), Value::Array(values)] = &reply[..] else { return Err(unexpected()) };
                let cursor = if next == "0" { None } else { Some(String::from_utf8_lossy(next).into()) };
                return Ok((rows(values, width), cursor));
            }
            "list" => (rows(&self.array("LRANGE", &[cursor, &last(PAGE_ELEMENTS)]).await?, 1), PAGE_ELEMENTS),
            "zset" => {
                let members = self.array("ZRANGE", &[cursor, &last(PAGE_ELEMENTS), "WITHSCORES"]).await?;
                (rows(&members, 2), PAGE_ELEMENTS)
            }
            _ => {
                let bytes = if kind == JSON {
                    let text = self.bulk("JSON.GET", &[]).await?;
                    text.slice(text.len().min(start as usize)..text.len().min((start + PAGE_BYTES) as usize))
                } else {
                    self.bulk("GETRANGE", &[cursor, &last(PAGE_BYTES)]).await?
                };
                let bytes = if start + PAGE_BYTES < length { whole_characters(&bytes) } else { &bytes };
                (vec![json!([bytes_json(bytes)])], bytes.len().max(1) as u64)
            }
        };

        Ok((rows, if start + len < length { Some((start + len).to_string()) } else { None }))
    }
}

pub(super) async fn inspect(
    handles: web::Data<Handles>,
    budget: web::Data<BodyBudget>,
    request: HttpRequest,
) -> Result<HttpResponse, ApiError> {
    let query = Query::parse(request.query_string(), PARAMETERS)?;
    let key = Bytes::copy_from_slice(query.value("key").unwrap_or_default());
    let database = query.database()?;
    if key.len() > KEY_BYTES_MAX {
        return Err(ApiError::LongKey);
    }
    budget.check()?;

    let keyspace = handles.view.load().keyspaces.of(&stored_key(database, &key)).cloned();
    let level = level(&query)?.or_else(|| keyspace.as_ref()?.consistency);
    let reader = KeyReader { handles: &handles, database, key, level: level.unwrap_or(handles.settings.consistency) };

    let Value::Simple(kind) = reader.call("TYPE", &[]).await? else { return Err(unexpected()) };
    let kind = String::from_utf8_lossy(&kind);
    let length_command = match &*kind {
        "none" => return Err(ApiError::NoKey),
        "hash" => "HLEN",
        "list" => "LLEN",
        "set" => "SCARD",
        "zset" => "ZCARD",
        "stream" => "XLEN",
        "array" => "ARCOUNT",
        "MBbloom--" => "BF.CARD",
        _ => "STRLEN",
    };
    let length = match &*kind {
        JSON => reader.bulk("JSON.GET", &[]).await?.len() as u64,
        _ => reader.integer(length_command).await?.unsigned_abs(),
    };

    let ttl_ms = Some(reader.integer("PTTL").await?).filter(|ttl| *ttl >= 0);
    let (rows, cursor) =
        reader.page(&kind, length, &String::from_utf8_lossy(query.value("cursor").unwrap_or(b"0"))).await?;

    let is_causal = keyspace.as_ref().is_some_and(|rule| rule.mode == Mode::Causal);
    let body = json!({
        "type": kind,
        "length": length,
        "ttl_ms": ttl_ms,
        "rows": rows,
        "cursor": cursor,
        "keyspace": keyspace.as_ref().map(|rule| &rule.name),
        "has_history": keyspace.as_ref().is_some_and(|rule| rule.history > 0),
        "siblings": if is_causal { reader.siblings().await? } else { Json::Null },
    });
    let body = ResponseBody::new(&handles, body.to_string().into());
    Ok(HttpResponse::Ok().content_type(ContentType::json()).insert_header((CACHE_CONTROL, "no-store")).body(body))
}
