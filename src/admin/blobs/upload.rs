//! Uploads in one request or in several.

use std::sync::Arc;

use actix_web::http::header::LOCATION;
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use serde_json::json;

use crate::actors::blobs::{BLOB_BYTES_MAX, BlobError, Blobs, UploadId};
use crate::actors::connection::handles::Handles;
use crate::admin::error::ApiError;
use crate::admin::keys::content_length;
use crate::admin::query::Query;
use crate::base::user::User;
use crate::protocol::blob_request::Blob;

type Response = Result<HttpResponse, ApiError>;

pub(super) async fn put(handles: web::Data<Handles>, request: HttpRequest, body: web::Payload) -> Response {
    Query::parse(request.query_string(), &[])?;
    check_size(&request, 0)?;
    Ok(HttpResponse::Ok().json(Blob::new(blobs(&handles, &request).put(body).await?)))
}

pub(super) async fn begin(handles: web::Data<Handles>, request: HttpRequest) -> Response {
    check_no_body(&request)?;
    let id = blobs(&handles, &request).begin(None).await?;
    Ok(HttpResponse::Created()
        .insert_header((LOCATION, format!("/v1/uploads/{id}")))
        .json(json!({ "id": id, "offset": 0 })))
}

pub(super) async fn status(handles: web::Data<Handles>, request: HttpRequest) -> Response {
    let id = upload_id(&request)?;
    let offset = blobs(&handles, &request).offset(id).await?;
    Ok(HttpResponse::Ok().json(json!({ "id": id, "offset": offset })))
}

pub(super) async fn append(handles: web::Data<Handles>, request: HttpRequest, body: web::Payload) -> Response {
    let id = upload_id(&request)?;
    let query = Query::parse(request.query_string(), &["offset"])?;
    let offset = query.read("offset", "a whole number", |text| text.parse().ok())?;
    let offset = offset.ok_or_else(|| ApiError::malformed("`offset` is required"))?;
    check_size(&request, offset)?;
    let offset = blobs(&handles, &request).append(id, offset, body).await?;
    Ok(HttpResponse::Ok().json(json!({ "id": id, "offset": offset })))
}

pub(super) async fn finish(handles: web::Data<Handles>, request: HttpRequest) -> Response {
    check_no_body(&request)?;
    let query = Query::parse(request.query_string(), &["hash"])?;
    let hash = query.read("hash", "64 hexadecimal digits", |text| text.parse().ok())?;
    Ok(HttpResponse::Ok().json(Blob::new(blobs(&handles, &request).finish(upload_id(&request)?, hash).await?)))
}

pub(super) async fn cancel(handles: web::Data<Handles>, request: HttpRequest) -> Response {
    blobs(&handles, &request).abort(upload_id(&request)?).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// The service for the request's user, who owns the uploads that it begins.
fn blobs(handles: &Handles, request: &HttpRequest) -> Blobs {
    handles.blobs().for_user(request.extensions().get::<Arc<User>>().cloned())
}

fn upload_id(request: &HttpRequest) -> Result<UploadId, BlobError> {
    request.match_info().query("id").parse().map_err(|_| BlobError::UnknownUpload)
}

fn check_size(request: &HttpRequest, offset: u64) -> Result<(), ApiError> {
    let end = offset.saturating_add(content_length(request.headers())?.unwrap_or(0));
    if end > BLOB_BYTES_MAX { Err(BlobError::TooLarge.into()) } else { Ok(()) }
}

/// Refuses content that would otherwise be missing from the blob.
fn check_no_body(request: &HttpRequest) -> Result<(), ApiError> {
    match content_length(request.headers())? {
        Some(1..) => Err(ApiError::malformed("this request takes no body: send content with PATCH")),
        _ => Ok(()),
    }
}
