//! `/v1/watch`: the changes under a prefix, as server-sent events.

use std::convert::Infallible;
use std::sync::Arc;

use actix_web::http::header::CACHE_CONTROL;
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use bytes::Bytes;
use futures_util::StreamExt;

use super::error::ApiError;
use super::query::Query;
use crate::actors::connection::handles::Handles;
use crate::actors::control::watch::Watcher;
use crate::base::user::User;
use crate::protocol::watch::Event;

pub(super) async fn watch(handles: web::Data<Handles>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let query = Query::parse(request.query_string(), &["prefix", "cursor"])?;
    let prefix = query.value("prefix").unwrap_or_default();
    // A reconnecting client repeats its original URL, so the header takes precedence.
    let last_id = request.headers().get("last-event-id").map(|id| id.as_bytes()).filter(|id| !id.is_empty());
    let cursor = last_id.or(query.value("cursor")).unwrap_or_default();
    let user = request.extensions().get::<Arc<User>>().cloned();
    Ok(match Watcher::open(handles.into_inner(), user, prefix, cursor).await {
        Ok(watcher) => HttpResponse::Ok()
            .content_type("text/event-stream; charset=utf-8")
            .insert_header((CACHE_CONTROL, "no-store"))
            .insert_header(("x-accel-buffering", "no"))
            .streaming(watcher.into_stream().map(|(event, cursor)| Ok::<_, Infallible>(encode(&event, &cursor)))),
        Err(error) => super::refuse(error),
    })
}

/// JSON escapes line breaks, so a key or value cannot add a field.
fn encode(event: &Event, cursor: &str) -> Bytes {
    match event.to_json() {
        Some((name, data)) => format!("id: {cursor}\nevent: {name}\ndata: {data}\n\n").into(),
        None => format!(": keep-alive\nid: {cursor}\n\n").into(),
    }
}
