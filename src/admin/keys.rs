//! `/v1/kv/{key}`: reads, writes and deletes a key over HTTP. The store checks preconditions atomically with the write,
//! so they give the same guarantee as `SET IFEQ`.

use std::time::Duration;

use actix_web::body::BoxBody;
use actix_web::dev::ServiceRequest;
use actix_web::http::header::{
    CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderMap, X_CONTENT_TYPE_OPTIONS,
};
use actix_web::middleware::{Next, from_fn};
use actix_web::{HttpRequest, HttpResponse, Route, web};
use bytes::{Bytes, BytesMut};

use super::body::BodyBudget;
use super::condition::{ReadPreconditions, Verdict, WritePrecondition, etag, write_precondition};
use super::error::{ApiError, unexpected};
use super::query::{self, Query};
use super::response_body::ResponseBody;
use crate::actors::connection::handles::Handles;
use crate::actors::connection::{HttpKeyRequest, HttpOperation};
use crate::base::counters::Counter;
use crate::base::hlc::Version;
use crate::base::item::{ItemOpKind, ItemOptions, ItemOutcome, Mode, OPTIONS_BYTES_MAX, Precondition};
use crate::base::level::Level;
use crate::base::limits::COMMAND_BYTES_MAX;
use crate::base::op::{Expiry, ExpiryTime, Op, OpKind};
use crate::base::reply::Wire;
use crate::commands::{ErrorText, steps};
use crate::config::quantity::parse_duration;
use crate::protocol::item::{Answer, Item};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::read::ReplyReader;
use crate::protocol::resp::value::Value;

/// Path of the list of keys.
pub(super) const LIST: &str = "/v1/kv";
/// Path prefix of individual keys.
pub(super) const PREFIX: &str = "/v1/kv/";
/// Response header with the remaining time to live, in milliseconds.
pub(super) const TTL_HEADER: &str = "trellis-ttl-ms";

/// Returns the consistency level that the request names.
pub(super) fn level(query: &Query) -> Result<Option<Level>, ApiError> {
    query.read("consistency", "one, quorum or all", |text| text.parse().ok())
}

/// Returns the requested time to live in milliseconds.
pub(super) fn ttl(query: &Query, handles: &Handles) -> Result<Option<i64>, ApiError> {
    query.read("ttl", "a positive duration such as 500ms, 60s, 10m, 1h30m or 7d", |text| {
        let ms = parse_duration(text).filter(|ttl| *ttl > Duration::ZERO)?.as_millis();
        // As in Redis, the expiry time must fit in an `i64`.
        let ms = i64::try_from(ms).ok()?;
        ms.checked_add(i64::try_from(handles.clock.unix_ms()).ok()?).and(Some(ms))
    })
}

pub(super) fn key(request: &HttpRequest) -> Result<Bytes, ApiError> {
    query::key(request.uri().path().strip_prefix(PREFIX).unwrap_or_default())
}

/// Counts requests that were rejected before they reached an actor.
pub(super) fn count_rejection(handles: &Handles, error: &ApiError) {
    match error {
        ApiError::Busy => handles.note(Counter::Busy),
        error if error.is_invalid_request() => handles.note(Counter::HttpRefused),
        _ => {}
    }
}

/// Applies [`count_rejection`] to the errors of a route.
pub(super) fn counted(route: Route) -> Route {
    route.wrap(from_fn(async |request: ServiceRequest, next: Next<BoxBody>| {
        let response = next.call(request).await?;
        if let Some(error) = response.response().error().and_then(actix_web::Error::as_error) {
            count_rejection(response.request().app_data::<web::Data<Handles>>().expect("registered at startup"), error);
        }
        Ok::<_, actix_web::Error>(response)
    }))
}

/// An item operation with its consistency level.
pub(super) struct KeyRequest {
    pub(super) name: &'static str,
    pub(super) op: Op,
    pub(super) level: Option<Level>,
}

impl KeyRequest {
    pub(super) async fn send(self, handles: &Handles) -> Result<ReplyBuf, ApiError> {
        let key = self.op.key.clone();
        let level = self.level.or_else(|| handles.view.load().keyspaces.level_of(&key));
        let request = HttpKeyRequest {
            wanted: HttpOperation::Key(self.op),
            name: self.name,
            wire: Wire::Item,
            level: level.unwrap_or(handles.settings.consistency),
        };
        handles.ask(&key, request).await.map_err(|_| ApiError::Gone)
    }

    /// Sends an operation whose reply is a bulk string.
    pub(super) async fn send_for_bulk(self, handles: &Handles) -> Result<Bytes, ApiError> {
        let reply = self.send(handles).await?;
        ErrorText::check(&reply).map_err(|error| ApiError::from_reply(&error.0))?;
        steps::bulk(&reply, 0).ok_or_else(unexpected)
    }
}

/// Sends a request whose reply is in RESP, and decodes the reply.
pub(super) async fn ask_resp(handles: &Handles, key: &[u8], request: HttpKeyRequest) -> Result<Value, ApiError> {
    let reply = handles.ask(key, request).await.map_err(|_| ApiError::Gone)?;
    let mut encoded = BytesMut::new();
    for piece in reply.slices(0..reply.replies()) {
        encoded.extend_from_slice(piece);
    }
    match ReplyReader::new(COMMAND_BYTES_MAX).next(&mut encoded).ok().flatten().ok_or_else(unexpected)? {
        Value::Error(text) => Err(ApiError::from_reply(&text)),
        reply => Ok(reply),
    }
}

/// Extracts the item from a reply. Returns `None` if the key does not exist.
pub(super) fn item(reply: &ReplyBuf) -> Result<Option<Item<'_>>, ApiError> {
    match reply.answer(0) {
        Answer::Item(item) => Ok(Some(item)),
        Answer::Null => Ok(None),
        Answer::Error(text) => Err(ApiError::from_reply(text)),
        Answer::Ok | Answer::Int(_) | Answer::Strange => Err(unexpected()),
    }
}

/// `GET` and `HEAD`.
pub(super) async fn read(
    handles: web::Data<Handles>,
    budget: web::Data<BodyBudget>,
    request: HttpRequest,
) -> Result<HttpResponse, ApiError> {
    let key = key(&request)?;
    let query = Query::parse(request.query_string(), &["consistency"])?;
    let level = level(&query)?;
    let preconditions = ReadPreconditions::from_headers(request.headers())?;
    budget.check()?;

    let op = Op::new(key, OpKind::Item(ItemOpKind::Read));
    let reply = KeyRequest { name: "http_get", op, level }.send(&handles).await?;
    let Some(found) = item(&reply)? else { return Err(ApiError::NoKey) };

    let mut response = match preconditions.evaluate(found.version) {
        Verdict::Send => HttpResponse::Ok(),
        Verdict::NotModified => HttpResponse::NotModified(),
        Verdict::Failed => return Err(ApiError::Condition),
    };
    response.insert_header((ETAG, etag(found.version))).insert_header((CACHE_CONTROL, "no-cache"));
    if let Some(ttl_ms) = found.ttl_ms {
        response.insert_header((TTL_HEADER, ttl_ms));
    }
    if preconditions.evaluate(found.version) == Verdict::NotModified {
        return Ok(response.finish());
    }

    let value = found.value.map(|value| value.into_bytes()).unwrap_or_default();
    // A value may contain HTML with scripts, which a browser must not run under this origin.
    response.insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff")).content_type("application/octet-stream");
    Ok(response.body(ResponseBody::new(&handles, value)))
}

/// `PUT`.
pub(super) async fn store(
    handles: web::Data<Handles>,
    budget: web::Data<BodyBudget>,
    request: HttpRequest,
    body: web::Payload,
) -> Result<HttpResponse, ApiError> {
    let since = handles.clock.monotonic();
    let key = key(&request)?;
    let query = Query::parse(request.query_string(), &["ttl", "consistency"])?;
    let level = level(&query)?;
    let ttl = ttl(&query, &handles)?;
    let precondition = write_precondition(request.headers())?;
    let announced = content_length(request.headers())?;

    let (data, share) = budget.read(body, announced, handles.settings.value_bytes_max, since).await?;
    let expiry = ttl.map_or(Expiry::Clear, |ms| Expiry::Until(ExpiryTime::In(ms)));
    let options = ItemOptions { expiry, ..ItemOptions::default() };
    let change = Change { name: "http_put", act: ItemOpKind::Store, key, data, options, level };
    let (outcome, version) = change.send(precondition, &handles).await?;
    drop(share);

    match outcome {
        ItemOutcome::Created => Ok(HttpResponse::Created().insert_header((ETAG, etag(version))).finish()),
        ItemOutcome::Done => Ok(HttpResponse::NoContent().insert_header((ETAG, etag(version))).finish()),
        _ => Err(ApiError::Condition),
    }
}

/// Returns the `Content-Length`, if present. Rejects partial and encoded bodies.
pub(super) fn content_length(headers: &HeaderMap) -> Result<Option<u64>, ApiError> {
    if headers.contains_key(CONTENT_RANGE) {
        return Err(ApiError::malformed("Content-Range is not supported: send the whole value"));
    }
    if headers.get_all(CONTENT_ENCODING).any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        return Err(ApiError::Encoded);
    }
    Ok(headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok()))
}

/// `DELETE`.
pub(super) async fn delete(handles: web::Data<Handles>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let key = key(&request)?;
    let query = Query::parse(request.query_string(), &["consistency"])?;
    let level = level(&query)?;
    let precondition = match write_precondition(request.headers())? {
        // `If-Match: *` adds nothing, because a delete already requires the key to exist.
        WritePrecondition::Mode(Mode::Replace) => WritePrecondition::Nothing,
        WritePrecondition::Mode(_) => return Err(ApiError::malformed("`if-none-match` is not valid on DELETE")),
        precondition => precondition,
    };
    let act = ItemOpKind::Remove;
    let options = ItemOptions::default();
    let change = Change { name: "http_delete", act, key, data: Vec::new(), options, level };
    match change.send(precondition, &handles).await?.0 {
        ItemOutcome::Done => Ok(HttpResponse::NoContent().finish()),
        ItemOutcome::Missing => Err(ApiError::NoKey),
        _ => Err(ApiError::Condition),
    }
}

/// A write or delete of one key.
struct Change {
    name: &'static str,
    act: ItemOpKind,
    key: Bytes,
    data: Vec<u8>,
    options: ItemOptions,
    level: Option<Level>,
}

impl Change {
    /// Applies the change if the precondition holds. Returns the outcome and the key's resulting version.
    ///
    /// If several versions are acceptable, a failed attempt reports the current version, which is tried next if it is
    /// listed. A key never repeats a version, so there is at most one attempt per version.
    async fn send(
        mut self,
        precondition: WritePrecondition,
        handles: &Handles,
    ) -> Result<(ItemOutcome, Version), ApiError> {
        let mut versions = match precondition {
            WritePrecondition::Nothing => Vec::new(),
            WritePrecondition::Mode(mode) => {
                self.options.mode = mode;
                Vec::new()
            }
            // No version can match. Sending one that no write uses makes the store report whether the key exists.
            WritePrecondition::OneOf(versions) if versions.is_empty() => vec![Version::ZERO],
            WritePrecondition::OneOf(versions) => versions,
        };
        self.options.only = versions.pop().map(Precondition::Version);
        let length = self.data.len();
        let mut value = std::mem::take(&mut self.data);

        loop {
            self.options.append_to(&mut value);
            // Avoid storing the spare capacity left over from reading the body.
            value.shrink_to_fit();
            let value_sent = Bytes::from(value);
            let op = Op { key: self.key.clone(), act: OpKind::Item(self.act), value: value_sent.clone() };
            let reply = KeyRequest { name: self.name, op, level: self.level }.send(handles).await?;
            let Some(found) = item(&reply)? else { return Err(ApiError::NoKey) };

            let named = versions.iter().position(|version| *version == found.version);
            match (found.outcome, named) {
                (ItemOutcome::Differs, Some(at)) => {
                    self.options.only = Some(Precondition::Version(versions.swap_remove(at)));
                    value = Vec::with_capacity(length + OPTIONS_BYTES_MAX);
                    value.extend_from_slice(&value_sent[..length]);
                }
                (outcome, _) => return Ok((outcome, found.version)),
            }
        }
    }
}
