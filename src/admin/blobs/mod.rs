//! `/v1/blobs` and `/v1/uploads`.

mod download;
mod upload;

use actix_web::http::Method;
use actix_web::{HttpRequest, HttpResponse, web};
use percent_encoding::percent_decode_str;
use serde_json::json;

use super::Page;
use super::error::ApiError;
use super::query::Query;
use crate::actors::blobs::BlobError;
use crate::actors::connection::handles::Handles;
use crate::protocol::blob_request::{Action, Blob, PAGE_BLOBS_MAX};
use crate::protocol::history::Hash;

pub(super) fn collection() -> Page {
    Page { path: "/v1/blobs", routes: vec![(Method::GET, web::to(list)), (Method::POST, web::to(upload::put))] }
}

pub(super) fn blob() -> Page {
    let routes = vec![
        (Method::GET, web::to(download::serve)),
        (Method::HEAD, web::to(download::serve)),
        (Method::DELETE, web::to(delete)),
    ];
    Page { path: "/v1/blobs/{hash}", routes }
}

pub(super) fn uploads() -> Page {
    super::post("/v1/uploads", web::to(upload::begin))
}

pub(super) fn upload() -> Page {
    let routes = vec![
        (Method::GET, web::to(upload::status)),
        (Method::PATCH, web::to(upload::append)),
        (Method::POST, web::to(upload::finish)),
        (Method::DELETE, web::to(upload::cancel)),
    ];
    Page { path: "/v1/uploads/{id}", routes }
}

/// Classifies a request to one of these routes. The path is decoded, as it is for routing.
pub(super) fn action(method: &Method, path: &str) -> Option<Action> {
    match percent_decode_str(path).decode_utf8_lossy().splitn(4, '/').collect::<Vec<_>>()[..] {
        ["", "v1", "blobs"] if method.is_safe() => Some(Action::List),
        ["", "v1", "blobs"] | ["", "v1", "uploads", ..] => Some(Action::Upload),
        ["", "v1", "blobs", _] if method.is_safe() => Some(Action::Read),
        ["", "v1", "blobs", _] => Some(Action::Delete),
        _ => None,
    }
}

async fn list(handles: web::Data<Handles>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let query = Query::parse(request.query_string(), &["cursor", "limit"])?;
    let cursor = query.read("cursor", "the cursor of the previous page, or empty", |text| match text {
        "" => Some(None),
        _ => text.parse().ok().map(Some),
    })?;
    let limit = query.read("limit", "a positive number", |text| text.parse().ok().filter(|limit| *limit > 0))?;
    let limit = limit.unwrap_or(PAGE_BLOBS_MAX).min(PAGE_BLOBS_MAX);
    let (blobs, cursor) = handles.blobs().list(cursor.flatten(), limit).await?;
    let blobs: Vec<_> = blobs.into_iter().map(Blob::new).collect();
    Ok(HttpResponse::Ok().json(json!({ "blobs": blobs, "cursor": cursor })))
}

async fn delete(handles: web::Data<Handles>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    if handles.blobs().delete(hash_in_path(&request)?).await? {
        Ok(HttpResponse::NoContent().finish())
    } else {
        Err(BlobError::NotFound.into())
    }
}

fn hash_in_path(request: &HttpRequest) -> Result<Hash, ApiError> {
    request.match_info().query("hash").parse().map_err(|reason| ApiError::Malformed(format!("invalid hash: {reason}")))
}
