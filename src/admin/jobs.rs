//! Passes HTTP requests for jobs, routes and hooks to the service that all protocols share.

use actix_web::http::StatusCode;
use actix_web::http::header::{CACHE_CONTROL, ContentType, X_CONTENT_TYPE_OPTIONS};
use actix_web::{HttpRequest, HttpResponse, web};

use super::body::BodyBudget;
use super::error::ApiError;
use super::keys::content_length;
use super::response_body::ResponseBody;
use crate::actors::connection::handles::Handles;
use crate::actors::control::jobs::{BODY_BYTES_MAX, body_too_large};

/// Serves a request that `login` has authorized. It ignores `Content-Type`, because `curl -d` labels JSON as a form.
pub(super) async fn serve(
    handles: web::Data<Handles>,
    budget: web::Data<BodyBudget>,
    request: HttpRequest,
    body: web::Payload,
) -> Result<HttpResponse, ApiError> {
    let target = request.uri().path_and_query().map_or("", |target| target.as_str());
    let announced = content_length(request.headers())?;
    let (status, body) = match budget.read(body, announced, BODY_BYTES_MAX, handles.clock.monotonic()).await {
        Ok((body, _share)) => handles.serve_json(request.method().as_str(), target, &body).await,
        Err(ApiError::LargeValue(_)) => body_too_large().into_response(),
        Err(error) => return Err(error),
    };
    Ok(HttpResponse::build(StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR))
        .content_type(ContentType::json())
        .insert_header((CACHE_CONTROL, "no-store"))
        .insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(ResponseBody::new(&handles, body.into())))
}
