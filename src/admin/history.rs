//! `/v1/history/{key}`, and the requests to `/v1/kv/{key}` that name a height or a head.

use std::str::FromStr;

use actix_web::http::Method;
use actix_web::http::header::{CACHE_CONTROL, IF_MATCH, IF_NONE_MATCH, X_CONTENT_TYPE_OPTIONS};
use actix_web::{HttpRequest, HttpResponse, Route, guard, web};
use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::body::BodyBudget;
use super::error::{ApiError, unexpected};
use super::keys::{self, KeyRequest};
use super::query::{self, Query};
use super::response_body::ResponseBody;
use crate::actors::connection::handles::Handles;
use crate::commands::history;
use crate::protocol::history::{Chain, Data, NO_HISTORY, PAGE_ENTRIES_MAX, Position, Request, Write};
use crate::protocol::record::decode;

pub(super) const PREFIX: &str = "/v1/history/";

/// The route for requests to `/v1/kv/{key}` that have a history parameter.
pub(super) fn key_route() -> Route {
    keys::counted(web::to(serve_key)).guard(guard::fn_guard(|context| {
        let mut parts = context.head().uri.query().unwrap_or_default().split('&');
        parts.any(|part| matches!(part.split('=').next(), Some("height" | "if_head" | "signer" | "signature")))
    }))
}

pub(super) async fn list(
    handles: web::Data<Handles>,
    budget: web::Data<BodyBudget>,
    request: HttpRequest,
) -> Result<HttpResponse, ApiError> {
    let key = query::key(request.uri().path().strip_prefix(PREFIX).unwrap_or_default())?;
    let query = Query::parse(request.query_string(), &["db", "cursor", "limit", "values"])?;
    let after = query.read("cursor", "a height", |text| if text.is_empty() { Some(0) } else { parse(text) })?;
    let limit = query.read("limit", "a positive number", |text| parse::<usize>(text).filter(|limit| *limit > 0))?;
    let values = query.read("values", "true or false", parse)?.unwrap_or(false);
    budget.check()?;
    let list = Request::List { after: after.unwrap_or(0), limit: limit.unwrap_or(PAGE_ENTRIES_MAX), values };
    let page: Chain = send(&handles, &key, &query, list).await?;
    Ok(respond(&handles, "application/json", serde_json::to_vec(&page).expect("a chain serializes").into()))
}

async fn serve_key(
    handles: web::Data<Handles>,
    budget: web::Data<BodyBudget>,
    request: HttpRequest,
    body: web::Payload,
) -> Result<HttpResponse, ApiError> {
    if [IF_MATCH, IF_NONE_MATCH].iter().any(|name| request.headers().contains_key(name)) {
        Err(ApiError::malformed("`if-match` and `if-none-match` cannot be combined with `height` or `if_head`"))
    } else if request.method().is_safe() {
        read(&handles, &budget, &request).await
    } else {
        write(&handles, &budget, &request, body).await
    }
}

async fn read(handles: &Handles, budget: &BodyBudget, request: &HttpRequest) -> Result<HttpResponse, ApiError> {
    let query = Query::parse(request.query_string(), &["height", "db", "consistency"])?;
    let height = query.read("height", "a whole number", parse)?.unwrap_or(0);
    budget.check()?;
    let Data(value) = send(handles, &keys::key(request)?, &query, Request::Read(height)).await?;
    Ok(respond(handles, "application/octet-stream", value))
}

async fn write(
    handles: &Handles,
    budget: &BodyBudget,
    request: &HttpRequest,
    body: web::Payload,
) -> Result<HttpResponse, ApiError> {
    let key = keys::key(request)?;
    let is_put = request.method() == Method::PUT;
    let names = ["ttl", "if_head", "signer", "signature", "db", "consistency"];
    let query = Query::parse(request.query_string(), if is_put { &names[..] } else { &names[1..] })?;
    let head = query.read("if_head", "64 hexadecimal digits", parse)?;
    let signer = query.read("signer", "64 hexadecimal digits", parse)?;
    let signature = query.read("signature", "128 hexadecimal digits", parse)?;
    let Some(head) = head.filter(|_| signer.is_some() == signature.is_some()) else {
        return Err(ApiError::malformed("a signed write needs `if_head`, `signer` and `signature`"));
    };
    let ttl_ms = keys::ttl(&query, handles)?.map_or(0, i64::unsigned_abs);
    let announced = keys::content_length(request.headers())?;
    let (value, _share) =
        budget.read(body, announced, handles.settings.value_bytes_max, handles.clock.monotonic()).await?;
    let write = Write { head, value: is_put.then(|| Data(value.into())), ttl_ms, signed: signer.zip(signature) };
    let head: Position = send(handles, &key, &query, Request::Write(Box::new(write))).await?;
    Ok(HttpResponse::Ok().json(head))
}

fn parse<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

async fn send<T: DeserializeOwned>(
    handles: &Handles,
    key: &[u8],
    query: &Query,
    request: Request,
) -> Result<T, ApiError> {
    let op = history::op(query.database()?, key, &request);
    // Outside a keyspace, the coordinator may be too old to know the operation.
    if handles.view.load().keyspaces.of(&op.key).is_none() {
        return Err(ApiError::from_reply(NO_HISTORY.as_bytes()));
    }
    let reply = KeyRequest { name: "http_history", op, level: keys::level(query)? }.send_for_bulk(handles).await?;
    decode(&reply).ok_or_else(unexpected)
}

fn respond(handles: &Handles, content_type: &'static str, body: Bytes) -> HttpResponse {
    HttpResponse::Ok()
        .content_type(content_type)
        .insert_header((CACHE_CONTROL, "no-cache"))
        .insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(ResponseBody::new(handles, body))
}
